//! DNS records of a network.

use std::net::IpAddr;

use types::{NetworkId, NodeId};

/// All DNS records of a network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NetworkRecords {
    pub network: NetworkId,
    /// The network's name. It is an optional suffix: `web` in network `front` is also `web.front`.
    pub name: String,
    /// The names of its services and containers. Each owner occurs once.
    pub sets: Vec<RecordSet>,
}

/// The DNS records of a service, or of a container without a service.
///
/// A change replaces the whole set and does not affect other sets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordSet {
    /// ID of the service or container. Unique in the network.
    pub owner: String,
    /// Position of the last change in the cluster's log. An older set never replaces a newer one.
    pub version: u64,
    /// The service name and its aliases. Reverse lookups return the first one. Empty if only the
    /// tasks have names. Case-insensitive.
    pub names: Vec<String>,
    /// The service's virtual IPs. Without any, its names resolve to the addresses of its tasks.
    pub virtual_ips: Vec<IpAddr>,
    /// The service's tasks on all nodes.
    pub tasks: Vec<TaskRecord>,
}

/// DNS records of a task or container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskRecord {
    /// Task name, container name and hostname. Reverse lookups return the first one.
    pub names: Vec<String>,
    /// Its addresses in the network.
    pub addresses: Vec<IpAddr>,
    /// Its node. While gossip considers the node dead, the service name does not resolve to this
    /// task.
    pub node: Option<NodeId>,
    /// Whether the service name resolves to it: the task is healthy and not about to stop. Its own
    /// names always resolve.
    pub is_serving: bool,
}
