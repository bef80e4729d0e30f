//! Requests that only the leader can answer, because the nodes are connected to it.

use std::pin::Pin;

use futures::Stream;
use types::logs::{LogBatch, LogOptions, LogSelector};
use types::network_check::NodeCheck;
use types::route::{FailingRoute, ProxyStatus};
use types::{ContainerRequest, NodeId};

use crate::Error;

/// Batches of lines from the logs of containers. The lines of each task keep their order.
pub type LogStream = Pin<Box<dyn Stream<Item = Result<LogBatch, Error>> + Send>>;

/// Requests that involve the nodes. A manager that does not lead forwards them to the leader.
#[boxed::future]
pub trait LeaderRequests: Send + Sync + 'static {
    /// Requests logs from the nodes. The stream ends after the last line, unless `follow` is set.
    /// Dropping the stream cancels the request.
    async fn logs(&self, selector: LogSelector, options: LogOptions) -> Result<LogStream, Error>;

    /// Requests a check and repair of the networks from each node, and waits for the responses.
    /// `with_hosts` also checks the machines, their subnets and their connections to each other.
    async fn check_networks(&self, with_hosts: bool) -> Result<Vec<NodeCheck>, Error>;

    /// Checks the machines and their connections as if WireGuard needed this UDP port.
    async fn check_wireguard_port(&self, port: u16) -> Result<Vec<NodeCheck>, Error>;

    /// The routes whose visitors get errors. `None` if there is no leader that can tell.
    async fn failing_routes(&self) -> Option<Vec<FailingRoute>>;

    /// The `stored` proxies, with those marked whose nodes have no session now. The store only
    /// shows that after a grace period. `None` if there is no leader that can tell.
    async fn proxies(&self, stored: Vec<(NodeId, ProxyStatus)>) -> Option<Vec<ProxyStatus>>;

    /// Allows this manager to send a request, such as `exec`, to the containers of a node. Records
    /// the user, and returns the ID of the permission, which the manager presents to the node.
    async fn permit_container(
        &self,
        node: NodeId,
        request: ContainerRequest,
    ) -> Result<String, Error>;
}
