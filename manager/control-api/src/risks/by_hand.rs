//! Finds the changes by hand that a deployment of the files undoes.
//!
//! The history has the spec that a service had after the last deployment of its stack. A setting is
//! *undone* if it has changed since, and the files return it to that value. For example, the files
//! have `A=1`, and a user has set `A=2`. Deploying `A=1` undoes that, whereas `A=3` is a decision.

use std::collections::BTreeSet;

use store::{Earlier, Object, ObjectId, State};
use types::change_plan::{FieldChange, ObjectEffect};
use types::deployment::Deployment;
use types::risk::{Risk, RiskKind};
use types::service::labels::UPDATE_PREFIX;
use types::stack::{STACK_LABEL, StackObjects};
use types::{Service, ServiceSpec, Stack};

use super::{abbreviated, risk};
use crate::plan::fields::{REPLICAS_FIELD, ROUTE_FIELD, field_changes};

/// The risk names the settings, but not their values, which can be passwords.
pub(super) fn undone(before: &State, old: &Service, new: &Service) -> Option<Risk> {
    let stack = before.stack_by_name(old.spec.labels.get(STACK_LABEL)?)?;
    let mut names = BTreeSet::new();
    if let Some(deployed) = deployed_spec(before, old, stack.deployment.as_ref()?) {
        let changed = |from: &ServiceSpec, to: &ServiceSpec| -> BTreeSet<String> {
            differences(before, old, Some(from), to).iter().filter_map(setting_name).collect()
        };
        names = &changed(&old.spec, &new.spec) - &changed(&deployed, &new.spec);
    }
    if new.spec.mode != old.spec.mode || new.spec.labels != old.spec.labels {
        names.extend(undone_without_entry(before, stack, old, &new.spec).into_iter().flatten());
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
        next.is_after(of_stack) && !next.is_automatic && next.restores.is_none()
    })?;
    earlier.spec()
}

/// The undone labels and scale. A service's history lacks scaling, and labels that were set during an
/// update. So their deployed values come from the stack's history: from the changes of the deployment
/// whose files apply, or else from the spec before it. `None` if the history lacks those.
fn undone_without_entry(
    state: &State,
    stack: &Stack,
    old: &Service,
    new: &ServiceSpec,
) -> Option<Vec<String>> {
    let present = stack.deployment.as_ref()?;
    let history = state.history(ObjectId::Stack(stack.id));
    let entry = |number: u64| history.iter().find(|entry| entry.deployment.number == number);
    let own_spec = |objects: &StackObjects| {
        objects.services.iter().find(|spec| spec.name == new.name).cloned()
    };
    let (deployment, base) = match present.restores {
        None => (present, stack.previous.as_ref().and_then(own_spec)),
        Some(origin) => {
            let objects = entry(origin.saturating_sub(1)).and_then(Earlier::objects);
            (&entry(origin)?.deployment, objects.as_ref().and_then(own_spec))
        }
    };
    let changes = store::decode_changes(deployment);
    let own =
        changes.objects.iter().find(|object| object.kind == "service" && object.name == new.name);
    let recorded = own.map(|object| object.fields.as_slice()).unwrap_or_default();
    let is_created = own.is_some_and(|object| object.effect == ObjectEffect::Create);
    // A list with a warning is incomplete.
    if recorded.is_empty() && !changes.warnings.is_empty() {
        return None;
    }
    let since_base =
        (base.is_some() || is_created).then(|| differences(state, old, base.as_ref(), new));
    let has_returned = present.restores.is_none() && old.present_deployment().restores.is_some();
    let is_undone = |change: &FieldChange| {
        let is_same_field = |other: &FieldChange| other.field == change.field;
        match recorded.iter().find(|other| is_same_field(other)) {
            Some(deployed) if has_returned && deployed.old == change.old => false,
            Some(deployed) => deployed.new == change.new,
            None => since_base.as_ref().is_some_and(|all| !all.iter().any(is_same_field)),
        }
    };
    let name = |change: FieldChange| {
        if change.field == REPLICAS_FIELD {
            return old.spec.autoscale().is_none().then(|| "the number of replicas".to_owned());
        }
        // A rollback of the stack keeps protections, which its files do not have.
        if change.field == ROUTE_FIELD && present.restores.is_some() {
            return None;
        }
        // A rollback of the service can also undo the labels of several deployments.
        setting_name(&change).filter(|_| change.field.starts_with("Labels.") && !has_returned)
    };
    let planned = differences(state, old, Some(&old.spec), new);
    Some(planned.into_iter().filter(is_undone).filter_map(name).collect())
}

/// The fields in which two specs of a service differ. Without `from`, the defaults take its place.
fn differences(
    state: &State,
    service: &Service,
    from: Option<&ServiceSpec>,
    to: &ServiceSpec,
) -> Vec<FieldChange> {
    let object = |spec: &ServiceSpec| Object::from(Service::new(service.id, spec.clone()));
    field_changes(from.map(object).as_ref(), &object(to), state)
}

/// The name of a changed setting. `None` for the mode, for fields that follow from the image, and for
/// what has no effect on running tasks: the manner of updates, and labels that are no settings.
fn setting_name(change: &FieldChange) -> Option<String> {
    let field =
        change.field.trim_start_matches("TaskTemplate.").trim_start_matches("ContainerSpec.");
    let omitted = ["Mode.", "Placement.Platforms", "UpdateConfig", "RollbackConfig", "DependsOn"];
    let is_idle_label = |key: &str| !key.starts_with("swarm.") || key.starts_with(UPDATE_PREFIX);
    if omitted.iter().any(|start| field.starts_with(start))
        || change.field.strip_prefix("Labels.").is_some_and(is_idle_label)
    {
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
