//! Lists containers, waits for them, measures their files, and prunes the stopped ones.

use std::sync::Arc;

use background::blocking;
use selection::prune;
use tokio::sync::watch;
use types::filter::{Filter, Filters};
use types::{Task, TaskId, Timestamp};

use crate::container::{Exit, LocalContainer, State};
use crate::{Error, LocalContainers, RemoveOptions};

/// An event that a client waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitCondition {
    /// The container does not run now, or its present run ends.
    NotRunning,
    /// A run of the container ends after this request.
    NextExit,
    Removed,
}

impl LocalContainers {
    /// All containers, the newest first.
    pub fn list(&self) -> Vec<Arc<LocalContainer>> {
        let mut containers: Vec<_> = self.entries().iter().map(|entry| entry.get()).collect();
        containers.sort_by_key(|container| std::cmp::Reverse(container.created_at));
        containers
    }

    /// Finds a container by name, ID or ID prefix.
    pub fn get(&self, key: &str) -> Result<Arc<LocalContainer>, Error> {
        Ok(self.entry(key)?.get())
    }

    /// Subscribes to the state of a container. The receiver also sees the removal.
    pub fn watch(&self, key: &str) -> Result<watch::Receiver<Arc<LocalContainer>>, Error> {
        Ok(self.entry(key)?.watch())
    }

    /// All containers as tasks without a service.
    pub fn tasks(&self) -> Vec<Task> {
        self.list().iter().map(|container| container.task()).collect()
    }

    /// Size of the files that a container has written, in bytes. Blocks while it reads all
    /// directories.
    pub fn size(&self, id: TaskId) -> u64 {
        let runtime = self.shared.executor.runtime();
        volume::directory_size(&runtime.files_dir(id.as_str()))
    }

    /// Waits for an event, and returns the result of the last run.
    pub async fn wait(&self, key: &str, condition: WaitCondition) -> Result<Exit, Error> {
        let mut updates = self.watch(key)?;
        let last_finished_at = updates.borrow().status.finished_at;
        let is_met = |container: &Arc<LocalContainer>| {
            let status = &container.status;
            match condition {
                _ if container.is_removed() => true,
                WaitCondition::NotRunning => {
                    let is_idle = !status.is_running && container.state() != State::Restarting;
                    is_idle || status.finished_at > last_finished_at
                }
                WaitCondition::NextExit => status.finished_at > last_finished_at,
                WaitCondition::Removed => false,
            }
        };
        // The wait only fails if the entry is dropped without a last state, which leaves no exit.
        let Ok(container) = updates.wait_for(is_met).await else { return Ok(Exit::default()) };
        Ok(container.status.exit.clone())
    }

    /// Removes the stopped containers that match the filters `label`, `label!` and `until` (a time,
    /// or a duration before `now`). Returns their IDs, and the size of their files in bytes.
    pub async fn prune(
        &self,
        filters: &[Filter],
        now: Timestamp,
    ) -> Result<(Vec<String>, u64), Error> {
        let selection = Filters::new(filters, prune::KEYS)
            .map_err(selection::Error::from)
            .and_then(|filters| prune::Selection::new(filters, now))
            .map_err(|error| Error::Invalid(error.to_string()))?;
        let mut removed = vec![];
        let mut reclaimed_bytes = 0;
        for container in self.list() {
            let is_stopped =
                matches!(container.state(), State::Created | State::Exited | State::Dead);
            if !is_stopped || !self.is_selected(&container, &selection).await {
                continue;
            }
            let this = self.clone();
            let id = container.id;
            let size = blocking(move || this.size(id)).await;
            match self.remove(container.id.as_str(), RemoveOptions::default()).await {
                Ok(()) => {
                    removed.push(container.container_id());
                    reclaimed_bytes += size;
                }
                // Another client has started or removed it.
                Err(Error::Conflict { .. } | Error::Removing(_) | Error::NoSuchContainer(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok((removed, reclaimed_bytes))
    }

    /// Whether the filters select a container. The labels of its image count as its own.
    async fn is_selected(
        &self,
        container: &LocalContainer,
        selection: &prune::Selection<'_>,
    ) -> bool {
        let config = self.image_config(container.image).await;
        if config.is_none() && selection.filters().values("label!").next().is_some() {
            // The unreadable image may have a label that a `label!` filter excludes from pruning.
            return false;
        }
        let own_labels = container.spec.task.container.labels.clone();
        let labels = config.unwrap_or_default().labels_with(own_labels);
        selection.matches(&labels, Timestamp(container.created_at))
    }
}
