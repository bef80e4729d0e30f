//! The versions of this program and of the daemon to which it is connected.

use proto::control::{GetClusterRequest, GetNodeRequest, ListNodesRequest};
use proto::daemon::get_status_response::State;
use proto::daemon::{GetStatusRequest, GetStatusResponse};
use proto::objects::NodeRole;

use crate::connection::connect::Connection;
use crate::error::Error;

/// Version of this program, without the commit.
pub const RELEASE: &str = env!("CARGO_PKG_VERSION");

/// Version of the daemon, or of a remote manager.
pub async fn of_server(connection: &Connection) -> Result<String, Error> {
    if connection.is_remote() {
        // Of all calls that have the version, deployers may only make this one.
        let list = connection.control().list_nodes(ListNodesRequest::default()).await?;
        let own = list
            .nodes
            .into_iter()
            .filter_map(|view| view.node)
            .find(|node| node.id == list.self_id);
        return Ok(own.and_then(|node| node.description).unwrap_or_default().engine_version);
    }
    let status = connection.daemon()?.get_status(GetStatusRequest {}).await?;
    Ok(status.version)
}

/// Status of a remote manager, read from the cluster state.
pub async fn remote_status(connection: &Connection) -> Result<GetStatusResponse, Error> {
    let control = connection.control();
    let key = "self".to_owned();
    let response = control.get_node(GetNodeRequest { key }).await?;
    let node = response.node.and_then(|view| view.node).unwrap_or_default();
    let cluster = control.get_cluster(GetClusterRequest {}).await?.cluster.unwrap_or_default();
    Ok(GetStatusResponse {
        state: State::Active.into(),
        node_id: node.id,
        cluster_id: cluster.id,
        role: NodeRole::Manager.into(),
        advertise_addr: node.manager_status.unwrap_or_default().addr,
        version: node.description.unwrap_or_default().engine_version,
        managers: cluster.managers,
        ..GetStatusResponse::default()
    })
}
