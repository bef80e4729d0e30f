//! Permissions for requests to containers, such as exec. A node serves a request that a manager
//! forwards only after the leader has sent it a permission through its session.

use proto::dispatcher as wire;
use tokio::time::Instant;
use tonic::Status;
use types::id::RandomSource as _;
use types::{ContainerRequest, NodeId};

use crate::Dispatcher;
use crate::leadership::{Leadership, not_registered};

impl Dispatcher {
    /// Allows `manager` to send a request to `node`, and returns the ID of the permission. Returns
    /// `None` if the local manager is not the leader.
    pub fn permit(
        &self,
        manager: NodeId,
        node: NodeId,
        request: &ContainerRequest,
    ) -> Option<Result<String, Status>> {
        let leadership = self.leadership()?;
        Some(leadership.permit(manager, node, request))
    }
}

impl Leadership {
    fn permit(
        &self,
        manager: NodeId,
        node: NodeId,
        request: &ContainerRequest,
    ) -> Result<String, Status> {
        let state = self.store.state();
        let hostname = state.node(node).ok_or_else(|| not_registered(node))?.hostname();
        if let Some(task_id) = request.task
            && state.task(task_id).is_none_or(|task| task.node_id != Some(node))
        {
            return Err(Status::not_found(format!(
                "task {task_id} does not exist on node {hostname} any longer"
            )));
        }
        let session = self.liveness().session(node).cloned().ok_or_else(|| {
            Status::unavailable(format!("node {hostname} is not connected to the leader"))
        })?;
        // The node accepts a request that presents this ID, so it must not be guessable.
        let random = u128::from_be_bytes(self.system.random().bytes());
        let permission_id = format!("{random:032x}");
        let had_room = session.queue_permission(wire::ContainerPermission {
            id: permission_id.clone(),
            manager_id: manager.to_string(),
            request: Some(request.into()),
        });
        if !had_room {
            return Err(Status::resource_exhausted(format!(
                "node {hostname} receives too many requests: try again"
            )));
        }
        let ContainerRequest { method, user, origin, .. } = request;
        if method == "Build" {
            *session.last_build.lock() = Some(Instant::now());
        }
        tracing::debug!(user, origin, method, %node, %manager, "permitted request to a container");
        Ok(permission_id)
    }
}
