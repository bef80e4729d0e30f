//! DNS records of a network.

use std::net::IpAddr;

use types::{NetworkId, NodeId};

/// All DNS records of a network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NetworkRecords {
    pub network: NetworkId,
    /// The network's name. It is an optional suffix: `web` in network `front` is also `web.front`.
    pub name: String,
    /// One set for each service, and for each container without a service.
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
    /// The service name and its aliases, which are case-insensitive. Reverse lookups return the
    /// first one. Empty for a container without a service.
    pub names: Vec<String>,
    /// The service's virtual IPs. Without any, its names resolve to the addresses of its tasks.
    pub virtual_ips: Vec<IpAddr>,
    /// The service's tasks on all nodes, or the single container.
    pub tasks: Vec<TaskRecord>,
}

/// DNS records of a task or container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskRecord {
    /// Task name, container name and hostname. Reverse lookups return the first one.
    pub names: Vec<String>,
    /// Its addresses in the network.
    pub addresses: Vec<IpAddr>,
    /// While gossip considers this node dead, the service name does not resolve to the task. `None`
    /// for a local container, to which that does not apply.
    pub node: Option<NodeId>,
    /// Whether the service name resolves to it: the task is healthy and not about to stop. Its own
    /// names always resolve.
    pub is_serving: bool,
}
