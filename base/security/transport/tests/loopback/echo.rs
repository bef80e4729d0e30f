//! A gRPC service without protobuf. By default, each RPC echoes the caller's identity, such as
//! `worker ID` or `worker ID via FORWARDER`.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{Buf as _, BufMut as _};
use futures::future::{BoxFuture, FutureExt as _};
use http::uri::PathAndQuery;
use tonic::body::Body;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::server::{NamedService, UnaryService};
use tonic::transport::Channel;
use tonic::{Request, Response, Status};
use tower::Service;
use transport::authorize::{self, Caller, CallerIdentity, Rule};

// These four RPCs allow the callers that they are named after.
pub(crate) const ANYONE: &str = "/test.Echo/Anyone";
pub(crate) const NODES: &str = "/test.Echo/Nodes";
pub(crate) const MANAGERS: &str = "/test.Echo/Managers";
pub(crate) const LOCAL: &str = "/test.Echo/Local";
/// Denies all callers, because there is no rule.
pub(crate) const NO_RULE: &str = "/test.Echo/NoRule";
/// Forwards the request with the caller's identity to `NODES` on another server.
pub(crate) const RELAY: &str = "/test.Echo/Relay";

pub(crate) const RULES: &[Rule] = &[
    (ANYONE, &[Caller::Anyone]),
    (NODES, &[Caller::Worker, Caller::Manager]),
    (MANAGERS, &[Caller::Manager]),
    (LOCAL, &[Caller::Local]),
    (RELAY, &[Caller::Anyone]),
];

/// Maps the text of a request to its response. `None` selects the default response.
pub(crate) type Responder = Arc<dyn Fn(&str) -> Option<String> + Send + Sync>;

#[derive(Clone, Default)]
pub(crate) struct Echo {
    pub(crate) responder: Option<Responder>,
    /// The server to which [`RELAY`] forwards requests.
    pub(crate) leader: Option<Channel>,
}

impl Echo {
    async fn handle(
        self,
        path: String,
        request: Request<String>,
    ) -> Result<Response<String>, Status> {
        let origin = *authorize::origin(&request)?;
        if path == RELAY {
            let leader = self.leader.ok_or_else(|| Status::failed_precondition("no leader"))?;
            let mut forwarded = Request::new(request.into_inner());
            authorize::forward(&origin, forwarded.metadata_mut());
            return send(leader, NODES, forwarded).await;
        }
        if let Some(responder) = &self.responder
            && let Some(response) = responder(request.get_ref())
        {
            return Ok(Response::new(response));
        }
        let name = match origin.peer {
            CallerIdentity::Anonymous => "anonymous".to_owned(),
            CallerIdentity::Node(node) => format!("{} {}", node.role, node.node_id),
            CallerIdentity::Local(local) => format!("local {}", local.uid),
            CallerIdentity::Client(client) => format!("{} {}", client.role, client.client_id),
        };
        // Every call also checks that the shortcut `authorize::caller` agrees with the origin.
        assert_eq!(authorize::caller(&request)?, origin.peer.caller());
        Ok(Response::new(match origin.forwarded_by {
            Some(forwarder) => format!("{name} via {forwarder}"),
            None => name,
        }))
    }
}

impl NamedService for Echo {
    const NAME: &'static str = "test.Echo";
}

impl Service<http::Request<Body>> for Echo {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let handler = Handler { echo: self.clone(), path: request.uri().path().to_owned() };
        async move { Ok(tonic::server::Grpc::new(TextCodec).unary(handler, request).await) }.boxed()
    }
}

/// Adapts [`Echo::handle`] to tonic, for one path.
struct Handler {
    echo: Echo,
    path: String,
}

impl UnaryService<String> for Handler {
    type Response = String;
    type Future = BoxFuture<'static, Result<Response<String>, Status>>;

    fn call(&mut self, request: Request<String>) -> Self::Future {
        self.echo.clone().handle(self.path.clone(), request).boxed()
    }
}

/// Calls an RPC with an empty text.
pub(crate) async fn call(channel: &Channel, path: &'static str) -> Result<String, Status> {
    call_with_text(channel, path, "").await
}

pub(crate) async fn call_with_text(
    channel: &Channel,
    path: &'static str,
    text: &str,
) -> Result<String, Status> {
    send(channel.clone(), path, Request::new(text.to_owned())).await.map(Response::into_inner)
}

/// Calls an RPC with a complete request.
pub(crate) async fn send(
    channel: Channel,
    path: &'static str,
    request: Request<String>,
) -> Result<Response<String>, Status> {
    let mut client = tonic::client::Grpc::new(channel);
    // Keeps the cause of the error, in which tests look for a rejected certificate.
    client.ready().await.map_err(|error| Status::from_error(Box::new(error)))?;
    client.unary(request, PathAndQuery::from_static(path), TextCodec).await
}

#[derive(Clone, Copy)]
struct TextCodec;

impl Codec for TextCodec {
    type Encode = String;
    type Decode = String;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for TextCodec {
    type Item = String;
    type Error = Status;

    fn encode(&mut self, item: String, dst: &mut EncodeBuf<'_>) -> Result<(), Status> {
        dst.put_slice(item.as_bytes());
        Ok(())
    }
}

impl Decoder for TextCodec {
    type Item = String;
    type Error = Status;

    fn decode(&mut self, src: &mut DecodeBuf<'_>) -> Result<Option<String>, Status> {
        let bytes = src.copy_to_bytes(src.remaining());
        String::from_utf8(bytes.into())
            .map(Some)
            .map_err(|error| Status::internal(error.to_string()))
    }
}
