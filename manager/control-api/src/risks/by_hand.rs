//! Finds the changes by hand that a deployment of the files undoes.
//!
//! The history has the spec that a service had after the last deployment of its stack. A setting is
//! *undone* if it has changed since, and the files return it to that value. For example, the files
//! have `A=1`, and a user has set `A=2`. Deploying `A=1` undoes that, whereas `A=3` is a decision.

use std::collections::BTreeSet;

use store::{Object, ObjectId, State};
use types::change_plan::{FieldChange, ObjectEffect};
use types::deployment::Deployment;
use types::risk::{Risk, RiskKind};
use types::service::ServiceMode;
use types::stack::STACK_LABEL;
use types::{Service, ServiceSpec, Stack};

use super::{abbreviated, risk};
use crate::plan::fields::field_changes;

const REPLICAS_FIELD: &str = "Mode.Replicated.Replicas";

/// The risk names the settings, but not their values, which can be passwords.
pub(super) fn undone(before: &State, old: &Service, new: &Service) -> Option<Risk> {
    let stack = before.stack_by_name(old.spec.labels.get(STACK_LABEL)?)?;
    let mut names = BTreeSet::new();
    if let Some(deployed) = deployed_spec(before, old, stack.deployment.as_ref()?) {
        let changed = |from: &ServiceSpec, to: &ServiceSpec| -> BTreeSet<String> {
            let [from, to] =
                [from, to].map(|spec| Object::from(Service::new(old.id, spec.clone())));
            field_changes(Some(&from), &to, before).iter().filter_map(setting_name).collect()
        };
        names = &changed(&old.spec, &new.spec) - &changed(&deployed, &new.spec);
    }
    if let Some(replicas) = new.spec.mode.replicas()
        && new.spec.mode != old.spec.mode
        && old.spec.autoscale().is_none()
        && deployed_replicas(before, stack, &old.spec.name) == Some(replicas)
    {
        names.insert("the number of replicas".to_owned());
    }
    if names.is_empty() {
        return None;
    }
    let subject = abbreviated(&Vec::from_iter(names));
    let name = &old.spec.name;
    let problem = format!("the files undo a change by hand of service {name} ({subject})");
    Some(risk(RiskKind::Undone, new, &subject, problem, "to keep it, put it into the files"))
}

/// The spec before the first change by hand since a deployment of the stack; `None` if there was
/// none. A rollback is no such change: the next deployment is expected to replace it.
fn deployed_spec(state: &State, service: &Service, of_stack: &Deployment) -> Option<ServiceSpec> {
    let history = state.history(ObjectId::Service(service.id));
    let successors = history.iter().skip(1).map(|next| &next.deployment).chain(&service.deployment);
    let (earlier, _) = history.iter().zip(successors).find(|(_, next)| {
        next.created_at > of_stack.created_at && !next.is_automatic && next.restores.is_none()
    })?;
    earlier.spec()
}

/// The number of replicas that the files have last set. Scaling is not in a service's history.
fn deployed_replicas(state: &State, stack: &Stack, service: &str) -> Option<u64> {
    let earlier = state.history(ObjectId::Stack(stack.id)).iter().map(|entry| &entry.deployment);
    let newest_first = earlier.chain(&stack.deployment).rev();
    let objects = newest_first.flat_map(|deployment| store::decode_changes(deployment).objects);
    for object in objects.filter(|object| object.kind == "service" && object.name == service) {
        if let Some(change) = object.fields.iter().find(|change| change.field == REPLICAS_FIELD) {
            return change.new.as_ref()?.parse().ok();
        }
        // A creation omits defaults, and a large deployment can omit all fields.
        if object.effect == ObjectEffect::Create {
            return ServiceMode::default().replicas().filter(|_| !object.fields.is_empty());
        }
    }
    None
}

/// The name of a changed setting; `None` for the mode, and for fields that follow from the image.
fn setting_name(change: &FieldChange) -> Option<String> {
    let field =
        change.field.trim_start_matches("TaskTemplate.").trim_start_matches("ContainerSpec.");
    if field.starts_with("Mode.") || field.starts_with("Placement.Platforms") {
        return None;
    }
    match (field, &change.old, &change.new) {
        // Only the order of the variables differs.
        ("Env", Some(_), Some(_)) => None,
        ("Env", Some(variable), None) | ("Env", None, Some(variable)) => {
            Some(format!("variable {}", variable.split('=').next()?))
        }
        _ => Some(field.replacen("Labels.", "label ", 1)),
    }
}
