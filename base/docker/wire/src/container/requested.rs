//! Records the fields of a create request as the client wrote them, so that the container's
//! *description*, the answer of `docker inspect`, can repeat them.
//!
//! Several forms give the same spec: a volume in `Binds` or in `Mounts`, a capability with or
//! without `CAP_`. Clients recreate a container if its description differs from their request.

use serde_json::{Map, Value, json};
use types::local::{NetworkMode, Requested};

use super::NewContainer;
use crate::container_resources::UNLIMITED_SWAP;
use crate::inspect::{ATTACH_FIELDS, BLOCK_IO_FIELDS};
use crate::json::get;
use crate::{Empty, mount};

impl NewContainer {
    /// The fields that descriptions repeat. `request` is the JSON from which `self` was decoded:
    /// only there does a missing list differ from an empty one.
    pub fn requested(&self, request: &Map<String, Value>) -> Requested {
        let host = &self.host_config;
        let no_fields = Map::new();
        let host_json = get(request, "HostConfig").and_then(Value::as_object).unwrap_or(&no_fields);
        let sent_field = |name: &str| get(host_json, name).filter(|value| !value.is_null());
        // The record starts with `CpuPeriod` and `CpuQuota`.
        let mut requested = host.requested_quota();
        let mut record = |name: &str, value: Value| {
            requested.insert(name.to_owned(), value);
        };
        // As in Docker, a field that was not sent is shown as `null`, and not as an empty list.
        for (name, value) in self.immutable_host_fields() {
            record(name, if sent_field(name).is_some() { value } else { Value::Null });
        }
        for (name, value) in self.ineffective_host_fields() {
            record(name, value);
        }
        // The OOM killer is never disabled, so descriptions show `false`. An explicit `null` stays:
        // it comes from a client that copies a container which `swarmctl` has created.
        if get(host_json, "OomKillDisable") != Some(&Value::Null) {
            record("OomKillDisable", json!(false));
        }
        for name in BLOCK_IO_FIELDS.into_iter().filter(|name| sent_field(name).is_none()) {
            record(name, Value::Null);
        }
        // A client that copies a description also sends the fields of the stored mounts, such as
        // the relabeling. The new description must have them too.
        let described = mount::with_stored_fields(&host.mounts, serde_json::value::Serializer);
        if let Some(mounts) = described.ok().filter(|json| sent_field("Mounts") == Some(json)) {
            record("Mounts", mounts);
        }
        // Docker shows SELinux as disabled if a container is privileged or has the host's PID or
        // IPC namespace.
        let reaches_node = host.privileged || host.pid_mode == "host" || host.ipc_mode == "host";
        if reaches_node && !host.security_opt.iter().any(|option| option.starts_with("label")) {
            let disabled = ["label=disable".to_owned()];
            record("SecurityOpt", json!([&host.security_opt[..], &disabled].concat()));
        }
        // Descriptions show the ID of another container, even if the request has its name.
        if !matches!(NetworkMode::new(&host.network_mode), NetworkMode::Container(_)) {
            let is_default = matches!(host.network_mode.as_str(), "" | "default");
            record(
                "NetworkMode",
                if is_default { json!("bridge") } else { json!(host.network_mode) },
            );
        }
        for name in ATTACH_FIELDS {
            record(name, json!(get(request, name) == Some(&Value::Bool(true))));
        }
        let volumes = self.volumes.keys().map(|path| (path.clone(), json!(Empty {})));
        record("Volumes", Value::Object(volumes.collect()));
        record("Domainname", json!(self.domainname));
        record("NetworkDisabled", json!(self.network_disabled));
        record("ArgsEscaped", json!(self.args_escaped));
        record("OnBuild", json!(self.on_build));
        record("Shell", json!(self.shell));
        record("MacAddress", json!(self.mac_address));
        requested
    }

    /// The fields of `HostConfig` that the spec drops, because another setting disables them.
    fn ineffective_host_fields(&self) -> Vec<(&'static str, Value)> {
        let host = &self.host_config;
        let mut fields = vec![];
        if host.log_config.driver == "none" && !host.log_config.options.is_empty() {
            fields.push(("LogConfig", json!(host.log_config)));
        }
        if host.memory == 0 && host.memory_swap == UNLIMITED_SWAP {
            fields.push(("MemorySwap", json!(host.memory_swap)));
        }
        if host.privileged {
            fields.push(("MaskedPaths", json!(host.masked_paths)));
            fields.push(("ReadonlyPaths", json!(host.readonly_paths)));
        }
        fields
    }

    /// The fields of `HostConfig` that no update changes. They are encoded again, which drops
    /// unknown keys and gives the other keys Docker's capitalization.
    fn immutable_host_fields(&self) -> [(&'static str, Value); 25] {
        let host = &self.host_config;
        [
            ("Binds", json!(host.binds)),
            ("CapAdd", json!(host.cap_add)),
            ("CapDrop", json!(host.cap_drop)),
            ("ConsoleSize", json!(host.console_size)),
            ("ContainerIDFile", json!(host.container_id_file)),
            ("DeviceCgroupRules", json!(host.device_cgroup_rules)),
            ("DeviceRequests", json!(host.device_requests)),
            ("Devices", json!(host.devices)),
            ("Dns", json!(host.dns)),
            ("DnsOptions", json!(host.dns_options)),
            ("DnsSearch", json!(host.dns_search)),
            ("ExtraHosts", json!(host.extra_hosts)),
            ("GroupAdd", json!(host.group_add)),
            ("Init", json!(host.init.unwrap_or_default())),
            ("Isolation", json!(host.isolation)),
            ("Mounts", json!(host.mounts)),
            ("PortBindings", json!(host.port_bindings)),
            ("Runtime", json!(crate::non_default(host.runtime.as_str()))),
            ("SecurityOpt", json!(host.security_opt)),
            ("StorageOpt", json!(host.storage_opt)),
            ("Sysctls", json!(host.sysctls)),
            ("Tmpfs", json!(host.tmpfs)),
            ("Ulimits", json!(host.ulimits)),
            ("VolumeDriver", json!(host.volume_driver)),
            ("VolumesFrom", json!(host.volumes_from)),
        ]
    }
}
