//! Messages for the kernel's WireGuard.

use netlink_packet_core::{NetlinkHeader, NetlinkMessage, NetlinkPayload};
use tunnel::{EncryptedNetwork, PeerNode};

use super::*;

fn generate_keys(count: usize) -> Vec<PrivateKey> {
    (0..count).map(|_| PrivateKey::generate()).collect()
}

/// The node at 192.0.2.0 plus its index.
fn node(index: u32, keys: &[PrivateKey]) -> PeerNode {
    PeerNode {
        index,
        address: Ipv4Addr::from(Ipv4Addr::new(192, 0, 2, 0).to_bits() + index).into(),
        port: tunnel::PORT,
        seen_address: None,
        is_relay: false,
        keys: keys.iter().map(PrivateKey::public).collect(),
    }
}

/// The tunnels of node 1. Only the existence of a network matters here, and not its settings.
fn tunnels(own_keys: &[PrivateKey], peers: Vec<PeerNode>) -> DesiredTunnels {
    DesiredTunnels {
        index: 1,
        keys: own_keys.to_vec(),
        peers,
        is_mesh: false,
        port: None,
        networks: vec![EncryptedNetwork {
            vni: 4097,
            device: String::new(),
            mtu: 1390,
            neighbors: vec![],
        }],
    }
}

/// Encodes a message and decodes it again. Fails if an attribute exceeds its length of 16 bits.
fn round_trip(attributes: &[WireguardAttribute]) -> Vec<WireguardAttribute> {
    let mut generic = GenlMessage::from_payload(WireguardMessage {
        cmd: WireguardCmd::SetDevice,
        attributes: attributes.to_vec(),
    });
    let any_family_id = 0x20;
    generic.set_resolved_family_id(any_family_id);
    let payload = NetlinkPayload::InnerMessage(generic);
    let mut message = NetlinkMessage::new(NetlinkHeader::default(), payload);
    message.finalize();
    let mut bytes = vec![0; message.buffer_len()];
    message.serialize(&mut bytes);
    let received = NetlinkMessage::<GenlMessage<WireguardMessage>>::deserialize(&bytes).unwrap();
    let NetlinkPayload::InnerMessage(decoded) = received.payload else {
        panic!("{received:?}");
    };
    decoded.payload.attributes
}

/// The settings of an empty device after these messages.
fn applied(messages: &[Vec<WireguardAttribute>]) -> Device {
    Device::of(messages.iter().flat_map(|attributes| round_trip(attributes)))
}

#[test]
fn only_the_preferred_key_of_a_node_has_its_tunnel_address() {
    let own_keys = generate_keys(2);
    let peer_keys = generate_keys(2);
    let desired = tunnels(&own_keys, vec![node(2, &peer_keys)]);
    let device = applied(&plan(&desired, &Device::default()));
    assert_eq!(device.key, Some(own_keys[0].public()));
    assert_eq!(device.port, tunnel::PORT);
    let endpoint = Some("192.0.2.2:51820".parse().unwrap());
    let tunnel_address = Some("240.0.0.2".parse().unwrap());
    assert_eq!(device.peers[&peer_keys[0].public()], Peer { endpoint, address: tunnel_address });
    assert_eq!(device.peers[&peer_keys[1].public()], Peer { endpoint, address: None });
    assert!(plan(&desired, &device).is_empty(), "there is nothing left to do");
}

#[test]
fn only_removed_nodes_lose_their_peers() {
    let own_keys = generate_keys(1);
    let keys_of_2 = generate_keys(2);
    let keys_of_3 = generate_keys(1);
    let keys_of_4 = generate_keys(1);
    let before = tunnels(&own_keys, vec![node(2, &keys_of_2), node(3, &keys_of_3)]);
    let device = applied(&plan(&before, &Device::default()));
    // Node 2 prefers its other key, node 3 is removed, node 4 is new.
    let swapped = [keys_of_2[1].clone(), keys_of_2[0].clone()];
    let after = tunnels(&own_keys, vec![node(2, &swapped), node(4, &keys_of_4)]);
    let changes = plan(&after, &device);
    let [change] = &changes[..] else {
        panic!("{} messages", changes.len());
    };
    let [WireguardAttribute::Peers(peers)] = &change[..] else {
        panic!("the key and the port are unchanged");
    };
    let is_removed = |peer: &&WireguardPeer| {
        peer.contains(&WireguardPeerAttribute::Flags(WireguardPeerFlags::RemoveMe))
    };
    let removed: Vec<_> = peers.iter().filter(is_removed).collect();
    assert_eq!(removed, [&remove_peer(&keys_of_3[0].public())]);
    assert_eq!(peers.len(), 4, "both keys of node 2, and those of nodes 3 and 4");
}

#[test]
fn new_private_key_replaces_all_peers() {
    let peer_keys = generate_keys(1);
    let before = tunnels(&generate_keys(1), vec![node(2, &peer_keys)]);
    let device = applied(&plan(&before, &Device::default()));
    let after = tunnels(&generate_keys(1), vec![node(2, &peer_keys)]);
    let changes = plan(&after, &device);
    let replace = WireguardAttribute::Flags(WireguardDeviceFlags::ReplacePeers);
    assert!(changes[0].contains(&replace));
    assert_eq!(applied(&changes).peers, device.peers);
}

#[test]
fn large_clusters_need_several_messages() {
    let own_keys = generate_keys(1);
    let key = |index: u32, number: u32| {
        let mut bytes = [0; 32];
        bytes[..4].copy_from_slice(&index.to_be_bytes());
        bytes[4..8].copy_from_slice(&number.to_be_bytes());
        PublicKey(bytes)
    };
    // The other nodes have the indices from 2 on, and two distinct keys each.
    let node_count = 1000;
    let nodes = (2..)
        .take(node_count)
        .map(|index| PeerNode { keys: vec![key(index, 1), key(index, 2)], ..node(index, &[]) });
    let desired = tunnels(&own_keys, nodes.collect());
    let changes = plan(&desired, &Device::default());
    assert!(changes.len() > 1);
    let device = applied(&changes);
    assert_eq!(device.peers.len(), 2 * node_count);
    assert_eq!(device.peers, desired_peers(&desired));
}
