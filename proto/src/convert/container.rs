//! Conversions of container specs.

use types::ContainerSpec;
use types::container_spec::{
    AppArmorMode, BindOptions, BindRecursive, Device, DnsConfig, Healthcheck, Mount, MountKind,
    Privileges, Propagation, Relabel, SeccompMode, Ulimit,
};
use types::volume::{DriverConfig, ImageOptions, VolumeOptions};

use super::message::{enums, messages};
use crate::objects;

enums! {
    MountKind = objects::MountKind { Bind, Tmpfs, Volume, Image }
    SeccompMode = objects::SeccompMode { Default, Unconfined, Custom }
    AppArmorMode = objects::AppArmorMode { Default, Disabled }
    Relabel = objects::Relabel { None, Shared, Private }
    Propagation = objects::Propagation { Rprivate, Private, Rshared, Shared, Rslave, Slave }
    BindRecursive = objects::BindRecursive { Enabled, Disabled, Writable, Readonly }
}

// `Domain = Message { fields }` generates the conversions in both directions; see `message.rs`.
// Decoding fails for an unset field of a `required` type. One of a `default` or `omitted` type
// decodes as `Default`, and `omitted` does not send that value.
// `+ field: Type { domain_field = message_field }` flattens a nested struct into the message.
messages! {
    required ContainerSpec = objects::ContainerSpec {
        image, labels, command, args, hostname, env, dir, user, groups, stop_signal,
        stop_grace_period, stop_delay, mounts, read_only, capability_add, capability_drop, ulimits,
        healthcheck, secrets, configs, dns, hosts, init, tty, open_stdin, sysctls, oom_score_adj,
        shm_size_bytes, devices, device_cgroup_rules,
    } + privileges: Privileges {
        no_new_privileges = no_new_privileges,
        seccomp.mode = seccomp_mode,
        seccomp.profile = seccomp_profile,
        apparmor.mode = apparmor_mode,
        apparmor.profile = apparmor_profile,
        selinux.disable = selinux_disable,
        selinux.user = selinux_user,
        selinux.role = selinux_role,
        selinux.kind = selinux_type,
        selinux.level = selinux_level,
        writable_cgroups = writable_cgroups,
    }
    omitted DnsConfig = objects::DnsConfig { nameservers, search, options }
    default Healthcheck = objects::Healthcheck {
        test, interval, timeout, start_period, start_interval, retries,
    }
    default Mount = objects::Mount {
        kind, source, target, read_only, tmpfs_size_bytes, tmpfs_mode, tmpfs_exec, volume,
        tmpfs_options,
    } + image: ImageOptions {
        subpath = image_subpath,
    } + bind: BindOptions {
        propagation = propagation,
        recursive = recursive,
        create_mountpoint = create_mountpoint,
        relabel = relabel,
    }
    omitted VolumeOptions = objects::VolumeOptions {
        no_copy, labels, subpath,
    } + driver_config: DriverConfig {
        name = driver,
        options = driver_options,
    }
    default Ulimit = objects::Ulimit { name, soft, hard }
    default Device = objects::Device { path_on_host, path_in_container, cgroup_permissions }
}
