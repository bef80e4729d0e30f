//! Derives the desired kernel state from the data of the managers and the node's containers.
//!
//! Each subnet of an overlay network has a VXLAN network identifier (VNI) and a tunnel: a VXLAN or
//! TAP device that connects the bridge of the network to other nodes. "Port" means a bridge port.
//! Containers on overlay networks reach the outside through the outbound bridge of their node.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use types::NetworkId;
use types::network::{Mac, Network, NetworkDriver, node_mac};

use crate::inputs::NetworkInputs;
use crate::local::LocalSubnets;
use crate::mtu::{MTU_MIN, Underlay};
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
    /// VNIs for which the packet filter drops packets of unknown senders.
    pub(crate) guarded_vnis: &'a BTreeSet<u32>,
}

/// The progress of the setup of encrypted networks.
#[derive(Clone, Debug, Default)]
pub(crate) struct EncryptionState {
    pub(crate) wireguard: Wireguard,
    /// VNIs whose unencrypted packets the packet filter drops.
    pub(crate) blocked_vnis: BTreeSet<u32>,
    /// VNIs with a device: TAP, or VXLAN above the kernel's WireGuard device.
    pub(crate) vnis_with_device: BTreeSet<u32>,
    /// Whether the kernel's WireGuard device exists.
    pub(crate) has_wireguard_device: bool,
}

impl EncryptionState {
    /// Whether a VNI may reach other nodes: its encryption works, and plaintext is blocked.
    pub(crate) fn is_ready(&self, vni: u32) -> bool {
        let is_encrypted = match self.wireguard {
            Wireguard::Kernel => self.has_wireguard_device,
            Wireguard::UserSpace => self.vnis_with_device.contains(&vni),
        };
        is_encrypted && self.blocked_vnis.contains(&vni)
    }
}

impl NetworkInputs {
    /// The overlay networks to which these containers are attached, and the ingress network.
    pub(crate) fn overlays(&self, sandboxes: &[&Sandbox]) -> Vec<&Network> {
        let interfaces = sandboxes.iter().flat_map(|sandbox| &sandbox.interfaces);
        let mut network_ids: BTreeSet<NetworkId> =
            interfaces.filter_map(|interface| interface.network).collect();
        network_ids.extend(self.ingress().map(|network| network.id));
        let networks = network_ids.iter().filter_map(|id| self.network(*id));
        let overlays = networks.filter(|network| network.spec.driver == NetworkDriver::Overlay);
        overlays.map(AsRef::as_ref).collect()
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

    /// MTU of an interface, at most `requested`. `network` is `None` on the outbound bridge.
    pub(crate) fn mtu(&self, network: Option<NetworkId>, requested: Option<u32>) -> u32 {
        match network.and_then(|id| self.inputs.network(id)) {
            Some(network) if network.spec.driver == NetworkDriver::Overlay => {
                let mtu = self.underlay.overlay_mtu(network.spec.encrypted, requested);
                // The paths of a mesh change, and all nodes need the same MTU on all of them.
                if self.inputs.endpoints.is_mesh() { mtu.min(MTU_MIN) } else { mtu }
            }
            Some(_) | None => requested.unwrap_or(u32::MAX).min(self.underlay.mtu),
        }
    }
}

/// The bridge of an overlay network.
pub(crate) fn bridge_of(network: &Network) -> LinkName {
    if network.spec.ingress { LinkName::ingress() } else { LinkName::overlay(network.id) }
}

/// The desired state without the bridges that `kept` has, and without their ports.
pub(crate) fn desired(context: NodeContext<'_>, kept: &KernelState) -> KernelState {
    let mut state = KernelState::default();
    let is_outdated = |network: &&Network| !kept.links.contains_key(&bridge_of(network));
    let outdated = context.overlays().into_iter().filter(is_outdated);
    for (network, remotes) in remote_endpoints(context, outdated) {
        add_overlay(context, network, remotes, &mut state);
    }
    add_host_sides(context, kept, &mut state);
    state.policy = port_policy(&state);
    state
}

/// The fast path for new containers, which are the only ones in `context`. Returns what they add to
/// the `known` state, or `None` if they need more than new ports, such as a bridge.
pub(crate) fn additions(context: NodeContext<'_>, known: &KernelState) -> Option<KernelState> {
    let mut added = KernelState::default();
    add_host_sides(context, &KernelState::default(), &mut added);
    added.policy = port_policy(&added);
    let is_known_bridge = |name: &LinkName, link: &Link| {
        link.kind == LinkKind::Bridge && known.links.contains_key(name)
    };
    added.links.retain(|name, link| !is_known_bridge(name, link));
    added.addresses.retain(|address| !known.addresses.contains(address));
    let is_new_port = |(name, link): (&LinkName, &Link)| {
        link.kind == LinkKind::Veth && !known.links.contains_key(name)
    };
    let new_macs: BTreeSet<Mac> = added.port_macs.iter().map(|(_, mac)| *mac).collect();
    let takes_over_address = added.neighbors.keys().any(|key| known.neighbors.contains_key(key))
        || known.port_macs.iter().any(|(_, mac)| new_macs.contains(mac));
    let only_adds =
        added.links.iter().all(is_new_port) && added.addresses.is_empty() && !takes_over_address;
    only_adds.then_some(added)
}

fn bridge_link(context: NodeContext<'_>, mtu: u32) -> Link {
    let mac = node_mac(context.index());
    Link { kind: LinkKind::Bridge, mac: Some(mac), mtu, is_up: true, port: None }
}

/// The address of a bridge as the gateway of a subnet; `None` if their families do not fit.
fn gateway_address(bridge: &LinkName, gateway: IpAddr, subnet: IpNet) -> Option<(LinkName, IpNet)> {
    Some((bridge.clone(), IpNet::new(gateway, subnet.prefix_len()).ok()?))
}

/// Adds the bridge of an overlay network, its tunnels and its remote endpoints.
fn add_overlay(
    context: NodeContext<'_>,
    network: &Network,
    mut remotes: Vec<RemoteEndpoint>,
    state: &mut KernelState,
) {
    let bridge = bridge_of(network);
    let mtu = context.mtu(Some(network.id), requested_mtu(network));
    state.links.insert(bridge.clone(), bridge_link(context, mtu));
    if network.spec.ingress {
        // The gateway address is the same on every node, because each node only answers its own
        // containers.
        for subnet in &network.subnets {
            state.addresses.extend(gateway_address(&bridge, subnet.gateway, subnet.subnet));
        }
    }
    // There are no tunnels before the managers have sent their settings.
    let Some(settings) = &context.inputs.endpoints.settings else { return };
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
    let possible_tunnels = tunnels_of(network);
    for remote in remotes {
        let device = if has_tap {
            LinkName::encrypted(remote.vni)
        } else {
            LinkName::vxlan(remote.vni, remote.node_address)
        };
        if !state.links.contains_key(&device) {
            continue; // The tunnel is not usable yet.
        }
        // A MAC address can appear twice while a task moves. The last entry wins.
        remove_remote_mac(&possible_tunnels, remote.mac, state);
        // The bridge sends the frames to the tunnel, and a VXLAN device on to the node.
        state.port_macs.insert((device.clone(), remote.mac));
        if !has_tap {
            state.tunnel_macs.insert((device, remote.mac), remote.node_address);
        }
        for address in remote.addresses {
            state.neighbors.insert((bridge.clone(), address), remote.mac);
        }
    }
}

/// Adds a VXLAN device for each subnet, whose VNI senders use, and for each address family over
/// which other nodes are reached. A subnet is omitted until the packet filter checks its VNI.
fn add_vxlan_devices(
    context: NodeContext<'_>,
    network: &Network,
    remotes: &[RemoteEndpoint],
    udp_port: u16,
    mtu: u32,
    state: &mut KernelState,
) {
    let sources: BTreeSet<IpAddr> = remotes.iter().map(|remote| remote.local_address).collect();
    let usable = network.subnets.iter().filter(|subnet| {
        if network.spec.encrypted {
            context.encryption.is_ready(subnet.vni)
        } else {
            context.guarded_vnis.contains(&subnet.vni)
        }
    });
    for subnet in usable {
        for &local in &sources {
            let kind = LinkKind::Vxlan { vni: subnet.vni, port: udp_port, local };
            let link = tunnel_link(kind, mtu, bridge_of(network));
            state.links.insert(LinkName::vxlan(subnet.vni, local), link);
        }
    }
}

/// Adds the TAP devices that the datapath process has created.
fn add_taps(context: NodeContext<'_>, network: &Network, mtu: u32, state: &mut KernelState) {
    for subnet in &network.subnets {
        if context.encryption.is_ready(subnet.vni) {
            let link = tunnel_link(LinkKind::Tap, mtu, bridge_of(network));
            state.links.insert(LinkName::encrypted(subnet.vni), link);
        }
    }
}

fn tunnel_link(kind: LinkKind, mtu: u32, bridge: LinkName) -> Link {
    Link { kind, mac: None, mtu, is_up: true, port: Some(BridgePort::tunnel(bridge)) }
}

/// The names that tunnels of a network can have.
fn tunnels_of(network: &Network) -> Vec<LinkName> {
    let vnis: BTreeSet<u32> = network.subnets.iter().map(|subnet| subnet.vni).collect();
    let names_of =
        |vni| [LinkName::vxlan_v4(vni), LinkName::vxlan_v6(vni), LinkName::encrypted(vni)];
    vnis.into_iter().flat_map(names_of).collect()
}

/// Removes a MAC address from behind these tunnels.
fn remove_remote_mac(tunnels: &[LinkName], mac: Mac, state: &mut KernelState) {
    for tunnel in tunnels {
        let key = (tunnel.clone(), mac);
        state.port_macs.remove(&key);
        state.tunnel_macs.remove(&key);
    }
}

/// Adds the host side of the containers' interfaces, unless `kept` has their bridge.
fn add_host_sides(context: NodeContext<'_>, kept: &KernelState, state: &mut KernelState) {
    let holders = context.inputs.rightful_holders();
    let interfaces = context
        .sandboxes
        .iter()
        .flat_map(|sandbox| sandbox.interfaces.iter().map(|interface| (sandbox.task, interface)));
    for (task, interface) in interfaces {
        let InterfaceKind::Bridge { bridge, port, is_isolated } = &interface.base else {
            continue;
        };
        if kept.links.contains_key(bridge) {
            continue;
        }
        let mtu = context.mtu(interface.network, interface.requested_mtu);
        // The bridge stays even if the managers have not sent its network, because the container
        // has an interface on it.
        state.links.entry(bridge.clone()).or_insert_with(|| bridge_link(context, mtu));
        let subnets = context.local_subnets.of_interface(interface.network);
        for subnet in subnets {
            state.addresses.extend(gateway_address(bridge, subnet.gateway, subnet.subnet));
        }
        let settings = BridgePort {
            // A container that calls its own published port gets its packets back on the same port.
            // That only happens on bridges on which the node has an address.
            is_hairpin: !subnets.is_empty(),
            is_isolated: *is_isolated,
            ..BridgePort::container(bridge.clone())
        };
        let link = Link { kind: LinkKind::Veth, mac: None, mtu, is_up: true, port: Some(settings) };
        state.links.insert(port.clone(), link);
        // A superseded container gets no entries, so the source guard drops all of its frames.
        let holder = interface.network.and_then(|id| holders.get(&(id, interface.mac)));
        if holder.is_some_and(|holder| holder.task != task) {
            continue;
        }
        // Any other container on this node takes precedence over a remote one with its MAC address.
        let network = interface.network.and_then(|id| context.inputs.network(id));
        if let Some(network) = network {
            remove_remote_mac(&tunnels_of(network), interface.mac, state);
        }
        state.port_macs.insert((port.clone(), interface.mac));
        for address in interface.all_addresses() {
            state.neighbors.insert((bridge.clone(), address.addr()), interface.mac);
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
