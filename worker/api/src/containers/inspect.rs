//! Descriptions of containers in the format of Docker's API.

use std::collections::BTreeMap;

use containers::inspect::{self, ContainerDocument, State};
use failure::chain;
use local::LocalContainer;
use types::Timestamp;

use super::Containers;
use super::lookup::NodeContainer;
use crate::{Error, ErrorKind};

impl Containers {
    pub async fn describe(&self, key: &str, with_size: bool) -> Result<ContainerDocument, Error> {
        let found = self.any_container(key).await?;
        let id = found.task.id;
        let described = self.document(found, with_size).await;
        if described.is_err() && self.await_removal(id).await {
            return Err(ErrorKind::NotFound.error(format!("No such container: {key}")));
        }
        described
    }

    /// Describes the containers with the selected IDs, by ID. Those that no longer exist are missing.
    pub(super) async fn describe_each(
        &self,
        is_selected: impl Fn(&str) -> bool,
    ) -> BTreeMap<String, ContainerDocument> {
        let mut documents = BTreeMap::new();
        for found in self.containers().await {
            if is_selected(&found.docker_id())
                && let Ok(document) = self.document(found, false).await
            {
                documents.insert(document.id.clone(), document);
            }
        }
        documents
    }

    async fn document(
        &self,
        found: NodeContainer,
        with_size: bool,
    ) -> Result<ContainerDocument, Error> {
        let local = self.local().ok().filter(|_| found.task.is_local());
        let local = local.map(|local| local.get(found.id())).transpose()?;
        let container = self.open(&found).await?;
        let (id, name) = (found.docker_id(), format!("/{}", found.docker_name()));
        let image = local.as_ref().map(|local| local.image);
        let mut task = found.task;
        if let Some(local) = &local {
            // As requested. The numbers that the node has chosen are in the network settings.
            task.host_ports.clone_from(&local.spec.ports);
        }
        let described = self.executor()?.inspect(task, container, image, with_size);
        let document = described.await;
        let document = document.map_err(|error| ErrorKind::Internal.error(chain(&error)))?;
        let document = ContainerDocument {
            id,
            name,
            ..document
        };
        Ok(match local {
            Some(local) => describe_local(document, &local),
            None => document,
        })
    }
}

/// Adds what only exists without a service.
fn describe_local(
    mut document: ContainerDocument,
    container: &LocalContainer,
) -> ContainerDocument {
    document.add_local(&container.spec);
    document.config.hostname = container.hostname();
    if container.is_running() {
        for port in &container.spec.exposed_ports {
            document
                .network_settings
                .ports
                .entry(port.clone())
                .or_default();
        }
    }
    ContainerDocument {
        created: Timestamp(container.created_at),
        state: local_state(document.state, container),
        restart_count: container.status.restart_count,
        ..document
    }
}

fn local_state(state: State, container: &LocalContainer) -> State {
    let (status, found) = (&container.status, container.state());
    let exit = match container.is_running() {
        true => local::Exit::default(),
        false => status.exit.clone(),
    };
    State {
        status: match found {
            local::State::Created => inspect::Status::Created,
            local::State::Running => inspect::Status::Running,
            local::State::Paused => inspect::Status::Paused,
            local::State::Restarting => inspect::Status::Restarting,
            local::State::Exited => inspect::Status::Exited,
            local::State::Removing => inspect::Status::Removing,
            local::State::Dead => inspect::Status::Dead,
        },
        // Docker counts the pause before a restart too.
        running: container.is_running() || found == local::State::Restarting,
        paused: found == local::State::Paused,
        restarting: found == local::State::Restarting,
        dead: found == local::State::Dead,
        oom_killed: status.exit.is_oom_killed,
        exit_code: exit.code,
        error: exit.error,
        started_at: Timestamp(status.started_at),
        finished_at: Timestamp(status.finished_at),
        ..state
    }
}
