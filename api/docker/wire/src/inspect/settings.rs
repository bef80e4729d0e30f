//! The parts of a description that follow from the spec alone.

use types::container_spec::DOMAIN_NAME;
use types::local::{LocalSpec, NetworkMode};
use types::volume::ANONYMOUS_LABEL;
use types::{ContainerSpec, Text};

use super::{Config, ContainerDocument, EndpointSettings, NetworkSettings};
use crate::{Empty, some};

impl From<&ContainerSpec> for Config {
    /// The settings without those of the image. [`HostConfig`](crate::host_config::HostConfig) has the
    /// other fields of the spec.
    fn from(spec: &ContainerSpec) -> Self {
        let domain = spec.sysctls.get(&Text::from(DOMAIN_NAME));
        Self {
            hostname: spec.hostname.clone(),
            domainname: domain.cloned().unwrap_or_default(),
            user: spec.user.clone(),
            tty: spec.tty,
            open_stdin: spec.open_stdin,
            env: spec.env.clone(),
            cmd: some(spec.args.clone()),
            healthcheck: spec.healthcheck.clone(),
            image: spec.image.to_string(),
            working_dir: spec.dir.to_string(),
            entrypoint: some(spec.command.clone()),
            labels: spec.labels.clone(),
            stop_signal: spec.stop_signal.to_string(),
            stop_timeout: spec.stop_grace_period.map(|period| period.as_secs()),
            ..Self::default()
        }
    }
}

impl ContainerDocument {
    /// Adds the settings that only exist without a service.
    pub fn add_local(&mut self, spec: &LocalSpec) {
        self.host_config.add_local(spec);
        let ports = spec
            .exposed_ports
            .iter()
            .map(|port| (port.clone(), Empty {}));
        self.config.exposed_ports.extend(ports);
        for mount in &spec.task.container.mounts {
            if mount.volume.labels.contains_key(ANONYMOUS_LABEL) {
                let volumes = self.config.volumes.get_or_insert_default();
                volumes.insert(mount.target.to_string(), Empty {});
            }
        }
        self.network_settings.add_requested(spec);
    }
}

impl NetworkSettings {
    /// Adds the requested addresses, and the networks if the container has no addresses at the moment.
    fn add_requested(&mut self, spec: &LocalSpec) {
        if matches!(spec.network_mode, NetworkMode::Container(_)) {
            return;
        }
        if self.networks.is_empty() {
            if spec.network_mode != NetworkMode::Listed {
                self.networks
                    .entry(spec.network_mode.to_string())
                    .or_default();
            }
            for endpoint in &spec.networks {
                let mut settings = EndpointSettings {
                    aliases: some(endpoint.aliases.clone()),
                    ..EndpointSettings::default()
                };
                settings
                    .addresses
                    .mac_address
                    .clone_from(&endpoint.mac_address);
                self.networks.insert(endpoint.network.clone(), settings);
            }
        }
        for (name, settings) in &mut self.networks {
            let keys = [name, &settings.network_id];
            let endpoint = spec
                .networks
                .iter()
                .find(|endpoint| keys.contains(&&endpoint.network));
            settings.requested = endpoint.and_then(|endpoint| some(endpoint.into()));
        }
    }
}
