//! Lists the containers of the node: local ones, and those of tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use background::blocking;
use containers::ContainerExecutor;
use image::{ImageConfig, ImageId};
use local::{LocalContainer, LocalContainers, State, container_id};
use network_services::exposed_ports;
use proto::local as wire;
use tonic::Status;
use types::container_spec::ContainerSpec;
use types::local::NetworkMode;
use types::network::PublishedPort;
use types::{Task, TaskId, TaskState};

use super::LocalContainersService;

/// Maximum number of exposed ports in the list of a container.
const EXPOSED_MAX: usize = 100;

impl LocalContainersService {
    /// The containers that a request selects, the newest first.
    pub async fn containers_of_node(
        &self,
        request: wire::ListRequest,
    ) -> Result<Vec<wire::Container>, Status> {
        let (local, tasks) = (self.local()?.clone(), self.containers.tasks().await);
        let executor = self.containers.executor()?.clone();
        let containers = blocking(move || {
            let mut images = Images {
                executor,
                known: BTreeMap::new(),
            };
            let own = local.list();
            let own = own.iter().filter(|it| request.all || is_shown(it.state()));
            let own = own.map(|it| container(&local, it, request.with_size, &mut images));
            let mut containers: Vec<_> = own.collect();
            let tasks = tasks
                .iter()
                .filter(|task| task.status.state > TaskState::Preparing);
            let tasks = tasks.filter(|task| request.all || !task.status.state.is_terminal());
            containers.extend(tasks.map(|task| of_task(task, &mut images)));
            containers.sort_by_key(|container| std::cmp::Reverse(container.created));
            containers
        });
        Ok(containers.await)
    }
}

/// Whether a container is listed without `--all`, as in Docker.
fn is_shown(state: State) -> bool {
    matches!(state, State::Running | State::Paused | State::Restarting)
}

/// Configurations of images, which many containers share.
struct Images {
    executor: ContainerExecutor,
    /// With their sizes in bytes.
    known: BTreeMap<ImageId, (ImageConfig, u64)>,
}

impl Images {
    fn get(&mut self, id: ImageId) -> &(ImageConfig, u64) {
        let store = self.executor.images();
        self.known.entry(id).or_insert_with(|| {
            let details = store.inspect(&id.to_string());
            // Unknown after a forced removal.
            details.map_or_else(|_| Default::default(), |it| (it.config, it.size_bytes))
        })
    }

    /// The latest result of a running container's health check; empty without one.
    fn health(&mut self, task: TaskId, spec: &ContainerSpec, image: ImageId) -> String {
        let config = &self.get(image).0.clone();
        let health = self.executor.health(task, spec, config);
        health.map_or_else(String::new, |status| status.to_string())
    }
}

fn container(
    local: &LocalContainers,
    container: &Arc<LocalContainer>,
    with_size: bool,
    images: &mut Images,
) -> wire::Container {
    let (spec, status) = (&container.spec, &container.status);
    let health = images.health(container.id, &spec.task.container, container.image);
    let (config, image_bytes) = images.get(container.image);
    let size_bytes = if with_size {
        local.size(container.id)
    } else {
        0
    };
    let networks = spec.networks.iter().map(|one| one.network.clone());
    let mode = match spec.network_mode {
        NetworkMode::Listed => spec.networks.is_empty().then_some(&NetworkMode::Bridge),
        _ => Some(&spec.network_mode),
    };
    let mode = mode.map(ToString::to_string);
    wire::Container {
        id: container.container_id(),
        name: container.name.clone(),
        image: spec.task.container.image.to_string(),
        image_id: container.image.to_string(),
        command: containers::whole_command(&spec.task.container, config),
        created: container.created_at,
        started: status.started_at,
        finished: status.finished_at,
        state: state(container.state()).into(),
        exit_code: status.exit.code,
        health: if container.is_running() {
            health
        } else {
            String::new()
        },
        ports: match container.is_running() {
            true => ports(&status.ports, &spec.exposed_ports),
            false => vec![],
        },
        labels: config.labels_with(spec.task.container.labels.clone()),
        networks: mode.into_iter().chain(networks).collect(),
        mounts: mounts(&spec.task.container),
        is_task: false,
        size_bytes,
        total_size_bytes: if with_size {
            size_bytes + image_bytes
        } else {
            0
        },
        restart_count: status.restart_count,
    }
}

fn of_task(task: &Task, images: &mut Images) -> wire::Container {
    let (spec, status) = (&task.spec.container, &task.status);
    let image = images.executor.images().resolve(&spec.image).ok();
    let config = image.map(|id| images.get(id).0.clone()).unwrap_or_default();
    let container = status.container_status.clone().unwrap_or_default();
    let (has_started, has_ended) = (
        status.state >= TaskState::Starting,
        status.state.is_terminal(),
    );
    wire::Container {
        id: container_id(task.id),
        name: task.container_name(),
        image: spec.image.to_string(),
        image_id: image.map_or_else(String::new, |id| id.to_string()),
        command: containers::whole_command(spec, &config),
        created: task.meta.created_at.0,
        started: if has_started { status.timestamp.0 } else { 0 },
        finished: if has_ended { status.timestamp.0 } else { 0 },
        state: match status.state {
            _ if has_ended => wire::State::Exited,
            _ if has_started => wire::State::Running,
            _ => wire::State::Created,
        }
        .into(),
        exit_code: container.exit_code.unwrap_or_default(),
        health: match image {
            Some(image) if has_started && !has_ended => images.health(task.id, spec, image),
            _ => String::new(),
        },
        ports: match has_started && !has_ended {
            true => ports(&container.ports, &config.exposed_ports),
            false => vec![],
        },
        labels: config.labels_with(containers::container_labels(task)),
        mounts: mounts(spec),
        is_task: true,
        ..wire::Container::default()
    }
}

fn state(state: State) -> wire::State {
    match state {
        State::Created => wire::State::Created,
        State::Running => wire::State::Running,
        State::Paused => wire::State::Paused,
        State::Restarting => wire::State::Restarting,
        State::Exited => wire::State::Exited,
        State::Removing => wire::State::Removing,
        State::Dead => wire::State::Dead,
    }
}

/// The published ports, and the exposed ones with the number 0.
fn ports(published: &[PublishedPort], exposed: &[String]) -> Vec<proto::objects::PublishedPort> {
    let known = published.iter().map(|it| (it.protocol, it.target_port));
    let mut known: BTreeSet<_> = known.collect();
    let mut ports: Vec<_> = published.iter().map(Into::into).collect();
    // Invalid ones have no effect.
    let exposed = exposed.iter().flat_map(|text| exposed_ports(text));
    let exposed = exposed.flat_map(|(protocol, numbers)| numbers.map(move |it| (protocol, it)));
    let new = exposed.filter(|port| known.insert(*port));
    for (protocol, target_port) in new.take(EXPOSED_MAX) {
        let port = PublishedPort {
            protocol,
            target_port,
            ..PublishedPort::default()
        };
        ports.push((&port).into());
    }
    ports
}

/// Volumes and paths on the host.
fn mounts(spec: &ContainerSpec) -> Vec<String> {
    let mounts = spec.mounts.iter().filter(|mount| !mount.source.is_empty());
    mounts.map(|mount| mount.source.clone()).collect()
}
