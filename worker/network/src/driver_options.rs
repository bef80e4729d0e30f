//! Driver options of the networks of a node.

use types::network::NetworkSpec;

use crate::interface_options::is_interface_name;
use crate::state::{LINK_PREFIX, LinkName, WIREGUARD_DEVICE};

/// Option of a bridge network: the name of its bridge, for the firewall rules of an administrator.
pub const BRIDGE_NAME_OPTION: &str = "com.docker.network.bridge.name";
/// Option of a bridge network: with the value `false`, packets leave the node with the address of
/// their container.
pub const MASQUERADE_OPTION: &str = "com.docker.network.bridge.enable_ip_masquerade";
/// Option of a bridge network: the address of the node with which its IPv4 packets leave.
pub const SOURCE_OPTION: &str = "com.docker.network.host_ipv4";
/// Option of a network: replaces `eth` in the names of its interfaces in containers.
pub const INTERFACE_PREFIX_OPTION: &str = "com.docker.network.container_iface_prefix";

/// Whether a user can give this name to a bridge: it must differ from those of the daemon's links.
#[must_use]
pub fn is_bridge_name(name: &str) -> bool {
    is_interface_name(name) && !name.starts_with(LINK_PREFIX) && name != WIREGUARD_DEVICE
}

/// The name that the user has chosen for the bridge of a network. A `config_only` network is just a
/// template for others, and has no bridge.
pub(crate) fn named_bridge(spec: &NetworkSpec) -> Option<LinkName> {
    let name = spec.options.get(BRIDGE_NAME_OPTION)?;
    (!spec.config_only).then(|| LinkName::existing(name))
}

/// The address with which the packets of a network leave the node. An invalid one is ignored.
pub(crate) fn source_address(spec: &NetworkSpec) -> Option<std::net::IpAddr> {
    spec.options.get(SOURCE_OPTION)?.parse().ok()
}

/// Whether packets of a network leave the node with the node's address as their source.
pub(crate) fn masquerades(spec: &NetworkSpec) -> bool {
    let value = spec.options.get(MASQUERADE_OPTION);
    value.is_none_or(|value| value != "false")
}
