//! Derives the desired kernel state from the endpoint table and the node's containers.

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

#[derive(Clone, Copy)]
pub(crate) struct DesiredInputs<'a> {
    pub(crate) view: &'a NetworkInputs,
    pub(crate) sandboxes: &'a [&'a Sandbox],
    pub(crate) local: &'a LocalSubnets,
    /// The physical network between the nodes, which limits the MTU.
    pub(crate) underlay: Underlay,
    pub(crate) encryption: &'a EncryptionState,
    /// VXLAN network identifiers for which the host firewall drops packets of unknown senders.
    pub(crate) guarded: &'a BTreeSet<u32>,
}

#[derive(Debug, Default)]
pub(crate) struct EncryptionState {
    pub(crate) wireguard: Wireguard,
    /// VXLAN network identifiers (VNIs) for which the packet filter blocks plaintext.
    pub(crate) vnis: BTreeSet<u32>,
    /// VNIs with a device: TAP, or VXLAN above the kernel's WireGuard device.
    pub(crate) devices: BTreeSet<u32>,
    /// Whether the kernel's WireGuard device exists.
    pub(crate) has_wireguard_device: bool,
}

impl EncryptionState {
    /// Whether a VNI may reach other nodes: its encryption works, and plaintext is blocked.
    fn is_ready(&self, vni: u32) -> bool {
        let is_encrypted = match self.wireguard {
            Wireguard::Kernel => self.has_wireguard_device,
            Wireguard::UserSpace => self.devices.contains(&vni),
        };
        is_encrypted && self.vnis.contains(&vni)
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

impl<'a> DesiredInputs<'a> {
    /// Index of this node, which determines its MAC address.
    pub(crate) fn index(&self) -> u32 {
        self.view.endpoints.settings.as_ref().map_or(0, |settings| settings.index)
    }

    pub(crate) fn overlays(&self) -> Vec<&'a Network> {
        self.view.overlays(self.sandboxes)
    }

    /// MTU of an interface on a network; `None` means the outbound bridge.
    pub(crate) fn mtu(&self, network: Option<NetworkId>, requested: Option<u32>) -> u32 {
        let known = network.and_then(|id| self.view.network(id));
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

pub(crate) fn desired(inputs: DesiredInputs<'_>) -> KernelState {
    let mut state = KernelState::default();
    let mac = node_mac(inputs.index());
    for network in inputs.overlays() {
        add_overlay(inputs, network, mac, &mut state);
    }
    for sandbox in inputs.sandboxes {
        add_host_sides(inputs, sandbox, mac, &mut state);
    }
    state.policy = port_policy(&state);
    state
}

/// Returns what the containers of `inputs` add to `known`, the state for all other containers.
/// `None` if they need more than new ports, such as a bridge or the address of another endpoint.
pub(crate) fn additions(inputs: DesiredInputs<'_>, known: &KernelState) -> Option<KernelState> {
    let mut added = KernelState::default();
    for sandbox in inputs.sandboxes {
        add_host_sides(inputs, sandbox, node_mac(inputs.index()), &mut added);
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

fn bridge(mac: Mac, mtu: u32) -> Link {
    Link { kind: LinkKind::Bridge, mac: Some(mac), mtu, is_up: true, port: None }
}

/// Adds the bridge of an overlay network, its tunnels and its remote endpoints.
fn add_overlay(inputs: DesiredInputs<'_>, network: &Network, mac: Mac, state: &mut KernelState) {
    let name = bridge_of(network);
    let mtu = inputs.mtu(Some(network.id), requested_mtu(network));
    state.links.insert(name.clone(), bridge(mac, mtu));
    if network.spec.ingress {
        // The gateway address is the same on every node, because each node only answers its own
        // containers.
        for subnet in &network.subnets {
            if let Ok(address) = ipnet::IpNet::new(subnet.gateway, subnet.subnet.prefix_len()) {
                state.addresses.insert((name.clone(), address));
            }
        }
    }
    let Some(settings) = &inputs.view.endpoints.settings else {
        return;
    };
    let mut remotes = remote_endpoints(inputs, network);
    let has_tap = network.spec.encrypted && inputs.encryption.wireguard == Wireguard::UserSpace;
    if has_tap {
        // Such a network never has a VXLAN device, not even before its TAP device exists.
        add_taps(inputs, network, mtu, state);
    } else {
        let mut port = settings.data_path_port;
        if network.spec.encrypted {
            // VXLAN runs inside of the WireGuard tunnel, between the addresses of that device.
            port = tunnel::VXLAN_PORT;
            for remote in &mut remotes {
                remote.local = tunnel::tunnel_address(inputs.index()).into();
                remote.node = tunnel::tunnel_address(remote.peer).into();
            }
        }
        add_vxlan_devices(inputs, network, &remotes, port, mtu, state);
    }
    let tunnels = tunnels_of(network);
    for remote in remotes {
        let tunnel = if has_tap {
            LinkName::encrypted(remote.vni)
        } else {
            LinkName::tunnel(remote.vni, remote.node.is_ipv6())
        };
        if !state.links.contains_key(&tunnel) {
            continue;
        }
        // A MAC address has one location: the last entry wins, as for neighbor entries.
        remove_remote_mac(&tunnels, remote.mac, state);
        state.port_macs.insert((tunnel.clone(), remote.mac));
        if !has_tap {
            state.tunnel_macs.insert((tunnel, remote.mac), remote.node);
        }
        for address in remote.addresses {
            state.neighbors.insert((name.clone(), address), remote.mac);
        }
    }
}

/// Adds a VXLAN device for each subnet and address family, because senders use the VNI of the
/// destination. A subnet is omitted until the packet filter checks the packets of its VNI.
fn add_vxlan_devices(
    inputs: DesiredInputs<'_>,
    network: &Network,
    remotes: &[RemoteEndpoint],
    port: u16,
    mtu: u32,
    state: &mut KernelState,
) {
    let locals: BTreeSet<IpAddr> = remotes.iter().map(|remote| remote.local).collect();
    let subnets = network.subnets.iter();
    let guarded = subnets.filter(|subnet| {
        if network.spec.encrypted {
            inputs.encryption.is_ready(subnet.vni)
        } else {
            inputs.guarded.contains(&subnet.vni)
        }
    });
    for (subnet, local) in guarded.flat_map(|subnet| locals.iter().map(move |ip| (subnet, ip))) {
        let kind = LinkKind::Vxlan { vni: subnet.vni, port, local: *local };
        state.links.insert(
            LinkName::tunnel(subnet.vni, local.is_ipv6()),
            tunnel(kind, mtu, bridge_of(network)),
        );
    }
}

/// Adds the TAP devices that the datapath process has created.
fn add_taps(inputs: DesiredInputs<'_>, network: &Network, mtu: u32, state: &mut KernelState) {
    for subnet in &network.subnets {
        if inputs.encryption.is_ready(subnet.vni) {
            state.links.insert(
                LinkName::encrypted(subnet.vni),
                tunnel(LinkKind::Tap, mtu, bridge_of(network)),
            );
        }
    }
}

fn tunnel(kind: LinkKind, mtu: u32, bridge: LinkName) -> Link {
    Link { kind, mac: None, mtu, is_up: true, port: Some(BridgePort::tunnel(bridge)) }
}

/// The names that tunnels of a network can have.
fn tunnels_of(network: &Network) -> Vec<LinkName> {
    let vnis: BTreeSet<u32> = network.subnets.iter().map(|subnet| subnet.vni).collect();
    let names_of_vni = |vni| {
        let [ipv4, ipv6] = [false, true].map(|ipv6| LinkName::tunnel(vni, ipv6));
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
fn add_host_sides(inputs: DesiredInputs<'_>, sandbox: &Sandbox, mac: Mac, state: &mut KernelState) {
    for interface in &sandbox.interfaces {
        let InterfaceKind::Bridge { bridge: name, port, is_isolated } = &interface.base else {
            continue;
        };
        let mtu = inputs.mtu(interface.network, interface.requested_mtu);
        // The bridge stays even if the managers have not sent its network, because the container
        // has an interface on it.
        state.links.entry(name.clone()).or_insert_with(|| bridge(mac, mtu));
        let subnets = match interface.network {
            None => inputs.local.outbound(),
            Some(network) => inputs.local.of(network),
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
                    reflects: !subnets.is_empty(),
                    is_isolated: *is_isolated,
                    ..BridgePort::container(name.clone())
                }),
            },
        );
        // A container on this node takes precedence over a remote endpoint with its MAC address.
        let network = interface.network.and_then(|id| inputs.view.network(id));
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
