//! `stack stop` and `stack start`. Both only change [`Service::is_turned_off`], so they are no
//! deployments. No other command starts a stopped service, not even one that gives it a new version.

use std::collections::BTreeMap;
use std::sync::Arc;

use store::{Action, Kind, State};
use types::Service;
use types::change_plan::{ChangePlan, ObjectEffect, ObjectPlan};
use types::deployment::Stage;

use super::draft::Draft;
use super::stopped::{check_not_stopped, closed_error};
use crate::service::stack_services;
use crate::{ControlApi, Error, Invalid, migration};

/// Services by their names.
type Selection<'s> = BTreeMap<&'s str, &'s Arc<Service>>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Position {
    Off,
    On,
}

impl ControlApi {
    /// Stops these services of a stack, or all without any `names`. The result lists the services.
    pub async fn stop_stack(&self, stack: &str, names: &[String]) -> Result<ChangePlan, Error> {
        self.switch_stack(stack, names, Position::Off).await
    }

    /// Like [`Self::stop_stack`], but starts the services, and those on which they depend.
    pub async fn start_stack(&self, stack: &str, names: &[String]) -> Result<ChangePlan, Error> {
        self.switch_stack(stack, names, Position::On).await
    }

    async fn switch_stack(
        &self,
        stack: &str,
        names: &[String],
        position: Position,
    ) -> Result<ChangePlan, Error> {
        self.check_own_stack(stack)?;
        self.propose_with_retries(|| {
            let state = self.store.state();
            self.check_open_stack(&state, stack)?;
            check_not_stopped(&state, stack)?;
            let mut selected = select(&state, stack, names)?;
            let mut plan = ChangePlan::default();
            if position == Position::On {
                add_dependencies(&state, stack, &mut selected);
            } else {
                let stopped = selected.values().copied();
                plan.warnings = migration::interruptions(&state, stopped);
            }
            let is_turned_off = position == Position::Off;
            let mut actions = vec![];
            for (name, service) in selected {
                let changes = service.is_turned_off != is_turned_off;
                plan.objects.push(ObjectPlan {
                    kind: Kind::Service.to_string(),
                    name: name.to_owned(),
                    effect: if changes { ObjectEffect::Update } else { ObjectEffect::Keep },
                    fields: vec![],
                });
                if changes {
                    // Without the status of an earlier update, the next tasks are monitored.
                    let update_status =
                        service.update_status.clone().filter(|_| service.is_changing());
                    let switched =
                        Service { is_turned_off, update_status, ..Service::clone(service) };
                    actions.push(Action::Update(switched.into()));
                }
            }
            Ok((actions, plan))
        })
        .await
    }
}

fn select<'s>(state: &'s State, stack: &'s str, names: &[String]) -> Result<Selection<'s>, Error> {
    let all: Selection<'s> =
        stack_services(state, stack).map(|service| (service.spec.name.as_str(), service)).collect();
    if all.is_empty() {
        return Err(Error::NoStack(stack.to_owned()));
    } else if names.is_empty() {
        return Ok(all);
    }
    let find = |name: &String| {
        let in_files = all.get_key_value(format!("{stack}_{name}").as_str());
        let found = in_files.or_else(|| all.get_key_value(name.as_str()));
        found.map(|(name, service)| (*name, *service)).ok_or_else(|| {
            let known = Vec::from_iter(all.keys().copied()).join(", ");
            let problem = format!("stack {stack} has no service {name:.70?}: use one of {known}");
            Invalid::new("Services", problem).into()
        })
    };
    names.iter().map(find).collect()
}

/// Adds the services of the stack on which the selected ones depend, directly or indirectly.
fn add_dependencies<'s>(state: &'s State, stack: &'s str, selected: &mut Selection<'s>) {
    let mut to_visit = Vec::from_iter(selected.values().copied());
    while let Some(service) = to_visit.pop() {
        for dependency in &service.spec.depends_on {
            let is_needed = |other: &&Arc<Service>| other.spec.name == dependency.service;
            if let Some(needed) = stack_services(state, stack).find(is_needed)
                && selected.insert(&needed.spec.name, needed).is_none()
            {
                to_visit.push(needed);
            }
        }
    }
}

/// Whether a user has stopped all services of a stack, so that further ones must not run either.
pub(super) fn is_turned_off(state: &State, stack: &str) -> bool {
    let mut services = stack_services(state, stack).peekable();
    services.peek().is_some() && services.all(|service| service.is_turned_off)
}

/// Refuses a deployment in which a new version would start without a service that it requires, or
/// after which no job could open the stack.
pub(super) fn check_sequence(draft: &Draft<'_>) -> Result<(), Error> {
    let stack = &draft.stack;
    if let Some(source) = &draft.environment.unmasked
        && draft.problems.is_empty()
        && draft.state.masking_services(stack).is_empty()
    {
        return Err(closed_error(stack, source));
    }
    // Only the actions have the places of the services in the sequence.
    let written = draft.actions.iter().filter_map(|action| match action {
        Action::Create(object) | Action::Update(object) => object.as_service(),
        _ => None,
    });
    for waiting in written.filter(|new| new.stage() == Stage::Waiting && !new.is_turned_off) {
        let required = waiting.spec.depends_on.iter().filter(|dependency| dependency.required);
        let mut needed = required.filter_map(|own| draft.state.service_by_name(&own.service));
        if let Some(stopped) = needed.find(|other| other.is_turned_off) {
            let [name, other] = [waiting, stopped].map(|service| &service.spec.name);
            return Err(Error::Precondition(format!(
                "service {name} needs {other}, which is stopped: run `swarmctl stack start {stack} \
                 {other}`, or stop {name} too"
            )));
        }
    }
    Ok(())
}

/// Says which services do not run after a deployment or a rollback.
pub(super) fn warn_of_stopped(draft: &mut Draft<'_>) {
    let stack = &draft.stack;
    let stopped = stack_services(&draft.state, stack).filter(|service| service.is_turned_off);
    let mut names = Vec::from_iter(stopped.map(|service| service.spec.name.as_str()));
    names.sort_unstable();
    let subject = match names[..] {
        [] => return,
        _ if is_turned_off(&draft.state, stack) => format!("stack {stack} stays"),
        [name] => format!("service {name} stays"),
        _ => format!("services {} stay", names.join(", ")),
    };
    let warning = format!("{subject} stopped until you run `swarmctl stack start {stack}`");
    draft.changes.warnings.push(warning);
}
