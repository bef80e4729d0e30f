//! The parts of the answer of `docker inspect` that follow from the container's spec alone.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::{Value, json};
use syntax::duration::GRACE_PERIOD_MAX;
use syntax::env;
use types::container_spec::{DOMAIN_NAME, Mount, clean_path};
use types::local::LocalSpec;
use types::volume::ANONYMOUS_LABEL;
use types::{ContainerSpec, Text};

use super::{Config, ContainerDocument};
use crate::{Empty, non_default};

impl From<&ContainerSpec> for Config {
    /// The settings without those of the image. [`HostConfig`](crate::host_config::HostConfig) has
    /// the other fields of the spec.
    fn from(spec: &ContainerSpec) -> Self {
        let domain = spec.sysctls.get(&Text::from(DOMAIN_NAME));
        Self {
            hostname: spec.hostname.clone(),
            domainname: domain.cloned().unwrap_or_default(),
            user: spec.user.clone(),
            tty: spec.tty,
            open_stdin: spec.open_stdin,
            env: spec.env.clone(),
            cmd: non_default(spec.args.clone()),
            healthcheck: spec.healthcheck.clone(),
            image: spec.image.to_string(),
            working_dir: spec.dir.to_string(),
            entrypoint: non_default(spec.command.clone()),
            labels: spec.labels.clone(),
            stop_signal: spec.stop_signal.to_string(),
            stop_timeout: spec.stop_grace_period.map(stop_timeout),
            ..Self::default()
        }
    }
}

impl ContainerDocument {
    /// Adds the settings of a container without a service. `self.name` must be set, for the links.
    pub fn add_local(&mut self, spec: &LocalSpec) {
        self.requested.clone_from(&spec.requested);
        self.host_config.add_local(spec);
        let ports = spec.exposed_ports.iter().map(|port| (port.clone(), Empty {}));
        self.config.exposed_ports.extend(ports);
        self.config.put_env_first(&spec.task.container.env);
        self.add_volumes(&spec.task.container);
        self.add_mount_modes();
        self.add_networks(spec);
    }

    /// Adds anonymous volumes to `Config.Volumes`: those that a client of Docker's API has sent in
    /// this field, or else, for containers of `swarmctl`, all of the spec.
    fn add_volumes(&mut self, spec: &ContainerSpec) {
        let is_anonymous = |mount: &&Mount| mount.volume.labels.contains_key(ANONYMOUS_LABEL);
        let paths: Vec<String> = match self.requested.get("Volumes") {
            Some(Value::Object(volumes)) => volumes.keys().cloned().collect(),
            _ => spec
                .mounts
                .iter()
                .filter(is_anonymous)
                .map(|mount| mount.target.to_string())
                .collect(),
        };
        for path in paths {
            let volumes = self.config.volumes.get_or_insert_default();
            volumes.insert(path, Empty {});
        }
    }

    /// Sets the `Mode` of each mount to the options of its entry in `Binds`. As in Docker, the
    /// mounts from `HostConfig.Tmpfs` are not listed.
    fn add_mount_modes(&mut self) {
        let from_spec = json!(self.host_config);
        // A field of `HostConfig` as the client wrote it, if that was recorded.
        let field = |name: &str| self.requested.get(name).unwrap_or(&from_spec[name]);
        let tmpfs = field("Tmpfs").as_object().into_iter().flatten();
        let tmpfs_paths: Vec<String> = tmpfs.map(|(path, _)| clean_path(path)).collect();
        // The mode of each requested target. Entries of `Mounts` have none, which is an empty text.
        let mut modes = BTreeMap::new();
        for mount in field("Mounts").as_array().into_iter().flatten() {
            modes.insert(clean_path(mount["Target"].as_str().unwrap_or_default()), "");
        }
        for bind in field("Binds").as_array().into_iter().flatten() {
            let (target, mode) = target_and_mode(bind.as_str().unwrap_or_default());
            modes.insert(clean_path(target), mode);
        }
        self.mounts.retain(|mount| !tmpfs_paths.contains(&clean_path(&mount.destination)));
        for mount in &mut self.mounts {
            mount.mode = match modes.get(&clean_path(&mount.destination)) {
                // Docker shows `z` (shared) for volumes. Containers of `swarmctl`, for which no
                // request is recorded, have the empty mode.
                Some(&"") if mount.kind == "volume" && !self.requested.is_empty() => "z".to_owned(),
                Some(mode) => (*mode).to_owned(),
                None => String::new(),
            };
        }
    }
}

impl Config {
    /// Puts the requested variables first, as Docker does, and drops the image's of the same names.
    fn put_env_first(&mut self, requested: &[String]) {
        let names: BTreeSet<&str> = requested.iter().map(|entry| env::name(entry)).collect();
        self.env.retain(|entry| !names.contains(env::name(entry)));
        self.env = [requested, self.env.as_slice()].concat();
    }
}

/// Splits `[SOURCE:]TARGET[:MODE]`. An omitted mode is empty.
fn target_and_mode(bind: &str) -> (&str, &str) {
    match bind.split(':').collect::<Vec<_>>()[..] {
        [_, target] if target.starts_with('/') => (target, ""),
        [_, target, mode] | [target, mode] => (target, mode),
        [target, ..] => (target, ""),
        [] => ("", ""),
    }
}

/// A grace period in seconds, or -1 if the container is never killed.
fn stop_timeout(grace: Duration) -> i64 {
    i64::try_from(grace.as_secs()).ok().filter(|_| grace < GRACE_PERIOD_MAX).unwrap_or(-1)
}
