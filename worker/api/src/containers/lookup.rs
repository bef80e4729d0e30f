//! The containers of this node, their selection by a key (a name, an ID or an ID prefix), and their
//! events. On a node that runs no containers, searches find nothing instead of failing.
//!
//! Each container has two IDs: its task ID, and the Docker ID (`container_id`) derived from it.
//! The runtime knows it by its task ID.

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

impl Containers {
    /// The tasks of services on this node.
    pub async fn tasks(&self) -> Vec<Task> {
        let records = self.records.clone();
        blocking(move || recorded_tasks(&records)).await
    }

    /// The containers of this node, including those that have ended. A local container is also
    /// represented by a task, which has no service.
    pub(super) async fn containers(&self) -> Vec<Task> {
        let local = self.local().into_iter().flat_map(LocalContainers::tasks);
        self.tasks().await.into_iter().chain(local).collect()
    }

    /// Finds a container of this node.
    ///
    /// # Errors
    /// If several containers match the key.
    pub async fn find(&self, key: &str) -> Result<Option<FoundContainer>, Error> {
        if let Some(found) = self.by_id(key).await {
            return Ok(Some(FoundContainer { id: found.id, is_exact: true }));
        }
        let containers = self.containers().await;
        let selected = select(&containers, key)?;
        Ok(selected.map(|(container, is_exact)| FoundContainer { id: container.id, is_exact }))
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
    async fn by_id(&self, key: &str) -> Option<Task> {
        let local_task = self.get_local(key).ok().and_then(|found| {
            (found.id.as_str() == key || container_id(found.id) == key).then(|| found.task())
        });
        // Local containers come first, because they are in memory.
        if local_task.is_some() {
            return local_task;
        }
        let records = self.records.clone();
        let id = key.parse().ok()?;
        blocking(move || recorded_task(&records, id)).await
    }

    /// Creates an event for a container, without reporting it. `None` if it is not on this node.
    pub async fn event(&self, id: TaskId, action: &str) -> Option<Event> {
        let found = self.any_container(id.as_str()).await.ok()?;
        Some(self.executor().ok()?.event(&found, None, action))
    }

    /// The running container that a request selects.
    pub async fn running(&self, key: &str) -> Result<Container, Error> {
        let found = self.any_container(key).await?;
        if !has_container(&found) {
            let name = found.container_name();
            let problem = format!("container {name} is not running");
            return Err(ErrorKind::Conflict.error(problem));
        }
        self.open(&found).await
    }

    /// The container that a request selects, local or of a task, even if it has ended.
    pub(super) async fn any_container(&self, key: &str) -> Result<Task, Error> {
        if let Some(found) = self.by_id(key).await {
            return Ok(found);
        }
        let containers = self.containers().await;
        let found = select(&containers, key)?.map(|(found, _)| found.clone());
        found.ok_or_else(|| Error::no_container(key))
    }

    pub(super) async fn open(&self, found: &Task) -> Result<Container, Error> {
        let container = self.runtime()?.attach(found.id.as_str()).await?;
        container.ok_or_else(|| {
            let name = found.container_name();
            ErrorKind::Conflict.error(format!("container {name} was never started"))
        })
    }
}

/// Selects a container by its complete Docker ID or name, else by a name or ID of its task, else by
/// a prefix of its Docker ID. Also returns [`FoundContainer::is_exact`].
fn select<'a>(containers: &'a [Task], key: &str) -> Result<Option<(&'a Task, bool)>, Error> {
    let ambiguous = |problem: String| ErrorKind::Conflict.error(problem);
    // `docker inspect` shows a slash before the name, so a key may have one too.
    let name = key.strip_prefix('/').unwrap_or(key);
    let is_exact = |task: &&Task| container_id(task.id) == key || task.container_name() == name;
    if let Some(found) = containers.iter().find(is_exact) {
        return Ok(Some((found, true)));
    }
    let tasks: Vec<&Task> = containers.iter().collect();
    let selected = task_key::select(&tasks, key).map_err(|error| ambiguous(error.to_string()))?;
    if let Some(selected) = selected {
        let task = selected.task;
        let is_slot_name = !task.is_local() && task.name().eq_ignore_ascii_case(key);
        if is_slot_name && !has_container(task) {
            // The key is the `service.slot` of a task without a container. Only the managers know
            // whether a later task on another node has taken over the slot.
            return Ok(None);
        }
        return Ok(Some((task, selected.is_exact)));
    }
    let has_prefix = |task: &&Task| !key.is_empty() && container_id(task.id).starts_with(key);
    let candidates: Vec<_> = containers.iter().filter(has_prefix).collect();
    match candidates[..] {
        [] => Ok(None),
        [only] => Ok(Some((only, false))),
        [first, second, ..] => Err(ambiguous(format!(
            "{key:?} matches {} containers: select one of them, such as {} or {}",
            candidates.len(),
            first.container_name(),
            second.container_name()
        ))),
    }
}

#[cfg(test)]
mod tests {
    use types::testing::task;
    use types::{ServiceId, TaskState, TaskStatus};

    use super::*;

    fn container(number: u128, service: &str, slot: u64, state: TaskState) -> Task {
        Task {
            service_name: service.to_owned(),
            slot,
            status: TaskStatus { state, ..TaskStatus::default() },
            ..task(number)
        }
    }

    #[test]
    fn containers_are_found_by_names_and_ids() {
        let mut local = container(3, "percy", 0, TaskState::Complete);
        // This service ID marks a local container, which has a name like "percy" and no slot.
        local.service_id = ServiceId::MIN;
        let all = [
            container(1, "web", 1, TaskState::Running),
            container(2, "web", 2, TaskState::Running),
            local,
            container(4, "web", 4, TaskState::Shutdown),
        ];
        let docker_id = container_id(all[1].id);
        // A match is the index in `all`, and whether the key is exact.
        for (key, expected) in [
            (all[0].id.as_str(), Ok(Some((0, true)))),
            ("web.2", Ok(Some((1, true)))),
            (&all[1].container_name(), Ok(Some((1, true)))),
            (&docker_id, Ok(Some((1, true)))),
            (&docker_id[..12], Ok(Some((1, false)))),
            ("percy", Ok(Some((2, true)))),
            ("/percy", Ok(Some((2, true)))),
            ("web", Err("matches 2 tasks")),
            ("web.3", Ok(None)),
            // The task has ended, so its slot may now be on another node.
            ("web.4", Ok(None)),
            (all[3].id.as_str(), Ok(Some((3, true)))),
            (&all[3].container_name(), Ok(Some((3, true)))),
            ("", Ok(None)),
        ] {
            match (select(&all, key), expected) {
                (Ok(found), Ok(expected)) => {
                    let expected = expected
                        .map(|(index, is_exact): (usize, _)| (all[index].id.as_str(), is_exact));
                    let found = found.map(|(found, is_exact)| (found.id.as_str(), is_exact));
                    assert_eq!(found, expected, "{key}");
                }
                (Err(error), Err(text)) => assert!(error.message.contains(text), "{error}"),
                (found, _) => panic!("{key}: {found:?}"),
            }
        }
    }
}
