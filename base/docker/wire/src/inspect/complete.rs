//! Completes the answer of `docker inspect` with the fields of the create request as the client
//! wrote them, and with Docker's fields that are constant here: `--format` fails on a missing one.

use serde_json::{Value, json};

use super::ContainerDocument;
use crate::host_config::HostConfig;
use crate::omitted::{is_blank, omit_blank};

/// The fields of `Config` that tell how the client has attached.
pub(crate) const ATTACH_FIELDS: [&str; 4] =
    ["AttachStdin", "AttachStdout", "AttachStderr", "StdinOnce"];

/// The limits of block devices. Those that a request omits are recorded, and shown, as `null`.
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
            let section = match name.as_str() {
                // `Config.Volumes` already has the requested volumes, along with those of the
                // image. `show_quota` handles the quota, which an update can have replaced.
                "Volumes" | "CpuPeriod" | "CpuQuota" => continue,
                "Domainname" | "OnBuild" => "Config",
                // Docker omits these fields if they are blank.
                "NetworkDisabled" | "MacAddress" | "ArgsEscaped" | "Shell" if !is_blank(value) => {
                    "Config"
                }
                "NetworkDisabled" | "MacAddress" | "ArgsEscaped" | "Shell" => continue,
                name if ATTACH_FIELDS.contains(&name) => "Config",
                // It is only recorded without a memory limit, so an update has set this one.
                "MemorySwap" if self.host_config.memory > 0 => continue,
                _ => "HostConfig",
            };
            let is_limit = name == "PidsLimit" || BLOCK_IO_FIELDS.contains(&name.as_str());
            if !is_limit || is_blank(&document[section][name]) {
                document[section][name] = value.clone();
            }
        }
        // Docker's clients expect its omissions, whereas templates for `swarmctl` rely on zero and
        // empty values. `AttachStdin` is recorded for every request to Docker's API.
        let is_from_docker_client = self.requested.contains_key("AttachStdin");
        if is_from_docker_client {
            omit_blank(&mut document, "/Config/Healthcheck");
            if self.config.env.is_empty() {
                document["Config"]["Env"] = Value::Null;
            }
        }
        let host_config = &mut document["HostConfig"];
        self.show_quota(host_config);
        if let Value::Object(fields) = host_config {
            // Docker omits these fields if they are unset.
            fields.retain(|name, value| match name.as_str() {
                "Init" => !value.is_null(),
                "Mounts" | "StorageOpt" | "Sysctls" | "Tmpfs" => !is_blank(value),
                _ => true,
            });
        }
        add_missing(&mut document, &default_fields(&self.driver));
        document
    }

    /// Shows the limit of the CPU time as a quota, if it was requested as one and has not changed.
    fn show_quota(&self, host_config: &mut Value) {
        let field = |name: &str| self.requested.get(name);
        let quota = HostConfig {
            cpu_period: field("CpuPeriod").and_then(Value::as_u64).unwrap_or(0),
            cpu_quota: field("CpuQuota").and_then(Value::as_i64).unwrap_or(0),
            ..HostConfig::default()
        };
        // The quota was validated with its request. In a spec, 0 means no limit.
        let requested_nano_cpus = quota.nano_cpus_limit().ok().flatten().unwrap_or(0);
        let is_unchanged = requested_nano_cpus == self.host_config.nano_cpus;
        let is_shown_already = self.host_config.cpu_quota != 0;
        if is_unchanged && !is_shown_already {
            host_config["NanoCpus"] = json!(0);
            host_config["CpuPeriod"] = json!(quota.cpu_period);
            host_config["CpuQuota"] = json!(quota.cpu_quota);
        }
    }
}

/// The values of the fields that neither the spec nor the request provides.
fn default_fields(storage_driver: &str) -> Value {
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
