//! Specification of a container, sent from the daemon to a shim.
//!
//! The fields mean the same as in the OCI runtime specification. The `oci-spec` crate is not used:
//! it lacks typed choices such as a list of layers, and would add 30 crates to the shim.
//!
//! An empty text stands for an absent value, because running shims fix this format.

mod device;
mod exec;
mod log;

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
pub use types::container_spec::{DeviceKind, Relabel, SelinuxContext};
use types::container_spec::{MASKED_PATHS, READONLY_PATHS};
use types::seccomp::SeccompProfile;

use crate::process::Process;
use crate::volume::VolumeMount;

pub use device::{DeviceNode, DeviceRule, IoKind, IoLimit};
pub use exec::{ExecSpec, TerminalSize};
pub use log::{LogAddress, LogFormat, LogOptions, LogReceiver};

/// Docker's default size of `/dev/shm`.
pub const SHM_SIZE_BYTES: u64 = 64 << 20;

/// Complete specification of a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RuntimeSpec {
    /// Read-only directories of the root file system, the topmost layer first.
    pub layers: Vec<PathBuf>,
    /// Program and arguments. A name without `/` is searched in `PATH`.
    pub args: Vec<String>,
    /// `NAME=value` pairs. Missing `PATH`, `HOME` and `HOSTNAME` are added.
    pub env: Vec<String>,
    /// Working directory, created if missing. Empty means `/`.
    pub cwd: String,
    /// `user`, `uid`, `user:group` or `uid:gid`, resolved in the image. Empty means root.
    pub user: String,
    /// Supplementary groups, by name or number.
    pub additional_groups: Vec<String>,
    /// Hostname. If empty, it is the short ID, or the host's name with the network of the host.
    pub hostname: String,
    /// ID of the container in Docker's API; empty for none. As in Docker, programs can read it from
    /// the source paths of the `/etc` mounts in `/proc/self/mountinfo`.
    pub docker_id: String,
    /// Whether the root file system is read-only (mounts in it are not).
    pub readonly_rootfs: bool,
    /// Whether the writable layer is synced to disk, so that the container can start again after a
    /// crash of the machine. Its exit waits for the sync.
    pub keeps_files: bool,
    /// Size limit of the writable layer in bytes. Requires a file system with project quotas.
    pub storage_bytes: Option<u64>,
    /// Whether the writable layer becomes a layer of an image, and so needs complete files.
    pub makes_layer: bool,
    /// Whether `/sys` and the cgroups are writable.
    pub writable_sys: bool,
    /// Whether the cgroups are writable although `/sys` is not.
    pub writable_cgroups: bool,
    /// Mounts besides `/proc`, `/sys` and `/dev`. Each replaces a default mount at the same target.
    pub mounts: Vec<RuntimeMount>,
    /// Volumes, which also replace default mounts.
    pub volumes: Vec<VolumeMount>,
    /// Changes to the default set of capabilities.
    pub capabilities: CapabilityChanges,
    /// Whether set-user-ID programs gain no privileges.
    pub no_new_privileges: bool,
    pub seccomp: Seccomp,
    /// Whether the programs run without an AppArmor profile.
    pub without_apparmor: bool,
    /// Name of a custom AppArmor profile, which overrides `without_apparmor`. Empty for none.
    pub apparmor_profile: String,
    /// Parts of the SELinux label that replace the default ones.
    pub selinux: SelinuxContext,
    /// Per-process limits.
    pub rlimits: Vec<Rlimit>,
    /// Limits of the whole container.
    pub resources: Resources,
    /// Parent cgroup, relative to the root of each hierarchy. Empty means the runtime's default.
    pub cgroup_parent: String,
    /// Whether the container stays in the host's user namespace even if the node remaps user IDs.
    pub without_user_namespace: bool,
    /// From -1000 (never killed by the OOM killer) to 1000 (first).
    pub oom_score_adj: i32,
    /// Kernel parameters of the container's namespaces, such as `net.core.somaxconn`.
    pub sysctls: BTreeMap<String, String>,
    /// Network namespace.
    pub network: Namespace,
    /// The init process of the container whose network it joins, if it must not outlast that.
    pub network_owner: Option<Process>,
    /// PID namespace. If it is shared, its other processes are visible and can be signaled.
    pub pid: Namespace,
    /// IPC namespace: System V IPC, message queues and `/dev/shm`.
    pub ipc: Namespace,
    /// Whether the container shares the host's UTS namespace, and so follows hostname changes.
    pub shares_hostname: bool,
    /// Whether the container shares the host's cgroup namespace. It still has its own cgroups.
    pub shares_cgroups: bool,
    /// Lines added to `/etc/hosts`.
    pub extra_hosts: Vec<HostEntry>,
    /// Content of `/etc/resolv.conf`; `None` copies the host's.
    pub dns: Option<Dns>,
    /// Size of `/dev/shm` in bytes.
    pub shm_size_bytes: u64,
    /// Whether the container has no `/dev/shm`. Then `shm_size_bytes` is ignored.
    pub without_shm: bool,
    /// Paths that appear empty.
    pub masked_paths: Vec<String>,
    /// Read-only paths.
    pub readonly_paths: Vec<String>,
    /// Whether a minimal init process runs the program, reaps orphans and forwards signals.
    pub init: bool,
    /// Whether the program runs in a terminal.
    pub tty: bool,
    /// Initial size of this terminal.
    pub terminal_size: Option<TerminalSize>,
    /// Whether standard input stays open for attached clients, instead of being the null device.
    pub open_stdin: bool,
    /// Whether standard input closes when an attached client closes its input. If the user has not
    /// chosen (`None`), it does only for clients that attach before the start, as for `docker run`.
    pub stdin_once: Option<bool>,
    /// Device nodes in addition to the default ones.
    pub devices: Vec<DeviceNode>,
    /// Programs of the host that prepare the container's file system.
    pub hooks: Vec<Hook>,
    /// OCI annotations, which the hooks receive in the state of the container.
    pub annotations: BTreeMap<String, String>,
    /// Destinations of the container's output.
    pub log: LogOptions,
}

impl Default for RuntimeSpec {
    fn default() -> Self {
        Self {
            layers: Vec::new(),
            args: Vec::new(),
            env: Vec::new(),
            cwd: String::new(),
            user: String::new(),
            additional_groups: Vec::new(),
            hostname: String::new(),
            docker_id: String::new(),
            readonly_rootfs: false,
            keeps_files: false,
            storage_bytes: None,
            makes_layer: false,
            writable_sys: false,
            writable_cgroups: false,
            mounts: Vec::new(),
            volumes: Vec::new(),
            capabilities: CapabilityChanges::default(),
            no_new_privileges: false,
            seccomp: Seccomp::Default,
            without_apparmor: false,
            apparmor_profile: String::new(),
            selinux: SelinuxContext::default(),
            rlimits: Vec::new(),
            resources: Resources::default(),
            cgroup_parent: String::new(),
            without_user_namespace: false,
            oom_score_adj: 0,
            sysctls: BTreeMap::new(),
            network: Namespace::Own,
            network_owner: None,
            pid: Namespace::Own,
            ipc: Namespace::Own,
            shares_hostname: false,
            shares_cgroups: false,
            extra_hosts: Vec::new(),
            dns: None,
            shm_size_bytes: SHM_SIZE_BYTES,
            without_shm: false,
            masked_paths: MASKED_PATHS.map(String::from).to_vec(),
            readonly_paths: READONLY_PATHS.map(String::from).to_vec(),
            init: false,
            tty: false,
            terminal_size: None,
            open_stdin: false,
            stdin_once: None,
            devices: Vec::new(),
            hooks: Vec::new(),
            annotations: BTreeMap::new(),
            log: LogOptions::default(),
        }
    }
}

/// A program of the host that runs before the container's program. It receives the container's
/// state as defined by the OCI runtime specification.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hook {
    /// Absolute path on the host.
    pub path: String,
    /// Arguments, starting with the program's name.
    pub args: Vec<String>,
    /// `NAME=value` pairs.
    pub env: Vec<String>,
    /// Time limit; 30 seconds by default.
    pub timeout_seconds: Option<u32>,
}

/// A mount that the user has configured, other than a volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RuntimeMount {
    /// Absolute path in the container, created if missing.
    pub target: String,
    pub source: MountSource,
    /// Whether it is read-only, for a bind mount including everything below it.
    #[serde(default)]
    pub readonly: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MountSource {
    /// An empty in-memory file system, mounted with `nosuid,nodev,noexec` as in Docker.
    Tmpfs {
        /// Maximum size in bytes; `None` means half of the host's memory.
        size_bytes: Option<u64>,
        /// Permission bits of its root, `0o1777` when `None`.
        mode: Option<u32>,
    },
    /// A file or directory of the host.
    Bind {
        /// Absolute path on the host; must exist.
        path: PathBuf,
        #[serde(default)]
        propagation: Propagation,
        /// Whether mounts below it are included.
        #[serde(default = "default_recursive")]
        recursive: bool,
        /// Whether mounts below it stay writable if it is read-only.
        #[serde(default)]
        writable_below: bool,
        /// Whether the source gets a new SELinux label, and which one.
        #[serde(default)]
        relabel: Relabel,
    },
    /// Any file system known to the kernel.
    Filesystem {
        /// Type, such as `nfs4`.
        fs_type: String,
        /// Device or remote path; empty if the type needs none.
        source: String,
        /// `key=value` or `flag` options, as for `mount`. The defaults are `nosuid` and `nodev`.
        options: Vec<String>,
    },
}

fn default_recursive() -> bool {
    true
}

/// Propagation of later mounts below a bind mount.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Propagation {
    #[default]
    Private,
    /// From the host to the container.
    Slave,
    /// In both directions.
    Shared,
}

/// Changes to the default capabilities, as in Docker: names with or without `CAP_`, in any case, or
/// `ALL`. Drops are applied first, but after adding `ALL`, only the named drops count.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CapabilityChanges {
    pub add: Vec<String>,
    pub drop: Vec<String>,
}

/// The filter for system calls.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Seccomp {
    /// Docker's default profile.
    #[default]
    Default,
    /// That profile without the calls that added capabilities would permit, such as `mount`.
    Unprivileged,
    /// No filter.
    Unconfined,
    /// A profile that the user has supplied.
    Custom(SeccompProfile),
}

/// A per-process limit, like `ulimit`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rlimit {
    /// The text of a [`UlimitName`](types::container_spec::UlimitName), such as `nofile`.
    pub name: String,
    /// Current limit; `u64::MAX` means unlimited.
    pub soft: u64,
    /// Maximum for `soft`.
    pub hard: u64,
}

/// Limits of the whole container. `None` means the default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Resources {
    /// CPU time per period.
    pub cpu: Option<CpuQuota>,
    /// Relative CPU weight, 2-262144, usually 1024.
    pub cpu_shares: Option<u64>,
    /// Memory in bytes, at least 6 MiB.
    pub memory_bytes: Option<u64>,
    /// Memory and swap together in bytes; `u64::MAX` means unlimited. `None` means twice the memory
    /// limit, as in Docker.
    pub memory_and_swap_bytes: Option<u64>,
    /// Memory in bytes that the kernel reclaims last.
    pub memory_reservation_bytes: Option<u64>,
    /// Tendency to swap, 0-100. Only cgroup version 1 supports it.
    pub memory_swappiness: Option<u8>,
    /// Processes and threads. `None` is half of the kernel's `pid_max`, at most 16,384.
    pub pids_max: Option<u64>,
    /// Processors that can be used, such as `0-2,4`; empty means all.
    pub cpuset_cpus: String,
    /// NUMA memory nodes that can be used; empty means all.
    pub cpuset_mems: String,
    /// Relative weight of block I/O, 10-1000.
    pub io_weight: Option<u16>,
    /// Limits for block devices.
    pub io_limits: Vec<IoLimit>,
    /// Devices that can be accessed in addition to the default ones.
    pub devices: Vec<DeviceRule>,
}

/// CPU quota: `quota_us` in every `period_us`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CpuQuota {
    /// Microseconds of CPU time per period, at least 1000.
    pub quota_us: u64,
    /// Length of a period in microseconds, 1000-1000000.
    pub period_us: u64,
}

impl CpuQuota {
    /// The kernel's smallest quota.
    pub const MIN_US: u64 = 1000;
    /// The kernel's default period.
    const PERIOD_US: u64 = 100_000;

    /// Converts billionths of a CPU, the unit of Swarm resources.
    #[must_use]
    pub fn from_nano_cpus(nano_cpus: u64) -> Self {
        let quota_us = nano_cpus / (1_000_000_000 / Self::PERIOD_US);
        Self { quota_us: quota_us.max(Self::MIN_US), period_us: Self::PERIOD_US }
    }
}

/// A namespace of a container.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Namespace {
    /// A new namespace. A new network namespace has only a loopback interface.
    #[default]
    Own,
    Host,
    /// The existing namespace at this path, such as `/proc/PID/ns/ipc`.
    Join(PathBuf),
}

/// An entry of `/etc/hosts`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostEntry {
    pub address: std::net::IpAddr,
    /// Its names, the canonical one first.
    pub names: Vec<String>,
}

/// Content of `/etc/resolv.conf`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Dns {
    /// Servers, in order.
    pub nameservers: Vec<std::net::IpAddr>,
    pub search: Vec<String>,
    /// Options, such as `ndots:0`.
    pub options: Vec<String>,
}

/// The text of the file.
impl std::fmt::Display for Dns {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        for server in &self.nameservers {
            writeln!(f, "nameserver {server}")?;
        }
        for (key, values) in [("search", &self.search), ("options", &self.options)] {
            if !values.is_empty() {
                writeln!(f, "{key} {}", values.join(" "))?;
            }
        }
        Ok(())
    }
}
