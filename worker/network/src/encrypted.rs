//! Desired tunnels of encrypted networks.

use std::collections::{BTreeMap, BTreeSet};

use nft::plaintext_guard::{EncryptedNetworks, TunnelDevice, TunnelSender};
use tunnel::{
    DesiredTunnels, EncryptedNetwork, NeighborEntry, PeerNode, PublicKey, tunnel_address,
};
use types::network::{Network, NetworkDriver, node_mac};

use crate::desired::DesiredInputs;
use crate::host_policy::data_path_port;
use crate::inputs::NetworkInputs;
use crate::mtu::path;
use crate::remote_endpoints::remote_endpoints;
use crate::sandbox::requested_mtu;
use crate::state::LinkName;
use crate::wireguard::{DEVICE, Wireguard};

/// VXLAN network identifiers (VNIs) of all known encrypted networks. Their packets must never leave
/// in plaintext, even if this node has no endpoint on them.
pub(crate) fn encrypted_vnis(view: &NetworkInputs) -> BTreeSet<u32> {
    let networks = view.endpoints.networks.values();
    networks
        .filter(|network| network.spec.encrypted && network.spec.driver == NetworkDriver::Overlay)
        .flat_map(|network| &network.subnets)
        .map(|subnet| subnet.vni)
        .collect()
}

/// Returns the networks whose plaintext the packet filter must block.
pub(crate) fn encrypted_networks(inputs: DesiredInputs<'_>) -> EncryptedNetworks {
    let mut networks = encrypted_vnis(inputs.view);
    // Includes removed networks until their last link is gone.
    networks.extend(&inputs.encryption.devices);
    let (port, device) = match inputs.encryption.wireguard {
        Wireguard::UserSpace => (data_path_port(inputs.view), None),
        Wireguard::Kernel => {
            let device =
                TunnelDevice { interface: DEVICE.to_owned(), senders: tunnel_senders(inputs) };
            (tunnel::VXLAN_PORT, Some(device))
        }
    };
    EncryptedNetworks { networks, port, device }
}

/// Returns the desired tunnels without the node's keys. Excludes networks whose plaintext the
/// packet filter does not block yet.
pub(crate) fn tunnel_desired(inputs: DesiredInputs<'_>) -> DesiredTunnels {
    let mut networks = Vec::new();
    let mut peers = BTreeSet::new();
    let encrypted = inputs.overlays().into_iter().filter(|network| network.spec.encrypted);
    for network in encrypted {
        let mtu = inputs.mtu(Some(network.id), requested_mtu(network));
        let neighbors = neighbors(inputs, network);
        peers.extend(neighbors.iter().filter_map(|neighbor| neighbor.peer));
        // An address belongs to one of several subnets, but its owner sends to all of them.
        let vnis: BTreeSet<u32> = network.subnets.iter().map(|subnet| subnet.vni).collect();
        networks.extend(vnis.intersection(&inputs.encryption.vnis).map(|vni| EncryptedNetwork {
            vni: *vni,
            device: LinkName::encrypted(*vni).to_string(),
            mtu,
            neighbors: neighbors.clone(),
        }));
    }
    networks.sort_by_key(|network| network.vni);
    DesiredTunnels {
        index: inputs.index(),
        keys: Vec::new(),
        peers: peer_nodes(inputs.view, &peers),
        networks,
    }
}

/// Returns the tunnel address and MAC address of each endpoint on another node, by VNI.
pub(crate) fn tunnel_senders(inputs: DesiredInputs<'_>) -> BTreeMap<u32, BTreeSet<TunnelSender>> {
    let mut senders = BTreeMap::new();
    let overlays = inputs.overlays().into_iter();
    for network in overlays.filter(|network| network.spec.encrypted) {
        let remotes = remote_endpoints(inputs, network);
        let remotes: BTreeSet<_> =
            remotes.iter().map(|remote| (tunnel_address(remote.peer), remote.mac)).collect();
        // An endpoint sends to all subnets of its network, not only to its own.
        let subnets = network.subnets.iter();
        senders.extend(subnets.map(|subnet| (subnet.vni, remotes.clone())));
    }
    senders
}

/// Returns one entry for each MAC address of a network. If several endpoints have the address, a
/// container on this node wins, and otherwise the last of [`remote_endpoints`].
fn neighbors(inputs: DesiredInputs<'_>, network: &Network) -> Vec<NeighborEntry> {
    let mut neighbors = BTreeMap::new();
    for remote in remote_endpoints(inputs, network) {
        neighbors.insert(
            remote.mac,
            NeighborEntry { mac: remote.mac, addresses: remote.addresses, peer: Some(remote.peer) },
        );
    }
    let interfaces = inputs.sandboxes.iter().flat_map(|sandbox| &sandbox.interfaces);
    for interface in interfaces.filter(|interface| interface.network == Some(network.id)) {
        neighbors.insert(
            interface.mac,
            NeighborEntry {
                mac: interface.mac,
                addresses: interface.addresses.iter().map(|address| address.addr()).collect(),
                peer: None,
            },
        );
    }
    if network.spec.ingress {
        let mac = node_mac(inputs.index());
        neighbors.insert(mac, NeighborEntry { mac, addresses: Vec::new(), peer: None });
    }
    neighbors.into_values().collect()
}

fn peer_nodes(view: &NetworkInputs, indices: &BTreeSet<u32>) -> Vec<PeerNode> {
    let peers = view
        .endpoints
        .peers
        .values()
        .filter(|peer| peer.node != view.node && indices.contains(&peer.index));
    peers
        .filter_map(|peer| {
            let (_, address) = path(&view.data_path, &peer.data_path)?;
            Some(PeerNode {
                index: peer.index,
                address,
                port: tunnel::PORT,
                keys: peer.wireguard_keys.iter().map(|key| PublicKey(*key)).collect(),
            })
        })
        .collect()
}
