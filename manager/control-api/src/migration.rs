//! Finds migrations, and describes what a change does to their runs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use store::{Action, ObjectId, State};
use types::dependency::DependencyCondition;
use types::deployment::{Outcome, Stage};
use types::secret::SecretReference;
use types::stack::STACK_LABEL;
use types::{Service, ServiceId, Task, TaskState, Timestamp};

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

/// Whether the service is a migration for whose completion another one waits.
pub(crate) fn is_awaited(state: &State, service: &Service) -> bool {
    service.is_migration()
        && awaited(state, state.dependents(&service.spec.name)).contains(&service.id)
}

/// The direct and indirect dependents of a service, by their names.
pub(crate) fn followers<'s>(state: &'s State, first: &Service) -> BTreeMap<&'s str, &'s Service> {
    let mut found = BTreeMap::new();
    let mut pending = Vec::from_iter(state.dependents(&first.spec.name));
    while let Some(service) = pending.pop() {
        if found.insert(service.spec.name.as_str(), &**service).is_none() {
            pending.extend(state.dependents(&service.spec.name));
        }
    }
    found
}

/// The actions that start a new run. If a deployment has already queued one behind the present run,
/// that one keeps waiting for its dependencies, because the database may be restarting.
pub(crate) fn repeat(state: &State, service: &Service, now: Timestamp) -> Vec<Action> {
    let repeated = service.repeated(now);
    if service.stage() != Stage::Waiting || !state.has_earlier_run(service) {
        return vec![Action::Update(repeated.into())];
    }
    let stops = state.migrating_tasks(service).into_iter().map(|task| {
        Action::Update(Task { desired_state: TaskState::Shutdown, ..task.clone() }.into())
    });
    stops.chain([Action::Update(repeated.with_stage(Stage::Waiting).into())]).collect()
}

pub(crate) fn waiting_warning(service: &Service) -> String {
    let name = &service.spec.name;
    format!(
        "{name} is still running, and its next run waits for its end: if it hangs, replace it with \
         `swarmctl job run {name}` once this change is stored"
    )
}

/// The warning for a migration whose next run, or a rollback, replaces a task that its node is about
/// to start. The report of that start can be on its way, so the task may already be at work.
pub(crate) fn withdrawal_warning(state: &State, service: &Service) -> Option<String> {
    if !service.is_migration() {
        return None;
    }
    let is_withdrawn = |task: &&Arc<Task>| {
        task.desired_state == TaskState::Running
            && (TaskState::Assigned..TaskState::Starting).contains(&task.status.state)
            && (service.stage() == Stage::Skipped || task.job_iteration != service.job_iteration())
    };
    let task = state.tasks_of_service(service.id).find(is_withdrawn)?;
    Some(format!(
        "{} is about to start, and this change cancels it, even if it has just begun its work",
        task.name()
    ))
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

/// The warnings for the secrets of which the last run of a migration had another version than its
/// dependents have in `state`. That run may have made their password invalid. Another run is no
/// remedy, because the restored migration can refuse the present schema.
pub(crate) fn lockouts(state: &State, migration: &Service) -> Vec<String> {
    let tasks = state.tasks_of_service(migration.id);
    let runs =
        tasks.filter(|task| matches!(task.status.state, TaskState::Running | TaskState::Complete));
    let Some(last) = runs.max_by_key(|task| task.spec_version) else { return vec![] };
    let dependents = followers(state, migration);
    let warning = |applied: &SecretReference| {
        let differs = |own: &SecretReference| {
            own.secret_id == applied.secret_id && own.version != applied.version
        };
        let affected = dependents.values().filter(|service| {
            !service.is_migration()
                && service.spec.labels.get(STACK_LABEL) == migration.spec.labels.get(STACK_LABEL)
                && service.spec.task.container.secrets.iter().any(differs)
        });
        let flags =
            Vec::from_iter(affected.map(|service| format!("--service {}", service.spec.name)));
        let secret = state.secret(applied.secret_id).filter(|_| !flags.is_empty())?;
        let name = &secret.spec.name;
        let command = format!("swarmctl secret update {} {name}", flags.join(" "));
        let remedy = if secret.newest() == applied.version {
            format!("`{command}`")
        } else {
            format!("`{command} FILE` with the content of that version")
        };
        Some(format!(
            "{} has run with version {} of secret {name}: if it has replaced a password, the \
             application is locked out until you deploy a working release with the latest \
             migrations, or an operator runs {remedy}",
            migration.spec.name, applied.version
        ))
    };
    last.spec.container.secrets.iter().filter_map(warning).collect()
}

/// Whether the change of a service removes tasks. Unlike a replacement, that waits for nothing.
pub(crate) fn removes_tasks(old: &Service, new: &Service) -> bool {
    new.spec.mode.replicas() < old.spec.mode.replicas()
}

/// The warnings for the running migrations that lose their own tasks, or those of a dependency.
/// `stopped` are the services of which the change removes tasks.
pub(crate) fn interruptions<'s>(
    state: &'s State,
    stopped: impl IntoIterator<Item = &'s Arc<Service>>,
) -> Vec<String> {
    let is_running = |service: &Service| !state.migrating_tasks(service).is_empty();
    let mut losses = BTreeMap::new();
    for service in stopped {
        let name = service.spec.name.as_str();
        if is_running(service) {
            losses.insert(name, "it");
        }
        for dependent in state.dependents(name).filter(|dependent| is_running(dependent)) {
            if !awaited(state, std::iter::once(dependent)).contains(&service.id) {
                losses.entry(dependent.spec.name.as_str()).or_insert(name);
            }
        }
    }
    let warning = |(name, lost)| format!("{name} is still running, and this change stops {lost}");
    losses.into_iter().map(warning).collect()
}
