//! Configuration and results of gossip between nodes.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use types::NodeId;
use zeroize::Zeroizing;

/// A node's view of its cluster as the managers describe it, which configures its gossip.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GossipView {
    pub node: NodeId,
    /// Local UDP address on which packets are received.
    pub listen: SocketAddr,
    /// Address to which other nodes send packets.
    pub advertise: SocketAddr,
    /// All other nodes of the cluster.
    pub peers: Vec<Peer>,
    /// Encryption keys: the first one encrypts, all of them decrypt. Without keys nothing is sent.
    pub keys: Vec<GossipKey>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Peer {
    pub node: NodeId,
    pub address: SocketAddr,
}

/// A gossip key of at least 16 bytes.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("GossipKey(..)")]
pub struct GossipKey(pub Zeroizing<Vec<u8>>);

/// Liveness of a node according to gossip.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Liveness {
    /// The datapath process has not heard from the node yet. Not a reason to consider it dead.
    #[default]
    Unknown,
    /// At least one node reaches it.
    Up,
    /// No node reaches it.
    Down,
}

/// Liveness of each configured peer.
pub type PeerStates = BTreeMap<NodeId, Liveness>;
