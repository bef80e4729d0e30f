//! Results of `swarmctl network verify`. Managers compare the store with the records in a node's
//! endpoint table, and the node compares that table with its kernel.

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
    /// Messages about differences that could not be repaired, and about failed checks.
    pub unrepaired: Vec<String>,
    /// Number of passes, which are complete comparisons, since the daemon started.
    pub passes: u64,
    /// Duration of the last pass in microseconds.
    pub pass_last_us: u64,
    /// Number of differences since the daemon started, by kind. A repair is attempted for each.
    pub repairs: BTreeMap<String, u64>,
    /// Number of changes that the kernel rejected since the daemon started.
    pub failed_changes: u64,
}

/// A difference between actual and desired state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NetworkDifference {
    /// The kind, only for display: link, address, forwarding, neighbor, filter, container or dns.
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
    /// Records that differed from the store, such as `task ID`. The node has received them again.
    pub stale: Vec<String>,
    /// Number of records that the node has now: networks, tasks, services and nodes.
    pub records: u64,
    /// Checksum of the records that were sent. If the node's differs, all are sent again.
    pub fingerprint: u64,
    /// Result of the node's comparison.
    pub check: NetworkCheck,
    /// Result of checking the machine; the default value if that was not requested.
    pub host: HostCheck,
}

impl NodeCheck {
    /// True if the node responded, and store, records and kernel all matched. Ignores `host`.
    pub fn is_good(&self) -> bool {
        self.problem.is_empty()
            && self.stale.is_empty()
            && self.check.differences.is_empty()
            && self.check.unrepaired.is_empty()
    }
}
