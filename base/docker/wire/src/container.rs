//! Converts the body of `POST /containers/create` to a spec, and that of a commit to instructions.
//! A *description* is the answer of `docker inspect`, which clients copy to recreate a container.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;
use types::container_spec::{DOMAIN_NAME, DnsConfig, Healthcheck, Mount, MountKind, clean_path};
use types::local::{ConsoleSize, HostMode, LocalSpec, NetworkEndpoint, NetworkMode, Requested};
use types::{ContainerSpec, Labels, TaskSpec};

use crate::Error;
use crate::host_config::{HostConfig, parse_each, parse_namespace_mode};
use crate::network::EndpointSettings;

mod requested;

const UNSET_CONSOLE_SIZE: [u16; 2] = [0, 0];

/// A command, which clients send as a list or as one text.
#[derive(Clone, Debug, Deserialize)]
#[serde(untagged, expecting = "it must be a text or a list of texts")]
pub enum Words {
    One(String),
    Many(Vec<String>),
}

impl Words {
    pub fn into_list(self) -> Vec<String> {
        match self {
            Self::One(word) => vec![word],
            Self::Many(words) => words,
        }
    }
}

/// The body of a request to create or commit a container.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NewContainer {
    hostname: String,
    domainname: String,
    user: String,
    exposed_ports: BTreeMap<String, IgnoredAny>,
    tty: bool,
    open_stdin: bool,
    stdin_once: bool,
    env: Vec<String>,
    cmd: Option<Words>,
    pub healthcheck: Option<Healthcheck>,
    image: String,
    volumes: BTreeMap<String, IgnoredAny>,
    working_dir: String,
    entrypoint: Option<Words>,
    network_disabled: bool,
    mac_address: String,
    labels: Labels,
    shell: Vec<String>,
    // As in Docker on Linux, these two have no effect. `requested` records them for descriptions.
    args_escaped: bool,
    on_build: Option<Vec<String>>,
    stop_signal: String,
    /// In seconds; -1 waits forever.
    stop_timeout: Option<i64>,
    host_config: HostConfig,
    networking_config: NetworkingConfig,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct NetworkingConfig {
    endpoints_config: BTreeMap<String, EndpointSettings>,
}

impl NewContainer {
    /// Whether the request has an empty `Entrypoint` and no `Cmd`. Docker then runs the image's
    /// command alone. A spec cannot express that, so the caller copies this command into it.
    pub fn only_clears_entrypoint(&self) -> bool {
        let is_empty = |words: &Words| matches!(words, Words::Many(words) if words.is_empty());
        self.entrypoint.as_ref().is_some_and(is_empty) && self.cmd.as_ref().is_none_or(is_empty)
    }

    /// Converts the request. The caller validates health check and resources.
    pub fn into_spec(mut self) -> Result<LocalSpec, Error> {
        let exposed = parse_each("ExposedPorts", self.exposed_ports.keys(), syntax::port::exposed)?;
        let (network_mode, networks) = self.networks();
        let host = &self.host_config;
        host.check_isolation()?;
        let endpoints = self.networking_config.endpoints_config.values();
        // Clients put links into the endpoints, into `HostConfig`, or into both.
        let links: BTreeSet<String> = endpoints
            .flat_map(|settings| &settings.links)
            .chain(&host.links)
            .map(|link| plain_link(link))
            .collect();
        let mut task = TaskSpec { log_driver: host.log_driver()?, ..TaskSpec::default() };
        host.apply_resources(&mut task.resources)?;
        // `task` and the ports are filled in below, and `requested` by the caller.
        let mut spec = LocalSpec {
            task: Arc::default(),
            network_mode,
            networks,
            ports: vec![],
            port_ranges: vec![],
            publish_all: host.publish_all_ports,
            exposed_ports: exposed.concat(),
            restart: host.restart()?.unwrap_or_default(),
            auto_remove: host.auto_remove,
            privileged: host.privileged,
            pid_mode: parse_namespace_mode("PidMode", &host.pid_mode)?,
            ipc_mode: parse_namespace_mode("IpcMode", &host.ipc_mode)?,
            uts_mode: parse_namespace_mode("UTSMode", &host.uts_mode)?,
            volumes_from: host.volumes_from.clone(),
            userns_mode: parse_namespace_mode("UsernsMode", &host.userns_mode)?,
            cgroupns_mode: HostMode::of_cgroups(&host.cgroupns_mode).map_err(|error| {
                let problem = format!("{:?} is not supported: {error}", host.cgroupns_mode);
                Error::field("HostConfig.CgroupnsMode", problem)
            })?,
            stdin_once: self.open_stdin.then_some(self.stdin_once),
            links: links.into_iter().collect(),
            cgroup_parent: host.cgroup_parent.clone(),
            storage_bytes: host.storage_bytes()?,
            annotations: host.annotations.clone(),
            system_paths: host.system_paths(),
            cpu_period_us: host.cpu_period_us(),
            shell: self.shell.clone(),
            console_size: host
                .console_size
                .filter(|size| *size != UNSET_CONSOLE_SIZE)
                .map(|[rows, columns]| ConsoleSize { rows, columns }),
            runtime: host.runtime_name()?,
            requested: Requested::new(),
        };
        host.add_ports_to(&mut spec)?;
        // A spec has no field for the domain name, which the kernel takes as a sysctl.
        if !self.domainname.is_empty() {
            let sysctls = &mut self.host_config.sysctls;
            sysctls.entry(DOMAIN_NAME.to_owned()).or_insert_with(|| self.domainname.clone());
        }
        task.container = self.into_container()?;
        syntax::device::add_gpus_of_runtime(spec.runtime, &mut task);
        spec.task = Arc::new(task);
        Ok(spec)
    }

    fn into_container(self) -> Result<ContainerSpec, Error> {
        if self.image.is_empty() {
            return Err(Error::field("Image", "it is required"));
        }
        let mounts = self.mounts()?;
        let host = self.host_config;
        let privileges = host.privileges()?;
        let devices = host.all_devices()?;
        let parse_grace = |seconds: i64| syntax::duration::grace_period(&seconds.to_string());
        let grace = self.stop_timeout.map(parse_grace).transpose();
        let container = ContainerSpec {
            image: self.image.into(),
            labels: self.labels,
            command: match self.entrypoint.map(Words::into_list) {
                // In a spec, `[""]` clears the image's entrypoint, whereas `[]` keeps it.
                Some(words) if words.is_empty() => vec![String::new()],
                words => words.unwrap_or_default(),
            },
            args: self.cmd.map_or_else(Vec::new, Words::into_list),
            hostname: self.hostname,
            env: self.env,
            dir: self.working_dir.into(),
            user: self.user,
            groups: host.group_add,
            stop_signal: self.stop_signal.into(),
            stop_grace_period: grace.map_err(|problem| Error::field("StopTimeout", problem))?,
            mounts,
            read_only: host.readonly_rootfs,
            capability_add: host.cap_add.into_iter().map(Into::into).collect(),
            capability_drop: host.cap_drop.into_iter().map(Into::into).collect(),
            privileges,
            ulimits: host.ulimits.into_iter().map(Into::into).collect(),
            healthcheck: self.healthcheck,
            dns: DnsConfig {
                nameservers: host.dns,
                search: host.dns_search,
                options: host.dns_options,
            },
            hosts: parse_each("HostConfig.ExtraHosts", &host.extra_hosts, syntax::host::host)?,
            init: host.init.unwrap_or_default(),
            tty: self.tty,
            open_stdin: self.open_stdin,
            sysctls: host.sysctls.into_iter().map(|(name, value)| (name.into(), value)).collect(),
            oom_score_adj: host.oom_score_adj,
            shm_size_bytes: host.shm_size,
            devices,
            device_cgroup_rules: host.device_cgroup_rules.into_iter().map(Into::into).collect(),
            // Only services have the remaining fields.
            stop_delay: None,
            secrets: vec![],
            configs: vec![],
        };
        // The spec keeps the image as a text, so parsing only validates it.
        container.image.value().map_err(|problem| {
            Error::field("Image", format!("invalid reference format: {problem}"))
        })?;
        Ok(container)
    }

    fn mounts(&self) -> Result<Vec<Mount>, Error> {
        let mut mounts = self.host_config.all_mounts()?;
        for target in self.volumes.keys() {
            // `Volumes` lists anonymous volumes, but some clients repeat other mount targets in it.
            if !mounts.iter().any(|mount| clean_path(&mount.target) == clean_path(target)) {
                let target = clean_path(target).into();
                let mut mount = Mount { kind: MountKind::Volume, target, ..Mount::default() };
                mount.volume.driver_config.name.clone_from(&self.host_config.volume_driver);
                mounts.push(mount);
            }
        }
        Ok(mounts)
    }

    /// The networks as a spec stores them: a mode alone, or `Listed` with endpoints. The first
    /// endpoint is the primary one, whose network `HostConfig.NetworkMode` names.
    fn networks(&self) -> (NetworkMode, Vec<NetworkEndpoint>) {
        let mode_of = |network: &str| match network {
            "" | "default" => NetworkMode::Bridge,
            network => NetworkMode::new(network),
        };
        let mode_name = if self.network_disabled { "none" } else { &self.host_config.network_mode };
        let mode = mode_of(mode_name);
        let primary = NetworkEndpoint { network: mode.to_string(), ..NetworkEndpoint::default() };
        let mut networks = vec![];
        for (network, settings) in &self.networking_config.endpoints_config {
            networks.push(settings.clone().into_endpoint(mode_of(network).to_string()));
        }
        match networks.iter().position(|endpoint| endpoint.network == primary.network) {
            // This moves the primary endpoint to the front.
            Some(index) => networks[..=index].rotate_right(1),
            None if mode.is_exclusive() || networks.is_empty() => {
                networks.insert(0, primary.clone());
            }
            // The request can copy a container that was disconnected from its primary network. As
            // in Docker, the new container then only gets the listed endpoints.
            None => {}
        }
        // The MAC address at the top level of the request is that of the primary endpoint.
        if networks[0].mac_address.is_empty() {
            networks[0].mac_address = self.mac_address.to_ascii_lowercase();
        }
        let is_plain_bridge = mode == NetworkMode::Bridge && networks == [primary.clone()];
        // `host`, `none` and `container:` are exclusive: the worker rejects any other endpoints.
        // Like the default bridge without settings, they are stored as a mode alone.
        if mode.is_exclusive() || is_plain_bridge {
            networks.retain(|endpoint| *endpoint != primary);
            return (mode, networks);
        }
        (NetworkMode::Listed, networks)
    }

    /// The settings in a request to commit a container, as instructions of a Dockerfile.
    pub fn into_instructions(self) -> Vec<String> {
        let quoted = |text: &str| {
            let escaped = text.replace('\\', "\\\\").replace('"', "\\\"").replace('$', "\\$");
            format!("\"{escaped}\"")
        };
        let mut lines = vec![];
        for (name, words) in [("ENTRYPOINT", self.entrypoint), ("CMD", self.cmd)] {
            lines.extend(words.map(|words| format!("{name} {}", json!(words.into_list()))));
        }
        let env = self.env.iter().filter_map(|entry| entry.split_once('='));
        lines.extend(env.map(|(name, value)| format!("ENV {name}={}", quoted(value))));
        for (name, value) in &self.labels {
            lines.push(format!("LABEL {}={}", quoted(name), quoted(value)));
        }
        lines.extend(self.exposed_ports.keys().map(|port| format!("EXPOSE {port}")));
        lines.extend(self.volumes.keys().map(|path| format!("VOLUME {}", json!([path]))));
        let settings =
            [("USER", self.user), ("WORKDIR", self.working_dir), ("STOPSIGNAL", self.stop_signal)];
        let given = settings.into_iter().filter(|(_, value)| !value.is_empty());
        lines.extend(given.map(|(name, value)| format!("{name} {value}")));
        lines
    }
}

/// Converts a link from its form in descriptions, such as `/db:/web/alias`, to `db:alias`.
fn plain_link(link: &str) -> String {
    match link.strip_prefix('/').and_then(|link| link.split_once(':')) {
        Some((container, path)) => {
            let alias = path.rsplit('/').next().unwrap_or(path);
            format!("{container}:{alias}")
        }
        None => link.to_owned(),
    }
}

#[cfg(test)]
mod tests;
