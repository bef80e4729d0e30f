//! Conversions of local containers.

use types::container_spec::SystemPaths;
use types::local::{
    ConnectedContainer, ConsoleSize, ContainerAttachments, LocalSpec, NetworkEndpoint, PortRange,
    Requested, RestartCondition, RestartPolicy, RuntimeName,
};

use super::message::{enums, messages};
use crate::{dispatcher, local};

enums! {
    RestartCondition = local::RestartCondition { No, OnFailure, Always, UnlessStopped }
    RuntimeName = local::RuntimeName { Runc, Nvidia }
}

// `Domain = Message { fields }` generates the conversions in both directions; see `message.rs`.
// Decoding fails for an unset field of a `required` type, and uses `Default` for a `default` one.
messages! {
    // `requested`, the client's own form of its request, is not sent: `{}` lists no fields of it.
    required LocalSpec = local::ContainerSpec {
        task, network_mode, networks, ports, publish_all, exposed_ports, restart, auto_remove,
        privileged, pid_mode, ipc_mode, uts_mode, volumes_from, links, port_ranges, userns_mode,
        cgroup_parent, storage_bytes, annotations, cgroupns_mode, stdin_once, system_paths,
        cpu_period_us, shell, console_size, runtime,
    } + requested: Requested {}
    required SystemPaths = local::SystemPaths { masked, readonly }
    required ConsoleSize = local::ConsoleSize { rows, columns }
    required PortRange = local::PortRange { port, last }
    required NetworkEndpoint = local::NetworkEndpoint {
        network, aliases, ips, mac_address, link_local_ips, driver_options, gateway_priority,
    }
    required ConnectedContainer = dispatcher::ConnectedContainer { id, name, networks }
    required ContainerAttachments = dispatcher::ContainerAttachments { id, attachments, problem }
    default RestartPolicy = local::RestartPolicy { condition, max_retries }
}
