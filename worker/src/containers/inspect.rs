//! Descriptions of containers in the format of Docker's API.

use std::collections::BTreeMap;

use containers::inspect::{
    ContainerDocument, Empty, NetworkSettings, PortBinding, PortMap, RestartPolicy, State,
};
use failure::chain;
use local::LocalContainer;
use tonic::Status;
use types::Timestamp;
use types::local::{LocalSpec, PortRange, RestartCondition};
use types::volume::ANONYMOUS_LABEL;

use super::ContainersService;
use super::lookup::NodeContainer;
use crate::local_service::status as local_status;

impl ContainersService {
    pub async fn describe(&self, key: &str, with_size: bool) -> Result<ContainerDocument, Status> {
        self.document(self.any_container(key).await?, with_size)
            .await
    }

    /// Describes the containers with the selected IDs, by ID. Those that no longer exist are missing.
    pub async fn describe_each(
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
    ) -> Result<ContainerDocument, Status> {
        let local = self.local.as_ref().filter(|_| found.task.is_local());
        let local = local.map(|local| local.get(found.id())).transpose();
        let local = local.map_err(local_status)?;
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
        let document = document.map_err(|error| Status::internal(chain(&error)))?;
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
fn describe_local(document: ContainerDocument, container: &LocalContainer) -> ContainerDocument {
    let (spec, state) = (&container.spec, document.state);
    let mut config = document.config;
    config.hostname = container.hostname();
    let ports = spec.exposed_ports.iter();
    let ports = ports.map(|port| (port.clone(), Empty {}));
    config.exposed_ports.extend(ports);
    let mounts = spec.task.container.mounts.iter();
    for mount in mounts.filter(|it| it.volume.labels.contains_key(ANONYMOUS_LABEL)) {
        config
            .volumes
            .get_or_insert_default()
            .insert(mount.target.to_string(), Empty {});
    }
    let mut host = document.host_config;
    host.network_mode = match spec.networks.first() {
        _ if !spec.network_mode.is_empty() => spec.network_mode.clone(),
        Some(network) => network.network.clone(),
        None => "bridge".to_owned(),
    };
    host.restart_policy = RestartPolicy {
        name: match spec.restart.condition {
            RestartCondition::No => "no",
            RestartCondition::OnFailure => "on-failure",
            RestartCondition::Always => "always",
            RestartCondition::UnlessStopped => "unless-stopped",
        }
        .to_owned(),
        maximum_retry_count: spec.restart.max_retries,
    };
    host.auto_remove = spec.auto_remove;
    host.privileged = spec.privileged;
    host.publish_all_ports = spec.publish_all;
    host.pid_mode.clone_from(&spec.pid_mode);
    if !spec.ipc_mode.is_empty() {
        host.ipc_mode.clone_from(&spec.ipc_mode);
    }
    host.uts_mode.clone_from(&spec.uts_mode);
    host.userns_mode.clone_from(&spec.userns_mode);
    host.cgroup_parent.clone_from(&spec.cgroup_parent);
    host.annotations.clone_from(&spec.annotations);
    if spec.storage_bytes > 0 {
        let size = ("size".to_owned(), spec.storage_bytes.to_string());
        host.storage_opt.extend([size]);
    }
    add_ranges(&mut host.port_bindings, spec);
    host.volumes_from = (!spec.volumes_from.is_empty()).then(|| spec.volumes_from.clone());
    host.links = (!spec.links.is_empty()).then(|| spec.links.clone());
    ContainerDocument {
        created: Timestamp(container.created_at),
        state: local_state(state, container),
        restart_count: container.status.restart_count,
        network_settings: with_requested(document.network_settings, container),
        host_config: host,
        config,
        ..document
    }
}

/// Adds the networks and ports that have no addresses at the moment.
fn with_requested(mut settings: NetworkSettings, container: &LocalContainer) -> NetworkSettings {
    let spec = &container.spec;
    if container.is_running() {
        for port in &spec.exposed_ports {
            settings.ports.entry(port.clone()).or_default();
        }
    }
    if !settings.networks.is_empty() || spec.network_mode.starts_with("container:") {
        return settings;
    }
    if !spec.network_mode.is_empty() {
        settings
            .networks
            .entry(spec.network_mode.clone())
            .or_default();
    }
    for endpoint in &spec.networks {
        let requested = settings
            .networks
            .entry(endpoint.network.clone())
            .or_default();
        requested.aliases = (!endpoint.aliases.is_empty()).then(|| endpoint.aliases.clone());
    }
    settings
}

/// Adds the ports that are published on one of a range.
fn add_ranges(ports: &mut PortMap, spec: &LocalSpec) {
    for PortRange { port, last } in &spec.port_ranges {
        let binding = PortBinding {
            host_ip: port.host_ip.map_or_else(String::new, |ip| ip.to_string()),
            host_port: format!("{}-{last}", port.published_port),
        };
        let key = format!("{}/{}", port.target_port, port.protocol);
        let bindings = ports.entry(key).or_default();
        bindings.get_or_insert_default().push(binding);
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
            local::State::Created => "created",
            local::State::Running => "running",
            local::State::Paused => "paused",
            local::State::Restarting => "restarting",
            local::State::Exited => "exited",
            local::State::Removing => "removing",
            local::State::Dead => "dead",
        },
        // Docker counts the pause before a restart too.
        running: container.is_running() || found == local::State::Restarting,
        paused: found == local::State::Paused,
        restarting: found == local::State::Restarting,
        dead: found == local::State::Dead,
        oom_killed: exit.is_oom_killed,
        exit_code: exit.code,
        error: exit.error,
        started_at: Timestamp(status.started_at),
        finished_at: Timestamp(status.finished_at),
        ..state
    }
}
