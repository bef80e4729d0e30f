//! The containers of this node, their selection by a key (a name, an ID or an ID prefix), and their
//! events. On a node that runs no containers, searches find nothing instead of failing.
//!
//! Each container has two IDs: its task ID, and the Docker ID (`container_id`) derived from it.

use std::collections::BTreeMap;
use std::sync::Arc;

use agent::{recorded_task, recorded_tasks};
use background::blocking;
use local::{LocalContainer, LocalContainers, container_id};
use runtime::Container;
use types::task_key::{self, has_container};
use types::{Event, Task, TaskId};

use super::Containers;
use crate::{Error, ErrorKind};

/// The result of [`Containers::find`], with which the daemon routes a request to the right node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FoundContainer {
    pub id: TaskId,
    /// Whether the key is the container's complete ID or name. Otherwise, other nodes can have
    /// containers that it also matches.
    pub is_exact: bool,
}

/// A container of this node: a task, with the ID and the name that Docker gives its container.
#[derive(Clone, Debug)]
pub(super) struct NodeContainer {
    /// A local container is also represented by a task, which has no service.
    pub(super) task: Task,
}

impl NodeContainer {
    /// Its task ID, under which the runtime knows it.
    pub(super) fn runtime_id(&self) -> &str {
        self.task.id.as_str()
    }

    /// 64 hexadecimal digits, as in Docker.
    pub(super) fn docker_id(&self) -> String {
        container_id(self.task.id)
    }

    /// Its name in Docker, which is unique.
    pub(super) fn docker_name(&self) -> String {
        self.task.container_name()
    }

    /// Whether it runs or is about to start.
    pub(super) fn is_running(&self) -> bool {
        has_container(&self.task)
    }
}

impl Containers {
    /// The tasks of services on this node.
    pub async fn tasks(&self) -> Vec<Task> {
        let records = self.records.clone();
        blocking(move || recorded_tasks(&records)).await
    }

    /// The containers of this node, including those that have ended.
    pub(super) async fn containers(&self) -> Vec<NodeContainer> {
        let local = self.local().into_iter().flat_map(LocalContainers::tasks);
        let tasks = self.tasks().await.into_iter().chain(local);
        tasks.map(|task| NodeContainer { task }).collect()
    }

    /// Finds a container of this node.
    ///
    /// # Errors
    /// If several containers match the key.
    pub async fn find(&self, key: &str) -> Result<Option<FoundContainer>, Error> {
        if let Some(found) = self.by_id(key).await {
            return Ok(Some(FoundContainer { id: found.task.id, is_exact: true }));
        }
        let containers = self.containers().await;
        let selected = select(&containers, key)?;
        Ok(selected.map(|(container, is_exact)| FoundContainer { id: container.task.id, is_exact }))
    }

    /// The local container with this name, ID or ID prefix. Fails if there is none.
    pub fn get_local(&self, key: &str) -> Result<Arc<LocalContainer>, Error> {
        Ok(self.local()?.get(key)?)
    }

    /// The IDs of all local containers.
    pub fn local_ids(&self) -> Vec<TaskId> {
        let all = self.local().into_iter().flat_map(LocalContainers::list);
        all.map(|container| container.id).collect()
    }

    /// The additional names that `--link` gives to local containers, as `LINKING_CONTAINER/ALIAS`.
    pub fn link_names(&self) -> BTreeMap<String, Arc<LocalContainer>> {
        self.local().map(LocalContainers::link_names).unwrap_or_default()
    }

    /// Finds a local container by a name, a link name or a Docker ID prefix, but not by task ID.
    pub fn find_local(&self, key: &str) -> Result<Option<Arc<LocalContainer>>, Error> {
        let name = key.trim_start_matches('/');
        if name.contains('/') {
            return Ok(self.link_names().remove(name));
        }
        let matches_key = |found: &Arc<LocalContainer>| {
            found.name == name || found.container_id().starts_with(key)
        };
        let Ok(containers) = self.local() else { return Ok(None) };
        match containers.get(key) {
            Ok(found) if matches_key(&found) => Ok(Some(found)),
            Ok(_) | Err(local::Error::NoSuchContainer(_)) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Finds a task of this node by the start of its Docker ID.
    pub async fn find_task(&self, prefix: &str) -> Result<Option<TaskId>, Error> {
        let mut tasks = self.tasks().await;
        tasks.retain(|task| container_id(task.id).starts_with(prefix));
        if tasks.len() > 1 {
            let problem = format!("multiple IDs found with provided prefix: {prefix}");
            return Err(ErrorKind::Invalid.error(problem));
        }
        Ok(tasks.first().map(|task| task.id))
    }

    /// Reports an event for a container, if the container is on this node.
    pub async fn report(&self, id: TaskId, action: &str, attributes: &[(&str, String)]) {
        if let Some(mut event) = self.event(id, action).await {
            for (name, value) in attributes {
                event = event.with(name, value);
            }
            self.events.report(event);
        }
    }

    /// Finds a container by its complete ID, without reading the records of all tasks. Most
    /// keys are such IDs, because the daemon resolves a key before it routes a request to a node.
    async fn by_id(&self, key: &str) -> Option<NodeContainer> {
        let local_task = self.get_local(key).ok().and_then(|found| {
            (found.id.as_str() == key || container_id(found.id) == key).then(|| found.task())
        });
        // Local containers come first, because they are in memory.
        let task = match local_task {
            Some(task) => task,
            None => {
                let records = self.records.clone();
                let id = key.parse().ok()?;
                blocking(move || recorded_task(&records, id)).await?
            }
        };
        Some(NodeContainer { task })
    }

    /// Creates an event for a container, without reporting it. `None` if it is not on this node.
    pub async fn event(&self, id: TaskId, action: &str) -> Option<Event> {
        let found = self.any_container(id.as_str()).await.ok()?;
        Some(self.executor().ok()?.event(&found.task, None, action))
    }

    /// The running container that a request selects.
    pub async fn running(&self, key: &str) -> Result<Container, Error> {
        let found = self.any_container(key).await?;
        if !found.is_running() {
            let name = found.docker_name();
            let problem = format!("container {name} is not running");
            return Err(ErrorKind::Conflict.error(problem));
        }
        self.open(&found).await
    }

    /// The container that a request selects, local or of a task, even if it has ended.
    pub(super) async fn any_container(&self, key: &str) -> Result<NodeContainer, Error> {
        if let Some(found) = self.by_id(key).await {
            return Ok(found);
        }
        let containers = self.containers().await;
        let found = select(&containers, key)?.map(|(found, _)| found.clone());
        found.ok_or_else(|| Error::no_container(key))
    }

    pub(super) async fn open(&self, found: &NodeContainer) -> Result<Container, Error> {
        let container = self.runtime()?.attach(found.runtime_id()).await?;
        container.ok_or_else(|| {
            let name = found.docker_name();
            ErrorKind::Conflict.error(format!("container {name} was never started"))
        })
    }
}

/// Selects a container by its complete Docker ID or name, else by a name or ID of its task, else by
/// a prefix of its Docker ID. Also returns [`FoundContainer::is_exact`].
fn select<'a>(
    containers: &'a [NodeContainer],
    key: &str,
) -> Result<Option<(&'a NodeContainer, bool)>, Error> {
    let ambiguous = |problem: String| ErrorKind::Conflict.error(problem);
    // `docker inspect` shows a slash before the name, so a key may have one too.
    let name = key.strip_prefix('/').unwrap_or(key);
    let is_exact = |container: &&NodeContainer| {
        container.docker_id() == key || container.docker_name() == name
    };
    if let Some(found) = containers.iter().find(is_exact) {
        return Ok(Some((found, true)));
    }
    let tasks: Vec<&Task> = containers.iter().map(|container| &container.task).collect();
    let selected = task_key::select(&tasks, key).map_err(|error| ambiguous(error.to_string()))?;
    if let Some(selected) = selected {
        let task = selected.task;
        let is_slot_name = !task.is_local() && task.name().eq_ignore_ascii_case(key);
        if is_slot_name && !has_container(task) {
            // The key is the `service.slot` of a task without a container. Only the managers know
            // whether a later task on another node has taken over the slot.
            return Ok(None);
        }
        let found = containers.iter().find(|container| container.task.id == task.id);
        return Ok(found.map(|found| (found, selected.is_exact)));
    }
    let has_prefix =
        |container: &&NodeContainer| !key.is_empty() && container.docker_id().starts_with(key);
    let candidates: Vec<_> = containers.iter().filter(has_prefix).collect();
    match candidates[..] {
        [] => Ok(None),
        [only] => Ok(Some((only, false))),
        [first, second, ..] => Err(ambiguous(format!(
            "{key:?} matches {} containers: select one of them, such as {} or {}",
            candidates.len(),
            first.docker_name(),
            second.docker_name()
        ))),
    }
}

#[cfg(test)]
mod tests {
    use types::testing::task;
    use types::{ServiceId, TaskState, TaskStatus};

    use super::*;

    fn container(number: u128, service: &str, slot: u64, state: TaskState) -> NodeContainer {
        let task = Task {
            service_name: service.to_owned(),
            slot,
            status: TaskStatus { state, ..TaskStatus::default() },
            ..task(number)
        };
        NodeContainer { task }
    }

    #[test]
    fn containers_are_found_by_names_and_ids() {
        let mut local = container(3, "percy", 0, TaskState::Complete);
        // This service ID marks a local container, which has a name like "percy" and no slot.
        local.task.service_id = ServiceId::MIN;
        let all = [
            container(1, "web", 1, TaskState::Running),
            container(2, "web", 2, TaskState::Running),
            local,
            container(4, "web", 4, TaskState::Shutdown),
        ];
        let docker_id = all[1].docker_id();
        // A match is the index in `all`, and whether the key is exact.
        for (key, expected) in [
            (all[0].runtime_id(), Ok(Some((0, true)))),
            ("web.2", Ok(Some((1, true)))),
            (&all[1].docker_name(), Ok(Some((1, true)))),
            (&docker_id, Ok(Some((1, true)))),
            (&docker_id[..12], Ok(Some((1, false)))),
            ("percy", Ok(Some((2, true)))),
            ("/percy", Ok(Some((2, true)))),
            ("web", Err("matches 2 tasks")),
            ("web.3", Ok(None)),
            // The task has ended, so its slot may now be on another node.
            ("web.4", Ok(None)),
            (all[3].runtime_id(), Ok(Some((3, true)))),
            (&all[3].docker_name(), Ok(Some((3, true)))),
            ("", Ok(None)),
        ] {
            match (select(&all, key), expected) {
                (Ok(found), Ok(expected)) => {
                    let expected = expected
                        .map(|(index, is_exact): (usize, _)| (all[index].runtime_id(), is_exact));
                    let found = found.map(|(found, is_exact)| (found.runtime_id(), is_exact));
                    assert_eq!(found, expected, "{key}");
                }
                (Err(error), Err(text)) => assert!(error.message.contains(text), "{error}"),
                (found, _) => panic!("{key}: {found:?}"),
            }
        }
    }
}
