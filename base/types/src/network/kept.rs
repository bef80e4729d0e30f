//! Addresses that belong to a slot of a service, and pass from each of its tasks to the next.

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::{NetworkId, NodeId};

/// The addresses that a slot keeps on one network.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct KeptAddresses {
    pub slot: u64,
    /// Present in a global service, whose slots are nodes.
    #[serde(rename = "NodeID", default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
    #[serde(rename = "NetworkID")]
    pub network: NetworkId,
    /// Addresses with the prefix length of their subnet; at most one per address family.
    pub addresses: Vec<IpNet>,
    /// Whether the names of the service resolve to them, because this is its only slot.
    pub is_named: bool,
}

impl KeptAddresses {
    #[must_use]
    pub fn owner(&self) -> SlotOwner {
        SlotOwner { slot: self.slot, node: self.node }
    }
}

/// A slot within its service: a number, or the node of a global service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SlotOwner {
    pub slot: u64,
    pub node: Option<NodeId>,
}
