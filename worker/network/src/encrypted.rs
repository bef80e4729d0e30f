//! Desired WireGuard tunnels of encrypted networks, and the rules that block their plaintext.

use std::collections::{BTreeMap, BTreeSet};

use nft::plaintext_guard::{EncryptedNetworks, TunnelDevice, TunnelSender};
use tunnel::{
    DesiredTunnels, EncryptedNetwork, NeighborEntry, PeerNode, PublicKey, tunnel_address,
};
use types::network::{Network, NetworkDriver, node_mac};

use crate::desired::NodeContext;
use crate::host_policy::data_path_port;
use crate::inputs::NetworkInputs;
use crate::mtu::path;
use crate::remote_endpoints::remote_endpoints;
use crate::sandbox::requested_mtu;
use crate::state::LinkName;
use crate::wireguard::{DEVICE, Wireguard};

/// VXLAN network identifiers (VNIs) of all known encrypted networks. Their packets must never leave
/// in plaintext, even if this node has no endpoint on them.
pub(crate) fn encrypted_vnis(inputs: &NetworkInputs) -> BTreeSet<u32> {
    let networks = inputs.endpoints.networks.values();
    networks
        .filter(|network| network.spec.encrypted && network.spec.driver == NetworkDriver::Overlay)
        .flat_map(|network| &network.subnets)
        .map(|subnet| subnet.vni)
        .collect()
}

/// Returns the networks whose plaintext the packet filter must block.
pub(crate) fn encrypted_networks(context: NodeContext<'_>) -> EncryptedNetworks {
    let mut vnis = encrypted_vnis(context.inputs);
    // Includes the VNIs of removed networks until their last device is gone.
    vnis.extend(&context.encryption.vnis_with_device);
    let (port, device) = match context.encryption.wireguard {
        Wireguard::UserSpace => (data_path_port(context.inputs), None),
        Wireguard::Kernel => {
            let device =
                TunnelDevice { interface: DEVICE.to_owned(), senders: tunnel_senders(context) };
            (tunnel::VXLAN_PORT, Some(device))
        }
    };
    EncryptedNetworks { networks: vnis, port, device }
}

/// Returns the desired tunnels without the node's keys. Excludes networks whose plaintext the
/// packet filter does not block yet.
pub(crate) fn desired_tunnels(context: NodeContext<'_>) -> DesiredTunnels {
    let mut networks = Vec::new();
    let mut peer_indices = BTreeSet::new();
    let encrypted = context.overlays().into_iter().filter(|network| network.spec.encrypted);
    for network in encrypted {
        let mtu = context.mtu(Some(network.id), requested_mtu(network));
        let neighbors = neighbors(context, network);
        peer_indices.extend(neighbors.iter().filter_map(|neighbor| neighbor.peer));
        // Each subnet gets all neighbors, because an endpoint also sends to the other subnets.
        let vnis: BTreeSet<u32> = network.subnets.iter().map(|subnet| subnet.vni).collect();
        let blocked = vnis.intersection(&context.encryption.blocked_vnis);
        networks.extend(blocked.map(|vni| EncryptedNetwork {
            vni: *vni,
            device: LinkName::encrypted(*vni).to_string(),
            mtu,
            neighbors: neighbors.clone(),
        }));
    }
    networks.sort_by_key(|network| network.vni);
    DesiredTunnels {
        index: context.index(),
        keys: Vec::new(),
        peers: peer_nodes(context.inputs, &peer_indices),
        networks,
    }
}

/// Returns the tunnel address and MAC address of each endpoint on another node, by VNI.
pub(crate) fn tunnel_senders(context: NodeContext<'_>) -> BTreeMap<u32, BTreeSet<TunnelSender>> {
    let mut senders = BTreeMap::new();
    let overlays = context.overlays().into_iter();
    for network in overlays.filter(|network| network.spec.encrypted) {
        let remotes = remote_endpoints(context, network);
        let remotes: BTreeSet<_> =
            remotes.iter().map(|remote| (tunnel_address(remote.node_index), remote.mac)).collect();
        // An endpoint sends to all subnets of its network, not only to its own.
        let subnets = network.subnets.iter();
        senders.extend(subnets.map(|subnet| (subnet.vni, remotes.clone())));
    }
    senders
}

/// Returns one entry for each MAC address of a network. If several endpoints have the address, a
/// container on this node wins, and otherwise the last of [`remote_endpoints`].
fn neighbors(context: NodeContext<'_>, network: &Network) -> Vec<NeighborEntry> {
    let mut neighbors = BTreeMap::new();
    for remote in remote_endpoints(context, network) {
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
    if network.spec.ingress {
        let mac = node_mac(context.index());
        neighbors.insert(mac, NeighborEntry { mac, addresses: Vec::new(), peer: None });
    }
    neighbors.into_values().collect()
}

/// The other nodes with these indices, if they share an address family with this node.
fn peer_nodes(inputs: &NetworkInputs, indices: &BTreeSet<u32>) -> Vec<PeerNode> {
    let peers = inputs.endpoints.peers.values();
    peers
        .filter(|peer| peer.node != inputs.node && indices.contains(&peer.index))
        .filter_map(|peer| {
            let (_, address) = path(&inputs.data_path, &peer.data_path)?;
            Some(PeerNode {
                index: peer.index,
                address,
                port: tunnel::PORT,
                keys: peer.wireguard_keys.iter().map(|key| PublicKey(*key)).collect(),
            })
        })
        .collect()
}
