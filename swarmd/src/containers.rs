//! Requests to containers on any node: the gRPC services `Containers` and `Builds`, whose messages pass
//! unchanged.
//!
//! Users call the [`ContainerRouter`]. If another node has the container, it sends the request there,
//! where the [`PermittedContainers`] receive it. Each request has its own connection between the two
//! nodes, so that a client that reads slowly delays no other one.

mod first_message;
mod local;
mod permitted;
mod response;
mod router;
mod session;

use std::convert::Infallible;
use std::task::{Context, Poll};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use proto::builds::builds_server::SERVICE_NAME as BUILDS;
use proto::containers::containers_server::SERVICE_NAME;
use tonic::Status;
use tonic::body::Body;
use tonic::server::NamedService;
use tower::Service;

pub(crate) use first_message::peek;
pub(crate) use local::LocalContainers;
pub(crate) use permitted::PermittedContainers;
pub(crate) use router::ContainerRouter;

/// Responds to the requests of all RPCs.
pub(crate) trait Respond: Clone + Send + Sync + 'static {
    fn respond(
        &self,
        request: http::Request<Body>,
    ) -> impl Future<Output = Result<http::Response<Body>, Status>> + Send;
}

/// One of the gRPC services.
#[derive(Clone)]
pub(crate) struct Server<R, const IS_BUILDS: bool = false>(R);

impl<R> Server<R> {
    pub(crate) fn containers(inner: R) -> Self {
        Self(inner)
    }

    pub(crate) fn builds(inner: R) -> Server<R, true> {
        Server(inner)
    }
}

impl<R, const IS_BUILDS: bool> NamedService for Server<R, IS_BUILDS> {
    const NAME: &'static str = if IS_BUILDS { BUILDS } else { SERVICE_NAME };
}

impl<R: Respond, const IS_BUILDS: bool> Service<http::Request<Body>> for Server<R, IS_BUILDS> {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let inner = self.0.clone();
        async move {
            let response = inner.respond(request).await;
            Ok(response.unwrap_or_else(Status::into_http))
        }
        .boxed()
    }
}

/// Whether a request is for the service `Builds`.
fn is_for_builds(request: &http::Request<Body>) -> bool {
    request.uri().path().split('/').nth(1) == Some(BUILDS)
}

/// The RPC of a request, such as `Exec`.
fn method(request: &http::Request<Body>) -> String {
    let path = request.uri().path();
    path.rsplit('/').next().unwrap_or_default().to_owned()
}
