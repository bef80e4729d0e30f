//! Specs of local containers: those that belong to a single node and not to a service.

use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::container_spec::SystemPaths;
use crate::network::{NetworkAttachment, PublishMode, PublishedPort};
use crate::{Labels, TaskId, TaskSpec};

mod mode;

pub use mode::{HostMode, IpcMode, ModeError, NetworkMode, PidMode};

/// Label with the name of the Compose project that a container, a network or a volume belongs to.
pub const PROJECT_LABEL: &str = "com.docker.compose.project";

/// Label with the key that the service of a container has in its Compose file.
pub const SERVICE_LABEL: &str = "com.docker.compose.service";

/// Label with the directory of a container's Compose project, on the machine of the client.
pub const DIRECTORY_LABEL: &str = "com.docker.compose.project.working_dir";

/// The name that Docker Compose gives to the project in a directory.
#[must_use]
pub fn project_of_directory(directory: &std::path::Path) -> String {
    let mut name = directory.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
    name.retain(|character| character.is_ascii_alphanumeric() || "-_".contains(character));
    match name.trim_start_matches(['-', '_']) {
        "" => "default".to_owned(),
        name => name.to_owned(),
    }
}

/// Label with the hash that `swarmctl compose` calculates of a container's spec and secrets. The
/// containers of Docker Compose lack it.
pub const OWN_HASH_LABEL: &str = "swarm.compose.hash";

/// Default period of a CPU quota, in microseconds.
pub const CPU_PERIOD_DEFAULT: u64 = 100_000;

/// The periods of a CPU quota that the kernel accepts, in microseconds.
pub const CPU_PERIODS: RangeInclusive<u64> = 1000..=1_000_000;

/// Fields of Docker's API as a client has written them, by name.
pub type Requested = serde_json::Map<String, serde_json::Value>;

/// Settings of a local container. As in Docker's API, an empty text or 0 means "not set".
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LocalSpec {
    /// Only its fields `container`, `resources` and `log_driver` have an effect.
    pub task: Arc<TaskSpec>,
    pub network_mode: NetworkMode,
    pub networks: Vec<NetworkEndpoint>,
    /// Ports to publish on the node. The number 0 selects any free one, again for each run.
    pub ports: Vec<PublishedPort>,
    pub port_ranges: Vec<PortRange>,
    /// Whether all exposed ports are published.
    pub publish_all: bool,
    /// Exposed ports such as `80/tcp`, in addition to those of the image.
    pub exposed_ports: Vec<String>,
    pub restart: RestartPolicy,
    /// Whether the container is removed with its anonymous volumes when it ends.
    pub auto_remove: bool,
    /// Whether the container's programs can control the node.
    pub privileged: bool,
    pub pid_mode: PidMode,
    pub ipc_mode: IpcMode,
    pub uts_mode: HostMode,
    /// Containers whose mounts this one receives when it is created, as `CONTAINER[:ro|:rw]`.
    pub volumes_from: Vec<String>,
    pub userns_mode: HostMode,
    /// Legacy links to other containers (`--link`), as `CONTAINER[:ALIAS]`.
    pub links: Vec<String>,
    /// Parent cgroup; empty for the node's default.
    pub cgroup_parent: String,
    /// Maximum size of the files that the container writes; 0 means unlimited.
    pub storage_bytes: u64,
    /// Arbitrary values for programs that prepare the container.
    pub annotations: Labels,
    /// Whether the container sees the cgroups of the node.
    #[serde(skip_serializing_if = "HostMode::is_isolated")]
    pub cgroupns_mode: HostMode,
    /// Whether standard input is closed when an attached client closes its own: with `true` for any
    /// client, with `false` for none, and with `None` for one that has attached before the start.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stdin_once: Option<bool>,
    /// The masked and read-only kernel paths; `None` means the defaults.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub system_paths: Option<SystemPaths>,
    /// The period of the CPU quota; `None` means [`CPU_PERIOD_DEFAULT`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cpu_period_us: Option<u64>,
    /// The shell that runs a `CMD-SHELL` health check; empty for the shell of the image.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub shell: Vec<String>,
    /// Size of the terminal until a client sets another one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub console_size: Option<ConsoleSize>,
    /// Only for `inspect`: the GPUs that it selects are among the devices of `task`.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub runtime: RuntimeName,
    /// The fields as the client has sent them, because clients compare the result of `inspect` with
    /// their request. They have no effect, and are not part of protobuf messages.
    #[serde(skip_serializing_if = "Requested::is_empty")]
    pub requested: Requested,
}

/// The runtime that a user has named. All containers run in the same one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RuntimeName {
    #[default]
    Runc,
    /// Requests the GPUs in the variable `NVIDIA_VISIBLE_DEVICES`.
    Nvidia,
}

/// Size of a terminal in characters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsoleSize {
    pub rows: u16,
    pub columns: u16,
}

/// Converts a limit in billionths of a CPU to microseconds per period.
pub fn cpu_quota_us(nano_cpus: u64, period_us: u64) -> u64 {
    // A quota from Docker's API is stored as billionths, rounded down. Rounding up restores it.
    let quota = (u128::from(nano_cpus) * u128::from(period_us)).div_ceil(1_000_000_000);
    u64::try_from(quota).unwrap_or(u64::MAX)
}

impl LocalSpec {
    /// The keys of the containers whose namespaces this one joins, for the caller to replace.
    pub fn namespace_owners(&mut self) -> impl Iterator<Item = &mut String> {
        let mut keys = vec![];
        if let NetworkMode::Container(key) = &mut self.network_mode {
            keys.push(key);
        }
        if let PidMode::Container(key) = &mut self.pid_mode {
            keys.push(key);
        }
        if let IpcMode::Container(key) = &mut self.ipc_mode {
            keys.push(key);
        }
        keys.into_iter()
    }

    /// Publishes the ports of one `--publish` value. Several node ports for the same container
    /// port, as in `8000-8010:80`, become a range of which the first free port is used.
    pub fn publish(&mut self, mut ports: Vec<PublishedPort>) {
        for port in &mut ports {
            port.mode = PublishMode::Host;
        }
        match PortRange::of(&ports) {
            Some(range) => self.port_ranges.push(range),
            None => self.ports.extend(ports),
        }
    }
}

/// A container port that is published on the first free port of a range.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PortRange {
    /// The mapping, whose `published_port` is the start of the range.
    pub port: PublishedPort,
    /// The end of the range, inclusive.
    pub last: u16,
}

impl PortRange {
    /// The range, if the consecutive ports of one `--publish` value all lead to one container port.
    pub fn of(ports: &[PublishedPort]) -> Option<Self> {
        let [first, .., last] = ports else { return None };
        let range = Self { port: first.clone(), last: last.published_port };
        (first.target_port == last.target_port).then_some(range)
    }
}

/// A network of a local container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NetworkEndpoint {
    /// Name or ID of the network.
    pub network: String,
    pub aliases: Vec<String>,
    /// Requested addresses.
    pub ips: Vec<IpAddr>,
    /// Additional addresses that are only valid on this network.
    pub link_local_ips: Vec<IpAddr>,
    /// Requested MAC address; empty if the user has requested none.
    pub mac_address: String,
    /// Name and kernel parameters of the interface. As in Docker, unknown options have no effect.
    #[serde(skip_serializing_if = "Labels::is_empty")]
    pub driver_options: Labels,
    /// The network with the highest priority has the default gateway; among equal ones, the first.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub gateway_priority: i64,
}

/// A local container on networks of the swarm, as its node describes it to the managers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectedContainer {
    pub id: TaskId,
    pub name: String,
    /// Its networks of the swarm. Their `aliases` include all names of the container.
    pub networks: Vec<NetworkEndpoint>,
}

/// The response of the managers to a [`ConnectedContainer`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContainerAttachments {
    pub id: TaskId,
    /// Its attachments, in the order of the networks.
    pub attachments: Vec<NetworkAttachment>,
    /// The reason why there are no attachments; empty on success.
    pub problem: String,
}

/// When and how often a container starts again after its end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RestartPolicy {
    pub condition: RestartCondition,
    /// Maximum number of restarts after failures; 0 means unlimited.
    pub max_retries: u32,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RestartCondition {
    #[default]
    No,
    OnFailure,
    Always,
    /// As `Always`, but not after a restart of the daemon if a user has stopped it.
    UnlessStopped,
}
