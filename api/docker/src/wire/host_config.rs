//! The settings of a new container that concern its host, except for resources.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::Deserialize;
use syntax::security::security_option;
use types::container_spec::{Device, DnsConfig, Mount as StoredMount, MountKind, Ulimit};
use types::local::{LocalSpec, PortRange};
use types::network::PublishMode;
use types::{ContainerSpec, Labels, LogDriver};

use super::mount::Mount;
use crate::Error;

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct HostConfig {
    binds: Vec<String>,
    log_config: LogConfig,
    pub(super) network_mode: String,
    port_bindings: BTreeMap<String, Vec<PortBinding>>,
    auto_remove: bool,
    pub(super) volume_driver: String,
    volumes_from: Vec<String>,
    /// Rows and columns.
    pub(crate) console_size: Option<[u16; 2]>,
    annotations: Labels,
    cap_add: Vec<String>,
    cap_drop: Vec<String>,
    cgroupns_mode: String,
    dns: Vec<std::net::IpAddr>,
    dns_options: Vec<String>,
    dns_search: Vec<String>,
    extra_hosts: Vec<String>,
    group_add: Vec<String>,
    ipc_mode: String,
    links: Vec<String>,
    oom_score_adj: i32,
    pid_mode: String,
    privileged: bool,
    publish_all_ports: bool,
    readonly_rootfs: bool,
    security_opt: Vec<String>,
    storage_opt: Labels,
    tmpfs: Labels,
    #[serde(rename = "UTSMode")]
    uts_mode: String,
    userns_mode: String,
    shm_size: u64,
    sysctls: Labels,
    runtime: String,
    isolation: String,
    cgroup_parent: String,
    devices: Vec<Device>,
    device_cgroup_rules: Vec<String>,
    device_requests: Vec<DeviceRequest>,
    ulimits: Vec<Ulimit>,
    mounts: Vec<Mount>,
    masked_paths: Option<Vec<String>>,
    readonly_paths: Option<Vec<String>>,
    init: bool,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct LogConfig {
    #[serde(rename = "Type")]
    driver: String,
    config: Labels,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct PortBinding {
    host_ip: String,
    /// A port or a range; empty for a free one.
    host_port: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct DeviceRequest {
    driver: String,
    /// -1 for all.
    count: i64,
    #[serde(rename = "DeviceIDs")]
    ids: Vec<String>,
}

/// Parses each text of a field.
pub(super) fn each<T>(
    field: &str,
    texts: impl IntoIterator<Item = impl AsRef<str>>,
    parse: impl Fn(&str) -> Result<T, String>,
) -> Result<Vec<T>, Error> {
    let parsed = texts.into_iter().map(|text| {
        let text = text.as_ref();
        // A seccomp profile is too long for a message.
        let shown = types::container_request::shortened(text.to_owned());
        parse(text).map_err(|problem| Error::field(field, format!("{shown:?}: {problem}")))
    });
    parsed.collect()
}

impl HostConfig {
    pub(super) fn apply(mut self, spec: &mut LocalSpec) -> Result<(), Error> {
        self.check()?;
        self.publish(spec)?;
        let sizes = self
            .storage_opt
            .iter()
            .map(|(name, value)| format!("{name}={value}"));
        let sizes = each("HostConfig.StorageOpt", sizes, |text| {
            syntax::amount::bytes(
                text.strip_prefix("size=")
                    .ok_or("the only option is size")?,
            )
        })?;
        spec.storage_bytes = sizes.first().copied().unwrap_or_default();
        spec.auto_remove = self.auto_remove;
        spec.privileged = self.privileged;
        spec.publish_all = self.publish_all_ports;
        spec.pid_mode = std::mem::take(&mut self.pid_mode);
        spec.ipc_mode = std::mem::take(&mut self.ipc_mode);
        spec.uts_mode = std::mem::take(&mut self.uts_mode);
        spec.userns_mode = std::mem::take(&mut self.userns_mode);
        spec.volumes_from = std::mem::take(&mut self.volumes_from);
        spec.cgroup_parent = std::mem::take(&mut self.cgroup_parent);
        spec.annotations = std::mem::take(&mut self.annotations);
        spec.links.append(&mut self.links);
        spec.links.sort();
        spec.links.dedup();
        let task = Arc::make_mut(&mut spec.task);
        let LogConfig {
            driver,
            config: options,
        } = std::mem::take(&mut self.log_config);
        if !(driver.is_empty() && options.is_empty()) {
            let name = if driver.is_empty() {
                LogDriver::default().name
            } else {
                driver
            };
            let driver = LogDriver { name, options };
            driver.parse().map_err(|error| {
                Error::field(
                    "HostConfig.LogConfig",
                    format!("{}: {}", error.field, error.problem),
                )
            })?;
            task.log_driver = Some(driver);
        }
        self.apply_to_container(&mut task.container)
    }

    /// Checks the fields that have few values.
    fn check(&self) -> Result<(), Error> {
        const SHARED: &str = "container:NAME";
        for (field, value, allowed) in [
            ("CgroupnsMode", &self.cgroupns_mode, &["private"][..]),
            (
                "IpcMode",
                &self.ipc_mode,
                &["private", "shareable", "host", SHARED],
            ),
            ("PidMode", &self.pid_mode, &["host", SHARED]),
            ("UTSMode", &self.uts_mode, &["host"]),
            ("UsernsMode", &self.userns_mode, &["host"]),
            ("Runtime", &self.runtime, &["runc", "io.containerd.runc.v2"]),
            ("Isolation", &self.isolation, &["default"]),
        ] {
            let is_shared = value
                .strip_prefix("container:")
                .is_some_and(|key| !key.is_empty());
            if !(value.is_empty() || allowed.contains(&if is_shared { SHARED } else { value })) {
                let problem = format!("{value:?} is not supported: use {}", allowed.join(" or "));
                return Err(Error::field(&format!("HostConfig.{field}"), problem));
            }
        }
        for (field, given, own) in [
            (
                "HostConfig.MaskedPaths",
                &self.masked_paths,
                &worker::MASKED_PATHS[..],
            ),
            (
                "HostConfig.ReadonlyPaths",
                &self.readonly_paths,
                &worker::READONLY_PATHS,
            ),
        ] {
            // Clients that copy a container send the defaults. As in Docker, privileged ones have none.
            if !self.privileged && given.as_ref().is_some_and(|given| given != own) {
                let problem =
                    "not supported: only privileged containers have other paths than the default";
                return Err(Error::field(field, problem));
            }
        }
        Ok(())
    }

    fn publish(&self, spec: &mut LocalSpec) -> Result<(), Error> {
        let any = [PortBinding::default()];
        let texts = self.port_bindings.iter().flat_map(|(target, bindings)| {
            let bindings = if bindings.is_empty() {
                &any[..]
            } else {
                bindings
            };
            bindings.iter().map(move |binding| binding.text(target))
        });
        for mut ports in each("HostConfig.PortBindings", texts, syntax::port::ports)? {
            for port in &mut ports {
                port.mode = PublishMode::Host;
            }
            match &ports[..] {
                [first, .., last] if first.target_port == last.target_port => {
                    spec.port_ranges.push(PortRange {
                        port: first.clone(),
                        last: last.published_port,
                    });
                }
                _ => spec.ports.extend(ports),
            }
        }
        Ok(())
    }

    fn apply_to_container(self, container: &mut ContainerSpec) -> Result<(), Error> {
        let binds = each("HostConfig.Binds", &self.binds, |text| {
            bind(text, &self.volume_driver)
        })?;
        let tmpfs = self
            .tmpfs
            .iter()
            .map(|(path, options)| format!("{path}:{options}"));
        let tmpfs = each("HostConfig.Tmpfs", tmpfs, syntax::tmpfs::tmpfs)?;
        container.mounts = [binds, tmpfs].concat();
        for (index, mount) in self.mounts.into_iter().enumerate() {
            container
                .mounts
                .push(mount.into_stored(&format!("HostConfig.Mounts[{index}]"))?);
        }
        // Clients send the profile instead of the name of its file.
        let option = |text: &str| security_option(text, |profile| Ok(profile.to_owned()));
        for option in each("HostConfig.SecurityOpt", &self.security_opt, option)? {
            option.apply(&mut container.privileges);
        }
        container.devices = self.devices;
        for request in self.device_requests {
            let devices = request.into_devices();
            container.devices.extend(
                devices.map_err(|problem| Error::field("HostConfig.DeviceRequests", problem))?,
            );
        }
        container.device_cgroup_rules = self
            .device_cgroup_rules
            .into_iter()
            .map(Into::into)
            .collect();
        container.hosts = each(
            "HostConfig.ExtraHosts",
            &self.extra_hosts,
            syntax::host::host,
        )?;
        container.capability_add = self.cap_add.into_iter().map(Into::into).collect();
        container.capability_drop = self.cap_drop.into_iter().map(Into::into).collect();
        container.dns = DnsConfig {
            nameservers: self.dns,
            search: self.dns_search,
            options: self.dns_options,
        };
        container.sysctls.extend(
            self.sysctls
                .into_iter()
                .map(|(name, value)| (name.into(), value)),
        );
        container.groups = self.group_add;
        container.oom_score_adj = self.oom_score_adj;
        container.read_only = self.readonly_rootfs;
        container.shm_size_bytes = self.shm_size;
        container.ulimits = self.ulimits;
        container.init = self.init;
        Ok(())
    }
}

/// Parses `SOURCE:TARGET[:OPTIONS]`.
fn bind(text: &str, volume_driver: &str) -> Result<StoredMount, String> {
    // The directory of the daemon means nothing to a client.
    if text.starts_with('.') {
        return Err("the source must be an absolute path or the name of a volume".to_owned());
    }
    let mut mount = syntax::volume::volume(text)?;
    match mount.kind {
        MountKind::Bind => mount.bind.create_mountpoint = true,
        _ => volume_driver.clone_into(&mut mount.volume.driver_config.name),
    }
    Ok(mount)
}

impl PortBinding {
    /// The binding as in `--publish`.
    fn text(&self, target: &str) -> String {
        let port = if self.host_port == "0" {
            ""
        } else {
            &self.host_port
        };
        match (self.host_ip.as_str(), port) {
            ("", "") => target.to_owned(),
            ("", port) => format!("{port}:{target}"),
            (ip, port) if ip.contains(':') => format!("[{ip}]:{port}:{target}"),
            (ip, port) => format!("{ip}:{port}:{target}"),
        }
    }
}

impl DeviceRequest {
    fn into_devices(self) -> Result<Vec<Device>, String> {
        match (self.driver.as_str(), self.count) {
            ("cdi", _) => self
                .ids
                .iter()
                .map(|name| syntax::device::device(name))
                .collect(),
            ("" | "nvidia", _) if !self.ids.is_empty() => {
                syntax::device::gpus(&format!("device={}", self.ids.join(",")))
            }
            ("" | "nvidia", -1) => syntax::device::gpus("all"),
            ("" | "nvidia", count) => syntax::device::gpus(&count.to_string()),
            (driver, _) => Err(format!(
                "the driver {driver:?} is not supported: use nvidia or cdi"
            )),
        }
    }
}
