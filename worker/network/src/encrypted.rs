//! Desired WireGuard tunnels of encrypted networks, and the rules that block their plaintext. The
//! index of a node is a number from the managers, which determines its tunnel and MAC addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use nft::plaintext_guard::{EncryptedNetworks, TunnelDevice, TunnelSender};
use tunnel::{
    DesiredTunnels, EncryptedNetwork, NeighborEntry, PeerNode, PublicKey, tunnel_address,
};
use types::network::{Network, NetworkDriver, node_mac};

use crate::desired::NodeContext;
use crate::host_policy::data_path_port;
use crate::inputs::NetworkInputs;
use crate::mtu::path;
use crate::remote_endpoints::{RemoteEndpoint, remote_endpoints};
use crate::sandbox::requested_mtu;
use crate::state::{LinkName, WIREGUARD_DEVICE};
use crate::wireguard::Wireguard;

/// VXLAN network identifiers (VNIs) of all known encrypted networks. Their packets must never leave
/// in plaintext, even if this node has no endpoint on them.
pub(crate) fn encrypted_vnis(inputs: &NetworkInputs) -> BTreeSet<u32> {
    let is_encrypted = |network: &&Arc<Network>| {
        network.spec.encrypted && network.spec.driver == NetworkDriver::Overlay
    };
    let encrypted = inputs.endpoints.networks.values().filter(is_encrypted);
    encrypted.flat_map(|network| &network.subnets).map(|subnet| subnet.vni).collect()
}

/// Returns the input of the rules that block plaintext. The kernel's WireGuard carries VXLAN
/// packets on its own port and device; in user space, no VXLAN packet may leave at all.
pub(crate) fn encrypted_networks(context: NodeContext<'_>) -> EncryptedNetworks {
    let mut vnis = encrypted_vnis(context.inputs);
    // Includes the VNIs of removed networks until their last device is gone.
    vnis.extend(&context.encryption.vnis_with_device);
    let (port, device) = match context.encryption.wireguard {
        Wireguard::UserSpace => (data_path_port(context.inputs), None),
        Wireguard::Kernel => {
            let senders = tunnel_senders(context);
            let device = TunnelDevice { interface: WIREGUARD_DEVICE.to_owned(), senders };
            (tunnel::VXLAN_PORT, Some(device))
        }
    };
    EncryptedNetworks { networks: vnis, port, device }
}

/// Returns the desired tunnels without the node's keys, which the owner of the handle adds.
/// Excludes networks whose plaintext the packet filter does not block yet.
pub(crate) fn desired_tunnels(context: NodeContext<'_>) -> DesiredTunnels {
    let mut networks = Vec::new();
    let mut peer_indices = BTreeSet::new();
    for (network, remotes) in with_remote_endpoints(context) {
        let mtu = context.mtu(Some(network.id), requested_mtu(network));
        let neighbors = neighbor_entries(context, network, remotes);
        peer_indices.extend(neighbors.iter().filter_map(|neighbor| neighbor.peer));
        // Each subnet gets all neighbors, because an endpoint also sends to the other subnets.
        let vnis: BTreeSet<u32> = network.subnets.iter().map(|subnet| subnet.vni).collect();
        let protected = vnis.intersection(&context.encryption.blocked_vnis);
        networks.extend(protected.map(|vni| EncryptedNetwork {
            vni: *vni,
            device: LinkName::encrypted(*vni).to_string(),
            mtu,
            neighbors: neighbors.clone(),
        }));
    }
    networks.sort_by_key(|network| network.vni);
    let peers = &context.inputs.endpoints.peers;
    // A node without peers needs no process for its mesh.
    let is_mesh = context.inputs.endpoints.is_mesh() && context.index() != 0 && !peers.is_empty();
    if is_mesh {
        peer_indices.extend(peers.values().map(|peer| peer.index).filter(|index| *index != 0));
    }
    DesiredTunnels {
        index: context.index(),
        keys: Vec::new(),
        peers: peer_nodes(context.inputs, &peer_indices),
        networks,
        is_mesh,
        port: context.inputs.endpoints.settings.as_ref().and_then(|given| given.wireguard_port),
    }
}

/// Returns the tunnel address and MAC address of each endpoint on another node, by VNI.
pub(crate) fn tunnel_senders(context: NodeContext<'_>) -> BTreeMap<u32, BTreeSet<TunnelSender>> {
    let mut senders = BTreeMap::new();
    for (network, remotes) in with_remote_endpoints(context) {
        let network_senders: BTreeSet<_> =
            remotes.iter().map(|remote| (tunnel_address(remote.node_index), remote.mac)).collect();
        // An endpoint sends to all subnets of its network, not only to its own.
        senders.extend(network.subnets.iter().map(|subnet| (subnet.vni, network_senders.clone())));
    }
    senders
}

/// The encrypted networks of this node, with their endpoints on other nodes.
fn with_remote_endpoints(context: NodeContext<'_>) -> Vec<(&Network, Vec<RemoteEndpoint>)> {
    let overlays = context.overlays().into_iter();
    remote_endpoints(context, overlays.filter(|network| network.spec.encrypted))
}

/// Returns one entry for each MAC address of a network; `peer` is `None` on this node. If several
/// endpoints have the address, a local one wins, and otherwise the last of `remotes`.
fn neighbor_entries(
    context: NodeContext<'_>,
    network: &Network,
    remotes: Vec<RemoteEndpoint>,
) -> Vec<NeighborEntry> {
    let mut neighbors = BTreeMap::new();
    for remote in remotes {
        let mac = remote.mac;
        let peer = Some(remote.node_index);
        neighbors.insert(mac, NeighborEntry { mac, addresses: remote.addresses, peer });
    }
    let interfaces = context.sandboxes.iter().flat_map(|sandbox| &sandbox.interfaces);
    for interface in interfaces.filter(|interface| interface.network == Some(network.id)) {
        let mac = interface.mac;
        let addresses = interface.addresses.iter().map(|address| address.addr()).collect();
        neighbors.insert(mac, NeighborEntry { mac, addresses, peer: None });
    }
    // On the ingress network, the node itself sends and receives frames.
    if network.spec.ingress {
        let mac = node_mac(context.index());
        neighbors.insert(mac, NeighborEntry { mac, addresses: Vec::new(), peer: None });
    }
    neighbors.into_values().collect()
}

/// The other nodes with these indices, if they share an address family or a mesh with this node.
fn peer_nodes(inputs: &NetworkInputs, indices: &BTreeSet<u32>) -> Vec<PeerNode> {
    let peers = inputs.endpoints.peers.values();
    peers
        .filter(|peer| peer.node != inputs.node && indices.contains(&peer.index))
        .filter_map(|peer| {
            let own_and_remote = path(&inputs.data_path, &peer.data_path);
            let address = own_and_remote.map(|(_, remote)| remote).or(peer.seen_address)?;
            Some(PeerNode {
                index: peer.index,
                address,
                port: inputs.endpoints.wireguard_port(),
                keys: peer.wireguard_keys.iter().map(|key| PublicKey(*key)).collect(),
                seen_address: peer.seen_address,
                is_relay: peer.is_relay,
            })
        })
        .collect()
}
