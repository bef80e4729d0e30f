//! Finds migrations, and describes what a change does to their runs.

use std::collections::BTreeSet;
use std::sync::Arc;

use store::State;
use types::dependency::DependencyCondition;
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

/// The command that stops the present run of a migration, and starts another.
fn run_command(service: &Service) -> String {
    let command = if service.spec.mode.is_job() { "job run" } else { "service update --force" };
    format!("`swarmctl {command} {}`", service.spec.name)
}

pub(crate) fn waiting_warning(service: &Service) -> String {
    format!(
        "{} is still running, and its next run waits for its end: if it hangs, replace it with {}",
        service.spec.name,
        run_command(service)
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
        None => format!(
            "the rollback does not run {name}, and does not undo its changes to data: {} runs it",
            run_command(service)
        ),
    }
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
