//! Plans a container: merges the task's spec and its image into the settings for the runtime.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::num::NonZero;
use std::path::PathBuf;

use image::ImageConfig;
use network_services::attachments;
use runtime::RuntimeSpec;
use runtime::spec::{
    CapabilityChanges, CpuQuota, Namespace, Resources, Rlimit, SHM_SIZE_BYTES, Seccomp,
};
use template::task::{self, HostnameError, TaskNode, expand};
use types::container_spec::{
    AppArmorMode, Capability, MountKind, Privileges, SeccompMode, SeccompOptions, Signal, Sysctl,
    Ulimit, Variable, WorkingDirectory,
};
use types::docker_names::{
    NODE_ID_LABEL, SERVICE_ID_LABEL, SERVICE_NAME_LABEL, TASK_ID_LABEL, TASK_NAME_LABEL,
};
use types::local::cpu_quota_us;
use types::network::{NetworkAttachmentSpec, NetworkTarget};
use types::resources::ResourceRequirements;
use types::{ContainerSpec, Labels, Platform, Task, Text};
use volume::VolumeRequest;

pub mod cdi;
mod host;
mod log;
mod mounts;
mod volumes;

pub use host::share_device;
pub(crate) use host::{io_limits, make_privileged, prepare_bind_sources, resolve};
pub(crate) use log::plan_log;
pub(crate) use mounts::propagate_node_mounts;
pub(crate) use volumes::{ImageMount, images};

/// The settings of a container, derived from its task and image. Unrelated to the leader's plans.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Plan {
    /// Specification for the runtime.
    pub(crate) spec: RuntimeSpec,
    pub(crate) stop_signal: i32,
    pub(crate) labels: Labels,
    /// Volumes that the node must provide.
    pub(crate) volumes: Vec<VolumeRequest>,
}

/// Errors in a spec. Texts are Docker's where it has one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Error {
    #[error("expanding {field} failed: {source}")]
    Template { field: &'static str, source: task::Error },
    #[error("no command specified")]
    NoCommand,
    /// An invalid value that the managers have not rejected: it comes from an image, or they run
    /// another release of the daemon.
    #[error("{field}: {reason}")]
    Value { field: String, reason: String },
    #[error("invalid mount config for type \"{kind}\": {reason}")]
    Mount { kind: MountKind, reason: String },
    #[error("duplicate mount point: {0}")]
    DuplicateMount(String),
    #[error("device {name}: {reason}")]
    Device { name: String, reason: String },
    #[error("log driver: {0}")]
    Log(String),
    #[error(transparent)]
    Hostname(#[from] HostnameError),
    #[error("network {0} not found")]
    UnknownNetwork(String),
    #[error("network \"host\" cannot be combined with other networks")]
    HostWithOtherNetworks,
    #[error("a privileged service cannot run on a node with --userns-remap")]
    PrivilegedInUserNamespace,
}

/// Adds the name of a field to the error of parsing it.
fn check_field<T>(field: impl Display, value: Result<T, impl Display>) -> Result<T, Error> {
    value.map_err(|reason| Error::Value { field: field.to_string(), reason: reason.to_string() })
}

/// Plans the container of `task`. `node` fills placeholders such as `{{.Node.Hostname}}`.
pub(crate) fn plan(
    task: &Task,
    node: TaskNode<'_>,
    image: &ImageConfig,
    layers: Vec<PathBuf>,
) -> Result<Plan, Error> {
    let has_host_pid = task.spec.compose.as_ref().is_some_and(|options| options.host_pid);
    let pid = if has_host_pid { Namespace::Host } else { Namespace::Own };
    let spec = RuntimeSpec { layers, pid, ..runtime_spec(task, node, image)? };
    Ok(Plan {
        spec,
        stop_signal: stop_signal(&task.spec.container.stop_signal, &image.stop_signal)?,
        labels: labels(task),
        volumes: volumes::plan(task, node, &image.volumes)?,
    })
}

/// The specification for the runtime. The pattern names every field, so that a new option cannot be
/// forgotten.
fn runtime_spec(
    task: &Task,
    node: TaskNode<'_>,
    image: &ImageConfig,
) -> Result<RuntimeSpec, Error> {
    let ContainerSpec {
        env,
        dir,
        user,
        groups,
        mounts,
        read_only,
        capability_add,
        capability_drop,
        privileges,
        ulimits,
        init,
        tty,
        open_stdin,
        sysctls,
        oom_score_adj,
        shm_size_bytes,
        // The other steps of the plan, and the controller, use these.
        command: _,
        args: _,
        image: _,
        labels: _,
        hostname: _,
        stop_signal: _,
        stop_grace_period: _,
        stop_delay: _,
        healthcheck: _,
        secrets: _,
        configs: _,
        dns: _,
        hosts: _,
        devices: _,
        device_cgroup_rules: _,
    } = &task.spec.container;
    let network = network(task)?;
    Ok(RuntimeSpec {
        args: command_line(&task.spec.container, image)?,
        env: merge_env(env, &image.env, task, node)?,
        cwd: cwd(non_empty_or(dir, &image.working_dir))?,
        user: non_empty_or(user, &image.user).to_owned(),
        additional_groups: groups.clone(),
        // If this is empty, the runtime uses the short ID, or the node's name on the host network.
        hostname: task::hostname(task, node)?,
        docker_id: crate::container_id(task.id),
        readonly_rootfs: *read_only,
        mounts: mounts::plan(mounts, task, node)?,
        capabilities: CapabilityChanges {
            add: capabilities(capability_add)?,
            drop: capabilities(capability_drop)?,
        },
        rlimits: ulimits.iter().map(rlimit).collect::<Result<_, _>>()?,
        resources: resources(&task.spec.resources),
        oom_score_adj: *oom_score_adj,
        sysctls: sysctls_with_defaults(sysctls, capability_add, &network)?,
        network,
        shm_size_bytes: NonZero::new(*shm_size_bytes).map_or(SHM_SIZE_BYTES, NonZero::get),
        init: *init,
        tty: *tty,
        open_stdin: *open_stdin,
        ..spec_with_privileges(privileges)?
    })
}

/// The defaults of the runtime, with these privileges.
fn spec_with_privileges(privileges: &Privileges) -> Result<RuntimeSpec, Error> {
    let Privileges { no_new_privileges, seccomp, apparmor, selinux, writable_cgroups } = privileges;
    Ok(RuntimeSpec {
        no_new_privileges: *no_new_privileges,
        seccomp: seccomp_filter(seccomp)?,
        without_apparmor: apparmor.mode == AppArmorMode::Disabled,
        apparmor_profile: apparmor.profile.clone(),
        selinux: selinux.clone(),
        writable_cgroups: *writable_cgroups,
        ..RuntimeSpec::default()
    })
}

/// Whether a node can create the container of a task, for tests of other crates.
#[doc(hidden)]
pub fn try_plan(task: &Task) -> Result<(), String> {
    let image = ImageConfig { cmd: vec!["program".to_owned()], ..ImageConfig::default() };
    let node = TaskNode { hostname: "node", platform: &Platform::default() };
    let planned = plan(task, node, &image, vec![]).map_err(|error| error.to_string())?;
    // The node has neither generic resources nor user namespaces.
    resolve(planned, task, &[], None).map(drop).map_err(|error| error.to_string())
}

/// The program of a container with its arguments; empty if there is none.
#[must_use]
pub fn whole_command(spec: &ContainerSpec, image: &ImageConfig) -> Vec<String> {
    let (entrypoint, arguments) = entrypoint_and_args(&spec.command, &spec.args, image);
    [entrypoint, arguments].concat()
}

/// The [`whole_command`], which must not be empty.
fn command_line(spec: &ContainerSpec, image: &ImageConfig) -> Result<Vec<String>, Error> {
    let whole = whole_command(spec, image);
    // A program that is an empty text is accepted, and only fails at the start, because `docker
    // create IMAGE ""` is a common way to copy files out of an image.
    if whole.is_empty() {
        return Err(Error::NoCommand);
    }
    Ok(whole)
}

/// Returns the entrypoint and its arguments. The spec's `command` replaces both `ENTRYPOINT` and
/// `CMD` of the image, whereas its `args` alone replace only `CMD`.
pub(crate) fn entrypoint_and_args<'a>(
    command: &'a [String],
    args: &'a [String],
    image: &'a ImageConfig,
) -> (&'a [String], &'a [String]) {
    // An entrypoint of a single empty string means none. This is how an image resets the entrypoint
    // of its parent, and a container the entrypoint of its image.
    let reset = |entrypoint: &'a [String]| match entrypoint {
        [only] if only.is_empty() => &[],
        entrypoint => entrypoint,
    };
    match (command, args) {
        ([], []) => (reset(&image.entrypoint), image.cmd.as_slice()),
        ([], args) => (reset(&image.entrypoint), args),
        (command, args) => (reset(command), args),
    }
}

/// Merges the variables of the spec into those of the image. A name without a value removes a
/// variable. Only values can contain placeholders.
fn merge_env(
    requested: &[String],
    of_image: &[String],
    task: &Task,
    node: TaskNode<'_>,
) -> Result<Vec<String>, Error> {
    let mut env: Vec<String> = of_image.to_vec();
    for entry in requested {
        let Variable { name, value } = check_field("Env", Variable::parse(entry))?;
        let expanded = match value {
            Some(value) => {
                let value = expand(value, task, node)
                    .map_err(|source| Error::Template { field: "env", source })?;
                format!("{name}={value}")
            }
            None => name.to_owned(),
        };
        let has_same_name = |other: &String| other.split('=').next() == Some(name);
        // An image can have a name twice, and the last one counts.
        match env.iter().rposition(has_same_name) {
            Some(at) => env[at] = expanded,
            // A name without a value is kept too, so that it removes a default of the runtime.
            None => env.push(expanded),
        }
    }
    Ok(env)
}

/// Validates the working directory. If it is empty, the runtime uses `/`.
fn cwd(dir: &str) -> Result<String, Error> {
    if dir.is_empty() {
        return Ok(String::new());
    }
    check_field("Dir", dir.parse::<WorkingDirectory>()).map(Into::into)
}

fn capabilities(names: &BTreeSet<Text<Capability>>) -> Result<Vec<String>, Error> {
    let checked =
        |name: &Text<Capability>| check_field("Capability", name.value()).map(|_| name.to_string());
    names.iter().map(checked).collect()
}

fn rlimit(ulimit: &Ulimit) -> Result<Rlimit, Error> {
    check_field("Ulimits", ulimit.name.value())?;
    let (soft, hard) = check_field("Ulimits", ulimit.limits())?;
    Ok(Rlimit { name: ulimit.name.to_string(), soft, hard })
}

/// The limits of a local container. Its memory reservation becomes a soft limit of the
/// kernel, whereas the reservation of a service only affects the scheduler.
pub(crate) fn local_resources(
    requested: &ResourceRequirements,
    cpu_period_us: Option<u64>,
) -> Resources {
    let common = resources(requested);
    let cpu = match cpu_period_us {
        Some(period_us) if common.cpu.is_some() => Some(CpuQuota {
            quota_us: cpu_quota_us(requested.limits.nano_cpus, period_us).max(CpuQuota::MIN_US),
            period_us,
        }),
        Some(_) | None => common.cpu,
    };
    Resources {
        cpu,
        memory_reservation_bytes: non_zero(requested.reservations.memory_bytes),
        ..common
    }
}

/// In a spec, zero means that a value is not set.
fn non_zero<T: Default + PartialEq>(value: T) -> Option<T> {
    (value != T::default()).then_some(value)
}

fn resources(requested: &ResourceRequirements) -> Resources {
    let limits = requested.limits;
    // The spec limits swap alone, and the runtime memory plus swap. Negative means unlimited.
    let with_swap = |swap| match u64::try_from(swap) {
        Ok(swap) => limits.memory_bytes.saturating_add(swap),
        Err(_) => u64::MAX,
    };
    Resources {
        cpu: non_zero(limits.nano_cpus).map(CpuQuota::from_nano_cpus),
        cpu_shares: non_zero(requested.cpu.shares),
        cpuset_cpus: requested.cpu.cpuset_cpus.clone(),
        cpuset_mems: requested.cpu.cpuset_mems.clone(),
        memory_bytes: non_zero(limits.memory_bytes),
        memory_and_swap_bytes: requested.swap_bytes.map(with_swap),
        memory_swappiness: requested.memory_swappiness,
        pids_max: non_zero(limits.pids),
        io_weight: non_zero(requested.block_io.weight),
        ..Resources::default()
    }
}

fn seccomp_filter(options: &SeccompOptions) -> Result<Seccomp, Error> {
    let profile = check_field("Seccomp.Profile", options.parse())?;
    Ok(match profile {
        Some(profile) => Seccomp::Custom(profile),
        None if options.mode == SeccompMode::Unconfined => Seccomp::Unconfined,
        None => Seccomp::Default,
    })
}

/// The requested sysctls, on top of the defaults for a container with its own network namespace.
fn sysctls_with_defaults(
    requested: &BTreeMap<Text<Sysctl>, String>,
    capabilities: &BTreeSet<Text<Capability>>,
    network: &Namespace,
) -> Result<BTreeMap<String, String>, Error> {
    let has_own_network = *network != Namespace::Host;
    let mut sysctls =
        if has_own_network { network_services::default_sysctls() } else { BTreeMap::new() };
    // A namespace inherits the value of its machine. That is 1 with Docker, and routers such as
    // Tailscale's insist on it.
    if has_own_network && network_services::has_net_admin(capabilities) {
        sysctls.insert("net.ipv4.ip_forward".to_owned(), "1".to_owned());
    }
    for (name, value) in requested {
        let field = format!("Sysctls[{name:?}]");
        let sysctl = check_field(&field, name.value())?;
        if *sysctl == Sysctl::Network && !has_own_network {
            let reason = "it belongs to the network of the node".to_owned();
            return Err(Error::Value { field, reason });
        }
        sysctls.insert(name.to_string(), value.clone());
    }
    Ok(sysctls)
}

/// Returns the network namespace of the container. Fails if the task lacks a requested network.
fn network(task: &Task) -> Result<Namespace, Error> {
    let allocated = attachments(task);
    for NetworkAttachmentSpec { target, .. } in &task.spec.networks {
        let is_available = match target {
            NetworkTarget::Host | NetworkTarget::None | NetworkTarget::Bridge => true,
            NetworkTarget::Id(id) => allocated.iter().any(|attachment| attachment.network == *id),
            NetworkTarget::Unresolved(_) => false,
        };
        if !is_available {
            return Err(Error::UnknownNetwork(target.to_string()));
        }
    }
    let is_host = |network: &NetworkAttachmentSpec| network.target == NetworkTarget::Host;
    if !task.spec.networks.iter().any(is_host) {
        Ok(Namespace::Own)
    } else if task.spec.networks.iter().all(is_host) {
        Ok(Namespace::Host)
    } else {
        Err(Error::HostWithOtherNetworks)
    }
}

fn stop_signal(requested: &Text<Signal>, of_image: &str) -> Result<i32, Error> {
    let signal = match check_field("StopSignal", requested.optional())? {
        Some(signal) => *signal,
        // An invalid signal of an image does not prevent the container from running, as in Docker.
        None => of_image.parse().unwrap_or(Signal::TERM),
    };
    Ok(signal.number())
}

/// The stop signal if the image is unknown: that of the spec, or SIGTERM if it has no valid one.
pub(crate) fn stop_signal_of_spec(task: &Task) -> i32 {
    let no_image_signal = "";
    stop_signal(&task.spec.container.stop_signal, no_image_signal).unwrap_or(Signal::TERM.number())
}

/// Labels of the container. Swarm's own labels take precedence.
pub fn labels(task: &Task) -> Labels {
    if task.is_local() {
        return task.spec.container.labels.clone();
    }
    let node_id = task.node_id.map_or_else(String::new, |id| id.to_string());
    let own = [
        // Docker marks the containers of tasks with this label, which has no value.
        ("com.docker.swarm.task", String::new()),
        (TASK_ID_LABEL, task.id.to_string()),
        (TASK_NAME_LABEL, task.container_name()),
        (NODE_ID_LABEL, node_id),
        (SERVICE_ID_LABEL, task.service_id.to_string()),
        (SERVICE_NAME_LABEL, task.service_name.clone()),
    ];
    let mut labels = task.spec.container.labels.clone();
    labels.extend(own.map(|(name, value)| (name.to_owned(), value)));
    labels
}

fn non_empty_or<'a>(requested: &'a str, fallback: &'a str) -> &'a str {
    if requested.is_empty() { fallback } else { requested }
}

#[cfg(test)]
pub(crate) mod tests;
