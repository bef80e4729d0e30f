//! The settings of a container that concern its host, in requests and in answers.

mod describe;
mod request;

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use types::container_spec::Device;

pub(crate) use request::{parse_each, parse_namespace_mode};

use crate::mount::{self, Mount};
use crate::{is_default, null_if_empty};

/// The `HostConfig` of a container, or the body of an update, of which only the resources and the
/// restart policy apply. The fields mean the same as in Docker, where empty and zero are unset.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct HostConfig {
    #[serde(serialize_with = "null_if_empty")]
    pub binds: Vec<String>,
    /// The file to which the client writes the ID. The daemon only stores its name.
    #[serde(rename = "ContainerIDFile")]
    pub container_id_file: String,
    pub log_config: LogConfig,
    /// `host`, `none`, `container:NAME_OR_ID`, or the name of a network.
    pub network_mode: String,
    pub port_bindings: PortMap,
    pub restart_policy: RestartPolicy,
    pub auto_remove: bool,
    #[serde(serialize_with = "null_if_empty")]
    pub volumes_from: Vec<String>,
    #[serde(serialize_with = "null_if_empty")]
    pub cap_add: Vec<String>,
    #[serde(serialize_with = "null_if_empty")]
    pub cap_drop: Vec<String>,
    pub cgroupns_mode: String,
    pub dns: Vec<IpAddr>,
    pub dns_options: Vec<String>,
    pub dns_search: Vec<String>,
    /// `NAME:IP`
    #[serde(serialize_with = "null_if_empty")]
    pub extra_hosts: Vec<String>,
    #[serde(serialize_with = "null_if_empty")]
    pub group_add: Vec<String>,
    pub ipc_mode: String,
    #[serde(serialize_with = "null_if_empty")]
    pub links: Vec<String>,
    pub oom_score_adj: i32,
    pub pid_mode: String,
    pub privileged: bool,
    pub publish_all_ports: bool,
    pub readonly_rootfs: bool,
    #[serde(serialize_with = "null_if_empty")]
    pub security_opt: Vec<String>,
    #[serde(rename = "UTSMode")]
    pub uts_mode: String,
    pub userns_mode: String,
    pub cgroup_parent: String,
    #[serde(skip_serializing_if = "is_default")]
    pub annotations: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "is_default")]
    pub storage_opt: BTreeMap<String, String>,
    pub shm_size: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub sysctls: BTreeMap<String, String>,
    pub cpu_shares: u64,
    pub memory: u64,
    pub nano_cpus: u64,
    pub cpu_period: u64,
    pub cpu_quota: i64,
    pub blkio_weight: u16,
    pub blkio_weight_device: Vec<DeviceLimit>,
    pub blkio_device_read_bps: Vec<DeviceLimit>,
    pub blkio_device_write_bps: Vec<DeviceLimit>,
    #[serde(rename = "BlkioDeviceReadIOps")]
    pub blkio_device_read_iops: Vec<DeviceLimit>,
    #[serde(rename = "BlkioDeviceWriteIOps")]
    pub blkio_device_write_iops: Vec<DeviceLimit>,
    pub cpuset_cpus: String,
    pub cpuset_mems: String,
    #[serde(serialize_with = "null_if_empty")]
    pub devices: Vec<Device>,
    #[serde(serialize_with = "null_if_empty")]
    pub device_cgroup_rules: Vec<String>,
    pub memory_reservation: u64,
    /// Limit of memory and swap together, in bytes. -1 means no limit.
    pub memory_swap: i64,
    /// From 0 to 100. Requests can also have -1 for "not set".
    pub memory_swappiness: Option<i64>,
    /// Never true in answers: the daemon discards it.
    pub oom_kill_disable: Option<bool>,
    /// Zero or less removes the limit. `None` leaves it unchanged in an update.
    pub pids_limit: Option<i64>,
    #[serde(serialize_with = "null_if_empty")]
    pub ulimits: Vec<Ulimit>,
    /// In answers, only the mounts that `binds` cannot express, with the fields that Docker lacks.
    #[serde(skip_serializing_if = "is_default", serialize_with = "mount::with_stored_fields")]
    pub(crate) mounts: Vec<Mount>,
    /// Here and below, `None` selects the default paths, and an empty list selects none.
    pub masked_paths: Option<Vec<String>>,
    pub readonly_paths: Option<Vec<String>>,
    #[serde(skip_serializing_if = "is_default")]
    pub init: Option<bool>,

    // The following fields are only read from requests. Answers repeat them from a record of the
    // create request, the field `requested` of `inspect::ContainerDocument`.
    #[serde(skip_serializing)]
    pub volume_driver: String,
    /// Rows and columns of the terminal.
    #[serde(skip_serializing)]
    pub console_size: Option<[u16; 2]>,
    /// The mount options for each target.
    #[serde(skip_serializing)]
    pub tmpfs: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub runtime: String,
    #[serde(skip_serializing)]
    pub isolation: String,
    #[serde(skip_serializing)]
    pub device_requests: Vec<DeviceRequest>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct LogConfig {
    #[serde(rename = "Type")]
    pub driver: String,
    #[serde(rename = "Config")]
    pub options: BTreeMap<String, String>,
}

/// Ports of the host for each port of the container, such as `80/tcp`. In `NetworkSettings.Ports`
/// of `docker inspect`, a port that is only exposed has `None`.
pub type PortMap = BTreeMap<String, Option<Vec<PortBinding>>>;

/// The key of a port in a [`PortMap`].
pub fn port_key(port: &types::network::PublishedPort) -> String {
    format!("{}/{}", port.target_port, port.protocol)
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct PortBinding {
    pub host_ip: String,
    /// A port or a range; empty for a free one.
    pub host_port: String,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct RestartPolicy {
    pub name: String,
    pub maximum_retry_count: u32,
}

/// A rate or a weight for a block device.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct DeviceLimit {
    pub path: String,
    #[serde(skip_serializing_if = "is_default")]
    pub rate: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub weight: u16,
}

/// A resource limit. Unlike the stored one, it is serialized in Docker's order of the fields.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Ulimit {
    pub name: String,
    pub hard: i64,
    pub soft: i64,
}

/// A request for GPUs or CDI devices, as from `--gpus`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct DeviceRequest {
    driver: String,
    /// The number of devices, or -1 for all.
    count: i64,
    #[serde(rename = "DeviceIDs", serialize_with = "null_if_empty")]
    ids: Vec<String>,
    // The following fields have no effect, but answers repeat them.
    capabilities: Option<Vec<Vec<String>>>,
    options: Option<BTreeMap<String, String>>,
}
