//! The fields of a request that a spec does not keep in their form.
//!
//! Several forms give the same spec: a volume in `Binds` or in `Mounts`, a capability with or
//! without `CAP_`. Clients replace a container whose description has another form than their
//! request.

use serde_json::{Map, Value, json};
use types::local::{NetworkMode, Requested};

use super::NewContainer;
use crate::inspect::{BLOCK_LIMITS, STREAMS};
use crate::json::get;
use crate::{Empty, mount};

impl NewContainer {
    /// The fields that descriptions repeat. `request` is the body from which it was decoded, which
    /// tells a missing list from an empty one.
    pub fn requested(&self, request: &Map<String, Value>) -> Requested {
        let host = &self.host_config;
        let none = Map::new();
        let given = get(request, "HostConfig").and_then(Value::as_object);
        let oom_kill = given.and_then(|given| get(given, "OomKillDisable"));
        let given = |name: &str| get(given.unwrap_or(&none), name).filter(|value| !value.is_null());
        let mut requested = host.requested_quota();
        let mut keep = |name: &str, value: Value| {
            requested.insert(name.to_owned(), value);
        };
        for (name, value) in self.host_fields() {
            keep(name, given(name).map_or(Value::Null, |_| value));
        }
        for (name, value) in self.rare_host_fields() {
            keep(name, value);
        }
        // The OOM killer is never disabled. A request that copies a container of `swarmctl` has
        // `null` here, and keeps it.
        if oom_kill != Some(&Value::Null) {
            keep("OomKillDisable", json!(false));
        }
        for name in BLOCK_LIMITS.into_iter().filter(|name| given(name).is_none()) {
            keep(name, Value::Null);
        }
        let described = mount::with_stored_fields(&host.mounts, serde_json::value::Serializer);
        if let Some(described) = described.ok().filter(|mounts| given("Mounts") == Some(mounts)) {
            // The request copies a container that `swarmctl` has created.
            keep("Mounts", described);
        }
        let reaches_node = host.privileged || host.pid_mode == "host" || host.ipc_mode == "host";
        if reaches_node && !host.security_opt.iter().any(|option| option.starts_with("label")) {
            let disabled = ["label=disable".to_owned()];
            keep("SecurityOpt", json!([&host.security_opt[..], &disabled].concat()));
        }
        match NetworkMode::new(&host.network_mode) {
            // Descriptions have the ID of the other container.
            NetworkMode::Container(_) => {}
            NetworkMode::Listed => keep("NetworkMode", json!("bridge")),
            _ if host.network_mode == "default" => keep("NetworkMode", json!("bridge")),
            _ => keep("NetworkMode", json!(host.network_mode)),
        }
        for name in STREAMS {
            keep(name, json!(get(request, name) == Some(&Value::Bool(true))));
        }
        let volumes = self.volumes.keys().map(|path| (path.clone(), json!(Empty {})));
        keep("Volumes", Value::Object(volumes.collect()));
        keep("Domainname", json!(self.domainname));
        keep("NetworkDisabled", json!(self.network_disabled));
        keep("ArgsEscaped", json!(self.args_escaped));
        keep("OnBuild", json!(self.on_build));
        keep("Shell", json!(self.shell));
        keep("MacAddress", json!(self.mac_address));
        requested
    }

    /// The fields of `HostConfig` that a description only lacks together with another setting.
    fn rare_host_fields(&self) -> Vec<(&'static str, Value)> {
        let host = &self.host_config;
        let mut fields = vec![];
        if host.log_config.driver == "none" && !host.log_config.options.is_empty() {
            fields.push(("LogConfig", json!(host.log_config)));
        }
        if host.memory == 0 && host.memory_swap == -1 {
            fields.push(("MemorySwap", json!(host.memory_swap)));
        }
        if host.privileged {
            fields.push(("MaskedPaths", json!(host.masked_paths)));
            fields.push(("ReadonlyPaths", json!(host.readonly_paths)));
        }
        fields
    }

    /// The fields of `HostConfig` that no update changes, without unknown keys and with Docker's
    /// case.
    fn host_fields(&self) -> [(&'static str, Value); 25] {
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
            ("Runtime", json!(crate::some(host.runtime.as_str()))),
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
