//! State of the datapath process, for comparison with the desired state.

use std::collections::BTreeMap;

use types::NetworkId;

use crate::{PeerStates, SandboxId, TunnelStatus};

/// State of the datapath process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// The sandboxes (network namespaces of containers) in which DNS is served, sorted by ID.
    pub sandboxes: Vec<SandboxId>,
    /// For each network, the hash of the DNS records of each service or container, by its ID.
    pub networks: BTreeMap<NetworkId, BTreeMap<String, u64>>,
    /// Liveness of the gossip peers.
    pub peers: PeerStates,
    /// DNS queries answered from local records since the process started.
    pub answered: u64,
    /// DNS queries that an upstream server has answered.
    pub forwarded: u64,
    /// DNS queries that could not be forwarded, and ignored packets.
    pub failed: u64,
    /// State of the tunnels of encrypted networks, if there are any.
    pub tunnel: Option<TunnelStatus>,
}
