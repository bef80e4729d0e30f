//! The request that creates a container, without its settings for the host.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;
use types::container_spec::{Healthcheck, Mount, MountKind, plain_path};
use types::local::{LocalSpec, NetworkEndpoint};
use types::{ContainerSpec, Labels};

use super::host_config::{HostConfig, each};
use super::network::EndpointSettings;
use crate::Error;

/// A command, which clients send as a list or as one text.
#[derive(Clone, Debug, Deserialize)]
#[serde(untagged, expecting = "it must be a text or a list of texts")]
pub(crate) enum Words {
    One(String),
    Many(Vec<String>),
}

impl Words {
    pub(crate) fn into_list(self) -> Vec<String> {
        match self {
            Self::One(word) => vec![word],
            Self::Many(words) => words,
        }
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct NewContainer {
    hostname: String,
    domainname: String,
    user: String,
    exposed_ports: BTreeMap<String, IgnoredAny>,
    pub(crate) tty: bool,
    open_stdin: bool,
    env: Vec<String>,
    cmd: Option<Words>,
    healthcheck: Option<Healthcheck>,
    image: String,
    volumes: BTreeMap<String, IgnoredAny>,
    working_dir: String,
    entrypoint: Option<Words>,
    network_disabled: bool,
    mac_address: String,
    labels: Labels,
    stop_signal: String,
    /// In seconds; -1 waits forever.
    stop_timeout: Option<i64>,
    pub(crate) host_config: HostConfig,
    networking_config: NetworkingConfig,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct NetworkingConfig {
    endpoints_config: BTreeMap<String, EndpointSettings>,
}

impl NewContainer {
    /// Whether the command of the image runs without its entrypoint, which a spec cannot express.
    pub(crate) fn only_clears_entrypoint(&self) -> bool {
        let is_empty = |words: &Words| matches!(words, Words::Many(words) if words.is_empty());
        self.entrypoint.as_ref().is_some_and(is_empty) && self.cmd.as_ref().is_none_or(is_empty)
    }

    /// Converts everything except for resources and the restart policy.
    pub(crate) fn into_spec(mut self) -> Result<LocalSpec, Error> {
        let exposed = each(
            "ExposedPorts",
            self.exposed_ports.keys(),
            syntax::port::exposed,
        )?;
        let mut spec = LocalSpec {
            exposed_ports: exposed.concat(),
            ..LocalSpec::default()
        };
        self.connect(&mut spec)?;
        let volumes = std::mem::take(&mut self.volumes);
        let host = std::mem::take(&mut self.host_config);
        let driver = host.volume_driver.clone();
        Arc::make_mut(&mut spec.task).container = self.into_container()?;
        host.apply(&mut spec)?;
        let mounts = &mut Arc::make_mut(&mut spec.task).container.mounts;
        for target in volumes.into_keys() {
            // Some clients name the targets of their other mounts here too.
            if mounts
                .iter()
                .all(|it| plain_path(&it.target) != plain_path(&target))
            {
                let mut mount = Mount {
                    kind: MountKind::Volume,
                    target: target.into(),
                    ..Mount::default()
                };
                mount.volume.driver_config.name.clone_from(&driver);
                mounts.push(mount);
            }
        }
        Ok(spec)
    }

    fn into_container(self) -> Result<ContainerSpec, Error> {
        if self.image.is_empty() {
            return Err(Error::field("Image", "it is required"));
        }
        if let Some(check) = &self.healthcheck {
            let checked = control_api::validate::healthcheck(check);
            checked.map_err(|error| Error::invalid(error.to_string()))?;
        }
        let grace = self
            .stop_timeout
            .map(|seconds| syntax::duration::grace_period(&seconds.to_string()));
        let mut container = ContainerSpec {
            image: self.image.into(),
            labels: self.labels,
            command: match self.entrypoint.map(Words::into_list) {
                Some(words) if words.is_empty() => vec![String::new()],
                words => words.unwrap_or_default(),
            },
            args: self.cmd.map_or_else(Vec::new, Words::into_list),
            hostname: self.hostname,
            env: self.env,
            dir: self.working_dir.into(),
            user: self.user,
            stop_signal: self.stop_signal.into(),
            stop_grace_period: grace
                .transpose()
                .map_err(|problem| Error::field("StopTimeout", problem))?,
            healthcheck: self.healthcheck,
            tty: self.tty,
            open_stdin: self.open_stdin,
            ..ContainerSpec::default()
        };
        container.image.value().map_err(|problem| {
            Error::field("Image", format!("invalid reference format: {problem}"))
        })?;
        if !self.domainname.is_empty() {
            container
                .sysctls
                .insert("kernel.domainname".into(), self.domainname);
        }
        Ok(container)
    }

    /// Sets the networks as `swarmctl` does: a mode, or endpoints with the primary one first.
    fn connect(&mut self, spec: &mut LocalSpec) -> Result<(), Error> {
        let named = |network: &str| match network {
            "" | "default" => "bridge".to_owned(),
            network => network.to_owned(),
        };
        let mode = if self.network_disabled {
            "none"
        } else {
            &self.host_config.network_mode
        };
        let is_chosen = !matches!(mode, "" | "default");
        let primary = NetworkEndpoint {
            network: named(mode),
            ..NetworkEndpoint::default()
        };
        for (network, mut settings) in std::mem::take(&mut self.networking_config.endpoints_config)
        {
            spec.links.append(&mut settings.links);
            spec.networks.push(settings.into_endpoint(named(&network))?);
        }
        match spec
            .networks
            .iter()
            .position(|it| it.network == primary.network)
        {
            Some(at) => spec.networks[..=at].rotate_right(1),
            None if is_chosen || spec.networks.is_empty() => {
                spec.networks.insert(0, primary.clone())
            }
            None => {}
        }
        if spec.networks[0].mac_address.is_empty() {
            spec.networks[0].mac_address = self.mac_address.to_ascii_lowercase();
        }
        let name = &primary.network;
        let is_exclusive =
            matches!(name.as_str(), "host" | "none") || name.starts_with("container:");
        if is_exclusive || name == "bridge" && spec.networks == [primary.clone()] {
            // The worker refuses all that remain.
            spec.networks.retain(|it| *it != primary);
            spec.network_mode = primary.network;
        }
        Ok(())
    }

    /// The settings in a request to commit a container, as instructions of a Dockerfile.
    pub(crate) fn into_instructions(self) -> Vec<String> {
        let quoted = |text: &str| {
            let escaped = text
                .replace('\\', "\\\\")
                .replace('"', "\\\"")
                .replace('$', "\\$");
            format!("\"{escaped}\"")
        };
        let mut lines = vec![];
        for (name, words) in [("ENTRYPOINT", self.entrypoint), ("CMD", self.cmd)] {
            lines.extend(words.map(|words| format!("{name} {}", json!(words.into_list()))));
        }
        let env = self.env.iter().filter_map(|it| it.split_once('='));
        lines.extend(env.map(|(name, value)| format!("ENV {name}={}", quoted(value))));
        let labels = self.labels.iter();
        lines.extend(
            labels.map(|(name, value)| format!("LABEL {}={}", quoted(name), quoted(value))),
        );
        lines.extend(
            self.exposed_ports
                .keys()
                .map(|port| format!("EXPOSE {port}")),
        );
        lines.extend(
            self.volumes
                .keys()
                .map(|path| format!("VOLUME {}", json!([path]))),
        );
        let texts = [
            ("USER", self.user),
            ("WORKDIR", self.working_dir),
            ("STOPSIGNAL", self.stop_signal),
        ];
        let texts = texts.into_iter().filter(|(_, value)| !value.is_empty());
        lines.extend(texts.map(|(name, value)| format!("{name} {value}")));
        lines
    }
}

#[cfg(test)]
mod tests;
