//! Interface between the agent and the networks of its machine.
//!
//! The managers send each node an endpoint table: the networks, services and task addresses that it
//! needs. Nodes also probe each other directly (gossip). The proxy serves the HTTP routes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use tokio::sync::watch;
use types::certificate::RouteKeys;
use types::endpoint_table::EndpointTable;
use types::host_check::{HostCheck, HostCheckOrder};
use types::local::{ConnectedContainer, ContainerAttachments};
use types::network_check::NetworkCheck;
use types::node::NodeNetwork;
use types::{NodeId, TaskId};

use crate::{Error, NetworkStatistics, ProxyStatistics};

/// Peers that no gossip member can reach; `None` while the node does not run gossip.
pub type DeadPeers = Option<Arc<BTreeSet<NodeId>>>;

/// Local containers, which belong to no service, on networks of the cluster. `None` until the
/// daemon has restored all containers of its previous run.
pub type ConnectedContainers = Option<Arc<BTreeMap<TaskId, ConnectedContainer>>>;

/// Networks of a node, to which its executor attaches tasks.
#[boxed::future]
pub trait NodeNetworks: Send + Sync + 'static {
    /// Addresses and keys of this node for other nodes.
    fn describe(&self) -> NodeNetwork;

    /// Waits until [`Self::describe`] has changed.
    async fn description_changed(&self);

    /// Sets the node ID and its addresses for the traffic of containers (`data_path`), at most one
    /// per address family. The firewall rules need `manager_port`, the TCP port on which this node
    /// listens whenever it is a manager. Called before all other methods and on changes.
    fn set_node_addresses(&self, node: NodeId, data_path: Vec<IpAddr>, manager_port: u16);

    /// Sets the address of a one-to-one NAT, at which other nodes reach the data path of this one.
    /// It takes effect with the next [`Self::set_node_addresses`].
    fn set_public_address(&self, address: Option<IpAddr>);

    /// Sets the `listed_addrs` of the next description.
    fn set_listed_addrs(&self, addrs: Vec<std::net::SocketAddr>);

    /// Sets the public WireGuard keys of this node that the managers have stored. Other nodes use a
    /// new key only once the managers have it.
    fn set_known_keys(&self, keys: Vec<[u8; 32]>);

    /// Sets the endpoint table. Called before tasks that need it start, and on changes. The default
    /// table means that the node is in no cluster.
    fn set_endpoints(&self, endpoints: Arc<EndpointTable>);

    /// Waits until load balancers, the proxy and DNS use the latest endpoint table.
    async fn endpoints_applied(&self);

    /// Peers that gossip considers dead, as they change.
    fn dead_peers(&self) -> watch::Receiver<DeadPeers>;

    /// Whether the machine of another node answers gossip, with or without its daemon. `None` if
    /// gossip has never reached it.
    fn answers(&self, node: NodeId) -> Option<bool>;

    /// The local containers for which the managers must allocate addresses.
    fn connected_containers(&self) -> watch::Receiver<ConnectedContainers>;

    /// Sets the addresses that the managers have allocated in response to the request `containers`.
    /// Those of a container whose request has changed since then are ignored.
    fn set_attachments(
        &self,
        containers: &ConnectedContainers,
        attached: Vec<ContainerAttachments>,
    );

    /// Replaces all keys that the proxy needs for HTTPS.
    fn set_route_keys(&self, keys: RouteKeys);

    /// Counters of the proxy; `None` if the node needs no proxy.
    async fn proxy_statistics(&self) -> Option<ProxyStatistics>;

    /// Counters since the daemon started.
    fn statistics(&self) -> NetworkStatistics;

    /// Compares the networks of this machine with the endpoint table and repairs differences.
    async fn check(&self) -> Result<NetworkCheck, Error>;

    /// Checks the firewall, and finds the ports on which packets from other nodes do not arrive.
    /// The leader's `order` lists the nodes, which all run this check at the same time.
    async fn check_connections(&self, order: HostCheckOrder) -> HostCheck;
}
