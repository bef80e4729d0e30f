//! The answering side of an RPC: the code that all generated servers share.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use prost::Message;
use prost::bytes::Bytes;
use tonic::body::Body;
use tonic::codegen::tokio_stream::{self, Stream, StreamExt as _};
use tonic::codegen::{BoxFuture, http};
use tonic::server::{Grpc, NamedService};
use tonic::{Request, Response, Status};

use super::Limits;
use super::codec::{AnyCodec, Encode, Streaming, decode};

/// The responses of one call, whatever their type.
type BoxedResponses = Responses<Box<dyn Encode>>;

/// The future of the HTTP response to a call.
pub type Answer = BoxFuture<http::Response<Body>, Infallible>;

/// A method of the service trait `S`.
type Method<S, Req, Resp> =
    for<'a> fn(
        &'a S,
        Request<Req>,
    ) -> Pin<Box<dyn Future<Output = Result<Response<Resp>, Status>> + Send + 'a>>;

/// Decodes a request and calls its method. `Undecoded` is the bytes of a message, or their stream.
type Handler<Undecoded> =
    Box<dyn FnOnce(Request<Undecoded>) -> BoxFuture<Response<BoxedResponses>, Status> + Send>;

/// The stream with which a method responds.
pub type Responses<M> = Pin<Box<dyn Stream<Item = Result<M, Status>> + Send>>;

/// The response of a method that returns a stream.
pub fn streamed<M>(
    messages: impl Stream<Item = Result<M, Status>> + Send + 'static,
) -> Response<Responses<M>> {
    Response::new(Box::pin(messages))
}

/// Boxes the response of a method that returns one message. Generated code passes it as `convert`.
pub(crate) fn one<M: Encode>(message: M) -> BoxedResponses {
    boxed_one(Box::new(message))
}

/// The part of [`one`] that is not generic, so that it is compiled only once.
fn boxed_one(message: Box<dyn Encode>) -> BoxedResponses {
    Box::pin(tokio_stream::once(Ok(message)))
}

/// Like [`one`], for a method that returns a stream.
pub(crate) fn many<M: Encode>(messages: Responses<M>) -> BoxedResponses {
    Box::pin(messages.map(|message| Ok(Box::new(message?) as Box<dyn Encode>)))
}

/// Connects the paths of a service with the methods of its trait. Generated for each `dyn Trait`.
pub trait Service: Send + Sync + 'static {
    /// The name of the service with its package, such as `swarm.raft.v1.Raft`.
    const NAME: &'static str;

    /// Calls the method that the path of `call` selects.
    fn route(self: Arc<Self>, call: Incoming) -> Answer;
}

/// An implementation of a service, in the form that tonic's router accepts.
pub struct Server<S: ?Sized> {
    service: Arc<S>,
    limits: Limits,
}

impl<S: ?Sized> Server<S> {
    pub(crate) fn from_arc(service: Arc<S>) -> Self {
        Self { service, limits: Limits::default() }
    }

    /// Sets the maximum size of a request. The default is 4 MiB.
    #[must_use]
    pub fn max_decoding_message_size(mut self, bytes: usize) -> Self {
        self.limits.received = bytes;
        self
    }

    /// Sets the maximum size of a response. By default, there is none.
    #[must_use]
    pub fn max_encoding_message_size(mut self, bytes: usize) -> Self {
        self.limits.sent = bytes;
        self
    }
}

impl<S: ?Sized> Clone for Server<S> {
    fn clone(&self) -> Self {
        Self { service: Arc::clone(&self.service), limits: self.limits }
    }
}

impl<S: Service + ?Sized> NamedService for Server<S> {
    const NAME: &'static str = S::NAME;
}

impl<S: Service + ?Sized> tower::Service<http::Request<Body>> for Server<S> {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Answer;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Answer {
        Arc::clone(&self.service).route(Incoming { request, limits: self.limits })
    }
}

/// A call whose requests have not been read yet.
pub struct Incoming {
    request: http::Request<Body>,
    limits: Limits,
}

impl Incoming {
    pub(crate) fn path(&self) -> &str {
        self.request.uri().path()
    }

    /// Answers an RPC that has a single request. `convert` boxes the response, see [`one`].
    pub(crate) fn single<S, Req, Resp>(
        self,
        service: Arc<S>,
        method: Method<S, Req, Resp>,
        convert: fn(Resp) -> BoxedResponses,
    ) -> Answer
    where
        S: Service + ?Sized,
        Req: Message + Default + 'static,
        Resp: 'static,
    {
        self.answer_single(Box::new(move |request| {
            Box::pin(async move {
                let (metadata, extensions, bytes) = request.into_parts();
                let request = Request::from_parts(metadata, extensions, decode(bytes)?);
                Ok(method(&service, request).await?.map(convert))
            })
        }))
    }

    /// Answers an RPC that has a stream of requests.
    pub(crate) fn stream<S, Req, Resp>(
        self,
        service: Arc<S>,
        method: Method<S, Streaming<Req>, Resp>,
        convert: fn(Resp) -> BoxedResponses,
    ) -> Answer
    where
        S: Service + ?Sized,
        Req: Message + Default + 'static,
        Resp: 'static,
    {
        self.answer_stream(Box::new(move |request| {
            Box::pin(async move {
                Ok(method(&service, request.map(Streaming::new)).await?.map(convert))
            })
        }))
    }

    /// Answers an RPC that the service does not have, such as one that a newer client knows.
    pub(crate) fn unimplemented() -> Answer {
        Box::pin(std::future::ready(Ok(Status::unimplemented("").into_http())))
    }

    /// Runs the handler of a single request. Here and in `answer_stream`, tonic always responds
    /// with a stream: on the wire, one response equals a stream of one.
    fn answer_single(self, handler: Handler<Bytes>) -> Answer {
        let mut grpc = self.grpc();
        Box::pin(
            async move { Ok(grpc.server_streaming(CallOnce(Some(handler)), self.request).await) },
        )
    }

    fn answer_stream(self, handler: Handler<tonic::Streaming<Bytes>>) -> Answer {
        let mut grpc = self.grpc();
        Box::pin(async move { Ok(grpc.streaming(CallOnce(Some(handler)), self.request).await) })
    }

    fn grpc(&self) -> Grpc<AnyCodec> {
        Grpc::new(AnyCodec)
            .max_decoding_message_size(self.limits.received)
            .max_encoding_message_size(self.limits.sent)
    }
}

/// Adapts a handler to the `Service` that tonic expects. It is `None` after its only call.
struct CallOnce<Undecoded>(Option<Handler<Undecoded>>);

impl<Undecoded> tower::Service<Request<Undecoded>> for CallOnce<Undecoded> {
    type Response = Response<BoxedResponses>;
    type Error = Status;
    type Future = BoxFuture<Response<BoxedResponses>, Status>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Undecoded>) -> Self::Future {
        let handler = self.0.take().expect("tonic calls the service of a request once");
        handler(request)
    }
}
