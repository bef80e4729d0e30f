//! The containers, networks and volumes of a project on a single node.

use std::sync::Arc;

use types::container_spec::{Mount, MountKind};
use types::dependency::DependencyCondition;
use types::local::{
    DIRECTORY_LABEL, IpcMode, LocalSpec, NetworkEndpoint, NetworkMode, PROJECT_LABEL, PidMode,
    SERVICE_LABEL,
};
use types::network::NetworkDriver;
use types::secret::{FileTarget, SECRETS_DIR};
use types::{Labels, NetworkSpec, SecretBytes};

use crate::attachments::CONFIGS_DIR;
use crate::objects::{Network, Object, Volume};
use crate::project::Project;
use crate::service::Service;

// Labels of Docker Compose, by which other programs recognize the containers of a project.

/// The number of a container among those of its service, from 1.
pub const NUMBER_LABEL: &str = "com.docker.compose.container-number";
/// `True` for containers of `compose run`.
pub const ONE_OFF_LABEL: &str = "com.docker.compose.oneoff";
/// The paths of the files, separated by commas.
pub const FILES_LABEL: &str = "com.docker.compose.project.config_files";
/// The order in which Docker Compose starts and stops a project without its files.
const DEPENDENCIES_LABEL: &str = "com.docker.compose.depends_on";
/// The keys of networks and volumes in the files.
const NETWORK_LABEL: &str = "com.docker.compose.network";
const VOLUME_LABEL: &str = "com.docker.compose.volume";

#[derive(Clone, Debug, PartialEq)]
pub struct Container {
    pub name: String,
    pub spec: LocalSpec,
    /// Files to write before it starts.
    pub files: Vec<ContainerFile>,
}

/// The content of a secret or config in a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContainerFile {
    /// Absolute path in the container.
    pub path: String,
    /// Owner and mode of the file, and its name as written in the compose files.
    pub target: FileTarget,
    pub data: SecretBytes,
}

impl Project {
    /// Networks that services use, each with `true` if it is external, so that it must exist.
    pub fn local_networks(&self) -> Vec<(NetworkSpec, bool)> {
        let networks = self.used_networks();
        networks.iter().map(|used| (self.local_network(used), used.is_external())).collect()
    }

    /// An external network has no definition, so its spec only has a name.
    fn local_network(&self, network: &Object<Network>) -> NetworkSpec {
        let name = self.object_name(&self.networks, &network.key);
        let Some(definition) = &network.spec else {
            return NetworkSpec { name, ..NetworkSpec::default() };
        };
        // An overlay on a single node is a bridge, so the settings of overlays are cleared.
        let driver = definition.driver.filter(|driver| *driver != NetworkDriver::Overlay);
        NetworkSpec {
            name,
            labels: self.network_labels(&network.key, &definition.spec.labels),
            driver: driver.unwrap_or(NetworkDriver::Bridge),
            encrypted: false,
            attachable: false,
            ..definition.spec.clone()
        }
    }

    /// Names of the volumes that services use, each with `true` if it is external and must exist.
    pub fn local_volumes(&self) -> Vec<(String, bool)> {
        let services = || self.services.iter();
        let mounts = || services().flat_map(|service| &service.spec.task.container.mounts);
        let is_used = |key: &str| mounts().any(|mount| mount.source == key);
        let name = |volume: &Object<Volume>| self.object_name(&self.volumes, &volume.key);
        // Two keys can name the same volume. It is external if one of them says so.
        let external: Vec<String> =
            self.volumes.iter().filter(|volume| volume.is_external()).map(name).collect();
        let used = self.volumes.iter().filter(|volume| is_used(&volume.key));
        used.map(|volume| (name(volume), external.contains(&name(volume)))).collect()
    }

    /// A container of a service. Numbers start at 1.
    pub fn container(&self, service: &Service, number: u64) -> Container {
        let explicit_name = service.container_name.clone();
        let name = explicit_name.unwrap_or_else(|| self.generated_name(&service.name, number));
        let local = &service.local;
        let mut spec = local.spec.clone();
        let mut task = (*service.spec.task).clone();
        let (binds, files) = self.contents(service);
        let container = &mut task.container;
        container.mounts.extend(binds);
        for mount in &mut container.mounts {
            self.resolve_volume(mount, |labels| self.with_project_label(labels));
            // An anonymous volume has no definition, and gets the `volume_driver` of the service.
            if mount.kind == MountKind::Volume && mount.source.is_empty() {
                mount.volume.driver_config.name.clone_from(&local.volume_driver);
            }
        }
        container.labels = self.with_project_label(&container.labels);
        container.labels.insert(SERVICE_LABEL.to_owned(), service.name.clone());
        container.labels.insert(NUMBER_LABEL.to_owned(), number.to_string());
        container.labels.insert(ONE_OFF_LABEL.to_owned(), "False".to_owned());
        spec.task = Arc::new(task);
        spec.networks.extend(self.endpoints(service));
        // To share a namespace of another service means to join that of its first container.
        let owner = |name: &Option<String>| name.as_ref().map(|name| self.first_container(name));
        spec.network_mode =
            owner(&local.network_of).map_or(spec.network_mode, NetworkMode::Container);
        spec.pid_mode = owner(&local.pid_of).map_or(spec.pid_mode, PidMode::Container);
        spec.ipc_mode = owner(&local.ipc_of).map_or(spec.ipc_mode, IpcMode::Container);
        for source in &mut spec.volumes_from {
            *source = match source.strip_prefix("container:") {
                Some(container_and_mode) => container_and_mode.to_owned(),
                None => self.service_to_container(source, None),
            };
        }
        for link in &mut spec.links {
            // A link without `:ALIAS` is only the name of a service, which is then the alias too.
            *link = self.service_to_container(link, Some(link.as_str()));
        }
        spec.links.extend_from_slice(&local.external_links);
        Container { name, spec, files }
    }

    /// Adds the labels that Docker Compose needs to manage the project without its files. They are
    /// not settings, so a container is not replaced if they change.
    pub fn add_origin(&self, service: &Service, container: &mut Container) {
        let files = self.files.iter().map(|path| path.to_string_lossy());
        let dependencies = service.dependencies().iter().map(|dependency| {
            let condition = match dependency.condition {
                DependencyCondition::Started => "service_started",
                DependencyCondition::Healthy => "service_healthy",
                DependencyCondition::Completed => "service_completed_successfully",
            };
            format!("{}:{condition}:{}", dependency.service, dependency.restart)
        });
        let labels = [
            (FILES_LABEL, files.collect::<Vec<_>>().join(",")),
            (DIRECTORY_LABEL, self.directory.display().to_string()),
            (DEPENDENCIES_LABEL, dependencies.collect::<Vec<_>>().join(",")),
        ];
        let spec = &mut Arc::make_mut(&mut container.spec.task).container;
        spec.labels.extend(labels.map(|(label, value)| (label.to_owned(), value)));
        for volume in self.volumes.iter().filter(|volume| !volume.is_external()) {
            let name = self.object_name(&self.volumes, &volume.key);
            for mount in spec.mounts.iter_mut().filter(|mount| mount.source == name) {
                mount.volume.labels.insert(VOLUME_LABEL.to_owned(), volume.key.clone());
            }
        }
    }

    /// Adds a mount, which replaces any mount with the same target. A source that is a key of the
    /// top-level `volumes` refers to that volume of the project.
    pub fn add_mount(&self, container: &mut Container, mut mount: Mount) {
        // As with `docker run -v`, the missing source of a bind mount is created.
        mount.bind.create_mountpoint = mount.kind == MountKind::Bind;
        let spec = &mut Arc::make_mut(&mut container.spec.task).container;
        spec.mounts.retain(|other| other.target != mount.target);
        if self.volumes.iter().any(|volume| volume.key == mount.source) {
            self.resolve_volume(&mut mount, |labels| self.with_project_label(labels));
        }
        spec.mounts.push(mount);
    }

    fn network_labels(&self, key: &str, user_labels: &Labels) -> Labels {
        let mut labels = self.with_project_label(user_labels);
        labels.insert(NETWORK_LABEL.to_owned(), key.to_owned());
        labels
    }

    fn with_project_label(&self, user_labels: &Labels) -> Labels {
        let mut labels = user_labels.clone();
        labels.insert(PROJECT_LABEL.to_owned(), self.name.clone());
        labels
    }

    pub(crate) fn generated_name(&self, service: &str, number: u64) -> String {
        format!("{}-{service}-{number}", self.name)
    }

    fn first_container(&self, name: &str) -> String {
        let service = self.services.iter().find(|service| service.name == name);
        let explicit_name = service.and_then(|service| service.container_name.clone());
        explicit_name.unwrap_or_else(|| self.generated_name(name, 1))
    }

    /// Turns `SERVICE[:SUFFIX]` into `CONTAINER[:SUFFIX]`, with the first container of the service.
    fn service_to_container(&self, text: &str, default_suffix: Option<&str>) -> String {
        let (service, suffix) =
            text.split_once(':').unwrap_or((text, default_suffix.unwrap_or_default()));
        let separator = if suffix.is_empty() { "" } else { ":" };
        format!("{}{separator}{suffix}", self.first_container(service))
    }

    fn endpoints(&self, service: &Service) -> Vec<NetworkEndpoint> {
        let mut attachments: Vec<_> = service.networks.iter().collect();
        attachments.sort_by_key(|attachment| std::cmp::Reverse(attachment.priority));
        let endpoints = attachments.into_iter().map(|attachment| {
            let mut aliases = vec![service.name.clone()];
            aliases.extend(attachment.aliases.iter().cloned());
            aliases.dedup();
            let network = self.networks.iter().find(|network| network.key == attachment.network);
            let defined = network.and_then(|network| network.spec.as_ref());
            let mut ips = attachment.ips.clone();
            if defined.is_some_and(|defined| defined.has_unused_ipv6_subnet) {
                ips.retain(std::net::IpAddr::is_ipv4);
            }
            NetworkEndpoint {
                network: self.object_name(&self.networks, &attachment.network),
                aliases,
                ips,
                mac_address: attachment.mac_address.clone(),
                link_local_ips: attachment.link_local_ips.clone(),
                driver_options: attachment.driver_options.clone(),
                // The priority is already expressed by the order of the networks.
                gateway_priority: 0,
            }
        });
        endpoints.collect()
    }

    /// Secrets and configs: files of the host are mounted, others are written to the container.
    fn contents(&self, service: &Service) -> (Vec<Mount>, Vec<ContainerFile>) {
        let mut mounts = vec![];
        let mut files = vec![];
        // A relative target is below `SECRETS_DIR` for a secret, and below the root for a config.
        let sections = [
            (&service.secrets, &self.secrets, SECRETS_DIR),
            (&service.configs, &self.configs, CONFIGS_DIR),
        ];
        for (usages, objects, directory) in sections {
            for usage in usages {
                // Loading the project has already rejected undefined and external objects.
                let object = objects.iter().find(|object| object.key == usage.source);
                let Some(Object { spec: Some(content), .. }) = object else { continue };
                // A file that needs an owner or a mode is copied, because a mount cannot set them.
                // A directory has no data, so it is always mounted.
                if let Some(source) = &content.path
                    && (!usage.has_owner_or_mode || content.data.is_none())
                {
                    mounts.push(usage.mount(source.clone(), directory));
                } else if let Some(data) = content.data.clone() {
                    let path = usage.path(directory);
                    files.push(ContainerFile { path, target: usage.file.clone(), data });
                }
            }
        }
        (mounts, files)
    }
}
