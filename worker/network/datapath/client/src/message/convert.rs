//! Conversions between messages and domain types.

use types::NodeId;

use super::field::{Field, Malformed, convert_messages, decode};
use super::{
    Gossip, LIVENESS_DOWN, LIVENESS_UNKNOWN, LIVENESS_UP, NeighborEntry, Network, Peer, Peers,
    Sandbox, Set, Status, Task, Tunnel, TunnelNetwork, TunnelPeer,
};
use crate::{
    Forwarding, GossipView, Liveness, NetworkRecords, PeerStates, RecordSet, SandboxId,
    SandboxView, TaskRecord,
};

// Each line is `domain type = message { common fields; fields that only the message has }`.
convert_messages! {
    RecordSet = Set { owner, version, names, virtual_ips, tasks; fingerprint }
    TaskRecord = Task { names, addresses, node, is_serving }
    GossipView = Gossip { node, listen, advertise, peers, keys }
    crate::Peer = Peer { node, address; liveness }
    tunnel::DesiredTunnels = Tunnel { index, keys, peers, networks, is_mesh, port }
    tunnel::PeerNode = TunnelPeer { index, address, port, keys, seen_address, is_relay }
    tunnel::EncryptedNetwork = TunnelNetwork { vni, device, mtu, neighbors }
    tunnel::NeighborEntry = NeighborEntry { mac, addresses, peer }
}

impl Gossip {
    pub fn parse(self) -> Result<GossipView, Malformed> {
        decode("gossip", self)
    }
}

impl Tunnel {
    pub fn parse(self) -> Result<tunnel::DesiredTunnels, Malformed> {
        decode("tunnel", self)
    }
}

impl Sandbox {
    /// Creates the message for a sandbox.
    #[must_use]
    pub fn new(id: &SandboxId, view: &SandboxView) -> Self {
        let SandboxView { networks, forwarding, dns_port } = view;
        Self {
            id: id.encode(),
            networks: networks.encode(),
            servers: forwarding.servers.encode(),
            queries_from_sandbox: forwarding.origin.encode(),
            keeps_single_labels: forwarding.keeps_single_labels,
            dns_port: dns_port.encode(),
        }
    }

    pub fn parse(self) -> Result<(SandboxId, SandboxView), Malformed> {
        let view = SandboxView {
            networks: decode("networks", self.networks)?,
            forwarding: Forwarding {
                servers: decode("servers", self.servers)?,
                // In the message, a boolean selects the namespace from which queries are sent.
                origin: Field::decode(self.queries_from_sandbox)?,
                keeps_single_labels: self.keeps_single_labels,
            },
            dns_port: decode("dns_port", self.dns_port)?,
        };
        Ok((decode("sandbox", self.id)?, view))
    }
}

impl RecordSet {
    /// Fingerprint that changes with the content. Equal in all processes.
    pub fn fingerprint(&self) -> u64 {
        use prost::Message as _;
        // FNV-1a of the encoded set.
        let bytes = Set::from(self).encode_to_vec();
        bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
            (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
        })
    }
}

impl Network {
    /// Converts the added and changed records. The caller must handle `removed` and `retain`.
    pub fn parse(self) -> Result<NetworkRecords, Malformed> {
        Ok(NetworkRecords {
            network: decode("network", self.id)?,
            name: self.name,
            sets: decode("sets", self.sets)?,
        })
    }
}

impl From<&PeerStates> for Peers {
    fn from(states: &PeerStates) -> Self {
        let peer = |(node, liveness): (&NodeId, &Liveness)| Peer {
            node: node.to_string(),
            address: String::new(),
            liveness: match liveness {
                Liveness::Unknown => LIVENESS_UNKNOWN,
                Liveness::Up => LIVENESS_UP,
                Liveness::Down => LIVENESS_DOWN,
            },
        };
        Self { peers: states.iter().map(peer).collect() }
    }
}

impl Peers {
    pub fn parse(self) -> Result<PeerStates, Malformed> {
        let peer = |peer: Peer| {
            let liveness = match peer.liveness {
                LIVENESS_UP => Liveness::Up,
                LIVENESS_DOWN => Liveness::Down,
                // This includes values that only newer releases know.
                _ => Liveness::Unknown,
            };
            Ok((decode("peer", peer.node)?, liveness))
        };
        self.peers.into_iter().map(peer).collect()
    }
}

impl Status {
    pub fn parse(self) -> Result<crate::Status, Malformed> {
        let network = |network: Network| {
            let sets = network.sets.into_iter().map(|set| (set.owner, set.fingerprint));
            Ok((decode("network", network.id)?, sets.collect()))
        };
        let peers = self.peers.map(Peers::parse).transpose()?;
        Ok(crate::Status {
            sandboxes: decode("sandboxes", self.sandboxes)?,
            networks: self.networks.into_iter().map(network).collect::<Result<_, _>>()?,
            peers: peers.unwrap_or_default(),
            answered: self.answered,
            forwarded: self.forwarded,
            failed: self.failed,
            tunnel: self.tunnel,
        })
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    fn desired() -> tunnel::DesiredTunnels {
        tunnel::DesiredTunnels {
            index: 3,
            keys: vec![tunnel::PrivateKey::generate(), tunnel::PrivateKey::generate()],
            peers: vec![tunnel::PeerNode {
                index: 4,
                address: "fd00::4".parse().unwrap(),
                port: tunnel::PORT,
                seen_address: Some("192.0.2.4".parse().unwrap()),
                is_relay: true,
                keys: vec![tunnel::PrivateKey::generate().public()],
            }],
            is_mesh: true,
            port: Some(51_821),
            networks: vec![tunnel::EncryptedNetwork {
                vni: 4097,
                device: "sw-t4097".to_owned(),
                mtu: 1390,
                neighbors: [None, Some(4)]
                    .map(|peer| tunnel::NeighborEntry {
                        mac: [2, 0x42, 10, 0, 0, 5],
                        addresses: vec!["10.0.0.5".parse().unwrap(), "fd00::5".parse().unwrap()],
                        peer,
                    })
                    .to_vec(),
            }],
        }
    }

    #[test]
    fn records_keep_their_bytes() {
        let set = RecordSet {
            owner: "o".to_owned(),
            version: 7,
            names: vec!["n".to_owned()],
            virtual_ips: vec![[10, 0, 0, 2].into()],
            tasks: vec![TaskRecord {
                names: vec!["t".to_owned()],
                addresses: vec![[10, 0, 0, 3].into()],
                node: None,
                is_serving: true,
            }],
        };
        // Fingerprints hash these bytes, so the encoding must be the same in every release.
        let bytes = b"\x0a\x01o\x10\x07\x1a\x01n\x22\x04\x0a\0\0\x02\
            \x2a\x0b\x0a\x01t\x12\x04\x0a\0\0\x03\x20\x01";
        assert_eq!(Set::from(&set).encode_to_vec(), bytes);
        assert_eq!(decode("set", Set::decode(&bytes[..]).unwrap()), Ok(set));
    }

    #[test]
    fn tunnel_configuration_roundtrips() {
        let desired = desired();
        assert_eq!(Tunnel::from(&desired).parse().unwrap(), desired);
    }

    #[test]
    fn invalid_lengths_are_rejected_without_showing_keys() {
        let good = Tunnel::from(&desired());
        // The key consists of bytes with the value 77, which must not appear in any text.
        let mut short = good.clone();
        short.keys[1] = vec![77; 31];
        let error = short.clone().parse().unwrap_err().to_string();
        assert!(error.contains("keys: it must have 32 bytes") && !error.contains("77"), "{error}");
        assert!(!format!("{short:?}").contains("77, 77"));
        let mut bad = good.clone();
        bad.peers[0].address = vec![1; 5];
        assert!(bad.parse().unwrap_err().to_string().contains("peers: address: [1, 1, 1, 1, 1]"));
        let mut bad = good;
        bad.networks[0].neighbors[0].mac = vec![1; 7];
        assert!(bad.parse().unwrap_err().to_string().contains("neighbors: mac"));
    }
}
