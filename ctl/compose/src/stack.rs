//! The objects of a project in a cluster.

use std::sync::Arc;

use types::container_spec::MountKind;
use types::network::{NetworkAttachmentSpec, NetworkTarget};
use types::secret::{ConfigReference, ReferenceTarget, SecretReference};
use types::stack::{STACK_IMAGE_LABEL, STACK_LABEL, StackContent, StackSpec};
use types::{ConfigId, Labels, NetworkSpec, SecretId, ServiceSpec};

use crate::attachments::{Attachment, DEFAULT_NETWORK};
use crate::objects::{Content, Object};
use crate::project::Project;
use crate::service::Service;

impl Project {
    /// The objects that the managers create for the project. It omits external objects, which exist
    /// already and have no spec here, and volumes, which the nodes create.
    pub fn stack(&self) -> StackSpec {
        let mut secrets = self.secrets.clone();
        secrets.retain(|secret| !self.is_build_secret(&secret.key));
        StackSpec {
            name: self.name.clone(),
            networks: self.cluster_networks(),
            secrets: self.cluster_contents(&secrets),
            configs: self.cluster_contents(&self.configs),
            services: self.services.iter().map(|service| self.service_spec(service)).collect(),
        }
    }

    /// The name of an object that has none in the files.
    pub fn full_name(&self, key: &str) -> String {
        format!("{}_{key}", self.name)
    }

    /// The name of the object with this key: its `name`, else the key itself if it is external,
    /// else the key with the project as prefix.
    pub(crate) fn name_in<T>(&self, objects: &[Object<T>], key: &str) -> String {
        let object = objects.iter().find(|object| object.key == key);
        match object {
            Some(Object { name: Some(name), .. }) => name.clone(),
            Some(Object { spec: None, .. }) => key.to_owned(),
            Some(_) | None => self.full_name(key),
        }
    }

    fn with_stack_label(&self, own: &Labels) -> Labels {
        let mut labels = own.clone();
        labels.insert(STACK_LABEL.to_owned(), self.name.clone());
        labels
    }

    /// The networks that services use, including the default network, which needs no definition.
    fn cluster_networks(&self) -> Vec<NetworkSpec> {
        let attachments = || self.services.iter().flat_map(|service| &service.networks);
        let is_used = |key: &str| attachments().any(|attachment| attachment.network == key);
        let is_defined = self.networks.iter().any(|network| network.key == DEFAULT_NETWORK);
        let default = (is_used(DEFAULT_NETWORK) && !is_defined).then(|| NetworkSpec {
            name: self.full_name(DEFAULT_NETWORK),
            labels: self.with_stack_label(&Labels::new()),
            ..NetworkSpec::default()
        });
        let used =
            self.networks.iter().filter(|network| is_used(&network.key)).filter_map(|network| {
                let defined = network.spec.as_ref()?;
                Some(NetworkSpec {
                    name: self.name_in(&self.networks, &network.key),
                    labels: self.with_stack_label(&defined.spec.labels),
                    driver: defined.driver.unwrap_or_default(),
                    ..defined.spec.clone()
                })
            });
        default.into_iter().chain(used).collect()
    }

    fn cluster_contents(&self, contents: &[Object<Content>]) -> Vec<StackContent> {
        let non_external = contents.iter().filter_map(|object| {
            let defined = object.spec.as_ref()?;
            let mut spec = defined.spec.clone();
            spec.name = self.name_in(contents, &object.key);
            spec.labels = self.with_stack_label(&spec.labels);
            let data = defined.data.clone();
            Some(StackContent { spec, data })
        });
        non_external.collect()
    }

    fn service_spec(&self, service: &Service) -> ServiceSpec {
        let mut spec = service.spec.clone();
        spec.name = self.full_name(&service.name);
        spec.labels = self.with_stack_label(&spec.labels);
        // Sorted, so that another order in the files is not a change.
        spec.endpoint.ports.sort_by_key(|port| port.published_port);
        for dependency in &mut spec.depends_on {
            dependency.service = self.full_name(&dependency.service);
        }
        let task = Arc::make_mut(&mut spec.task);
        task.networks = self.cluster_attachments(service);
        let container = &mut task.container;
        let image = container.image.to_string();
        spec.labels.insert(STACK_IMAGE_LABEL.to_owned(), image);
        container.labels = self.with_stack_label(&container.labels);
        self.resolve_volumes(container, |own| self.with_stack_label(own));
        let mut secrets = service.secrets.clone();
        secrets.sort_by_key(|secret| self.name_in(&self.secrets, &secret.source));
        // IDs and versions are placeholders here, because only the managers know them.
        let secrets = secrets.into_iter().map(|secret| SecretReference {
            secret_id: SecretId::MIN,
            secret_name: self.name_in(&self.secrets, &secret.source),
            version: 0,
            target: ReferenceTarget::File(secret.file),
        });
        container.secrets = secrets.collect();
        let mut configs = service.configs.clone();
        configs.sort_by_key(|config| self.name_in(&self.configs, &config.source));
        let configs = configs.into_iter().map(|config| ConfigReference {
            config_id: ConfigId::MIN,
            config_name: self.name_in(&self.configs, &config.source),
            version: 0,
            target: ReferenceTarget::File(config.file),
        });
        container.configs = configs.collect();
        spec
    }

    /// Adds the names, drivers and labels of volumes to the mounts of a container.
    pub(crate) fn resolve_volumes(
        &self,
        container: &mut types::ContainerSpec,
        with_project_label: impl Fn(&Labels) -> Labels,
    ) {
        for mount in &mut container.mounts {
            if mount.kind != MountKind::Volume || mount.source.is_empty() {
                continue;
            }
            let volume = self.volumes.iter().find(|volume| volume.key == mount.source);
            mount.source = self.name_in(&self.volumes, &mount.source);
            if let Some(defined) = volume.and_then(|volume| volume.spec.as_ref()) {
                mount.volume.labels.extend(defined.labels.clone());
                mount.volume.labels = with_project_label(&mount.volume.labels);
                mount.volume.driver_config = defined.driver.clone();
            }
        }
    }

    fn cluster_attachments(&self, service: &Service) -> Vec<NetworkAttachmentSpec> {
        let mode = &service.local.spec.network_mode;
        // With `network_mode`, the only attachment is the predefined network of that name.
        if !service.local.has_networks() {
            return vec![NetworkAttachmentSpec {
                target: mode.to_string().into(),
                ..NetworkAttachmentSpec::default()
            }];
        }
        let to_spec = |attachment: &Attachment| {
            let target = NetworkTarget::from(self.name_in(&self.networks, &attachment.network));
            let is_predefined =
                matches!(target, NetworkTarget::Host | NetworkTarget::None | NetworkTarget::Bridge);
            let mut aliases = attachment.aliases.clone();
            for name in [&service.name, &attachment.container_name] {
                if !is_predefined && !name.is_empty() && !aliases.contains(name) {
                    aliases.push(name.clone());
                }
            }
            let driver_options = attachment.driver_options.clone();
            NetworkAttachmentSpec { target, aliases, driver_options }
        };
        let mut attachments: Vec<_> = service.networks.iter().map(to_spec).collect();
        attachments.sort_by_key(|attachment| attachment.target.to_string());
        attachments
    }
}
