//! Networks, their use by services and tasks, and published ports.

pub mod address_conflict;
pub mod bandwidth;
pub mod blocked;
pub mod check;
mod endpoint;
pub mod endpoint_table;
mod kept;
pub mod predefined;
mod target;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use derive_more::Display;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::{Labels, Meta, NetworkId};

pub use endpoint::{
    Affinity, Endpoint, EndpointMode, EndpointSpec, Protocol, PublishMode, PublishedPort, VirtualIp,
};
pub use kept::{KeptAddresses, SlotOwner};
pub use target::NetworkTarget;

/// Default TCP port of managers, the same as in Docker.
pub const MANAGER_PORT_DEFAULT: u16 = 2377;

/// Default UDP port for VXLAN, assigned by IANA.
pub const DATA_PATH_PORT_DEFAULT: u16 = 4789;

/// UDP port for gossip between nodes, the same as in Docker.
pub const GOSSIP_PORT: u16 = 7946;

/// TCP port for transfers of images between nodes. Firewalls set up for Docker already allow it.
pub const IMAGE_PORT: u16 = GOSSIP_PORT;

/// Default UDP port for encrypted traffic between nodes (WireGuard).
pub const WIREGUARD_PORT_DEFAULT: u16 = 51_820;

/// The first VXLAN network identifier (VNI) to allocate, as in Docker.
pub const VNI_MIN: u32 = 4096;

/// The last VXLAN network identifier: it has 24 bits.
pub const VNI_MAX: u32 = (1 << 24) - 1;

/// Ports that are allocated for services without a published port number, as in Docker.
pub const PORTS_DYNAMIC: std::ops::RangeInclusive<u16> = 30_000..=32_767;

/// Seconds for which clients may cache the addresses of tasks. A task that is to stop keeps serving
/// for longer than this, so that cached addresses still work.
pub const TASK_DNS_TTL_SECS: u32 = 1;

/// Option of the ingress network: the source address of requests from the cluster's HTTP proxies.
pub const PROXY_ADDRESS_OPTION: &str = "swarm.proxy-address";

/// The value of [`PROXY_ADDRESS_OPTION`] in a new swarm. It is a private address, because by
/// default applications trust forwarding headers only from such addresses.
pub const PROXY_ADDRESS_DEFAULT: &str = "192.168.255.254";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Network {
    #[serde(rename = "ID")]
    pub id: NetworkId,
    #[serde(flatten)]
    pub meta: Meta,
    pub spec: NetworkSpec,
    /// Allocated subnets; empty before allocation and for node-local drivers.
    pub subnets: Vec<Subnet>,
}

/// Settings of a network that the user requests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NetworkSpec {
    pub name: String,
    pub labels: Labels,
    pub driver: NetworkDriver,
    /// Driver options (`parent`, `macvlan_mode`, `ipvlan_mode`, `mtu`…).
    pub options: Labels,
    /// Whether tasks get IPv4 addresses.
    #[serde(rename = "EnableIPv4")]
    pub ipv4: bool,
    /// Whether tasks get IPv6 addresses.
    #[serde(rename = "EnableIPv6")]
    pub ipv6: bool,
    /// Whether its tasks are cut off from addresses outside of the network.
    pub internal: bool,
    /// Whether containers without a service can be connected to it.
    pub attachable: bool,
    /// Whether it carries the traffic of ports that all nodes publish. There is at most one.
    pub ingress: bool,
    /// Whether traffic between nodes is encrypted.
    pub encrypted: bool,
    /// Address pools chosen by the user; empty uses the default pools.
    pub pools: Vec<AddressPool>,
    /// The network from which each node copies driver options and pools.
    pub config_from: Option<String>,
    /// Whether it only serves as a source for `config_from`.
    pub config_only: bool,
}

impl Default for NetworkSpec {
    fn default() -> Self {
        Self {
            name: String::new(),
            labels: Labels::new(),
            driver: NetworkDriver::Overlay,
            options: Labels::new(),
            ipv4: true,
            ipv6: false,
            internal: false,
            attachable: false,
            ingress: false,
            encrypted: false,
            pools: vec![],
            config_from: None,
            config_only: false,
        }
    }
}

impl NetworkSpec {
    /// The value of [`PROXY_ADDRESS_OPTION`]; `None` unless this is the ingress network, and the
    /// value is a private IPv4 address. Tasks then see the gateway of the ingress network.
    #[must_use]
    pub fn proxy_address(&self) -> Option<Ipv4Addr> {
        let address: Ipv4Addr = self.options.get(PROXY_ADDRESS_OPTION)?.parse().ok()?;
        (self.ingress && address.is_private()).then_some(address)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize, Display)]
#[serde(rename_all = "lowercase")]
#[display(rename_all = "lowercase")]
pub enum NetworkDriver {
    /// One network across all nodes, tunneled with VXLAN.
    #[default]
    Overlay,
    /// A bridge on each node, with NAT for external traffic.
    Bridge,
    /// A device of the node, with a separate MAC address for each task.
    Macvlan,
    /// A device of the node, which shares its MAC address with all tasks.
    Ipvlan,
    /// The network namespace of the node.
    Host,
    /// Loopback only.
    None,
}

impl NetworkDriver {
    /// All drivers, in the order in which messages list them.
    pub const ALL: [Self; 6] =
        [Self::Overlay, Self::Bridge, Self::Macvlan, Self::Ipvlan, Self::Host, Self::None];

    /// True if the network spans nodes, so that managers allocate its addresses.
    #[must_use]
    pub fn is_global(self) -> bool {
        self == Self::Overlay
    }
}

/// An address range chosen by the user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct AddressPool {
    pub subnet: IpNet,
    /// Part of the subnet from which addresses are allocated.
    pub range: Option<IpNet>,
    /// Gateway address; `None` means the first address.
    pub gateway: Option<IpAddr>,
    /// Auxiliary addresses that are never allocated, by name.
    pub aux: std::collections::BTreeMap<String, IpAddr>,
}

impl AddressPool {
    /// Whether it stands for any free subnet of its size, as `0.0.0.0/26` and `::/80` do.
    #[must_use]
    pub fn is_only_size(&self) -> bool {
        self.subnet.addr().is_unspecified()
            && self.subnet.prefix_len() > 0
            && self.range.is_none()
            && self.gateway.is_none()
            && self.aux.is_empty()
    }
}

/// A subnet that managers have allocated to a network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Subnet {
    pub subnet: IpNet,
    /// Gateway address, the same on every node.
    pub gateway: IpAddr,
    /// VXLAN network identifier. An IPv4 and an IPv6 subnet can share it.
    #[serde(rename = "VNI")]
    pub vni: u32,
}

/// A request to attach a service's tasks to a network.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NetworkAttachmentSpec {
    pub target: NetworkTarget,
    pub aliases: Vec<String>,
    /// Driver options for each task.
    pub driver_options: Labels,
    /// Fixed addresses of the only task; at most one per address family.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<IpAddr>,
}

/// Attachment of a task: its addresses on a network.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct NetworkAttachment {
    #[serde(rename = "NetworkID")]
    pub network: NetworkId,
    /// Addresses with the prefix length of their subnet; at most one per address family. Empty if
    /// the node allocates them, or while another task has those that the slot keeps.
    pub addresses: Vec<IpNet>,
    pub aliases: Vec<String>,
}

/// A locally administered MAC address.
pub type Mac = [u8; 6];

/// Writes a MAC address like `02:42:ac:11:00:02`.
#[must_use]
pub fn mac_text(mac: &Mac) -> String {
    mac.map(|byte| format!("{byte:02x}")).join(":")
}

/// Parses six bytes in hexadecimal notation, separated by colons or hyphens.
#[must_use]
pub fn parse_mac(text: &str) -> Option<Mac> {
    let octets = text.split([':', '-']).map(|octet| hex::FromHex::from_hex(octet).ok());
    let bytes: Vec<[u8; 1]> = octets.collect::<Option<_>>()?;
    bytes.concat().try_into().ok()
}

/// MAC address of an interface, derived from its first IP address: `02:42` and the IPv4 address, as
/// in Docker, or `02:46` and the last four bytes of an IPv6 address.
#[must_use]
pub fn endpoint_mac(address: IpAddr) -> Mac {
    match address {
        IpAddr::V4(address) => {
            let [a, b, c, d] = address.octets();
            [0x02, 0x42, a, b, c, d]
        }
        IpAddr::V6(address) => {
            let [.., a, b, c, d] = address.octets();
            [0x02, 0x46, a, b, c, d]
        }
    }
}

/// MAC address of a node's bridge on the ingress network: `02:4e` and its `Node::network_index`.
#[must_use]
pub fn node_mac(index: u32) -> Mac {
    let [a, b, c, d] = index.to_be_bytes();
    [0x02, 0x4e, a, b, c, d]
}

/// The first address of 240.0.0.0/4, which is also the mask of that network.
pub const TUNNEL_NETWORK: u32 = 0xf000_0000;

/// Address of the node with this `Node::network_index` inside of WireGuard. It is in 240.0.0.0/4,
/// which is reserved and never routed, so it conflicts with no network.
#[must_use]
pub fn tunnel_address(index: u32) -> Ipv4Addr {
    Ipv4Addr::from(TUNNEL_NETWORK | index)
}

/// The unspecified address of the same family.
#[must_use]
pub fn unspecified(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::{endpoint_mac, node_mac};

    #[test]
    fn macs_are_derived_from_address_or_index() {
        assert_eq!(endpoint_mac("10.0.0.5".parse().unwrap()), [0x02, 0x42, 10, 0, 0, 5]);
        assert_eq!(endpoint_mac("fd00::1:2".parse().unwrap()), [0x02, 0x46, 0, 1, 0, 2]);
        assert_eq!(node_mac(0x0102), [0x02, 0x4e, 0, 0, 1, 2]);
    }
}
