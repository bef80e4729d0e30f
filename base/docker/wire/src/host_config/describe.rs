//! Derives the `HostConfig` of an existing container from its spec, for `docker inspect`. The other
//! settings are in the section `Config`. Clients copy the two sections to recreate the container.

use types::container_spec::{
    AppArmorMode, BindRecursive, DOMAIN_NAME, Mount, MountKind, Privileges, Propagation, Relabel,
    SeccompMode,
};
use types::local::{
    IpcMode, LocalSpec, PidMode, PortRange, RestartCondition, RuntimeName, cpu_quota_us,
};
use types::network::PublishedPort;
use types::volume::{ANONYMOUS_LABEL, VolumeOptions};
use types::{ContainerSpec, LogDriver, TaskSpec};

use super::{HostConfig, LogConfig, PortBinding, RestartPolicy, Ulimit, port_key};
use crate::{non_default, to_strings};

impl HostConfig {
    /// The settings of a task, except for its networks. `ports` are those published on its node.
    pub fn of_task(task: &TaskSpec, ports: &[PublishedPort]) -> Self {
        let mut config = Self {
            log_config: task.log_driver.clone().map(Into::into).unwrap_or_default(),
            restart_policy: types::local::RestartPolicy::default().into(),
            cgroupns_mode: "private".to_owned(),
            ipc_mode: IpcMode::Private.to_string(),
            ..Self::of_container(&task.container)
        };
        config.set_resources(&task.resources);
        if let Some(options) = &task.compose {
            config.privileged = options.privileged;
            if options.host_pid {
                config.pid_mode = PidMode::Host.to_string();
            }
        }
        for port in ports {
            // An empty text is Docker's form of the port 0, which means any free one.
            let host_port = non_default(port.published_port).map(|number| number.to_string());
            config.add_binding(port, host_port.unwrap_or_default());
        }
        config
    }

    /// Lists all mounts in `Mounts` and always sets `Init`, as Docker does for tasks of services.
    pub fn add_service(&mut self, spec: &ContainerSpec) {
        self.binds.clear();
        self.mounts = spec.mounts.iter().map(Into::into).collect();
        self.init = Some(spec.init);
    }

    fn of_container(spec: &ContainerSpec) -> Self {
        let ContainerSpec {
            groups,
            mounts,
            read_only,
            capability_add,
            capability_drop,
            privileges,
            ulimits,
            dns,
            hosts,
            init,
            sysctls,
            oom_score_adj,
            shm_size_bytes,
            devices,
            device_cgroup_rules,
            // `Config` shows these fields.
            image: _,
            labels: _,
            command: _,
            args: _,
            hostname: _,
            env: _,
            dir: _,
            user: _,
            stop_signal: _,
            stop_grace_period: _,
            healthcheck: _,
            tty: _,
            open_stdin: _,
            // Docker only shows these in services.
            stop_delay: _,
            secrets: _,
            configs: _,
        } = spec;
        let extra_hosts = hosts.iter().map(|host| format!("{}:{}", host.name, host.address));
        let shown_sysctls = sysctls
            .iter()
            .map(|(name, value)| (name.to_string(), value.clone()))
            // `Config` shows the domain name instead.
            .filter(|(name, _)| name != DOMAIN_NAME);
        Self {
            binds: mounts.iter().filter_map(as_bind).collect(),
            mounts: mounts.iter().filter(|mount| is_in_mounts(mount)).map(Into::into).collect(),
            cap_add: to_strings(capability_add),
            cap_drop: to_strings(capability_drop),
            dns: dns.nameservers.clone(),
            dns_options: dns.options.clone(),
            dns_search: dns.search.clone(),
            extra_hosts: extra_hosts.collect(),
            group_add: groups.clone(),
            oom_score_adj: *oom_score_adj,
            readonly_rootfs: *read_only,
            security_opt: security_options(privileges),
            shm_size: *shm_size_bytes,
            sysctls: shown_sysctls.collect(),
            devices: devices.clone(),
            device_cgroup_rules: to_strings(device_cgroup_rules),
            ulimits: ulimits.iter().map(Into::into).collect(),
            init: init.then_some(true),
            ..Self::default()
        }
    }

    /// Shows a limit that was requested as a quota in that form, instead of `NanoCpus`.
    fn show_as_quota(&mut self, period_us: u64) {
        let quota = cpu_quota_us(self.nano_cpus, period_us);
        self.nano_cpus = 0;
        self.cpu_period = period_us;
        self.cpu_quota = i64::try_from(quota).unwrap_or(i64::MAX);
    }

    /// Adds the settings that only local containers have, and replaces the defaults of `of_task`.
    pub(crate) fn add_local(&mut self, spec: &LocalSpec) {
        let LocalSpec {
            port_ranges,
            publish_all,
            restart,
            auto_remove,
            privileged,
            pid_mode,
            ipc_mode,
            uts_mode,
            volumes_from,
            userns_mode,
            cgroup_parent,
            storage_bytes,
            annotations,
            cgroupns_mode,
            system_paths,
            cpu_period_us,
            runtime,
            // `of_task` has added these fields.
            task: _,
            ports: _,
            // `Config` shows these fields.
            exposed_ports: _,
            stdin_once: _,
            // Only requests have these.
            shell: _,
            console_size: _,
            // `ContainerDocument::add_local` adds these fields.
            network_mode: _,
            networks: _,
            links: _,
            requested: _,
        } = spec;
        for PortRange { port, last } in port_ranges {
            self.add_binding(port, format!("{}-{last}", port.published_port));
        }
        self.publish_all_ports = *publish_all;
        self.restart_policy = (*restart).into();
        self.auto_remove = *auto_remove;
        self.privileged = *privileged;
        // A privileged container has no masked or read-only paths.
        if *privileged {
            self.masked_paths = None;
            self.readonly_paths = None;
        } else if let Some(paths) = system_paths.clone() {
            self.masked_paths = Some(paths.masked);
            self.readonly_paths = Some(paths.readonly);
        }
        if let Some(period) = *cpu_period_us {
            self.show_as_quota(period);
        }
        if *runtime == RuntimeName::Nvidia {
            self.runtime = "nvidia".to_owned();
        }
        self.pid_mode = pid_mode.to_string();
        if *ipc_mode != IpcMode::Unset {
            self.ipc_mode = ipc_mode.to_string();
        }
        if !cgroupns_mode.is_isolated() {
            self.cgroupns_mode = cgroupns_mode.to_string();
        }
        self.uts_mode = uts_mode.to_string();
        self.userns_mode = userns_mode.to_string();
        self.volumes_from.clone_from(volumes_from);
        self.cgroup_parent.clone_from(cgroup_parent);
        self.annotations.clone_from(annotations);
        if *storage_bytes > 0 {
            self.storage_opt.insert("size".to_owned(), storage_bytes.to_string());
        }
    }

    fn add_binding(&mut self, port: &PublishedPort, host_port: String) {
        let host_ip = port.host_ip.map_or_else(String::new, |ip| ip.to_string());
        let bindings = self.port_bindings.entry(port_key(port)).or_default();
        bindings.get_or_insert_default().push(PortBinding { host_ip, host_port });
    }
}

impl From<LogDriver> for LogConfig {
    fn from(LogDriver { name, options }: LogDriver) -> Self {
        Self { driver: name, options }
    }
}

impl From<types::local::RestartPolicy> for RestartPolicy {
    fn from(policy: types::local::RestartPolicy) -> Self {
        let name = match policy.condition {
            RestartCondition::No => "no",
            RestartCondition::OnFailure => "on-failure",
            RestartCondition::Always => "always",
            RestartCondition::UnlessStopped => "unless-stopped",
        };
        Self { name: name.to_owned(), maximum_retry_count: policy.max_retries }
    }
}

impl From<&types::container_spec::Ulimit> for Ulimit {
    fn from(ulimit: &types::container_spec::Ulimit) -> Self {
        Self { name: ulimit.name.to_string(), hard: ulimit.hard, soft: ulimit.soft }
    }
}

/// Whether a mount is shown in `Mounts`, and not in `Binds` or as an anonymous volume in `Config`.
fn is_in_mounts(mount: &Mount) -> bool {
    as_bind(mount).is_none() && !mount.volume.labels.contains_key(ANONYMOUS_LABEL)
}

/// A mount as `SOURCE:TARGET[:OPTIONS]`, if this form has all its options.
fn as_bind(mount: &Mount) -> Option<String> {
    let bind = &mount.bind;
    let volume = &mount.volume;
    let plain_options = VolumeOptions { no_copy: volume.no_copy, ..VolumeOptions::default() };
    let is_expressible = match mount.kind {
        // In this form, a missing source is always created.
        MountKind::Bind => bind.create_mountpoint && bind.recursive == BindRecursive::Enabled,
        MountKind::Volume => !mount.source.is_empty() && *volume == plain_options,
        MountKind::Tmpfs | MountKind::Image => false,
    };
    let flags = [
        (mount.read_only, "ro"),
        (volume.no_copy, "nocopy"),
        (bind.relabel == Relabel::Shared, "z"),
        (bind.relabel == Relabel::Private, "Z"),
        (bind.propagation == Propagation::Private, "private"),
        (bind.propagation == Propagation::Rshared, "rshared"),
        (bind.propagation == Propagation::Shared, "shared"),
        (bind.propagation == Propagation::Rslave, "rslave"),
        (bind.propagation == Propagation::Slave, "slave"),
    ];
    let enabled = flags.into_iter().filter(|(is_set, _)| *is_set);
    let options = enabled.map(|(_, name)| name).collect::<Vec<_>>().join(",");
    let separator = if options.is_empty() { "" } else { ":" };
    is_expressible.then(|| format!("{}:{}{separator}{options}", mount.source, mount.target))
}

fn security_options(privileges: &Privileges) -> Vec<String> {
    let seccomp = &privileges.seccomp;
    let selinux = &privileges.selinux;
    let apparmor_profile = &privileges.apparmor.profile;
    let options = [
        (privileges.no_new_privileges, "no-new-privileges".to_owned()),
        (seccomp.mode == SeccompMode::Unconfined, "seccomp=unconfined".to_owned()),
        (seccomp.mode == SeccompMode::Custom, format!("seccomp={}", seccomp.profile)),
        (privileges.apparmor.mode == AppArmorMode::Disabled, "apparmor=unconfined".to_owned()),
        (!apparmor_profile.is_empty(), format!("apparmor={apparmor_profile}")),
        (privileges.writable_cgroups, "writable-cgroups=true".to_owned()),
        (selinux.disable, "label=disable".to_owned()),
        (!selinux.user.is_empty(), format!("label=user:{}", selinux.user)),
        (!selinux.role.is_empty(), format!("label=role:{}", selinux.role)),
        (!selinux.kind.is_empty(), format!("label=type:{}", selinux.kind)),
        (!selinux.level.is_empty(), format!("label=level:{}", selinux.level)),
    ];
    options.into_iter().filter_map(|(is_set, option)| is_set.then_some(option)).collect()
}
