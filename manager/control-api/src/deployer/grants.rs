//! Changes the grants of a deployer, and finds the services that need the grant `managers`.
//!
//! The constraint of a deployer is part of its specs. The grant therefore removes it from them.
//! That is no deployment, and replaces no task that runs.

use std::sync::Arc;

use store::{Action, State};
use types::access::Client;
use types::deployer::{MANAGERS, WORKERS_ONLY};
use types::{NodeRole, Service, ServiceSpec, Task, TaskSpec, TaskState};

use super::additions::volume_on_manager;
use crate::client::find_client;
use crate::{ControlApi, Error, Invalid};

impl ControlApi {
    /// Adds and removes grants of a deployer, from its next request on. Returns the names of the
    /// services that may now run on managers, and warnings.
    pub async fn change_grants(
        &self,
        key: &str,
        added: &[String],
        removed: &[String],
    ) -> Result<(Vec<String>, Vec<String>), Error> {
        let change = || {
            let state = self.store.state();
            let mut cluster = Arc::unwrap_or_clone(self.stored_cluster()?);
            let id = find_client(&cluster, key)?;
            let client = cluster.access.clients.get_mut(&id);
            let Some(deployer) = client.and_then(|client| client.confinement.as_mut()) else {
                return Err(Error::Precondition(format!(
                    "client {key} is no deployer, and so has no grants"
                )));
            };
            deployer
                .change_grants(added, removed)
                .map_err(|problem| Invalid::new("Grants", problem))?;
            let deployer = deployer.clone();
            let mut actions = vec![Action::Update(cluster.into())];
            let mut released = vec![];
            let allows_managers = added.iter().any(|grant| grant == MANAGERS);
            for stored in state.services().filter(|service| deployer.owns(&service.spec.labels)) {
                if allows_managers && state.is_kept_off_managers(stored) {
                    let mut service = Service::clone(stored);
                    release(&mut service.spec);
                    service.previous_spec.iter_mut().for_each(release);
                    released.push(service.spec.name.clone());
                    actions.push(Action::Update(service.into()));
                    actions.extend(release_waiting_tasks(&state, stored));
                }
            }
            released.sort();
            Ok((actions, (deployer, released)))
        };
        let (deployer, released) = self.propose_with_retries(change).await?;
        let warnings = if removed.is_empty() { vec![] } else { self.takeover_warnings(&deployer) };
        Ok((released, warnings))
    }
}

/// No update would replace these tasks in a job, or in a service whose update is paused.
fn release_waiting_tasks(state: &State, service: &Service) -> Vec<Action> {
    let tasks = state.tasks_of_service(service.id);
    let waiting =
        tasks.filter(|task| task.is_runnable() && task.status.state < TaskState::Assigned);
    let released = waiting.map(|task| {
        let mut task = Task::clone(task);
        release_task(&mut task.spec);
        Action::Update(task.into())
    });
    released.collect()
}

fn release(spec: &mut ServiceSpec) {
    release_task(&mut spec.task);
}

fn release_task(spec: &mut Arc<TaskSpec>) {
    let constraints = &mut Arc::make_mut(spec).placement.constraints;
    constraints.retain(|constraint| **constraint != *WORKERS_ONLY);
}

fn has_grant(client: &Client) -> bool {
    client.confinement.as_ref().is_some_and(|deployer| deployer.has(MANAGERS))
}

/// Lets a rollback return to a version from before the grant, if that could run nowhere.
pub(crate) fn release_earlier(state: &State, stored: &Service, earlier: &mut ServiceSpec) {
    if state.deployers_of(stored).any(has_grant)
        && !state.is_kept_off_managers(stored)
        && lacks_worker(state, stored, &earlier.task)
    {
        release(earlier);
    }
}

/// Whether only a manager could run a task with this spec.
fn lacks_worker(state: &State, service: &Service, task: &TaskSpec) -> bool {
    state.nodes().all(|node| node.role == NodeRole::Manager)
        || volume_on_manager(state, service, task).is_some()
}

/// See [`crate::ServiceView::needs_managers`].
pub(crate) fn needs_managers(state: &State, service: &Service) -> Option<String> {
    if !state.is_kept_off_managers(service) || service.spec.mode.replicas() == Some(0) {
        return None;
    }
    let tasks = state.tasks_of_service(service.id).filter(|task| task.is_runnable());
    let mut nodes = tasks.filter_map(|task| state.node(task.node_id?));
    let is_affected = nodes.any(|node| node.role == NodeRole::Manager)
        || lacks_worker(state, service, &service.spec.task);
    let client = || state.deployers_of(service).min_by_key(|client| has_grant(client));
    is_affected.then(|| client().map(|client| client.name.clone()).unwrap_or_default())
}
