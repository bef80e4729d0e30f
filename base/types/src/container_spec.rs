//! Container settings. As in Docker's JSON, many use an empty text or zero for "not set". A
//! [`Text`] keeps the user's text together with the result of parsing it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::Labels;
use crate::image::{ImageName, Reference};
use crate::secret::{ConfigReference, SecretReference};
use crate::text::Text;

mod capability;
mod device;
mod environment;
mod hosts;
mod kernel_paths;
mod mount;
mod path;
mod privileges;
pub mod seccomp;
mod signal;
mod sysctl;
mod ulimit;

pub use capability::{Capability, CapabilityError};
pub use device::{Device, DeviceError, DeviceKind, DeviceRule};
pub use environment::{Variable, VariableError};
pub use hosts::{HostAddress, HostAlias};
pub use kernel_paths::{MASKED_PATHS, READONLY_PATHS, SystemPaths};
pub use mount::{BindOptions, BindRecursive, Mount, MountKind, Propagation, Relabel};
pub use path::{
    MountTarget, PathError, WorkingDirectory, check_bind_source, clean_path, plain_path,
};
pub use privileges::{
    AppArmorMode, AppArmorOptions, Privileges, SeccompMode, SeccompOptions, SelinuxContext,
};
pub use signal::{Signal, SignalError};
pub use sysctl::{Sysctl, SysctlError};
pub use ulimit::{Ulimit, UlimitError, UlimitName, UlimitNameError};

/// Time between stop signal and kill if the spec does not set one, as in Docker.
pub const STOP_GRACE_DEFAULT: Duration = Duration::from_secs(10);

/// Name of the sysctl in which a spec stores the NIS domain name of its container.
pub const DOMAIN_NAME: &str = "kernel.domainname";

/// The container's copy of the service label `swarm.disposable`. Only the managers set it.
pub const DISPOSABLE_PATHS: &str = "swarm.disposable-paths";

/// Command, environment, mounts and restrictions of a container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ContainerSpec {
    /// Image reference as entered by the user, or with an added digest.
    pub image: Text<ImageName>,
    pub labels: Labels,
    /// Replaces the image's entrypoint if not empty.
    pub command: Vec<String>,
    /// Replaces the image's command if not empty.
    pub args: Vec<String>,
    /// Hostname of the container; empty means its short ID.
    pub hostname: String,
    /// Variables as `NAME=VALUE` (see [`Variable`]), which override the image's environment.
    pub env: Vec<String>,
    /// Working directory; empty means the image's.
    pub dir: Text<WorkingDirectory>,
    /// `user[:group]` by name or number; empty means the image's.
    pub user: String,
    /// Supplementary groups, by name or number.
    pub groups: Vec<String>,
    /// Stop signal, such as `SIGTERM` or `15`; empty means the image's.
    pub stop_signal: Text<Signal>,
    /// Time between stop signal and kill; `None` means [`STOP_GRACE_DEFAULT`].
    #[serde(with = "optional_nanos")]
    pub stop_grace_period: Option<Duration>,
    /// Time from the task's removal from load balancing and DNS until the stop signal. With `None`,
    /// the agent waits up to 1.75 s, so that other nodes and DNS caches notice the removal.
    #[serde(with = "optional_nanos")]
    pub stop_delay: Option<Duration>,
    pub mounts: Vec<Mount>,
    /// Whether the root file system is read-only.
    pub read_only: bool,
    /// Capabilities to add to the default set, `CAP_…` or `ALL`.
    pub capability_add: BTreeSet<Text<Capability>>,
    /// Capabilities to remove from the default set, `CAP_…` or `ALL`.
    pub capability_drop: BTreeSet<Text<Capability>>,
    pub privileges: Privileges,
    /// Resource limits of each process.
    pub ulimits: Vec<Ulimit>,
    /// Health check; `None` means the image's.
    pub healthcheck: Option<Healthcheck>,
    pub secrets: Vec<SecretReference>,
    pub configs: Vec<ConfigReference>,
    /// Resolver settings for names outside of the container's networks.
    #[serde(rename = "DNSConfig")]
    pub dns: DnsConfig,
    /// Additional entries for `/etc/hosts`.
    pub hosts: Vec<HostAlias>,
    /// Whether a minimal init process starts the program, reaps orphans and forwards signals.
    pub init: bool,
    /// Whether the program runs in a terminal.
    #[serde(rename = "TTY")]
    pub tty: bool,
    /// Whether standard input stays open instead of being empty.
    pub open_stdin: bool,
    /// Kernel parameters of the container's namespaces, such as `net.core.somaxconn`.
    pub sysctls: BTreeMap<Text<Sysctl>, String>,
    /// Preference of the OOM killer, from -1000 (never) to 1000 (first).
    pub oom_score_adj: i32,
    /// Size of `/dev/shm` in bytes; zero means 64 MiB.
    pub shm_size_bytes: u64,
    /// Devices of the node that appear in the container.
    pub devices: Vec<Device>,
    /// Further devices that the container may access, such as `c 42:* rmw`.
    pub device_cgroup_rules: Vec<Text<DeviceRule>>,
}

impl ContainerSpec {
    /// Whether the user has declared that the files at this target of a mount may be lost.
    #[must_use]
    pub fn is_disposable(&self, target: &str) -> bool {
        let Some(paths) = self.labels.get(DISPOSABLE_PATHS) else {
            return false;
        };
        paths.split(',').any(|path| clean_path(path.trim()) == clean_path(target))
    }

    /// Whether both have the same entrypoint, and images that differ at most in their tags.
    #[must_use]
    pub fn has_same_entrypoint(&self, other: &Self) -> bool {
        let [ours, theirs] =
            [self, other].map(|spec| spec.image.reference().map(Reference::familiar_name));
        (self.image == other.image || (ours.is_some() && ours == theirs))
            && self.command == other.command
    }

    /// The arguments before the first option. A shell keeps all, because its option has the real
    /// command.
    #[must_use]
    pub fn words(&self) -> &[String] {
        let program = self.args.first().and_then(|path| path.rsplit('/').next());
        if matches!(program, Some("sh" | "ash" | "bash" | "busybox")) {
            return &self.args;
        }
        self.args.split(|word| word.starts_with('-')).next().unwrap_or(&self.args)
    }

    /// The mount at exactly this path of the container.
    #[must_use]
    pub fn mount_at(&self, target: &str) -> Option<&Mount> {
        let path = clean_path(target);
        self.mounts.iter().find(|mount| clean_path(&mount.target) == path)
    }

    pub fn stop_grace(&self) -> Duration {
        self.stop_grace_period.unwrap_or(STOP_GRACE_DEFAULT)
    }
}

/// DNS settings of a container. Empty fields use the settings of the node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct DnsConfig {
    /// DNS servers in order of preference.
    pub nameservers: Vec<IpAddr>,
    /// Search domains; a single `.` disables them.
    pub search: Vec<String>,
    /// Resolver options, such as `ndots:2`.
    pub options: Vec<String>,
}

/// A health check. Zero durations and counts mean the defaults.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Healthcheck {
    /// `["NONE"]`, `["CMD", …]` or `["CMD-SHELL", command]`; empty means the image's.
    #[serde(deserialize_with = "null_as_default")]
    pub test: Vec<String>,
    /// Time between checks; 30 s by default.
    #[serde(with = "crate::duration")]
    pub interval: Duration,
    /// Maximum duration of a check; 30 s by default.
    #[serde(with = "crate::duration")]
    pub timeout: Duration,
    /// Time after the start in which failures are not counted; by default there is no such time.
    #[serde(with = "crate::duration")]
    pub start_period: Duration,
    /// Time between checks during the start period, until the first success; 5 s by default.
    #[serde(with = "crate::duration")]
    pub start_interval: Duration,
    /// Consecutive failures that make the container unhealthy; 3 by default.
    pub retries: u32,
}

/// Reads `null` as the default value. Go writes it for empty values in health checks and profiles.
fn null_as_default<'de, D, T>(deserializer: D) -> Result<T, D::Error>
where
    D: serde::Deserializer<'de>,
    T: Default + Deserialize<'de>,
{
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

pub(crate) mod optional_nanos {
    //! `null`, or a duration in whole nanoseconds that saturates as in [`crate::duration`].
    use std::time::Duration;

    use serde::{Deserialize, Deserializer, Serializer};

    pub(crate) fn serialize<S: Serializer>(
        value: &Option<Duration>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        match value {
            Some(value) => {
                serializer.serialize_some(&u64::try_from(value.as_nanos()).unwrap_or(u64::MAX))
            }
            None => serializer.serialize_none(),
        }
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Option<Duration>, D::Error> {
        Ok(Option::<u64>::deserialize(deserializer)?.map(Duration::from_nanos))
    }
}
