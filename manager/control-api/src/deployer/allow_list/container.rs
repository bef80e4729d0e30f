//! The part of the allow-list for the container of a service. Its image is checked when it is
//! resolved, in `image/confined.rs`.

use std::time::Duration;

use store::Kind;
use types::bandwidth::{RECEIVE_LABEL, SEND_LABEL};
use types::blocked::BLOCKED_LABEL;
use types::container_spec::{
    AppArmorOptions, BindOptions, DnsConfig, Healthcheck, HostAlias, Mount, MountKind, Privileges,
    SeccompOptions, SelinuxContext, Ulimit,
};
use types::deployer::{CONFINED_LABEL, PENDING_BUILD_LABEL};
use types::secret::{ConfigReference, FileTarget, ReferenceTarget, SecretReference};
use types::stack::volumes::{Derived, FILES_LABEL_PREFIX, FROM_IMAGE_LABEL};
use types::stack::{Rules, STACK_LABEL};
use types::volume::{DriverConfig, ImageOptions, VolumeOptions, WRITERS_LABEL};
use types::{ConfigId, ContainerSpec, Labels, SecretId};

use super::{AllowList, Stage};

const SYSCTLS: [&str; 2] = ["net.core.somaxconn", "net.ipv4.ip_unprivileged_port_start"];
/// Each is a copy in memory that the limit of the container does not count.
const REFERENCES_MAX: usize = 50;
/// A longer time would delay the drain of a node.
const STOP_TIME_MAX: Duration = Duration::from_mins(10);

impl AllowList<'_> {
    pub(super) fn check_container(&mut self, container: &ContainerSpec, rules: Rules) {
        let ContainerSpec {
            image: _,
            labels,
            command: _,
            args: _,
            hostname: _,
            env: _,
            dir: _,
            user: _,
            groups: _,
            stop_signal: _,
            stop_grace_period,
            stop_delay,
            mounts,
            read_only: _,
            capability_add,
            capability_drop: _,
            privileges,
            ulimits,
            healthcheck,
            secrets,
            configs,
            dns: DnsConfig { nameservers: _, search: _, options: _ },
            hosts,
            init: _,
            tty: _,
            open_stdin: _,
            sysctls,
            oom_score_adj,
            shm_size_bytes: _,
            devices,
            device_cgroup_rules,
        } = container;
        self.check_container_labels(labels);
        let stops_soon = stop_grace_period.max(stop_delay).is_none_or(|time| time <= STOP_TIME_MAX);
        self.require(stops_soon, "ContainerSpec.StopGracePeriod", "more than 10 minutes to stop");
        mounts.iter().for_each(|mount| self.check_mount(mount, rules));
        for name in
            capability_add.iter().filter(|name| !name.value().is_ok_and(|cap| cap.is_default()))
        {
            self.refuse("ContainerSpec.CapabilityAdd", name, &format!("the capability {name}"));
        }
        self.check_privileges(privileges);
        for Ulimit { name, soft: _, hard: _ } in ulimits {
            self.require(*name == "nofile", "ContainerSpec.Ulimits", &format!("the ulimit {name}"));
        }
        allow_any(healthcheck.as_ref(), hosts);
        let what = format!("more than {REFERENCES_MAX} secrets and configs in a service");
        self.require(
            secrets.len() + configs.len() <= REFERENCES_MAX,
            "ContainerSpec.Secrets",
            &what,
        );
        secrets.iter().for_each(|reference| self.check_secret(reference));
        configs.iter().for_each(|reference| self.check_config(reference));
        for name in sysctls.keys().filter(|name| !SYSCTLS.iter().any(|known| **name == *known)) {
            self.refuse("ContainerSpec.Sysctls", name, &format!("the sysctl {name}"));
        }
        self.require(*oom_score_adj >= 0, "ContainerSpec.OomScoreAdj", "a negative oom_score_adj");
        self.require(devices.is_empty(), "ContainerSpec.Devices", "devices");
        self.require(device_cgroup_rules.is_empty(), "ContainerSpec.DeviceCgroupRules", "devices");
    }

    fn check_container_labels(&mut self, labels: &Labels) {
        let mut known = vec![
            RECEIVE_LABEL,
            SEND_LABEL,
            PENDING_BUILD_LABEL,
            BLOCKED_LABEL,
            types::container_spec::DISPOSABLE_PATHS,
        ];
        known.extend(labels.keys().map(String::as_str).filter(|key| {
            let volume = key.strip_prefix(FILES_LABEL_PREFIX).and_then(Derived::of);
            volume.is_some_and(|(stack, _)| stack == self.stack)
        }));
        self.check_labels("ContainerSpec.Labels", labels, &known);
    }

    fn check_privileges(&mut self, privileges: &Privileges) {
        let Privileges { no_new_privileges: _, seccomp, apparmor, selinux, writable_cgroups } =
            privileges;
        let is_default = *seccomp == SeccompOptions::default()
            && *apparmor == AppArmorOptions::default()
            && *selinux == SelinuxContext::default()
            && !writable_cgroups;
        let what = "security options other than no-new-privileges";
        self.require(is_default, "ContainerSpec.Privileges", what);
    }

    fn check_mount(&mut self, mount: &Mount, rules: Rules) {
        const FIELD: &str = "ContainerSpec.Mounts";
        let Mount {
            kind,
            source,
            target,
            read_only: _,
            tmpfs_size_bytes: _,
            tmpfs_mode: _,
            volume: VolumeOptions { no_copy: _, labels, driver_config, subpath: _ },
            image,
            tmpfs_exec: _,
            tmpfs_options,
            bind,
        } = mount;
        let DriverConfig { name: _, options } = driver_config;
        self.check_labels(FIELD, labels, &[CONFINED_LABEL, WRITERS_LABEL, FROM_IMAGE_LABEL]);
        let has_other_options = *image != ImageOptions::default()
            || *bind != BindOptions::default()
            || !tmpfs_options.is_empty();
        let what = match kind {
            MountKind::Bind => "bind mounts".to_owned(),
            MountKind::Image => "mounts of images".to_owned(),
            MountKind::Tmpfs | MountKind::Volume if has_other_options => {
                "options for other kinds of mounts".to_owned()
            }
            // The options of the driver `local` can describe a bind mount.
            MountKind::Tmpfs | MountKind::Volume
                if !driver_config.is_local() || !options.is_empty() =>
            {
                "volumes with a driver or driver_opts".to_owned()
            }
            MountKind::Volume if !source.is_empty() && !self.is_own_volume(source, rules) => {
                format!("volume {source}, whose name does not start with {}_", self.stack)
            }
            MountKind::Volume if source.replace("{{.Task.Slot}}", "").contains('{') => {
                "other placeholders than {{.Task.Slot}} in the name of a volume".to_owned()
            }
            MountKind::Volume if self.is_name_of_other_stack(source) => {
                format!("volume {source}, whose name also fits another stack")
            }
            MountKind::Volume
                if self.needs_additions()
                    && !(labels.contains_key(CONFINED_LABEL) && self.is_own(labels)) =>
            {
                "a volume whose stack the nodes do not check: deploy it again".to_owned()
            }
            MountKind::Tmpfs | MountKind::Volume => return,
        };
        self.refuse(FIELD, target, &what);
    }

    /// Beside its files, the volume of a path has a record that the node trusts. The node only hides
    /// it from tasks with Compose's rules that name the volume without a placeholder.
    fn is_own_volume(&self, source: &str, rules: Rules) -> bool {
        match Derived::of(source).filter(|(stack, _)| *stack == self.stack) {
            None => self.suffix(source).is_some(),
            Some((_, Derived::Unnamed)) => true,
            Some((_, Derived::Directory | Derived::Files)) => {
                rules.sends_paths() && !source.contains('{')
            }
        }
    }

    /// Nodes protect the volumes that exist. This keeps `shop` from creating those of `shop_x`.
    fn is_name_of_other_stack(&self, name: &str) -> bool {
        let mut stacks =
            self.state.services().filter_map(|other| other.spec.labels.get(STACK_LABEL));
        let fits = |stack: &String| {
            name.strip_prefix(stack).is_some_and(|rest| rest.starts_with(['_', '.']))
        };
        matches!(self.stage, Stage::Request(_))
            && stacks.any(|stack| stack != self.stack && fits(stack))
    }

    fn check_secret(&mut self, reference: &SecretReference) {
        let SecretReference { secret_id, secret_name, version: _, target } = reference;
        let stored = if *secret_id == SecretId::MIN {
            self.state.secret_by_name(secret_name)
        } else {
            self.state.secret(*secret_id)
        };
        let spec = stored.map(|secret| &secret.spec);
        self.check_use("ContainerSpec.Secrets", Kind::Secret, secret_name, spec);
        allow_any_target(target);
    }

    fn check_config(&mut self, reference: &ConfigReference) {
        let ConfigReference { config_id, config_name, version: _, target } = reference;
        let stored = if *config_id == ConfigId::MIN {
            self.state.config_by_name(config_name)
        } else {
            self.state.config(*config_id)
        };
        let spec = stored.map(|config| &config.spec);
        self.check_use("ContainerSpec.Configs", Kind::Config, config_name, spec);
        allow_any_target(target);
    }
}

/// These only have an effect inside of the container.
fn allow_any(healthcheck: Option<&Healthcheck>, hosts: &[HostAlias]) {
    if let Some(Healthcheck {
        test: _,
        interval: _,
        timeout: _,
        start_period: _,
        start_interval: _,
        retries: _,
    }) = healthcheck
    {}
    for HostAlias { address: _, name: _ } in hosts {}
}

fn allow_any_target(target: &ReferenceTarget) {
    let (ReferenceTarget::File(FileTarget { name: _, uid: _, gid: _, mode: _ })
    | ReferenceTarget::Env(_)) = target;
}
