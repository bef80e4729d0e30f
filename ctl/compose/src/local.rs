//! The keys of a service that only apply to local containers, which run without a swarm.

use std::fmt::Display;
use std::str::FromStr;
use std::sync::Arc;

use syntax::security::UNCONFINED_PATHS;
use types::container_spec::SystemPaths;
use types::local::{
    CPU_PERIODS, HostMode, IpcMode, LocalSpec, NetworkEndpoint, NetworkMode, PidMode, RestartPolicy,
};

use crate::fields::{Fields, Item};
use crate::ports;
use crate::source::Dialect;

/// Settings of a local container, in addition to those of the task.
#[derive(Clone, Debug, Default)]
pub(crate) struct Local {
    /// Lacks the task and the networks of the project, which `Project::container` adds. Its `links`
    /// and `volumes_from` still name services, not containers.
    pub(crate) spec: LocalSpec,
    /// The service in `network_mode: service:NAME`; the next two fields are for `pid` and `ipc`.
    pub(crate) network_of: Option<String>,
    pub(crate) pid_of: Option<String>,
    pub(crate) ipc_of: Option<String>,
    pub(crate) external_links: Vec<String>,
    /// Driver of anonymous volumes; empty for the default.
    pub(crate) volume_driver: String,
}

impl Local {
    /// Whether the container is on the networks of the project.
    pub(crate) fn has_networks(&self) -> bool {
        let mode = &self.spec.network_mode;
        // `Listed` is the mode without the key `network_mode`: the key `networks` applies.
        let is_default = matches!(mode, NetworkMode::Named(name) if name == "default");
        self.network_of.is_none() && (*mode == NetworkMode::Listed || is_default)
    }

    /// Sets the MAC address on the network that `network_mode` names. Only an endpoint can hold the
    /// address, so the network moves from the mode to the list of endpoints.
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

pub(crate) fn local(fields: &mut Fields, restart: RestartPolicy) -> Local {
    let exposed = fields.items("expose");
    let exposed = exposed.iter().filter_map(|item| item.parse(syntax::port::exposed));
    let exposed_ports = exposed.flatten().collect();
    let (network_mode, network_of) = namespace_mode(fields, "network_mode");
    if fields.item.context.input.dialect == Dialect::Stack {
        return of_stack(network_mode);
    }
    let (pid_mode, pid_of) = namespace_mode::<PidMode>(fields, "pid");
    let (ipc_mode, ipc_of) = namespace_mode(fields, "ipc");
    let (ports, port_ranges) = ports::of_node(fields);
    let driver = fields.requested("volume_driver").and_then(|item| item.text());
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
        // `private` is the default. It is stored as unset, so that adding it replaces no container.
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
        storage_bytes: storage_bytes(fields),
        annotations: fields.labels("annotations"),
        // The default has empty lists, so that no paths are masked or read-only.
        system_paths: fields
            .texts("security_opt")
            .iter()
            .any(|option| option == UNCONFINED_PATHS)
            .then(SystemPaths::default),
        cpu_period_us: fields.number("cpu_period").filter(|period| CPU_PERIODS.contains(period)),
        // Compose files have no keys for these.
        shell: vec![],
        console_size: None,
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
        volume_driver: driver.filter(|name| *name != "local").unwrap_or_default().to_owned(),
    }
}

/// A stack supports none of the local settings, except for three network modes. With any other
/// mode, the service is on its `networks`. The module `unsupported` reports the other keys.
fn of_stack(network_mode: NetworkMode) -> Local {
    let mut local = Local::default();
    if matches!(network_mode, NetworkMode::Host | NetworkMode::Bridge | NetworkMode::None) {
        local.spec.network_mode = network_mode;
    }
    local
}

/// Reads the mode of a namespace, or the name in `service:NAME`.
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
    let Some(item) = fields.requested("userns_mode") else { return HostMode::default() };
    item.text().unwrap_or_default().parse().unwrap_or_else(|_| {
        item.unsupported("user namespaces are a setting of the node: remove it");
        HostMode::default()
    })
}

/// The size limit of the writable layer; 0 for none.
fn storage_bytes(fields: &mut Fields) -> u64 {
    let options = fields.requested("storage_opt");
    let Some(mut options) = options.as_ref().and_then(Item::fields) else { return 0 };
    let size = options.bytes("size");
    options.finish();
    size.unwrap_or_default()
}
