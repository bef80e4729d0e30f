//! Network interfaces of a container. Besides those on its networks, it can have one on the
//! outbound bridge of the node, through which overlay networks reach the outside.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use types::bandwidth::Bandwidth;
use types::blocked::Blocked;
use types::docker_names::MTU_OPTION;
use types::network::{Mac, Network, NetworkAttachment, NetworkDriver, PublishedPort, endpoint_mac};
use types::{NetworkId, TaskId};

use crate::Error;
use crate::driver_options::{INTERFACE_PREFIX_OPTION, named_bridge};
use crate::inputs::DEFAULT_BRIDGE;
use crate::local::LocalSubnet;
use crate::request::ChosenAddresses;
use crate::state::LinkName;

/// Option of a bridge network: with the value `false`, its containers do not reach each other.
pub const ISOLATION_OPTION: &str = "com.docker.network.bridge.enable_icc";

/// Start of the names of interfaces in containers.
const NAME_PREFIX: &str = "eth";

/// Network configuration of a container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sandbox {
    pub task: TaskId,
    /// Its interfaces, starting with `eth0`.
    pub interfaces: Vec<Interface>,
    /// Ports published in host mode, with all numbers assigned.
    #[serde(default)]
    pub host_ports: Vec<PublishedPort>,
    /// Name of the task or container, for messages. Never stored, because a swarm that is locked
    /// with a key must have no names in plaintext on its disks.
    #[serde(skip)]
    pub name: String,
    /// The private DNS zone with the names that only this container resolves, if there are any.
    #[serde(default)]
    pub own_names: Option<NetworkId>,
    #[serde(default)]
    pub bandwidth: Bandwidth,
    #[serde(default)]
    pub blocked: Blocked,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Interface {
    /// Its name in the container.
    pub name: String,
    /// Its network; `None` for the outbound bridge.
    pub network: Option<NetworkId>,
    pub is_ingress: bool,
    /// The link of the node on which the interface is based.
    pub base: InterfaceKind,
    pub mac: Mac,
    /// Its addresses with prefix length.
    pub addresses: Vec<IpNet>,
    /// Additional addresses that are only valid on this network, and have no names.
    #[serde(default)]
    pub link_local: Vec<IpNet>,
    /// Further subnets that are on-link.
    pub on_link: Vec<IpNet>,
    /// Default gateways, at most one per address family.
    pub gateways: Vec<IpAddr>,
    /// On the ingress interface: the gateways for replies to clients of published ports, one per
    /// address family. They are placeholders for the node that has forwarded the request.
    #[serde(default)]
    pub mesh_gateways: Vec<IpAddr>,
    /// On the ingress interface: the source address that requests of the HTTP proxies have.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proxy_address: Option<std::net::Ipv4Addr>,
    /// MTU requested by the user.
    pub requested_mtu: Option<u32>,
    /// Kernel parameters requested by the user, by their path in `/proc/sys/net` with a placeholder
    /// for the name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub sysctls: BTreeMap<String, String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum InterfaceKind {
    /// Port of a bridge on the node.
    Bridge {
        bridge: LinkName,
        /// Host side of the interface.
        port: LinkName,
        /// Whether containers on the bridge are isolated from each other.
        is_isolated: bool,
    },
    /// A macvlan or ipvlan interface on a device of the node.
    Device {
        parent: LinkName,
        kind: DeviceKind,
        /// The driver's mode; empty for the default.
        mode: String,
    },
}

/// Driver for sharing a device of the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DeviceKind {
    /// With its own MAC address.
    Macvlan,
    /// With the device's MAC address.
    Ipvlan,
}

impl Interface {
    /// Host side of the interface, if it has one.
    pub fn port(&self) -> Option<&LinkName> {
        match &self.base {
            InterfaceKind::Bridge { port, .. } => Some(port),
            InterfaceKind::Device { .. } => None,
        }
    }

    /// All addresses from which the container may send.
    pub(crate) fn all_addresses(&self) -> impl Iterator<Item = &IpNet> {
        self.addresses.iter().chain(&self.link_local)
    }

    /// The addresses for DNS and `/etc/hosts`. IPv6 addresses are omitted unless users have enabled
    /// IPv6 on the network, because programs prefer them, but many servers only listen on IPv4.
    pub fn named_addresses(&self, network_has_ipv6: bool) -> Vec<IpAddr> {
        let has_ipv6 = network_has_ipv6 && !self.is_ingress;
        let addresses = self.addresses.iter().map(IpNet::addr);
        addresses.filter(|address| has_ipv6 || address.is_ipv4()).collect()
    }

    pub fn ipv4(&self) -> Option<IpAddr> {
        self.addresses.iter().map(IpNet::addr).find(IpAddr::is_ipv4)
    }

    pub fn ipv6(&self) -> Option<IpAddr> {
        self.addresses.iter().map(IpNet::addr).find(IpAddr::is_ipv6)
    }
}

impl Sandbox {
    /// A container without published ports.
    #[must_use]
    pub fn new(task: TaskId, interfaces: Vec<Interface>) -> Self {
        Self {
            task,
            interfaces,
            host_ports: Vec::new(),
            name: String::new(),
            own_names: None,
            bandwidth: Bandwidth::default(),
            blocked: Blocked::default(),
        }
    }

    pub fn display_name(&self) -> String {
        // Names are not stored, so a sandbox of an earlier daemon has an empty one.
        if self.name.is_empty() { self.task.to_string() } else { self.name.clone() }
    }

    /// The main interface: the first on a network other than ingress, or else the first of all.
    pub fn own_interface(&self) -> Option<&Interface> {
        let mut interfaces = self.interfaces.iter();
        let first =
            interfaces.find(|interface| interface.network.is_some() && !interface.is_ingress);
        first.or(self.interfaces.first())
    }

    /// The addresses of [`Self::own_interface`].
    pub fn own_addresses(&self) -> Vec<IpAddr> {
        let addresses = self.own_interface().into_iter().flat_map(|interface| &interface.addresses);
        addresses.map(IpNet::addr).collect()
    }

    /// The interface with the default route.
    pub(crate) fn outer_interface(&self) -> Option<&Interface> {
        self.interfaces.iter().find(|interface| !interface.gateways.is_empty())
    }

    /// The addresses of [`Self::outer_interface`].
    pub fn outer_addresses(&self) -> Vec<IpAddr> {
        let outer = self.outer_interface().into_iter();
        outer.flat_map(|interface| &interface.addresses).map(IpNet::addr).collect()
    }

    /// The address at which the container reaches its node, preferably IPv4: that of a bridge that
    /// leads out. `None` for internal networks.
    pub fn node_address(&self) -> Option<IpAddr> {
        let is_bridge =
            |interface: &&Interface| matches!(interface.base, InterfaceKind::Bridge { .. });
        let bridges = self.interfaces.iter().filter(is_bridge);
        let gateways = bridges.flat_map(|interface| interface.gateways.iter().copied());
        gateways.min_by_key(IpAddr::is_ipv6)
    }

    /// DNS zones whose names the container resolves: its own names, and user-defined networks.
    pub fn named_networks(&self) -> Vec<NetworkId> {
        let interfaces = self.interfaces.iter().filter(|interface| !interface.is_ingress);
        let networks = interfaces
            .filter_map(|interface| interface.network)
            .filter(|network| *network != DEFAULT_BRIDGE);
        self.own_names.into_iter().chain(networks).collect()
    }

    /// The DNS zone for names that only the container of `task` resolves. No network has this ID.
    #[must_use]
    pub fn zone_of(task: TaskId) -> Option<NetworkId> {
        task.as_str().parse().ok()
    }

    /// Whether the container uses the embedded DNS server, as it does unless it is only on ingress.
    /// Without user-defined networks, that only forwards, for nodes with servers on loopback.
    pub fn has_dns(&self) -> bool {
        self.interfaces.iter().any(|interface| !interface.is_ingress)
    }

    pub fn ingress(&self) -> Option<&Interface> {
        self.interfaces.iter().find(|interface| interface.is_ingress)
    }
}

/// A network attachment, with addresses that the node allocated.
pub(crate) struct PlannedAttachment<'a> {
    pub(crate) network: &'a Network,
    pub(crate) attachment: &'a NetworkAttachment,
    /// Subnets of a node-local network, and the task's addresses in them.
    pub(crate) local: &'a [(LocalSubnet, IpNet)],
    pub(crate) chosen: Option<&'a ChosenAddresses>,
}

/// Subnets of the outbound bridge, and the task's addresses in them.
pub(crate) type Outbound<'a> = &'a [(LocalSubnet, IpNet)];

/// Plans the interfaces of a task: user-defined networks in their order, then ingress, then
/// outbound.
pub(crate) fn plan(
    task: TaskId,
    attachments: &[PlannedAttachment<'_>],
    outbound: Outbound<'_>,
) -> Result<Sandbox, Error> {
    let mut interfaces = Vec::new();
    let (ingress, others): (Vec<_>, Vec<_>) =
        attachments.iter().partition(|planned| planned.network.spec.ingress);
    for planned in others.into_iter().chain(ingress) {
        interfaces.push(plan_interface(task, &interfaces, planned)?);
    }
    interfaces.extend(outbound_interface(task, &interfaces, outbound));
    keep_first_gateways(&mut interfaces);
    Ok(Sandbox::new(task, interfaces))
}

/// Adds an interface for one more network, and an outbound interface if needed.
pub(crate) fn extend(
    sandbox: &mut Sandbox,
    planned: &PlannedAttachment<'_>,
    outbound: Outbound<'_>,
) -> Result<(), Error> {
    let added = plan_interface(sandbox.task, &sandbox.interfaces, planned)?;
    sandbox.interfaces.push(added);
    let outbound_interface = outbound_interface(sandbox.task, &sandbox.interfaces, outbound);
    sandbox.interfaces.extend(outbound_interface);
    keep_first_gateways(&mut sandbox.interfaces);
    Ok(())
}

/// The first interface name with this prefix that `others` do not use.
fn free_name(prefix: &str, others: &[Interface]) -> String {
    let mut names = (0..=others.len()).map(|number| format!("{prefix}{number}"));
    let is_free = |name: &String| others.iter().all(|other| other.name != *name);
    names.find(is_free).expect("there are more names than interfaces")
}

/// The first name for the host side of an interface that `others` do not use.
fn free_port(task: TaskId, others: &[Interface]) -> LinkName {
    let mut ports = (0..=others.len()).map(|number| LinkName::port(task, number));
    let is_free = |port: &LinkName| others.iter().all(|other| other.port() != Some(port));
    ports.find(is_free).expect("there are more names than interfaces")
}

/// The outbound interface; `None` if the container has no addresses on the outbound bridge.
fn outbound_interface(
    task: TaskId,
    others: &[Interface],
    outbound: Outbound<'_>,
) -> Option<Interface> {
    let addresses: Vec<IpNet> = outbound.iter().map(|(_, address)| *address).collect();
    let mac = endpoint_mac(addresses.first()?.addr());
    Some(Interface {
        name: free_name(NAME_PREFIX, others),
        network: None,
        is_ingress: false,
        base: InterfaceKind::Bridge {
            bridge: LinkName::outbound(),
            port: free_port(task, others),
            is_isolated: true,
        },
        mac,
        addresses,
        link_local: Vec::new(),
        on_link: Vec::new(),
        gateways: outbound.iter().map(|(subnet, _)| subnet.gateway).collect(),
        mesh_gateways: Vec::new(),
        proxy_address: None,
        requested_mtu: None,
        sysctls: BTreeMap::new(),
    })
}

/// Keeps only the first default gateway of each address family, in the order of `interfaces`.
pub(crate) fn keep_first_gateways<'a>(interfaces: impl IntoIterator<Item = &'a mut Interface>) {
    let mut has_ipv4 = false;
    let mut has_ipv6 = false;
    for interface in interfaces {
        interface.gateways.retain(|gateway| {
            let is_taken = if gateway.is_ipv4() { &mut has_ipv4 } else { &mut has_ipv6 };
            !std::mem::replace(is_taken, true)
        });
    }
}

fn plan_interface(
    task: TaskId,
    others: &[Interface],
    planned: &PlannedAttachment<'_>,
) -> Result<Interface, Error> {
    let PlannedAttachment { network, attachment, local, chosen } = planned;
    let spec = &network.spec;
    let options = chosen.map(|chosen| chosen.interface.clone()).unwrap_or_default();
    let prefix = spec.options.get(INTERFACE_PREFIX_OPTION).map_or(NAME_PREFIX, String::as_str);
    let name = options.name.unwrap_or_else(|| free_name(prefix, others));
    if others.iter().any(|other| other.name == name) {
        return Err(Error::InterfaceTaken(name));
    }
    let base = interface_kind(network, free_port(task, others))?;
    let is_global = spec.driver.is_global();
    let addresses: Vec<IpNet> = if is_global {
        attachment.addresses.clone()
    } else {
        local.iter().map(|(_, address)| *address).collect()
    };
    let Some(first) = addresses.first() else {
        let error = if is_global { Error::AddressInUse } else { Error::NoAddress };
        return Err(error(spec.name.clone()));
    };
    // Overlay networks (`is_global`) have external access through the outbound bridge only.
    let gateways = if spec.internal || is_global {
        Vec::new()
    } else {
        local.iter().map(|(subnet, _)| subnet.gateway).collect()
    };
    Ok(Interface {
        name,
        network: Some(network.id),
        is_ingress: spec.ingress,
        base,
        mac: chosen.and_then(|chosen| chosen.mac).unwrap_or_else(|| endpoint_mac(first.addr())),
        link_local: chosen.map_or_else(Vec::new, |chosen| chosen.link_local.clone()),
        // Tasks on the ingress network only talk to nodes, so they need no routes to other subnets.
        on_link: if spec.ingress { Vec::new() } else { other_subnets(network, &addresses) },
        mesh_gateways: mesh_gateways(network, &addresses),
        proxy_address: spec.proxy_address(),
        addresses,
        gateways,
        requested_mtu: requested_mtu(network),
        sysctls: options.sysctls,
    })
}

/// Placeholder gateways of the ingress network. No container has these addresses, because every
/// node answers for them.
fn mesh_gateways(network: &Network, addresses: &[IpNet]) -> Vec<IpAddr> {
    if !network.spec.ingress {
        return Vec::new();
    }
    let subnets = network.subnets.iter();
    let own =
        subnets.filter(|subnet| addresses.iter().any(|address| subnet.subnet.contains(address)));
    own.map(|subnet| subnet.gateway).collect()
}

/// Kind of an interface on a network; `port` is the name of its host side.
fn interface_kind(network: &Network, port: LinkName) -> Result<InterfaceKind, Error> {
    let spec = &network.spec;
    let isolates = |(key, value): (&String, &String)| key == ISOLATION_OPTION && value == "false";
    let bridge = |bridge| InterfaceKind::Bridge {
        bridge,
        port,
        is_isolated: spec.options.iter().any(isolates),
    };
    let device = |kind, option: &str| match spec.options.get("parent") {
        Some(parent) if !parent.is_empty() => Ok(InterfaceKind::Device {
            parent: LinkName::existing(parent),
            kind,
            mode: spec.options.get(option).cloned().unwrap_or_default(),
        }),
        Some(_) | None => Err(Error::NoParent(spec.name.clone())),
    };
    match spec.driver {
        NetworkDriver::Overlay if spec.ingress => Ok(bridge(LinkName::ingress())),
        NetworkDriver::Overlay => Ok(bridge(LinkName::overlay(network.id))),
        NetworkDriver::Bridge => {
            let name = named_bridge(spec).unwrap_or_else(|| LinkName::bridge(network.id));
            Ok(bridge(name))
        }
        NetworkDriver::Macvlan => device(DeviceKind::Macvlan, "macvlan_mode"),
        NetworkDriver::Ipvlan => device(DeviceKind::Ipvlan, "ipvlan_mode"),
        NetworkDriver::Host | NetworkDriver::None => {
            Err(Error::NoInterfaces(spec.name.clone(), spec.driver))
        }
    }
}

/// Further subnets of an overlay network on the same bridge, for the interface's address families.
fn other_subnets(network: &Network, addresses: &[IpNet]) -> Vec<IpNet> {
    let is_same_family =
        |subnet: &IpNet, own: &IpNet| subnet.addr().is_ipv4() == own.addr().is_ipv4();
    let subnets = network.subnets.iter().map(|subnet| subnet.subnet.trunc());
    subnets
        .filter(|subnet| addresses.iter().any(|address| is_same_family(subnet, address)))
        .filter(|subnet| addresses.iter().all(|address| address.trunc() != *subnet))
        .collect()
}

pub(crate) fn requested_mtu(network: &Network) -> Option<u32> {
    let options = &network.spec.options;
    let requested = options.get(MTU_OPTION).or_else(|| options.get("mtu"));
    requested.and_then(|text| text.parse().ok())
}

pub(crate) fn nft_protocol(protocol: types::network::Protocol) -> nft::Protocol {
    use types::network::Protocol::{Sctp, Tcp, Udp};
    match protocol {
        Tcp => nft::Protocol::Tcp,
        Udp => nft::Protocol::Udp,
        Sctp => nft::Protocol::Sctp,
    }
}

#[cfg(test)]
mod tests;
