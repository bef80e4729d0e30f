//! Finds migrations, and describes what a change does to their runs.

use std::collections::BTreeSet;
use std::sync::Arc;

use store::{ObjectId, State};
use types::dependency::DependencyCondition;
use types::deployment::Outcome;
use types::{Service, ServiceId};

/// The services for whose completion one of the `dependents` waits.
pub(crate) fn awaited<'s>(
    state: &State,
    dependents: impl Iterator<Item = &'s Arc<Service>>,
) -> BTreeSet<ServiceId> {
    dependents
        .flat_map(|service| &service.spec.depends_on)
        .filter(|dependency| dependency.condition == DependencyCondition::Completed)
        .filter_map(|dependency| Some(state.service_by_name(&dependency.service)?.id))
        .collect()
}

pub(crate) fn waiting_warning(service: &Service) -> String {
    let name = &service.spec.name;
    format!(
        "{name} is still running, and its next run waits for its end: if it hangs, replace it with \
         `swarmctl job run {name}` once this deployment is stored"
    )
}

pub(crate) fn skipping_warning(state: &State, service: &Service) -> String {
    let name = &service.spec.name;
    match state.migrating_tasks(service).first() {
        Some(task) => format!(
            "{name} is still running, and the rollback lets it end: if it hangs, an operator can \
             stop it with `swarmctl kill {}`",
            task.name()
        ),
        None if has_never_completed(state, service) => format!(
            "the rollback does not run {name}, although this version of it has never completed: if \
             the data needs it, run `swarmctl job run {name}`"
        ),
        None => format!("the rollback does not run {name}, and does not undo its changes to data"),
    }
}

/// Whether the history has deployments of the migration's spec, none of which has succeeded.
fn has_never_completed(state: &State, service: &Service) -> bool {
    let attempts = state.history(ObjectId::Service(service.id)).iter().filter(|entry| {
        entry.deployment.restores.is_none()
            && entry.spec().is_some_and(|spec| spec.is_same_release(&service.spec))
    });
    attempts.map(|entry| entry.outcome).min().is_some_and(|best| best != Outcome::Succeeded)
}

/// The warnings for the awaited jobs among the services that have received a new secret or config.
/// They do not run again, although the new content may only become valid through them.
pub(crate) fn omitted_runs(state: &State, updated: &BTreeSet<ServiceId>) -> Vec<String> {
    let needed = awaited(state, updated.iter().filter_map(|id| state.service(*id)));
    let services = needed.intersection(updated).filter_map(|id| state.service(*id));
    let jobs = services.filter(|service| service.spec.mode.is_job() && !service.stage().is_held());
    jobs.map(|job| {
        let name = &job.spec.name;
        format!(
            "job {name} does not run again, and its dependents get the new content at once: if the \
             job must apply it, as with a login, run `swarmctl job run {name}` now"
        )
    })
    .collect()
}

/// Whether the change of a service replaces or removes tasks.
pub(crate) fn stops_tasks(old: &Service, new: &Service) -> bool {
    old.spec.needs_other_tasks(&new.spec) || new.spec.mode.replicas() < old.spec.mode.replicas()
}

/// The warnings for the running migrations that lose their own tasks, or those of a dependency.
/// `loses_tasks` says whether the change stops tasks of a service.
pub(crate) fn interruptions(state: &State, loses_tasks: impl Fn(&Service) -> bool) -> Vec<String> {
    let warning = |service: &Arc<Service>| {
        let stopped = if loses_tasks(service) {
            "it"
        } else {
            let mut dependencies = service
                .spec
                .depends_on
                .iter()
                .filter(|dependency| dependency.condition != DependencyCondition::Completed)
                .filter_map(|dependency| state.service_by_name(&dependency.service));
            dependencies.find(|needed| loses_tasks(needed))?.spec.name.as_str()
        };
        Some(format!("{} is still running, and this change stops {stopped}", service.spec.name))
    };
    let running = state.services().filter(|service| !state.migrating_tasks(service).is_empty());
    running.filter_map(warning).collect()
}
