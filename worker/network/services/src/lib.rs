//! Network services of a node: attaches tasks to their networks, and configures DNS, gossip and
//! encryption in the datapath process, and routes in the proxy.

mod connections;
mod container_networks;
mod discovery;
mod encryption;
mod gossip;
mod local_records;
mod networks;
mod resolv_conf;
mod routes;
mod swarm_attachments;
mod sysctls;
mod wireguard_keys;

pub use container_networks::{ContainerNetworks, InvalidNetworks, exposed_ports, split_link};
pub use network::wireguard::Wireguard;
pub use network::{
    AddressWatch, Callers, Error, FirewallIntegration, Interface, PortAccess, Sandbox,
    closed_ports, machine_addresses, machine_subnets,
};
pub use networks::access_log::AccessLog;
pub use networks::containers::PortConflict;
pub use networks::local::{BridgeDefaults, LocalEndpoint, LocalNetwork, LocalNetworkError};
pub use networks::{Networks, Options, attachments};
pub use resolv_conf::{
    forwarded_resolv_conf, forwarding_dns, has_net_admin, host_resolv_conf, is_tunnel,
    reachable_resolv_conf, user_resolv_conf,
};
pub use sysctls::default_sysctls;
pub use wireguard_keys::KeyTiming;
