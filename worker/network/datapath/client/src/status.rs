//! State of the datapath process, for comparison with the desired state.

use std::collections::BTreeMap;

use types::NetworkId;

use crate::{PeerStates, SandboxId, TunnelStatus};

/// State of the datapath process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// The sandboxes (network namespaces of containers) in which DNS is served, sorted by ID.
    pub sandboxes: Vec<SandboxId>,
    /// For each network, the IDs of its services and containers, with a hash of their DNS records.
    pub networks: BTreeMap<NetworkId, BTreeMap<String, u64>>,
    pub peers: PeerStates,
    /// Queries answered from local records since the start.
    pub answered: u64,
    /// Queries forwarded since the start.
    pub forwarded: u64,
    /// Failed queries and invalid packets.
    pub failed: u64,
    /// State of the tunnels, if there are any.
    pub tunnel: Option<TunnelStatus>,
}
