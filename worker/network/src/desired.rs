//! Derives the desired kernel state from the data of the managers and the node's containers.
//!
//! Each subnet of an overlay network has a VXLAN network identifier (VNI) and a tunnel: a VXLAN or
//! TAP device that connects the bridge of the network to other nodes. "Port" means a bridge port.

use std::collections::BTreeSet;
use std::net::IpAddr;

use types::NetworkId;
use types::network::{Mac, Network, NetworkDriver, node_mac};

use crate::inputs::NetworkInputs;
use crate::local::LocalSubnets;
use crate::mtu::Underlay;
use crate::remote_endpoints::{RemoteEndpoint, remote_endpoints};
use crate::sandbox::{InterfaceKind, Sandbox, requested_mtu};
use crate::senders::port_policy;
use crate::state::{BridgePort, KernelState, Link, LinkKind, LinkName};
use crate::wireguard::Wireguard;

/// Everything from which the desired state of this node is derived.
#[derive(Clone, Copy)]
pub(crate) struct NodeContext<'a> {
    pub(crate) inputs: &'a NetworkInputs,
    /// The network configurations of the running containers.
    pub(crate) sandboxes: &'a [&'a Sandbox],
    pub(crate) local_subnets: &'a LocalSubnets,
    /// The physical network between the nodes, which limits the MTU.
    pub(crate) underlay: Underlay,
    pub(crate) encryption: &'a EncryptionState,
    /// VNIs for which the host firewall drops packets of unknown senders.
    pub(crate) guarded_vnis: &'a BTreeSet<u32>,
}

#[derive(Debug, Default)]
pub(crate) struct EncryptionState {
    pub(crate) wireguard: Wireguard,
    /// VNIs for which the packet filter blocks plaintext.
    pub(crate) blocked_vnis: BTreeSet<u32>,
    /// VNIs with a device: TAP, or VXLAN above the kernel's WireGuard device.
    pub(crate) vnis_with_device: BTreeSet<u32>,
    /// Whether the kernel's WireGuard device exists.
    pub(crate) has_wireguard_device: bool,
}

impl EncryptionState {
    /// Whether a VNI may reach other nodes: its encryption works, and plaintext is blocked.
    fn is_ready(&self, vni: u32) -> bool {
        let is_encrypted = match self.wireguard {
            Wireguard::Kernel => self.has_wireguard_device,
            Wireguard::UserSpace => self.vnis_with_device.contains(&vni),
        };
        is_encrypted && self.blocked_vnis.contains(&vni)
    }
}

impl NetworkInputs {
    /// Overlay networks of a node with these containers: theirs, and the ingress network.
    pub(crate) fn overlays(&self, sandboxes: &[&Sandbox]) -> Vec<&Network> {
        let interfaces = sandboxes.iter().flat_map(|sandbox| &sandbox.interfaces);
        let mut present: BTreeSet<NetworkId> =
            interfaces.filter_map(|interface| interface.network).collect();
        present.extend(self.ingress().map(|network| network.id));
        let networks = present.iter().filter_map(|id| self.network(*id));
        networks
            .map(AsRef::as_ref)
            .filter(|network| network.spec.driver == NetworkDriver::Overlay)
            .collect()
    }
}

impl<'a> NodeContext<'a> {
    /// Index of this node, which determines its MAC address; 0 until the managers assign one.
    pub(crate) fn index(&self) -> u32 {
        self.inputs.endpoints.settings.as_ref().map_or(0, |settings| settings.index)
    }

    pub(crate) fn overlays(&self) -> Vec<&'a Network> {
        self.inputs.overlays(self.sandboxes)
    }

    /// MTU of an interface on a network; `None` means the bridge for outbound traffic of overlays.
    pub(crate) fn mtu(&self, network: Option<NetworkId>, requested: Option<u32>) -> u32 {
        let known = network.and_then(|id| self.inputs.network(id));
        match known {
            Some(network) if network.spec.driver == NetworkDriver::Overlay => {
                self.underlay.overlay_mtu(network.spec.encrypted, requested)
            }
            Some(_) | None => {
                requested.map_or(self.underlay.mtu, |requested| requested.min(self.underlay.mtu))
            }
        }
    }
}

/// The bridge of an overlay network.
pub(crate) fn bridge_of(network: &Network) -> LinkName {
    if network.spec.ingress { LinkName::ingress() } else { LinkName::overlay(network.id) }
}

pub(crate) fn desired(context: NodeContext<'_>) -> KernelState {
    let mut state = KernelState::default();
    let mac = node_mac(context.index());
    for network in context.overlays() {
        add_overlay(context, network, mac, &mut state);
    }
    for sandbox in context.sandboxes {
        add_host_sides(context, sandbox, mac, &mut state);
    }
    state.policy = port_policy(&state);
    state
}

/// Returns what the containers of `context` add to `known`, the state for all other containers.
/// `None` if they need more than new ports, such as a bridge or the address of another endpoint.
pub(crate) fn additions(context: NodeContext<'_>, known: &KernelState) -> Option<KernelState> {
    let mut added = KernelState::default();
    for sandbox in context.sandboxes {
        add_host_sides(context, sandbox, node_mac(context.index()), &mut added);
    }
    added.policy = port_policy(&added);
    let is_known = |name: &LinkName, link: &Link| {
        link.kind == LinkKind::Bridge && known.links.contains_key(name)
    };
    added.links.retain(|name, link| !is_known(name, link));
    added.addresses.retain(|address| !known.addresses.contains(address));
    let is_new_port = |(name, link): (&LinkName, &Link)| {
        link.kind == LinkKind::Veth && !known.links.contains_key(name)
    };
    let macs: BTreeSet<Mac> = added.port_macs.iter().map(|(_, mac)| *mac).collect();
    let only_adds = added.links.iter().all(is_new_port)
        && added.addresses.is_empty()
        && !added.neighbors.keys().any(|key| known.neighbors.contains_key(key))
        && !known.port_macs.iter().any(|(_, mac)| macs.contains(mac));
    only_adds.then_some(added)
}

fn bridge_link(mac: Mac, mtu: u32) -> Link {
    Link { kind: LinkKind::Bridge, mac: Some(mac), mtu, is_up: true, port: None }
}

/// Adds the bridge of an overlay network, its tunnels and its remote endpoints.
fn add_overlay(context: NodeContext<'_>, network: &Network, mac: Mac, state: &mut KernelState) {
    let bridge = bridge_of(network);
    let mtu = context.mtu(Some(network.id), requested_mtu(network));
    state.links.insert(bridge.clone(), bridge_link(mac, mtu));
    if network.spec.ingress {
        // The gateway address is the same on every node, because each node only answers its own
        // containers.
        for subnet in &network.subnets {
            if let Ok(address) = ipnet::IpNet::new(subnet.gateway, subnet.subnet.prefix_len()) {
                state.addresses.insert((bridge.clone(), address));
            }
        }
    }
    let Some(settings) = &context.inputs.endpoints.settings else { return };
    let mut remotes = remote_endpoints(context, network);
    let has_tap = network.spec.encrypted && context.encryption.wireguard == Wireguard::UserSpace;
    if has_tap {
        // Such a network never has a VXLAN device, not even before its TAP device exists.
        add_taps(context, network, mtu, state);
    } else {
        let mut udp_port = settings.data_path_port;
        if network.spec.encrypted {
            // VXLAN runs inside of the WireGuard tunnel, between the addresses of that device.
            udp_port = tunnel::VXLAN_PORT;
            for remote in &mut remotes {
                remote.local_address = tunnel::tunnel_address(context.index()).into();
                remote.node_address = tunnel::tunnel_address(remote.node_index).into();
            }
        }
        add_vxlan_devices(context, network, &remotes, udp_port, mtu, state);
    }
    let tunnels = tunnels_of(network);
    for remote in remotes {
        let tunnel = if has_tap {
            LinkName::encrypted(remote.vni)
        } else {
            LinkName::tunnel(remote.vni, remote.node_address.is_ipv6())
        };
        if !state.links.contains_key(&tunnel) {
            continue;
        }
        // A MAC address has one location: the last entry wins, as for neighbor entries.
        remove_remote_mac(&tunnels, remote.mac, state);
        state.port_macs.insert((tunnel.clone(), remote.mac));
        if !has_tap {
            state.tunnel_macs.insert((tunnel, remote.mac), remote.node_address);
        }
        for address in remote.addresses {
            state.neighbors.insert((bridge.clone(), address), remote.mac);
        }
    }
}

/// Adds a VXLAN device for each subnet and address family, because senders use the VNI of the
/// destination. A subnet is omitted until the packet filter checks the packets of its VNI.
fn add_vxlan_devices(
    context: NodeContext<'_>,
    network: &Network,
    remotes: &[RemoteEndpoint],
    udp_port: u16,
    mtu: u32,
    state: &mut KernelState,
) {
    let locals: BTreeSet<IpAddr> = remotes.iter().map(|remote| remote.local_address).collect();
    let subnets = network.subnets.iter();
    let usable = subnets.filter(|subnet| {
        if network.spec.encrypted {
            context.encryption.is_ready(subnet.vni)
        } else {
            context.guarded_vnis.contains(&subnet.vni)
        }
    });
    for (subnet, local) in usable.flat_map(|subnet| locals.iter().map(move |ip| (subnet, ip))) {
        let kind = LinkKind::Vxlan { vni: subnet.vni, port: udp_port, local: *local };
        state.links.insert(
            LinkName::tunnel(subnet.vni, local.is_ipv6()),
            tunnel_link(kind, mtu, bridge_of(network)),
        );
    }
}

/// Adds the TAP devices that the datapath process has created.
fn add_taps(context: NodeContext<'_>, network: &Network, mtu: u32, state: &mut KernelState) {
    for subnet in &network.subnets {
        if context.encryption.is_ready(subnet.vni) {
            state.links.insert(
                LinkName::encrypted(subnet.vni),
                tunnel_link(LinkKind::Tap, mtu, bridge_of(network)),
            );
        }
    }
}

fn tunnel_link(kind: LinkKind, mtu: u32, bridge: LinkName) -> Link {
    Link { kind, mac: None, mtu, is_up: true, port: Some(BridgePort::tunnel(bridge)) }
}

/// The names that tunnels of a network can have.
fn tunnels_of(network: &Network) -> Vec<LinkName> {
    let vnis: BTreeSet<u32> = network.subnets.iter().map(|subnet| subnet.vni).collect();
    let names_of_vni = |vni| {
        let [ipv4, ipv6] = [false, true].map(|is_ipv6| LinkName::tunnel(vni, is_ipv6));
        [ipv4, ipv6, LinkName::encrypted(vni)]
    };
    vnis.into_iter().flat_map(names_of_vni).collect()
}

/// Removes a MAC address from behind these tunnels.
fn remove_remote_mac(tunnels: &[LinkName], mac: Mac, state: &mut KernelState) {
    for tunnel in tunnels {
        let key = (tunnel.clone(), mac);
        state.port_macs.remove(&key);
        state.tunnel_macs.remove(&key);
    }
}

/// Adds the host side of a container's interfaces.
fn add_host_sides(context: NodeContext<'_>, sandbox: &Sandbox, mac: Mac, state: &mut KernelState) {
    for interface in &sandbox.interfaces {
        let InterfaceKind::Bridge { bridge: name, port, is_isolated } = &interface.base else {
            continue;
        };
        let mtu = context.mtu(interface.network, interface.requested_mtu);
        // The bridge stays even if the managers have not sent its network, because the container
        // has an interface on it.
        state.links.entry(name.clone()).or_insert_with(|| bridge_link(mac, mtu));
        let subnets = match interface.network {
            None => context.local_subnets.outbound(),
            Some(network) => context.local_subnets.of(network),
        };
        for subnet in subnets {
            let length = subnet.subnet.prefix_len();
            if let Ok(address) = ipnet::IpNet::new(subnet.gateway, length) {
                state.addresses.insert((name.clone(), address));
            }
        }
        state.links.insert(
            port.clone(),
            Link {
                kind: LinkKind::Veth,
                mac: None,
                mtu,
                is_up: true,
                port: Some(BridgePort {
                    // Only bridges on which the node has an address lead to published ports.
                    is_hairpin: !subnets.is_empty(),
                    is_isolated: *is_isolated,
                    ..BridgePort::container(name.clone())
                }),
            },
        );
        // A container on this node takes precedence over a remote endpoint with its MAC address.
        let network = interface.network.and_then(|id| context.inputs.network(id));
        if let Some(network) = network {
            remove_remote_mac(&tunnels_of(network), interface.mac, state);
        }
        state.port_macs.insert((port.clone(), interface.mac));
        for address in interface.all_addresses() {
            state.neighbors.insert((name.clone(), address.addr()), interface.mac);
        }
    }
}

#[cfg(test)]
mod tests;
