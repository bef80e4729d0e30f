//! Endpoint table: the records of networks, tasks, services and nodes that a node receives.
//!
//! Managers derive the records from the store, and send each node those of the networks that it
//! uses. Its network configuration, load balancing and DNS follow from them and its own tasks.
//!
//! In a trial (canary or blue-green), the tasks with a service's new spec are its candidates.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use crate::network::{
    Affinity, EndpointMode, Network, NetworkAttachment, PublishedPort, VirtualIp,
};
use crate::route::{ProxySettings, Route};
use crate::trial::Match;
use crate::{NetworkId, NodeId, SecretBytes, ServiceId, TaskId, Timestamp};

/// All records that a node has received.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EndpointTable {
    /// Cluster settings; `None` until they are received.
    pub settings: Option<NetworkSettings>,
    /// Networks in use on the node.
    pub networks: BTreeMap<NetworkId, Arc<Network>>,
    /// Tasks on these networks.
    pub tasks: BTreeMap<TaskId, Arc<TaskEndpoint>>,
    /// Services on these networks.
    pub services: BTreeMap<ServiceId, Arc<ServiceEndpoint>>,
    /// Nodes with which this node exchanges traffic or gossip.
    pub peers: BTreeMap<NodeId, Arc<Peer>>,
}

/// A task that shares a network with the node, regardless of where it runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskEndpoint {
    pub task: TaskId,
    pub service: ServiceId,
    /// Slot number; 0 for global services.
    pub slot: u64,
    pub node: NodeId,
    /// Name of the task, `service.slot` or `service.node`.
    pub name: String,
    /// Hostname of the container. As in the spec, empty means the short ID of the task.
    pub hostname: String,
    /// Attachments to the networks of the node.
    pub attachments: Vec<NetworkAttachment>,
    /// Whether it accepts new connections: it is running, healthy and not about to stop.
    pub serving: bool,
    pub early_clients: EarlyClients,
    /// Whether DNS lists it although it is not healthy: the members of a set need each other for that.
    pub is_listed_early: bool,
    /// Relative share of new connections within its service. Managers send 1; during a trial, nodes
    /// compute the weights from the share of the candidates.
    pub weight: u16,
    /// Whether it has the new spec in a trial.
    pub is_candidate: bool,
    /// The routes whose port or protocol has changed since the task's start, with the old values.
    pub other_routes: Vec<Route>,
    /// Whether an earlier task of its slot may still use its addresses, on a node that is cut off.
    pub may_have_rival: bool,
    /// The address to which proxies connect if the task has no network namespace of its own: that of
    /// its node, or of its sidecar on the ingress network.
    pub shared_address: Option<IpAddr>,
}

/// The clients that reach a task through the virtual IP of its service while it is not healthy.
/// Routes and published ports never do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum EarlyClients {
    /// The task is healthy, or is about to stop.
    #[default]
    None,
    /// The task itself, whose health check may call the name of the service.
    Itself,
    /// Also all other containers, as long as no task of the service is healthy.
    All,
}

/// A service that shares a network with the node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceEndpoint {
    pub service: ServiceId,
    pub name: String,
    /// Whether the service name resolves to a virtual IP or to task addresses.
    pub mode: EndpointMode,
    pub affinity: Affinity,
    /// Ports published in ingress mode, with allocated port numbers.
    pub ports: Vec<PublishedPort>,
    /// Virtual IPs on the networks of the node.
    pub virtual_ips: Vec<VirtualIp>,
    /// The addresses that its only slot keeps. Its names resolve to them, whether or not a task
    /// serves there, instead of to the virtual IPs.
    pub own_addresses: Vec<(NetworkId, IpAddr)>,
    /// Further DNS names of the service, each with the network on which it resolves.
    pub aliases: Vec<(NetworkId, String)>,
    /// Percentage of new connections for the candidates of a trial.
    pub candidate_share: u8,
    pub routing: Routing,
}

/// The settings of a service for the HTTP proxies of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Routing {
    pub routes: Vec<Route>,
    /// Percentage of requests that are copied to the candidates of a trial.
    pub shadow_share: u8,
    /// Requests that always reach the candidates.
    pub matches: Vec<Match>,
    /// `None` if proxies need not count its requests. Otherwise they repeat this time in their
    /// reports: it is the start of the trial's step, or zero if only the autoscaler reads them.
    pub counted_since: Option<Timestamp>,
}

/// A node with which this node exchanges network traffic or gossip.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    pub node: NodeId,
    /// Unique number, from 1, from which its MAC address on the ingress network is derived.
    pub index: u32,
    /// Addresses for VXLAN and WireGuard packets; at most one per address family.
    pub data_path: Vec<IpAddr>,
    /// WireGuard public keys, the preferred one first. Empty until the node has reported one.
    pub wireguard_keys: Vec<[u8; 32]>,
    /// False if the managers consider the node down.
    pub alive: bool,
    /// In a mesh, the address at which the leader sees it, which can be that of its router.
    pub seen_address: Option<IpAddr>,
    /// In a mesh, whether it is a manager, and so forwards the packets of other nodes.
    pub is_relay: bool,
}

/// Cluster-wide data-path settings, and the index of the node itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NetworkSettings {
    /// Index of this node, as in [`Peer::index`]; 0 before allocation.
    pub index: u32,
    /// UDP port for VXLAN on every node.
    pub data_path_port: u16,
    /// See [`crate::cluster::ClusterNetworkSpec::wireguard_port`].
    pub wireguard_port: Option<u16>,
    /// Gossip keys: the first encrypts, all of them decrypt.
    pub gossip_keys: Vec<SecretBytes>,
    /// Present if this node is selected to run an HTTP proxy, which starts with the first route.
    pub proxy: Option<ProxySettings>,
    /// See [`crate::cluster::ClusterNetworkSpec::mesh`].
    pub is_mesh: bool,
    /// Whether published ports obey the firewall of the host. In an upgraded swarm, they only do once
    /// it [is settled](crate::Cluster::is_settled).
    pub obeys_firewall: bool,
    /// All nodes, including this one, while it may have containers that [must not reach
    /// them](crate::blocked). Otherwise it is empty.
    pub protected_nodes: Vec<ProtectedNode>,
}

/// The addresses of a node, and the ports that stay open there besides those in ingress mode.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProtectedNode {
    /// As in [`Peer::index`]. The node's address in a mesh follows from it.
    pub index: u32,
    pub addresses: BTreeSet<IpAddr>,
    /// The ports that its tasks publish in host mode.
    pub host_ports: BTreeSet<PublishedPort>,
    /// Present if it serves routes.
    pub proxy: Option<ProxySettings>,
}

impl EndpointTable {
    /// Whether the nodes of the swarm reach each other through a mesh.
    #[must_use]
    pub fn is_mesh(&self) -> bool {
        self.settings.as_ref().is_some_and(|settings| settings.is_mesh)
    }

    /// The UDP port on which the nodes of the swarm receive WireGuard's packets.
    #[must_use]
    pub fn wireguard_port(&self) -> u16 {
        let selected = self.settings.as_ref().and_then(|settings| settings.wireguard_port);
        selected.unwrap_or(crate::network::WIREGUARD_PORT_DEFAULT)
    }
}
