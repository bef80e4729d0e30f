//! The description of a container in the format of Docker's API: `GET /containers/{id}/json`.
//! Fields that do not apply to a container have the value with which Docker means "not set".

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use types::container_spec::Healthcheck;
use types::local::Requested;
use types::{Labels, Timestamp};

use crate::health::Health;
use crate::host_config::{HostConfig, PortMap};
use crate::network::EndpointIpam;
use crate::{Empty, read_time, time};

mod complete;
mod networks;
mod settings;
#[cfg(test)]
mod tests;

pub(crate) use complete::{ATTACH_FIELDS, BLOCK_IO_FIELDS};
pub use networks::keep_network_mode;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ContainerDocument {
    /// 64 hexadecimal digits.
    pub id: String,
    #[serde(serialize_with = "time", deserialize_with = "read_time")]
    pub created: Timestamp,
    /// The program that the container runs.
    pub path: String,
    pub args: Vec<String>,
    pub state: State,
    /// ID of the image.
    pub image: String,
    pub resolv_conf_path: String,
    pub hostname_path: String,
    pub hosts_path: String,
    /// Always empty, because log files are only read through the daemon.
    pub log_path: String,
    /// Name with a leading `/`.
    pub name: String,
    pub restart_count: u32,
    /// The storage driver.
    pub driver: String,
    pub platform: String,
    pub mount_label: String,
    pub process_label: String,
    pub app_armor_profile: String,
    #[serde(rename = "ExecIDs")]
    pub exec_ids: Option<Vec<String>>,
    pub host_config: HostConfig,
    /// Size in bytes of the files that the container has changed, if requested.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub size_rw: Option<u64>,
    /// Like `size_rw`, but including the files of the image.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub size_root_fs: Option<u64>,
    pub mounts: Vec<MountPoint>,
    pub config: Config,
    pub network_settings: NetworkSettings,
    /// Fields as the client wrote them at creation. In [`Self::to_json`], they replace those above.
    #[serde(skip)]
    pub requested: Requested,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct State {
    pub status: Status,
    pub running: bool,
    pub paused: bool,
    pub restarting: bool,
    #[serde(rename = "OOMKilled")]
    pub oom_killed: bool,
    pub dead: bool,
    /// The process ID on the host; 0 unless the container is running.
    pub pid: i32,
    pub exit_code: i32,
    pub error: String,
    #[serde(serialize_with = "time", deserialize_with = "read_time")]
    pub started_at: Timestamp,
    #[serde(serialize_with = "time", deserialize_with = "read_time")]
    pub finished_at: Timestamp,
    /// `None` without a health check.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub health: Option<Health>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Status {
    #[default]
    Created,
    Running,
    Paused,
    Restarting,
    Removing,
    Exited,
    Dead,
}

/// Settings that do not depend on the host.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Config {
    pub hostname: String,
    pub domainname: String,
    pub user: String,
    pub attach_stdin: bool,
    pub attach_stdout: bool,
    pub attach_stderr: bool,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub exposed_ports: BTreeMap<String, Empty>,
    pub tty: bool,
    pub open_stdin: bool,
    pub env: Vec<String>,
    pub cmd: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub healthcheck: Option<Healthcheck>,
    /// The image reference as the user wrote it.
    pub image: String,
    pub volumes: Option<BTreeMap<String, Empty>>,
    pub working_dir: String,
    pub entrypoint: Option<Vec<String>>,
    pub labels: Labels,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub stop_signal: String,
    /// In seconds; -1 waits forever.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stop_timeout: Option<i64>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct MountPoint {
    /// `bind`, `volume`, `tmpfs` or `image`.
    #[serde(rename = "Type")]
    pub kind: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// Path on the host, if there is one.
    pub source: String,
    pub destination: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub driver: String,
    /// The options of its entry in `HostConfig.Binds`, such as `ro,z`.
    pub mode: String,
    #[serde(rename = "RW")]
    pub is_writable: bool,
    pub propagation: String,
}

/// The networks of a container. The addresses at the top level are those on the default bridge.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NetworkSettings {
    #[serde(rename = "SandboxID")]
    pub sandbox_id: String,
    /// Path of the network namespace; empty unless the container is running.
    pub sandbox_key: String,
    pub ports: PortMap,
    #[serde(flatten)]
    pub bridge: Addresses,
    /// The endpoints by network name.
    pub networks: BTreeMap<String, EndpointSettings>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct EndpointSettings {
    #[serde(rename = "IPAMConfig")]
    pub requested: Option<EndpointIpam>,
    pub links: Option<Vec<String>>,
    pub aliases: Option<Vec<String>>,
    pub driver_opts: Option<Labels>,
    pub gw_priority: i64,
    #[serde(rename = "NetworkID")]
    pub network_id: String,
    #[serde(flatten)]
    pub addresses: Addresses,
    #[serde(rename = "DNSNames")]
    pub dns_names: Option<Vec<String>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Addresses {
    #[serde(rename = "EndpointID")]
    pub endpoint_id: String,
    pub gateway: String,
    #[serde(rename = "GlobalIPv6Address")]
    pub ipv6_address: String,
    #[serde(rename = "GlobalIPv6PrefixLen")]
    pub ipv6_prefix_length: u8,
    #[serde(rename = "IPAddress")]
    pub ipv4_address: String,
    #[serde(rename = "IPPrefixLen")]
    pub ipv4_prefix_length: u8,
    #[serde(rename = "IPv6Gateway")]
    pub ipv6_gateway: String,
    pub mac_address: String,
}
