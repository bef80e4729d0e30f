//! Connections of workers to a service in the same process, for tests.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;

use hyper_util::rt::TokioIo;
use identity::NodeIdentity;
use tokio::task::JoinSet;
use tonic::Request;
use tonic::body::Body;
use tonic::server::NamedService;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint, Server};
use tower::Service;
use types::{ClusterId, NodeId, NodeRole, Timestamp};

use crate::authorize::{CallerIdentity, Origin};

/// Connects to `service` in memory, as the worker `NodeId::from_number(node_number)` at the address
/// `10.0.0.<node_number>`. The server runs in `tasks`, and the channel cannot reconnect.
pub fn connect<S>(node_number: u8, service: S, tasks: &mut JoinSet<()>) -> Channel
where
    S: Service<http::Request<Body>, Response = http::Response<Body>, Error = Infallible>
        + NamedService
        + Clone
        + Send
        + Sync
        + 'static,
    S::Future: Send + 'static,
{
    let buffer_bytes = 64 << 10;
    let (client, server) = tokio::io::duplex(buffer_bytes);
    let service = InterceptedService::new(service, move |mut request: Request<()>| {
        request.extensions_mut().insert(worker_origin(node_number));
        Ok(request)
    });
    tasks.spawn(async move {
        let incoming = futures::stream::iter([Ok::<_, io::Error>(server)]);
        let served = Server::builder().add_service(service).serve_with_incoming(incoming);
        // A failure of the server reaches the test as an error of its RPCs.
        drop(served.await);
    });
    let mut client = Some(TokioIo::new(client));
    Endpoint::from_static("http://manager").connect_with_connector_lazy(tower::service_fn(
        move |_| std::future::ready(client.take().ok_or(io::Error::other("one connection only"))),
    ))
}

/// The caller that the authorization layer would determine from the certificate of this worker.
fn worker_origin(node_number: u8) -> Origin {
    let identity = NodeIdentity {
        node_id: NodeId::from_number(node_number.into()),
        role: NodeRole::Worker,
        cluster_id: ClusterId::from_number(1),
        cert_not_before: Timestamp::default(),
        cert_not_after: Timestamp::from_secs(u32::MAX.into()),
    };
    Origin {
        peer: CallerIdentity::Node(identity),
        remote_addr: Some(SocketAddr::from(([10, 0, 0, node_number], 40_000))),
        forwarded_by: None,
    }
}
