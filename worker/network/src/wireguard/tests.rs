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
        address: Ipv4Addr::from(0xc000_0200 + index).into(),
        port: tunnel::PORT,
        keys: keys.iter().map(PrivateKey::public).collect(),
    }
}

fn desired(own_keys: &[PrivateKey], peers: Vec<PeerNode>) -> DesiredTunnels {
    DesiredTunnels {
        index: 1,
        keys: own_keys.to_vec(),
        peers,
        networks: vec![EncryptedNetwork {
            vni: 4097,
            device: String::new(),
            mtu: 1390,
            neighbors: vec![],
        }],
    }
}

/// Encodes a message and decodes it again. Fails if a length does not fit into an attribute.
fn round_trip(attributes: &[WireguardAttribute]) -> Vec<WireguardAttribute> {
    let mut message = GenlMessage::from_payload(WireguardMessage {
        cmd: WireguardCmd::SetDevice,
        attributes: attributes.to_vec(),
    });
    let any_family_id = 0x20;
    message.set_resolved_family_id(any_family_id);
    let payload = NetlinkPayload::InnerMessage(message);
    let mut message = NetlinkMessage::new(NetlinkHeader::default(), payload);
    message.finalize();
    let mut bytes = vec![0; message.buffer_len()];
    message.serialize(&mut bytes);
    let received = NetlinkMessage::<GenlMessage<WireguardMessage>>::deserialize(&bytes).unwrap();
    let NetlinkPayload::InnerMessage(message) = received.payload else {
        panic!("{received:?}");
    };
    message.payload.attributes
}

/// The settings of an empty device after these changes.
fn applied(changes: &[Vec<WireguardAttribute>]) -> Device {
    Device::of(changes.iter().flat_map(|change| round_trip(change)))
}

#[test]
fn only_the_preferred_key_of_a_node_has_its_address() {
    let own_keys = generate_keys(2);
    let peer_keys = generate_keys(2);
    let desired = desired(&own_keys, vec![node(2, &peer_keys)]);
    let device = applied(&plan(&desired, &Device::default()));
    assert_eq!((device.key, device.port), (Some(own_keys[0].public()), 51820));
    let endpoint = Some("192.0.2.2:51820".parse().unwrap());
    for (key, address) in [(0, Some("240.0.0.2")), (1, None)] {
        let address = address.map(|address| address.parse().unwrap());
        let peer = &device.peers[&peer_keys[key].public()];
        assert_eq!(*peer, Peer { endpoint, address });
    }
    assert_eq!(plan(&desired, &device), [[]; 0], "there is nothing left to do");
}

#[test]
fn changes_keep_the_sessions_of_other_peers() {
    let own_keys = generate_keys(1);
    let keys_of_2 = generate_keys(2);
    let keys_of_3 = generate_keys(1);
    let keys_of_4 = generate_keys(1);
    let before = desired(&own_keys, vec![node(2, &keys_of_2), node(3, &keys_of_3)]);
    let device = applied(&plan(&before, &Device::default()));
    // Node 2 prefers its other key, node 3 is removed, node 4 is new.
    let swapped = [keys_of_2[1].clone(), keys_of_2[0].clone()];
    let after = desired(&own_keys, vec![node(2, &swapped), node(4, &keys_of_4)]);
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
    let before = desired(&generate_keys(1), vec![node(2, &peer_keys)]);
    let device = applied(&plan(&before, &Device::default()));
    let after = desired(&generate_keys(1), vec![node(2, &peer_keys)]);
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
        bytes[..8].copy_from_slice(&(u64::from(index) << 32 | u64::from(number)).to_be_bytes());
        PublicKey(bytes)
    };
    // A thousand other nodes with two distinct keys each.
    let nodes = (2..1002)
        .map(|index| PeerNode { keys: vec![key(index, 1), key(index, 2)], ..node(index, &[]) });
    let desired = desired(&own_keys, nodes.collect());
    let changes = plan(&desired, &Device::default());
    assert!(changes.len() > 1);
    let device = applied(&changes);
    assert_eq!(device.peers.len(), 2000);
    assert_eq!(device.peers, desired_peers(&desired));
}
