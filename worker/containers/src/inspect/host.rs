//! The settings of a container that concern its host.

use types::LogDriver;
use types::container_spec::{
    AppArmorMode, BindOptions, HostAddress, Mount, MountKind, Privileges, SeccompMode,
};
use types::network::{NetworkTarget, PublishedPort};
use types::volume::{ANONYMOUS_LABEL, VolumeOptions};

use super::document::{Device, HostConfig, LogConfig, PortBinding, PortMap, RestartPolicy, Ulimit};
use super::{Facts, some};
use crate::shared::Shared;

impl Facts {
    pub(super) fn host_config(&self, shared: &Shared) -> HostConfig {
        let (task, runtime) = (&self.task.spec, &self.plan.spec);
        let (spec, resources) = (&task.container, &task.resources);
        let log = LogDriver::of_task(task.log_driver.as_ref(), &shared.log_driver);
        let mut ports = PortMap::new();
        for port in &self.task.host_ports {
            let bindings = ports.entry(port_key(port)).or_default();
            bindings.get_or_insert_default().push(binding(port));
        }
        let sysctls = spec.sysctls.iter();
        let ulimits = spec.ulimits.iter().map(|ulimit| Ulimit {
            name: ulimit.name.to_string(),
            hard: ulimit.hard,
            soft: ulimit.soft,
        });
        let devices = spec.devices.iter().map(|device| Device {
            path_on_host: device.path_on_host.clone(),
            path_in_container: device.path_in_container.clone(),
            cgroup_permissions: device.cgroup_permissions.clone(),
        });
        let rules = spec.device_cgroup_rules.iter().map(ToString::to_string);
        let hosts = spec.hosts.iter().map(|host| match host.address {
            HostAddress::Ip(address) => format!("{}:{address}", host.name),
            HostAddress::HostGateway => format!("{}:host-gateway", host.name),
        });
        let dns = &spec.dns;
        HostConfig {
            log_config: LogConfig {
                driver: log.name,
                options: log.options,
            },
            network_mode: self.network_mode(),
            port_bindings: ports,
            restart_policy: RestartPolicy {
                name: "no".to_owned(),
                maximum_retry_count: 0,
            },
            cap_add: some(&runtime.capabilities.add),
            cap_drop: some(&runtime.capabilities.drop),
            cgroupns_mode: "private",
            dns: dns.nameservers.iter().map(ToString::to_string).collect(),
            dns_options: dns.options.clone(),
            dns_search: dns.search.clone(),
            extra_hosts: some(&hosts.collect::<Vec<_>>()),
            group_add: some(&spec.groups),
            ipc_mode: "private".to_owned(),
            oom_score_adj: runtime.oom_score_adj,
            readonly_rootfs: runtime.readonly_rootfs,
            shm_size: runtime.shm_size_bytes,
            sysctls: sysctls
                .map(|(name, value)| (name.to_string(), value.clone()))
                .collect(),
            cpu_shares: resources.cpu.shares,
            memory: resources.limits.memory_bytes,
            nano_cpus: resources.limits.nano_cpus,
            blkio_weight: runtime.resources.io_weight.unwrap_or(0),
            cpuset_cpus: resources.cpu.cpuset_cpus.clone(),
            cpuset_mems: resources.cpu.cpuset_mems.clone(),
            devices: some(&devices.collect::<Vec<_>>()),
            device_cgroup_rules: some(&rules.collect::<Vec<_>>()),
            memory_reservation: resources.reservations.memory_bytes,
            memory_swap: self.memory_swap(),
            memory_swappiness: resources.memory_swappiness,
            pids_limit: runtime.resources.pids_max,
            ulimits: some(&ulimits.collect::<Vec<_>>()),
            masked_paths: runtime.masked_paths.clone(),
            readonly_paths: runtime.readonly_paths.clone(),
            init: spec.init.then_some(true),
            ..self.mounts_and_security()
        }
    }

    /// The settings as requested, because clients copy them when they replace a container.
    fn mounts_and_security(&self) -> HostConfig {
        let spec = &self.task.spec.container;
        let mut config = HostConfig {
            security_opt: some(&security_options(&spec.privileges)),
            ..HostConfig::default()
        };
        for mount in &spec.mounts {
            match as_bind(mount) {
                Some(text) => config.binds.get_or_insert_default().push(text),
                None if mount.volume.labels.contains_key(ANONYMOUS_LABEL) => {}
                None => config.mounts.push(mount.clone()),
            }
        }
        config
    }

    fn network_mode(&self) -> String {
        let first = self.task.spec.networks.first();
        match first.map(|one| &one.target) {
            Some(target) if target.is_exclusive() => target.to_string(),
            Some(NetworkTarget::Bridge) => "bridge".to_owned(),
            Some(_) | None => "default".to_owned(),
        }
    }

    /// Limit of memory and swap; without one, the swap is as large as the memory.
    fn memory_swap(&self) -> i64 {
        let memory = self.plan.spec.resources.memory_bytes.unwrap_or(0);
        let both = self.plan.spec.resources.memory_and_swap_bytes;
        // An unlimited amount exceeds the range.
        i64::try_from(both.unwrap_or(memory.saturating_mul(2))).unwrap_or(-1)
    }
}

/// A mount as `SOURCE:TARGET[:ro]`, if it has no other options.
fn as_bind(mount: &Mount) -> Option<String> {
    let created = BindOptions {
        create_mountpoint: true,
        ..BindOptions::default()
    };
    let is_plain = match mount.kind {
        MountKind::Bind => mount.bind == created,
        MountKind::Volume => !mount.source.is_empty() && mount.volume == VolumeOptions::default(),
        MountKind::Tmpfs | MountKind::Image => false,
    };
    let mode = if mount.read_only { ":ro" } else { "" };
    is_plain.then(|| format!("{}:{}{mode}", mount.source, mount.target))
}

fn security_options(privileges: &Privileges) -> Vec<String> {
    let (seccomp, label) = (&privileges.seccomp, &privileges.selinux);
    let options = [
        (privileges.no_new_privileges, "no-new-privileges", ""),
        (
            seccomp.mode == SeccompMode::Unconfined,
            "seccomp=unconfined",
            "",
        ),
        (
            seccomp.mode == SeccompMode::Custom,
            "seccomp=",
            &*seccomp.profile,
        ),
        (
            privileges.apparmor.mode == AppArmorMode::Disabled,
            "apparmor=unconfined",
            "",
        ),
        (label.disable, "label=disable", ""),
        (!label.user.is_empty(), "label=user:", &label.user),
        (!label.role.is_empty(), "label=role:", &label.role),
        (!label.kind.is_empty(), "label=type:", &label.kind),
        (!label.level.is_empty(), "label=level:", &label.level),
    ];
    let set = options.into_iter().filter(|(is_set, ..)| *is_set);
    set.map(|(_, name, value)| format!("{name}{value}"))
        .collect()
}

pub(super) fn port_key(port: &PublishedPort) -> String {
    format!("{}/{}", port.target_port, port.protocol)
}

/// The port as requested.
fn binding(port: &PublishedPort) -> PortBinding {
    PortBinding {
        host_ip: port.host_ip.map_or_else(String::new, |ip| ip.to_string()),
        host_port: match port.published_port {
            0 => String::new(),
            number => number.to_string(),
        },
    }
}
