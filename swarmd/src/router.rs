//! Routes requests for containers, builds, images, volumes, plugins, networks and upgrades to the
//! node that they concern, without changing their messages.
//!
//! Users call the [`ContainerRouter`]. If a header selects another node, it sends the request to
//! the [`PermittedContainers`] there. Each request has its own connection between the two nodes, so
//! that a client that reads slowly delays no other one.
//!
//! For example, `swarmctl exec` on a manager, for a task on another node:
//!
//! ```text
//! router    finds the task and its node by the request header that names the container
//! router    requests a permission from the leader, and meanwhile connects to the node
//! leader    sends the permission to the node, and the permission's ID to the router
//! router    forwards the request with this ID instead of the container
//! node      takes the permission, which names the task and the user, and responds
//! ```

mod first_message;
mod forward;
mod local;
mod permitted;
mod reader;
mod response;
mod session;

use std::convert::Infallible;
use std::task::{Context, Poll};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use proto::builds::builds_server::SERVICE_NAME as BUILDS;
use proto::containers::containers_server::SERVICE_NAME as CONTAINERS;
use proto::daemon::images_server::SERVICE_NAME as IMAGES;
use proto::daemon::plugins_server::SERVICE_NAME as PLUGINS;
use proto::daemon::volumes_server::SERVICE_NAME as VOLUMES;
use proto::local::local_containers_server::SERVICE_NAME as LOCAL_CONTAINERS;
use proto::local::local_networks_server::SERVICE_NAME as LOCAL_NETWORKS;
use proto::maintenance::maintenance_server::SERVICE_NAME as MAINTENANCE;
use tonic::Status;
use tonic::body::Body;
use tonic::server::NamedService;
use tonic::service::Routes;
use tower::Service;

pub(crate) use first_message::{HEADER_BYTES, peek};
pub(crate) use forward::ContainerRouter;
pub(crate) use local::NodeServices;
pub(crate) use permitted::PermittedContainers;

/// A handler for all RPCs of the [`SERVICES`], at the level of HTTP.
pub(crate) trait Respond: Clone + Send + Sync + 'static {
    fn respond(
        &self,
        request: http::Request<Body>,
    ) -> impl Future<Output = Result<http::Response<Body>, Status>> + Send;
}

/// The gRPC services whose requests can go to another node.
const SERVICES: [&str; 8] =
    [CONTAINERS, BUILDS, IMAGES, VOLUMES, LOCAL_CONTAINERS, LOCAL_NETWORKS, PLUGINS, MAINTENANCE];

/// Adds all [`SERVICES`] to `routes`. Each index needs its own line, or it is not served.
pub(crate) fn add_services<R: Respond>(routes: Routes, handler: &R) -> Routes {
    routes
        .add_service(Server::<R, 0>(handler.clone()))
        .add_service(Server::<R, 1>(handler.clone()))
        .add_service(Server::<R, 2>(handler.clone()))
        .add_service(Server::<R, 3>(handler.clone()))
        .add_service(Server::<R, 4>(handler.clone()))
        .add_service(Server::<R, 5>(handler.clone()))
        .add_service(Server::<R, 6>(handler.clone()))
        .add_service(Server::<R, 7>(handler.clone()))
}

/// One of the [`SERVICES`]. Each needs a type of its own, because tonic routes by a constant name.
#[derive(Clone)]
struct Server<R, const INDEX: usize>(R);

impl<R, const INDEX: usize> NamedService for Server<R, INDEX> {
    const NAME: &'static str = SERVICES[INDEX];
}

impl<R: Respond, const INDEX: usize> Service<http::Request<Body>> for Server<R, INDEX> {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let handler = self.0.clone();
        async move {
            let response = handler.respond(request).await;
            Ok(response.unwrap_or_else(Status::into_http))
        }
        .boxed()
    }
}

/// The service of a request, with its package.
fn service(request: &http::Request<Body>) -> &str {
    request.uri().path().split('/').nth(1).unwrap_or_default()
}

/// Whether a request is for the machine itself, such as for its images, volumes or disk space.
fn is_for_machine(request: &http::Request<Body>) -> bool {
    match service(request) {
        CONTAINERS => false,
        BUILDS => matches!(method(request).as_str(), "GetUsage" | "Prune"),
        _ => true,
    }
}

/// Whether a request may select its node by naming a container. Requests for other objects must
/// name the node, because their entry in the audit log would otherwise not show where they ran.
fn may_select_by_container(request: &http::Request<Body>) -> bool {
    let container_methods = ["LocalContainers/Commit", "LocalContainers/Export"];
    !is_for_machine(request) || container_methods.contains(&method(request).as_str())
}

/// The name of the RPC in permissions, such as `Exec`. Except for containers and builds, it
/// includes the service, as in `Volumes/Remove`, because several services have the same methods.
fn method(request: &http::Request<Body>) -> String {
    // The path has the form `/swarm.daemon.v1.Volumes/Remove`.
    let separator = match service(request) {
        CONTAINERS | BUILDS => '/',
        _ => '.',
    };
    let mut parts = request.uri().path().rsplit(separator);
    parts.next().unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permissions_distinguish_the_services_of_the_machine() {
        for (path, expected, is_machine_request) in [
            ("/swarm.containers.v1.Containers/Exec", "Exec", false),
            ("/swarm.builds.v1.Builds/Build", "Build", false),
            ("/swarm.builds.v1.Builds/Prune", "Prune", true),
            ("/swarm.daemon.v1.Images/Prune", "Images/Prune", true),
            ("/swarm.daemon.v1.Volumes/Prune", "Volumes/Prune", true),
        ] {
            let request = http::Request::post(path).body(Body::empty()).unwrap();
            assert_eq!(method(&request), expected);
            assert_eq!(is_for_machine(&request), is_machine_request, "{path}");
        }
    }

    #[test]
    fn containers_do_not_select_the_node_of_other_objects() {
        for (path, expected) in [
            ("/swarm.containers.v1.Containers/Exec", true),
            ("/swarm.local.v1.LocalContainers/Export", true),
            ("/swarm.local.v1.LocalContainers/Prune", false),
            ("/swarm.daemon.v1.Volumes/Export", false),
        ] {
            let request = http::Request::post(path).body(Body::empty()).unwrap();
            assert_eq!(may_select_by_container(&request), expected, "{path}");
        }
    }
}
