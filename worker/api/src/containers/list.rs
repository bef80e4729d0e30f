//! Lists the containers of the node: local ones, and those of tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use background::blocking;
use containers::ContainerExecutor;
use containers::inspect::ContainerDocument;
use image::{ImageConfig, ImageId};
use local::{LocalContainer, LocalContainers, State, container_id};
use network_services::{attachments, exposed_ports};
use selection::container::{Container, Selection};
use types::container_spec::ContainerSpec;
use types::local::NetworkMode;
use types::network::PublishedPort;
use types::{Task, TaskId, TaskState, Timestamp};

use super::Containers;
use crate::Error;

/// Maximum number of exposed ports in the list of a container. A range can expose thousands.
const EXPOSED_MAX: usize = 100;

/// Selects the containers of a list, and its expensive fields.
#[derive(Clone, Copy, Debug)]
pub struct ListOptions {
    /// Also lists the containers that do not run.
    pub all: bool,
    pub with_size: bool,
    /// Adds the IDs of networks and the targets of mounts, for which every container is inspected.
    pub with_details: bool,
}

impl Containers {
    /// The containers of this node, the newest first.
    #[boxed::future]
    pub async fn list(&self, options: ListOptions) -> Result<Vec<Container>, Error> {
        let local = self.local()?.clone();
        let tasks = self.tasks().await;
        let executor = self.executor()?.clone();
        let mut containers = blocking(move || {
            let mut images = ImageCache { executor, known: BTreeMap::new() };
            let mut containers: Vec<_> = local
                .list()
                .iter()
                .filter(|container| options.all || container.state().is_running())
                .map(|container| local_entry(&local, container, options.with_size, &mut images))
                .collect();
            let listed_tasks = tasks
                .iter()
                .filter(|task| task.status.state > TaskState::Preparing)
                .filter(|task| options.all || !task.status.state.is_terminal());
            containers.extend(listed_tasks.map(|task| task_entry(task, &mut images)));
            containers.sort_by_key(|container| std::cmp::Reverse(container.created));
            containers
        })
        .await;
        if options.with_details {
            let documents = self.describe_each(|_| true).await;
            for container in &mut containers {
                if let Some(document) = documents.get(&container.id) {
                    add_details(container, document);
                }
            }
        }
        Ok(containers)
    }

    /// The selected containers with their descriptions, the newest first.
    pub async fn select(
        &self,
        selection: &Selection<'_>,
        with_size: bool,
    ) -> Result<Vec<(Container, ContainerDocument)>, Error> {
        let options = ListOptions {
            all: selection.needs_all(),
            with_size,
            with_details: selection.needs_details(),
        };
        let mut containers = self.list(options).await?;
        selection.apply(&mut containers)?;
        let ids: BTreeSet<&str> =
            containers.iter().map(|container| container.id.as_str()).collect();
        let mut documents = self.describe_each(|id| ids.contains(id)).await;
        let described = containers.into_iter().filter_map(|container| {
            // Without a description, a task has no container. A local one stays until its removal.
            match documents.remove(&container.id) {
                None if container.is_task => None,
                document => Some((container, document.unwrap_or_default())),
            }
        });
        Ok(described.collect())
    }
}

fn add_details(container: &mut Container, document: &ContainerDocument) {
    for (name, endpoint) in &document.network_settings.networks {
        container.network_keys.extend([name.clone(), endpoint.network_id.clone()]);
    }
    let targets = document.mounts.iter().map(|mount| mount.destination.clone());
    container.mount_targets = targets.collect();
}

/// The executor, with a cache of the images, which many containers share.
struct ImageCache {
    executor: ContainerExecutor,
    known: BTreeMap<ImageId, CachedImage>,
}

#[derive(Default)]
struct CachedImage {
    config: ImageConfig,
    size_bytes: u64,
}

impl ImageCache {
    fn get(&mut self, id: ImageId) -> &CachedImage {
        let store = self.executor.images();
        self.known.entry(id).or_insert_with(|| {
            // The image is unknown after a forced removal.
            let Ok(details) = store.inspect(&id.to_string()) else { return CachedImage::default() };
            CachedImage { config: details.config, size_bytes: details.size_bytes }
        })
    }

    /// The image to show for a container: `name` while it still refers to the image `id`. Otherwise
    /// the ID, which reveals that the container is outdated.
    fn name(&self, name: &str, id: ImageId) -> String {
        if self.executor.images().resolve(name).ok() == Some(id) {
            name.to_owned()
        } else {
            id.to_string()
        }
    }

    /// The latest result of a running container's health check; empty without one.
    fn health(&mut self, task: TaskId, spec: &ContainerSpec, image: ImageId) -> String {
        let config = self.get(image).config.clone();
        let health = self.executor.health(task, spec, &config);
        health.map_or_else(String::new, |status| status.to_string())
    }
}

fn local_entry(
    local: &LocalContainers,
    container: &Arc<LocalContainer>,
    with_size: bool,
    images: &mut ImageCache,
) -> Container {
    let spec = &container.spec;
    let status = &container.status;
    let health = images.health(container.id, &spec.task.container, container.image);
    let image = images.name(&spec.task.container.image, container.image);
    let ancestors = images.executor.images().ancestors(container.image);
    let is_paused_for_export = images.executor.runtime().is_held(container.id.as_str());
    let CachedImage { config, size_bytes: image_bytes } = images.get(container.image);
    let size_bytes = if with_size { local.size(container.id) } else { 0 };
    let networks = spec.networks.iter().map(|endpoint| endpoint.network.clone());
    let mode = match spec.network_mode {
        // Without a network mode and without networks, a container is on the default bridge.
        NetworkMode::Listed => spec.networks.is_empty().then_some(&NetworkMode::Bridge),
        _ => Some(&spec.network_mode),
    };
    let state = match container.state() {
        State::Running if is_paused_for_export => State::Paused,
        other => other,
    };
    Container {
        id: container.container_id(),
        name: container.name.clone(),
        image,
        image_id: container.image.to_string(),
        command: containers::whole_command(&spec.task.container, config),
        created: Timestamp(container.created_at),
        started: Timestamp(status.started_at),
        finished: Timestamp(status.finished_at),
        state,
        exit_code: status.exit.code,
        health: if container.is_running() { health } else { String::new() },
        ports: if container.shows_ports() {
            ports(&status.ports, &spec.exposed_ports)
        } else {
            vec![]
        },
        labels: config.labels_with(spec.task.container.labels.clone()),
        networks: mode.map(ToString::to_string).into_iter().chain(networks).collect(),
        mounts: mounts(&spec.task.container),
        is_task: false,
        size_bytes,
        total_size_bytes: if with_size { size_bytes + image_bytes } else { 0 },
        restart_count: container.restart_count(),
        network_keys: vec![],
        mount_targets: vec![],
        ancestors,
    }
}

fn task_entry(task: &Task, images: &mut ImageCache) -> Container {
    let spec = &task.spec.container;
    let status = &task.status;
    let image_id = images.executor.images().resolve(&spec.image).ok();
    let config = image_id.map(|id| images.get(id).config.clone()).unwrap_or_default();
    let reported = status.container_status.clone().unwrap_or_default();
    let has_started = status.state >= TaskState::Starting;
    let has_ended = status.state.is_terminal();
    let is_running = has_started && !has_ended;
    Container {
        id: container_id(task.id),
        name: task.container_name(),
        image: spec.image.to_string(),
        image_id: image_id.map_or_else(String::new, |id| id.to_string()),
        command: containers::whole_command(spec, &config),
        created: task.meta.created_at,
        started: if has_started { status.timestamp } else { Timestamp::default() },
        finished: if has_ended { status.timestamp } else { Timestamp::default() },
        state: match status.state {
            _ if has_ended => State::Exited,
            // A container is held (paused) during the export of one of its volumes.
            _ if images.executor.runtime().is_held(task.id.as_str()) => State::Paused,
            _ if has_started => State::Running,
            _ => State::Created,
        },
        exit_code: reported.exit_code.unwrap_or_default(),
        health: match image_id {
            Some(image_id) if is_running => images.health(task.id, spec, image_id),
            _ => String::new(),
        },
        ports: if is_running { ports(&reported.ports, &config.exposed_ports) } else { vec![] },
        labels: config.labels_with(containers::container_labels(task)),
        networks: networks_of_task(task, &images.executor),
        mounts: mounts(spec),
        is_task: true,
        ancestors: image_id.map_or_else(Vec::new, |id| images.executor.images().ancestors(id)),
        ..Container::default()
    }
}

/// The names of the networks of a task that the node knows.
fn networks_of_task(task: &Task, executor: &ContainerExecutor) -> Vec<String> {
    // The networks `host` and `none` exclude all others, and have no attachment.
    let exclusive = task
        .spec
        .networks
        .iter()
        .map(|network| &network.target)
        .filter(|target| target.is_exclusive());
    let attached = attachments(task)
        .into_iter()
        .filter_map(|attachment| executor.networks().name(attachment.network));
    let mut names: Vec<String> = exclusive.map(ToString::to_string).chain(attached).collect();
    names.sort_unstable();
    names
}

/// The published ports, followed by those that are only exposed, whose published port is 0.
fn ports(published: &[PublishedPort], exposed: &[String]) -> Vec<PublishedPort> {
    let mut known: BTreeSet<_> =
        published.iter().map(|port| (port.protocol, port.target_port)).collect();
    let mut ports = published.to_vec();
    // Invalid ports have no effect.
    let ranges = exposed.iter().filter_map(|text| exposed_ports(text).ok());
    let new = ranges
        .flat_map(|(protocol, numbers)| numbers.map(move |number| (protocol, number)))
        .filter(|port| known.insert(*port));
    for (protocol, target_port) in new.take(EXPOSED_MAX) {
        ports.push(PublishedPort { protocol, target_port, ..PublishedPort::default() });
    }
    ports
}

/// The sources of the mounts: names of volumes and paths on the host.
fn mounts(spec: &ContainerSpec) -> Vec<String> {
    let mounts = spec.mounts.iter().filter(|mount| !mount.source.is_empty());
    mounts.map(|mount| mount.source.clone()).collect()
}
