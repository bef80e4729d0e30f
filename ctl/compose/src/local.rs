//! The keys of a service that only apply to local containers, which run without a swarm.

use std::fmt::Display;
use std::str::FromStr;
use std::sync::Arc;

use syntax::security::UNCONFINED_PATHS;
use types::container_spec::SystemPaths;
use types::local::{
    CPU_PERIODS, HostMode, IpcMode, LocalSpec, NetworkEndpoint, NetworkMode, PidMode, RestartPolicy,
};
use types::volume::LOCAL_DRIVER;

use crate::fields::Fields;
use crate::ports;

/// Settings of a local container, in addition to those of the task.
#[derive(Clone, Debug, Default)]
pub(crate) struct Local {
    /// Lacks the task and the networks of the project, which `Project::container` adds. Its `links`
    /// and `volumes_from` still name services, not containers.
    pub(crate) spec: LocalSpec,
    /// The service in `network_mode: service:NAME`.
    pub(crate) network_of: Option<String>,
    /// The service in `pid: service:NAME`.
    pub(crate) pid_of: Option<String>,
    /// The service in `ipc: service:NAME`.
    pub(crate) ipc_of: Option<String>,
    /// Links to containers outside of the project, as `CONTAINER[:ALIAS]`.
    pub(crate) external_links: Vec<String>,
    /// Driver of anonymous volumes; empty for the default, as in a mount.
    pub(crate) volume_driver: String,
}

impl Local {
    /// Whether the container is on the networks of the project.
    pub(crate) fn uses_project_networks(&self) -> bool {
        let mode = &self.spec.network_mode;
        let is_default = matches!(mode, NetworkMode::Named(name) if name == "default");
        // `Listed` is the mode without the key `network_mode`: the key `networks` applies.
        self.network_of.is_none() && (*mode == NetworkMode::Listed || is_default)
    }

    /// Sets the MAC address on the network that `network_mode` names; other modes ignore it. Only
    /// an endpoint can hold the address, so the network becomes one, and the mode becomes `Listed`.
    pub(crate) fn set_mac_address(&mut self, mac_address: String) {
        let mode = &mut self.spec.network_mode;
        if matches!(mode, NetworkMode::Bridge | NetworkMode::Named(_)) {
            self.spec.networks.push(NetworkEndpoint {
                network: std::mem::take(mode).to_string(),
                mac_address,
                ..NetworkEndpoint::default()
            });
        }
    }
}

/// Reads the local settings. A stack also validates `expose`, which has no effect there.
pub(crate) fn read(fields: &mut Fields, restart: RestartPolicy) -> Local {
    let exposed = fields.items_or_text("expose");
    let exposed_ports =
        exposed.iter().filter_map(|item| item.parse(syntax::port::exposed)).flatten().collect();
    let (network_mode, network_of) = namespace_mode(fields, "network_mode");
    if !fields.item.context.is_local() {
        let network_of = network_of.filter(|_| fields.item.context.follows_compose());
        return of_stack(network_mode, network_of);
    }
    let (pid_mode, pid_of) = namespace_mode::<PidMode>(fields, "pid");
    let (ipc_mode, ipc_of) = namespace_mode(fields, "ipc");
    let (ports, port_ranges) = ports::of_local_container(fields);
    let driver = fields.get_if_enabled("volume_driver").and_then(|item| item.text());
    let is_unconfined = fields.texts("security_opt").iter().any(|text| text == UNCONFINED_PATHS);
    let spec = LocalSpec {
        task: Arc::default(),
        network_mode,
        networks: vec![],
        ports,
        port_ranges,
        exposed_ports,
        restart,
        privileged: fields.flag("privileged").unwrap_or_default(),
        pid_mode,
        // `private` is the default, so it must not change the spec, or `up` recreates containers.
        ipc_mode: match ipc_mode {
            IpcMode::Private => IpcMode::Unset,
            mode => mode,
        },
        uts_mode: fields.parse("uts", str::parse).unwrap_or_default(),
        volumes_from: fields.texts("volumes_from"),
        userns_mode: userns_mode(fields),
        cgroupns_mode: fields.parse("cgroup", HostMode::of_cgroups).unwrap_or_default(),
        links: fields.texts("links"),
        cgroup_parent: fields.text("cgroup_parent"),
        storage_bytes: storage_bytes(fields).unwrap_or_default(),
        annotations: fields.labels("annotations"),
        // For `systempaths=unconfined`, empty lists ensure that no paths are masked or read-only.
        system_paths: is_unconfined.then(SystemPaths::default),
        // A period that the kernel would reject is replaced by the default one.
        cpu_period_us: fields.number("cpu_period").filter(|period| CPU_PERIODS.contains(period)),
        // Only the command line and Docker's API can set these.
        shell: vec![],
        console_size: None,
        // The caller reads the key, because it applies to stacks too.
        runtime: types::local::RuntimeName::default(),
        publish_all: false,
        auto_remove: false,
        stdin_once: None,
        requested: types::local::Requested::new(),
    };
    Local {
        spec,
        network_of,
        pid_of,
        ipc_of,
        external_links: fields.texts("external_links"),
        volume_driver: driver.filter(|name| *name != LOCAL_DRIVER).unwrap_or_default().to_owned(),
    }
}

/// A stack supports none of the local settings, except for three network modes and a sidecar. With
/// any other mode, the service is on its `networks`. The module `unsupported` reports the other keys.
fn of_stack(network_mode: NetworkMode, network_of: Option<String>) -> Local {
    let mut local = Local { network_of, ..Local::default() };
    if local.network_of.is_some() {
        local.spec.network_mode = NetworkMode::None;
    } else if matches!(network_mode, NetworkMode::Host | NetworkMode::Bridge | NetworkMode::None) {
        local.spec.network_mode = network_mode;
    }
    local
}

/// Returns the mode of a namespace. For `service:NAME`, returns the default mode and the name.
fn namespace_mode<T>(fields: &mut Fields, key: &'static str) -> (T, Option<String>)
where
    T: Default + FromStr<Err: Display>,
{
    let parsed = fields.parse(key, |text| match text.strip_prefix("service:") {
        Some(service) => Ok((T::default(), Some(service.to_owned()))),
        None => match text.parse() {
            Ok(mode) => Ok((mode, None)),
            Err(error) => Err(format!("{error}, or service:SERVICE")),
        },
    });
    parsed.unwrap_or_default()
}

fn userns_mode(fields: &mut Fields) -> HostMode {
    let Some(item) = fields.get_if_enabled("userns_mode") else { return HostMode::default() };
    item.text().unwrap_or_default().parse().unwrap_or_else(|_| {
        item.reject_unsupported("user namespaces are a setting of the node: remove it");
        HostMode::default()
    })
}

/// The size limit of the writable layer.
fn storage_bytes(fields: &mut Fields) -> Option<u64> {
    let mut options = fields.get_if_enabled("storage_opt")?.fields()?;
    let size = options.bytes("size");
    options.report_unknown_keys();
    size
}
