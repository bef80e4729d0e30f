//! Descriptions of containers in the format of Docker's API.

use std::collections::BTreeMap;
use std::sync::Arc;

use containers::HealthStatus;
use containers::inspect::{self, ContainerDocument, State};
use failure::chain;
use local::{LocalContainer, container_id};
use network_services::Networks;
use types::local::{LocalSpec, NetworkMode};
use types::network::predefined;
use types::{Task, Timestamp};

use super::Containers;
use crate::{Error, ErrorKind};

impl Containers {
    /// Describes a container like `docker inspect`. If that fails because the container is being
    /// removed, the error is `NotFound`.
    pub async fn describe(&self, key: &str, with_size: bool) -> Result<ContainerDocument, Error> {
        let found = self.any_container(key).await?;
        let id = found.id;
        let described = self.build_document(found, with_size).await;
        if described.is_err() && self.wait_if_removing(id).await {
            return Err(Error::no_container(key));
        }
        described
    }

    /// Describes the selected containers, by ID. Omits those that fail, as during their removal.
    pub(super) async fn describe_each(
        &self,
        is_selected: impl Fn(&str) -> bool,
    ) -> BTreeMap<String, ContainerDocument> {
        let with_size = false;
        let mut documents = BTreeMap::new();
        for found in self.containers().await {
            if is_selected(&container_id(found.id))
                && let Ok(document) = self.build_document(found, with_size).await
            {
                documents.insert(document.id.clone(), document);
            }
        }
        documents
    }

    async fn build_document(
        &self,
        mut task: Task,
        with_size: bool,
    ) -> Result<ContainerDocument, Error> {
        let executor = self.executor()?;
        let stored = if task.is_local() { Some(self.get_local(task.id.as_str())?) } else { None };
        let container = self.open(&task).await?;
        // The export of a volume holds (pauses) its containers, which their stored state omits.
        let is_paused_for_export = container.is_held();
        let id = container_id(task.id);
        let name = format!("/{}", task.container_name());
        let image = stored.as_ref().map(|local| local.image);
        if let Some(local) = &stored {
            // The description shows the ports as the user has requested them. The numbers that the
            // node has chosen are in the network settings.
            task.host_ports.clone_from(&local.spec.ports);
            task.spec.clone_from(&local.spec.task);
        }
        let inspected = executor.inspect(task, container, image, with_size).await;
        let mut document = inspected.map_err(|error| ErrorKind::Internal.error(chain(&error)))?;
        document.id = id;
        document.name = name;
        let owner = stored.as_ref().and_then(|local| self.network_owner(local));
        let networks = executor.networks();
        let added_networks: Vec<String> = stored
            .iter()
            .flat_map(|local| &local.status.added_networks)
            .map(|key| network_name(key, networks))
            .collect();
        if let Some(local) = &stored {
            document = describe_local(document, local, networks, &added_networks);
        }
        if let Some(owner) = owner {
            document.config.hostname = owner.hostname();
        }
        document.add_dns_names(&added_networks);
        if is_paused_for_export && document.state.status == inspect::Status::Running {
            document.state.status = inspect::Status::Paused;
            document.state.paused = true;
        }
        set_health_if_not_running(&mut document.state);
        Ok(document)
    }

    /// The container whose network it shares, once it has started. Its hostname then applies.
    fn network_owner(&self, container: &LocalContainer) -> Option<Arc<LocalContainer>> {
        let NetworkMode::Container(key) = &container.spec.network_mode else { return None };
        if container.has_ever_started() { self.get_local(key).ok() } else { None }
    }
}

/// Adds the fields that only local containers have. `added_networks` are the names of networks that
/// the container was connected to, but has not run on yet.
fn describe_local(
    mut document: ContainerDocument,
    container: &LocalContainer,
    networks: &Networks,
    added_networks: &[String],
) -> ContainerDocument {
    let spec = &container.spec;
    document.add_local(&with_network_names(spec, networks));
    let has_hostname_of_node =
        spec.network_mode == NetworkMode::Host && spec.task.container.hostname.is_empty();
    document.config.hostname = if has_hostname_of_node {
        rustix::system::uname().nodename().to_string_lossy().into_owned()
    } else {
        container.hostname()
    };
    // As in Docker, the ID of a network is only shown once the container has started on it.
    for (name, endpoint) in &mut document.network_settings.networks {
        let known_id = predefined::id(name).or_else(|| networks.find_network(name).ok());
        let Some(network_id) = known_id else { continue };
        if endpoint.network_id.is_empty()
            && container.has_ever_started()
            && !added_networks.contains(name)
        {
            endpoint.network_id = network_id.to_string();
        }
        // The networks `host` and `none` have no interface that would provide an endpoint ID.
        if container.is_running() && endpoint.addresses.endpoint_id.is_empty() {
            endpoint.addresses.endpoint_id = super::endpoint_id(container.id, network_id);
        }
    }
    // The first start writes these files.
    if !container.has_ever_started() {
        document.hostname_path.clear();
        document.hosts_path.clear();
        document.resolv_conf_path.clear();
    }
    if container.shows_ports() {
        for port in &container.spec.exposed_ports {
            document.network_settings.ports.entry(port.clone()).or_default();
        }
    } else {
        document.network_settings.ports.clear();
    }
    ContainerDocument {
        created: Timestamp(container.created_at),
        state: state_of_local(document.state, container),
        restart_count: container.restart_count(),
        ..document
    }
}

/// The spec with the names of its networks instead of their IDs, as far as the node knows them.
fn with_network_names(spec: &LocalSpec, networks: &Networks) -> LocalSpec {
    let mut spec = spec.clone();
    for endpoint in &mut spec.networks {
        endpoint.network = network_name(&endpoint.network, networks);
    }
    if let NetworkMode::Named(key) = &mut spec.network_mode {
        *key = network_name(key, networks);
    }
    spec
}

fn network_name(key: &str, networks: &Networks) -> String {
    let id = networks.find_network(key).ok();
    let name = id.and_then(|id| networks.name(id));
    name.unwrap_or_else(|| key.to_owned())
}

/// As in Docker, a container has no health before its start, and is unhealthy after its end.
fn set_health_if_not_running(state: &mut State) {
    use inspect::Status::{Created, Paused, Running};
    if state.status == Created {
        state.health = None;
    } else if let Some(health) = &mut state.health
        && !matches!(state.status, Running | Paused)
    {
        health.status = HealthStatus::Unhealthy;
    }
}

fn state_of_local(state: State, container: &LocalContainer) -> State {
    let status = &container.status;
    let local_state = container.state();
    let exit = if container.is_running() { local::Exit::default() } else { status.exit.clone() };
    State {
        status: match local_state {
            local::State::Created => inspect::Status::Created,
            local::State::Running => inspect::Status::Running,
            local::State::Paused => inspect::Status::Paused,
            local::State::Restarting => inspect::Status::Restarting,
            local::State::Exited => inspect::Status::Exited,
            local::State::Removing => inspect::Status::Removing,
            local::State::Dead => inspect::Status::Dead,
        },
        // Docker also reports a container as running while it waits for a restart.
        running: container.is_running() || local_state == local::State::Restarting,
        paused: local_state == local::State::Paused,
        restarting: local_state == local::State::Restarting,
        dead: local_state == local::State::Dead,
        // The OOM kill of a child process also shows while the container still runs.
        oom_killed: status.exit.is_oom_killed,
        exit_code: exit.code,
        error: exit.error,
        started_at: Timestamp(status.started_at),
        finished_at: Timestamp(status.finished_at),
        ..state
    }
}
