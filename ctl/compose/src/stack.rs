//! The objects of a project in a cluster.

use std::sync::Arc;

use types::container_spec::{BindOptions, Mount, MountKind};
use types::network::{NetworkAttachmentSpec, NetworkTarget};
use types::secret::{ConfigReference, SecretReference};
use types::stack::{STACK_IMAGE_LABEL, STACK_LABEL, StackContent, StackSpec};
use types::{ConfigId, Labels, NetworkSpec, SecretId, ServiceSpec};

use crate::attachments::{Attachment, ContentUse, DEFAULT_NETWORK};
use crate::names;
use crate::objects::{Content, Network, Object};
use crate::project::Project;
use crate::service::Service;

impl Project {
    /// The objects that the managers create for the project. It omits external objects, which exist
    /// already, volumes, which the nodes create, and secrets that only builds use.
    pub fn stack(&self) -> StackSpec {
        let networks = self.used_networks();
        let mut secrets = self.secrets.clone();
        secrets.retain(|secret| !self.is_build_secret(&secret.key));
        let mut configs = self.configs.clone();
        self.omit_mounted(&mut secrets, |service| &service.secrets);
        self.omit_mounted(&mut configs, |service| &service.configs);
        StackSpec {
            name: self.name.clone(),
            networks: networks.iter().filter_map(|network| self.cluster_network(network)).collect(),
            secrets: self.cluster_contents(&secrets),
            configs: self.cluster_contents(&configs),
            services: self.services.iter().map(|service| self.service_spec(service)).collect(),
        }
    }

    /// Removes the secrets or configs that have become mounts in all services.
    fn omit_mounted(
        &self,
        contents: &mut Vec<Object<Content>>,
        usages: fn(&Service) -> &Vec<ContentUse>,
    ) {
        contents.retain(|object| {
            object.spec.as_ref().is_none_or(|content| content.mount_source.is_none())
                || self.services.iter().flat_map(usages).any(|usage| usage.source == object.key)
        });
    }

    /// The name in the swarm of the service with this key.
    pub fn service_name(&self, key: &str) -> String {
        self.valid_name(self.full_name(key), names::dns_label)
    }

    pub(crate) fn network_name(&self, key: &str) -> String {
        self.valid_name(self.object_name(&self.networks, key), names::dns_label)
    }

    pub fn secret_name(&self, key: &str) -> String {
        self.valid_name(self.object_name(&self.secrets, key), names::content_name)
    }

    pub(crate) fn config_name(&self, key: &str) -> String {
        self.valid_name(self.object_name(&self.configs, key), names::content_name)
    }

    /// Under Docker's rules, an invalid name stays, so that the managers refuse it.
    fn valid_name(&self, name: String, derive: fn(String) -> String) -> String {
        if self.is_compose_stack() { derive(name) } else { name }
    }

    /// Whether the network with this key resolves names. Predefined networks do not.
    pub(crate) fn has_names(&self, key: &str) -> bool {
        let target = NetworkTarget::from(self.network_name(key));
        !matches!(target, NetworkTarget::Host | NetworkTarget::None | NetworkTarget::Bridge)
    }

    /// The name of an object that has none in the files.
    fn full_name(&self, key: &str) -> String {
        format!("{}_{key}", self.name)
    }

    /// The name of the object with this key: its `name`, else the key itself if it is external,
    /// else the key with the project as prefix.
    pub(crate) fn object_name<T>(&self, objects: &[Object<T>], key: &str) -> String {
        match objects.iter().find(|object| object.key == key) {
            Some(Object { name: Some(name), .. }) => name.clone(),
            Some(object) if object.is_external() => key.to_owned(),
            Some(_) | None => self.full_name(key),
        }
    }

    fn with_stack_label(&self, user_labels: &Labels) -> Labels {
        let mut labels = user_labels.clone();
        labels.insert(STACK_LABEL.to_owned(), self.name.clone());
        labels
    }

    /// The networks that services use, including the default network, which needs no definition.
    pub(crate) fn used_networks(&self) -> Vec<Object<Network>> {
        let mut networks = self.networks.clone();
        if networks.iter().all(|network| network.key != DEFAULT_NETWORK) {
            let spec = Some(Network::default());
            networks.insert(0, Object { key: DEFAULT_NETWORK.to_owned(), name: None, spec });
        }
        let attachments = || self.services.iter().flat_map(|service| &service.networks);
        networks.retain(|network| attachments().any(|used| used.network == network.key));
        networks
    }

    fn cluster_network(&self, network: &Object<Network>) -> Option<NetworkSpec> {
        let definition = network.spec.as_ref()?;
        Some(NetworkSpec {
            name: self.network_name(&network.key),
            labels: self.with_stack_label(&definition.spec.labels),
            driver: definition.driver.unwrap_or_default(),
            ..definition.spec.clone()
        })
    }

    fn cluster_contents(&self, contents: &[Object<Content>]) -> Vec<StackContent> {
        let non_external = contents.iter().filter_map(|object| {
            let defined = object.spec.as_ref()?;
            let mut spec = defined.spec.clone();
            spec.name =
                self.valid_name(self.object_name(contents, &object.key), names::content_name);
            spec.labels = self.with_stack_label(&spec.labels);
            Some(StackContent { spec, data: defined.data.clone() })
        });
        non_external.collect()
    }

    /// Lets `auth` and `error-page` name a secret or config of the files by its key, because the name
    /// of the stack can change, as for previews.
    fn resolve_route_files(&self, spec: &mut ServiceSpec) {
        let resolve = |name: &mut Option<String>, objects: &[Object<Content>]| {
            let has_key = |object: &&Object<Content>| {
                name.as_ref().is_some_and(|name| object.key.eq_ignore_ascii_case(name))
            };
            if let Some(object) = objects.iter().find(has_key) {
                let full = self.object_name(objects, &object.key);
                *name = Some(self.valid_name(full, names::content_name).to_lowercase());
            }
        };
        let mut routes = spec.routes();
        for route in &mut routes {
            resolve(&mut route.auth, &self.secrets);
            resolve(&mut route.error_page, &self.configs);
        }
        if routes != spec.routes() {
            spec.set_routes(&routes);
        }
    }

    /// The lists of the spec are sorted, so that another order in the files is not a change.
    pub(crate) fn service_spec(&self, service: &Service) -> ServiceSpec {
        let mut spec = service.spec.clone();
        spec.name = self.service_name(&service.name);
        spec.labels = self.with_stack_label(&spec.labels);
        self.resolve_route_files(&mut spec);
        spec.endpoint.ports.sort_by_key(|port| port.published_port);
        for dependency in &mut spec.depends_on {
            dependency.service = self.service_name(&dependency.service);
        }
        let task = Arc::make_mut(&mut spec.task);
        task.networks = self.cluster_attachments(service);
        let container = &mut task.container;
        spec.labels.insert(STACK_IMAGE_LABEL.to_owned(), container.image.to_string());
        container.labels = self.with_stack_label(&container.labels);
        for mount in &mut container.mounts {
            self.resolve_volume(mount, |labels| self.with_stack_label(labels));
            if let Some(path) = self.mounted_path(&spec.name, mount) {
                mount.kind = MountKind::Volume;
                mount.source.clone_from(&path.volume);
                // A volume needs no SELinux label, because all containers can access it.
                mount.bind = BindOptions::default();
                path.subpath().clone_into(&mut mount.volume.subpath);
                mount.volume.no_copy = true;
                mount.volume.labels = self.with_stack_label(&mount.volume.labels);
            }
        }
        // IDs and versions are placeholders here, because only the managers know them.
        let to_secret = |usage: &ContentUse| SecretReference {
            secret_id: SecretId::MIN,
            secret_name: self.secret_name(&usage.source),
            version: 0,
            target: usage.target(),
        };
        container.secrets = service.secrets.iter().map(to_secret).collect();
        container.secrets.sort_by_key(|secret| secret.secret_name.clone());
        let to_config = |usage: &ContentUse| ConfigReference {
            config_id: ConfigId::MIN,
            config_name: self.config_name(&usage.source),
            version: 0,
            target: usage.target(),
        };
        container.configs = service.configs.iter().map(to_config).collect();
        container.configs.sort_by_key(|config| config.config_name.clone());
        spec
    }

    /// Adds the name, driver and labels of its volume to a mount, unless the volume is anonymous
    /// and so has no source. `with_owner` adds the label of the stack or project to the labels.
    pub(crate) fn resolve_volume(&self, mount: &mut Mount, with_owner: impl Fn(&Labels) -> Labels) {
        if mount.kind != MountKind::Volume || mount.source.is_empty() {
            return;
        }
        let volume = self.volumes.iter().find(|volume| volume.key == mount.source);
        mount.source = self.object_name(&self.volumes, &mount.source);
        if let Some(defined) = volume.and_then(|volume| volume.spec.as_ref()) {
            mount.volume.labels.extend(defined.labels.clone());
            mount.volume.labels = with_owner(&mount.volume.labels);
            mount.volume.driver_config = defined.driver.clone();
        }
    }

    fn cluster_attachments(&self, service: &Service) -> Vec<NetworkAttachmentSpec> {
        // With `network_mode`, which is among the local settings also in a stack, the only
        // attachment is the predefined network of that name.
        if !service.local.uses_project_networks() {
            let target = service.local.spec.network_mode.to_string().into();
            return vec![NetworkAttachmentSpec { target, ..NetworkAttachmentSpec::default() }];
        }
        let to_spec = |attachment: &Attachment| {
            let target = NetworkTarget::from(self.network_name(&attachment.network));
            let has_names = self.has_names(&attachment.network);
            let mut aliases = attachment.aliases.clone();
            for name in std::iter::once(&service.name).chain(&attachment.container_name_alias) {
                if has_names && !name.is_empty() && !aliases.contains(name) {
                    aliases.push(name.clone());
                }
            }
            if self.is_compose_stack() {
                aliases.retain(|alias| names::is_alias(alias));
            }
            let driver_options = attachment.driver_options.clone();
            let addresses = if self.is_compose_stack() { attachment.ips.clone() } else { vec![] };
            NetworkAttachmentSpec { target, aliases, driver_options, addresses }
        };
        let mut attachments: Vec<_> = service.networks.iter().map(to_spec).collect();
        attachments.sort_by_key(|attachment| attachment.target.to_string());
        attachments
    }
}
