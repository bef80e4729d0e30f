//! Lets the nodes of a swarm check themselves and the connections between them.

use findings::NamedFinding;
use proto::control::VerifyNetworksRequest;
use proto::convert::NodeView;
use types::NodeId;
use types::network_check::NodeCheck;

use crate::connection::connect::Connection;
use crate::error::Error;

/// The problems of some nodes, and of their connections to all others.
pub async fn of_nodes(connection: &Connection, ids: &[NodeId]) -> Result<Vec<NamedFinding>, Error> {
    let (checks, nodes) = run_checks(connection).await?;
    Ok(findings::nodes::of_some(ids, checks, &nodes))
}

/// Lets all nodes check themselves. Returns their results, and the nodes from the store.
pub async fn run_checks(connection: &Connection) -> Result<(Vec<NodeCheck>, Vec<NodeView>), Error> {
    let request = VerifyNetworksRequest { with_hosts: true, ..VerifyNetworksRequest::default() };
    let response = connection.control().verify_networks(request).await?;
    let checks = response.nodes.into_iter().map(NodeCheck::try_from).collect::<Result<_, _>>()?;
    Ok((checks, connection.list_nodes().await?))
}
