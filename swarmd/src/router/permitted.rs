//! Requests of managers to the containers of this node.

use api_grpc_machine::TasksOnly;
use proto::PERMISSION_KEY;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::body::Body;
use transport::authorize::Origin;
use worker::ContainerPermissions;

use super::{NodeServices, Respond, method};

/// Responds to managers, if the leader has permitted the request.
#[derive(Clone)]
pub(crate) struct PermittedContainers {
    pub(crate) containers: NodeServices,
    /// The permissions that the leader has sent to this node. Each is valid for one request.
    pub(crate) permissions: ContainerPermissions,
    /// Ends all responses.
    pub(crate) stop: CancellationToken,
}

impl Respond for PermittedContainers {
    async fn respond(
        &self,
        mut request: http::Request<Body>,
    ) -> Result<http::Response<Body>, Status> {
        let manager =
            request.extensions().get::<Origin>().and_then(Origin::node).map(|node| node.node_id);
        let id = request.headers().get(PERMISSION_KEY).and_then(|id| id.to_str().ok());
        let (Some(manager), Some(id)) = (manager, id) else {
            return Err(Status::invalid_argument("only managers send requests here"));
        };
        let method = method(&request);
        let permitted = self.permissions.take(id, manager, &method).await.ok_or_else(|| {
            Status::permission_denied("the leader has not permitted this request: try again")
        })?;
        // Callers on other nodes only see containers of tasks, not those without a service.
        request.extensions_mut().insert(TasksOnly);
        Ok(self.containers.respond(request, &permitted, self.stop.clone()).await)
    }
}
