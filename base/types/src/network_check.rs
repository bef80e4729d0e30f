//! Results of `swarmctl network verify`. Managers compare the store with the records of networks,
//! tasks, services and nodes that a node has received, and the node compares those with its kernel.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::host_check::HostCheck;
use crate::{NetworkId, NodeId};

/// Result of comparing a node's kernel state with the records that it has received.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NetworkCheck {
    /// Networks that are in use on the node.
    pub networks: Vec<NetworkId>,
    /// Differences that were found. All were repaired, except those in `unrepaired`.
    pub differences: Vec<NetworkDifference>,
    /// Differences that could not be repaired, with reasons.
    pub unrepaired: Vec<String>,
    /// Number of complete comparisons since the daemon started.
    pub passes: u64,
    /// Duration of the last comparison in microseconds.
    pub pass_last_us: u64,
    /// Number of differences found since the daemon started, by kind.
    pub repairs: BTreeMap<String, u64>,
    /// Number of changes that the kernel rejected since the daemon started.
    pub failed_changes: u64,
}

/// A difference between actual and desired state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NetworkDifference {
    /// Kind of the state: link, address, forwarding, neighbor, filter, container or dns.
    pub kind: String,
    /// The network, if the difference affects only one.
    pub network: Option<NetworkId>,
    /// The change that was required, as text for operators.
    pub description: String,
}

/// Result of a node's comparison, and of the managers' comparison of its records with the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeCheck {
    pub node: NodeId,
    pub hostname: String,
    /// The reason why there is no result; empty on success.
    pub problem: String,
    /// Records that differed from the store. The node has received them again.
    pub stale: Vec<String>,
    /// Number of records that the node has now: networks, tasks, services and nodes.
    pub records: u64,
    /// Fingerprint of these records; the same on the node and the managers.
    pub fingerprint: u64,
    /// Result of the node's comparison.
    pub check: NetworkCheck,
    /// Result of checking the machine, if requested.
    pub host: HostCheck,
}

impl NodeCheck {
    /// True if the node responded and its state matched the store.
    pub fn is_good(&self) -> bool {
        self.problem.is_empty()
            && self.stale.is_empty()
            && self.check.differences.is_empty()
            && self.check.unrepaired.is_empty()
    }
}
