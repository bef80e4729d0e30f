//! Routes gRPC requests. Sessions have their own codec, which the generated server does not allow.

use std::convert::Infallible;
use std::task::{Context, Poll};

use proto::dispatcher::AgentMessage;
use proto::dispatcher::dispatcher_server::{DispatcherServer, SERVICE_NAME};
use tokio_stream::wrappers::ReceiverStream;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::server::{Grpc, NamedService, StreamingService};
use tonic::{Request, Response, Status, Streaming};

use crate::Dispatcher;
use crate::outgoing::{Outgoing, SessionCodec};

const SESSION_PATH: &str = "/swarm.dispatcher.v1.Dispatcher/Session";
/// Largest message from an agent: a full batch of reports with long texts.
const MESSAGE_BYTES_MAX: usize = 16 << 20;

/// The gRPC service of a dispatcher.
#[derive(Clone)]
pub struct Server(Dispatcher);

impl Dispatcher {
    /// Creates the gRPC service. Requests need an origin in their extensions ([`transport::authorize`]).
    #[must_use]
    pub fn into_service(self) -> Server {
        Server(self)
    }
}

impl NamedService for Server {
    const NAME: &'static str = SERVICE_NAME;
}

impl Service<http::Request<Body>> for Server {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Infallible>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let dispatcher = self.0.clone();
        if request.uri().path() != SESSION_PATH {
            return DispatcherServer::new(dispatcher)
                .max_decoding_message_size(MESSAGE_BYTES_MAX)
                .call(request);
        }
        let mut grpc = Grpc::new(SessionCodec).max_decoding_message_size(MESSAGE_BYTES_MAX);
        Box::pin(async move { Ok(grpc.streaming(Sessions(dispatcher), request).await) })
    }
}

struct Sessions(Dispatcher);

impl StreamingService<AgentMessage> for Sessions {
    type Response = Outgoing;
    type ResponseStream = ReceiverStream<Result<Outgoing, Status>>;
    type Future = BoxFuture<Response<Self::ResponseStream>, Status>;

    fn call(&mut self, request: Request<Streaming<AgentMessage>>) -> Self::Future {
        let dispatcher = self.0.clone();
        Box::pin(async move { dispatcher.open_session(request).await })
    }
}
