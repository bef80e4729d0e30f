//! Completes the answer of `docker inspect` with the fields of the create request as the client
//! wrote them, and with Docker's fields that are constant here: `--format` fails on a missing one.

use serde_json::{Value, json};

use super::ContainerDocument;
use crate::host_config::HostConfig;
use crate::omitted::{is_blank, omit_blank};

/// The fields of `Config` that tell how the client has attached.
pub(crate) const ATTACH_FIELDS: [&str; 4] =
    ["AttachStdin", "AttachStdout", "AttachStderr", "StdinOnce"];

/// The limits of block devices. If a request omits one, answers show `null` instead of `[]`.
pub(crate) const BLOCK_IO_FIELDS: [&str; 5] = [
    "BlkioWeightDevice",
    "BlkioDeviceReadBps",
    "BlkioDeviceWriteBps",
    "BlkioDeviceReadIOps",
    "BlkioDeviceWriteIOps",
];

impl ContainerDocument {
    /// The answer of `GET /containers/{id}/json`.
    pub fn to_json(&self) -> Value {
        let mut document = json!(self);
        for (name, value) in &self.requested {
            let (section, is_shown) = match name.as_str() {
                // `Config.Volumes` already has the requested volumes, along with those of the
                // image. `show_quota` handles the quota, which an update can have replaced.
                "Volumes" | "CpuPeriod" | "CpuQuota" => continue,
                "Domainname" | "OnBuild" => ("Config", true),
                name if ATTACH_FIELDS.contains(&name) => ("Config", true),
                "NetworkDisabled" | "MacAddress" | "ArgsEscaped" | "Shell" => {
                    ("Config", !is_blank(value))
                }
                // The requested value is outdated if an update has set a limit since the creation.
                "MemorySwap" => ("HostConfig", self.host_config.memory == 0),
                name if name == "PidsLimit" || BLOCK_IO_FIELDS.contains(&name) => {
                    ("HostConfig", is_blank(&document["HostConfig"][name]))
                }
                _ => ("HostConfig", true),
            };
            if is_shown {
                document[section][name] = value.clone();
            }
        }
        // Containers from `swarmctl` keep zero and empty values, because templates rely on them.
        let is_from_docker_client = self.requested.contains_key("AttachStdin");
        if is_from_docker_client {
            omit_blank(&mut document, "/Config/Healthcheck");
            if self.config.env.is_empty() {
                document["Config"]["Env"] = Value::Null;
            }
        }
        let host = &mut document["HostConfig"];
        self.show_quota(host);
        if let Value::Object(host) = host {
            host.retain(|name, value| match name.as_str() {
                "Init" => !value.is_null(),
                "Mounts" | "StorageOpt" | "Sysctls" | "Tmpfs" => !is_blank(value),
                _ => true,
            });
        }
        add_missing(&mut document, &constant_fields(&self.driver));
        document
    }

    /// Shows the limit of the CPU time as a quota, if it was requested as one and has not changed.
    fn show_quota(&self, host: &mut Value) {
        let field = |name: &str| self.requested.get(name);
        let quota = HostConfig {
            cpu_period: field("CpuPeriod").and_then(Value::as_u64).unwrap_or(0),
            cpu_quota: field("CpuQuota").and_then(Value::as_i64).unwrap_or(0),
            ..HostConfig::default()
        };
        let requested_nano_cpus = quota.nano_cpus_limit().ok().flatten().unwrap_or(0);
        if requested_nano_cpus == self.host_config.nano_cpus && self.host_config.cpu_quota == 0 {
            host["NanoCpus"] = json!(0);
            host["CpuPeriod"] = json!(quota.cpu_period);
            host["CpuQuota"] = json!(quota.cpu_quota);
        }
    }
}

fn constant_fields(storage_driver: &str) -> Value {
    json!({
        "HostConfig": {
            "ContainerIDFile": "", "VolumeDriver": "", "ConsoleSize": [0, 0], "Cgroup": "",
            "Runtime": "runc", "Isolation": "",
            "CpuRealtimePeriod": 0, "CpuRealtimeRuntime": 0, "DeviceRequests": null,
            "OomKillDisable": null, "CpuCount": 0, "CpuPercent": 0, "IOMaximumIOps": 0,
            "IOMaximumBandwidth": 0,
        },
        "GraphDriver": {"Data": null, "Name": storage_driver},
        "Config": {"StdinOnce": false, "OnBuild": null},
        "NetworkSettings": {
            "Bridge": "", "HairpinMode": false, "LinkLocalIPv6Address": "",
            "LinkLocalIPv6PrefixLen": 0, "SecondaryIPAddresses": null,
            "SecondaryIPv6Addresses": null,
        },
    })
}

/// Sets the fields that are missing or `null`.
fn add_missing(value: &mut Value, defaults: &Value) {
    if value.is_null() {
        value.clone_from(defaults);
    } else if let (Value::Object(fields), Value::Object(defaults)) = (value, defaults) {
        for (name, default) in defaults {
            add_missing(fields.entry(name).or_insert(Value::Null), default);
        }
    }
}
