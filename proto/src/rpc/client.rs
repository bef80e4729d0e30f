//! The calling side of an RPC: what all generated clients share.

use std::pin::Pin;
use std::task::{Context, Poll};

use prost::Message;
use prost::bytes::Bytes;
use tonic::body::Body;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::codegen::tokio_stream::{self, Stream, StreamExt as _};
use tonic::codegen::{Body as HttpBody, BoxFuture, StdError, http};
use tonic::metadata::{AsciiMetadataValue, MetadataMap};
use tonic::{Extensions, Request, Response, Status};
use tower::util::BoxCloneSyncService;
use tower::{Service, ServiceExt as _};

use super::Limits;
use super::codec::{AnyCodec, Encode, Streaming, decode};

/// A way to reach a server: a connection of tonic, or any other HTTP service.
#[derive(Clone, Debug)]
pub struct Channel(BoxCloneSyncService<http::Request<Body>, http::Response<Body>, StdError>);

impl Channel {
    /// Sends requests to `service`.
    pub fn new<S, B>(service: S) -> Self
    where
        S: Service<http::Request<Body>, Response = http::Response<B>>,
        S: Clone + Send + Sync + 'static,
        S::Error: Into<StdError>,
        S::Future: Send + 'static,
        B: HttpBody<Data = Bytes, Error: Into<StdError>> + Send + 'static,
    {
        let adapted = service.map_response(|response| response.map(Body::new)).map_err(Into::into);
        Self(BoxCloneSyncService::new(adapted))
    }
}

impl From<tonic::transport::Channel> for Channel {
    fn from(channel: tonic::transport::Channel) -> Self {
        Self::new(channel)
    }
}

impl Service<http::Request<Body>> for Channel {
    type Response = http::Response<Body>;
    type Error = StdError;
    type Future = BoxFuture<Self::Response, StdError>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), StdError>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        self.0.call(request)
    }
}

/// The requests of one call, boxed so that tonic's generic code is compiled only once. A single
/// request is sent as a stream of one, which is the same on the wire.
pub(crate) struct Requests(Pin<Box<dyn Stream<Item = Box<dyn Encode>> + Send>>);

impl Requests {
    pub(crate) fn single(request: Box<dyn Encode>) -> Self {
        Self(Box::pin(tokio_stream::once(request)))
    }

    pub(crate) fn stream(requests: impl Stream<Item: Encode> + Send + 'static) -> Self {
        Self(Box::pin(requests.map(|request| Box::new(request) as Box<dyn Encode>)))
    }
}

impl Stream for Requests {
    type Item = Box<dyn Encode>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.as_mut().poll_next(context)
    }
}

/// The state that every generated client wraps.
#[derive(Clone, Debug)]
pub(crate) struct Client {
    channel: Channel,
    limits: Limits,
    metadata: MetadataMap,
}

impl Client {
    pub(crate) fn new(channel: Channel) -> Self {
        let mut metadata = MetadataMap::new();
        metadata.insert(crate::LEVEL_KEY, types::FEATURE_LEVEL.into());
        Self { channel, limits: Limits::default(), metadata }
    }

    pub(crate) fn limit_received(&mut self, bytes: usize) {
        self.limits.received = bytes;
    }

    pub(crate) fn limit_sent(&mut self, bytes: usize) {
        self.limits.sent = bytes;
    }

    pub(crate) fn set_metadata(&mut self, key: &'static str, value: AsciiMetadataValue) {
        self.metadata.insert(key, value);
    }

    /// Calls an RPC that has a single response.
    pub(crate) fn call<M: Message + Default>(
        &self,
        path: &'static str,
        requests: Requests,
    ) -> Call<M> {
        Call { response: self.clone().single_response(path, requests), decode }
    }

    /// Calls an RPC that responds with a stream.
    pub(crate) fn open<M: Message + Default>(
        &self,
        path: &'static str,
        requests: Requests,
    ) -> Opening<M> {
        let decode_stream = |undecoded| Ok(Streaming::new(undecoded));
        Call { response: self.clone().response_stream(path, requests), decode: decode_stream }
    }

    fn single_response(self, path: &'static str, requests: Requests) -> PendingResponse<Bytes> {
        Box::pin(async move {
            let (mut grpc, request) = self.prepare(requests).await?;
            grpc.client_streaming(request, PathAndQuery::from_static(path), AnyCodec).await
        })
    }

    fn response_stream(
        self,
        path: &'static str,
        requests: Requests,
    ) -> PendingResponse<tonic::Streaming<Bytes>> {
        Box::pin(async move {
            let (mut grpc, request) = self.prepare(requests).await?;
            grpc.streaming(request, PathAndQuery::from_static(path), AnyCodec).await
        })
    }

    /// Applies the limits, waits until the channel is ready, and builds the request.
    async fn prepare(
        self,
        requests: Requests,
    ) -> Result<(Grpc<Channel>, Request<Requests>), Status> {
        let mut grpc = Grpc::new(self.channel)
            .max_decoding_message_size(self.limits.received)
            .max_encoding_message_size(self.limits.sent);
        if let Err(error) = grpc.ready().await {
            // This is the message of tonic's own clients.
            return Err(Status::unknown(format!("Service was not ready: {error}")));
        }
        Ok((grpc, Request::from_parts(self.metadata, Extensions::new(), requests)))
    }
}

/// A response that has not arrived yet.
type PendingResponse<Undecoded> = BoxFuture<Response<Undecoded>, Status>;

/// A call of an RPC. As a future, it sends the request and decodes the `Undecoded` response to `T`.
#[must_use = "nothing is sent until the call is awaited"]
pub struct Call<T, Undecoded = Bytes> {
    response: PendingResponse<Undecoded>,
    /// A function pointer, not a trait bound, so that callers do not compile the decoder again.
    decode: fn(Undecoded) -> Result<T, Status>,
}

/// A call of an RPC that responds with a stream of `M`.
pub type Opening<M> = Call<Streaming<M>, tonic::Streaming<Bytes>>;

impl<T, Undecoded> Call<T, Undecoded> {
    /// Unlike awaiting the call itself, returns the response together with its metadata.
    pub async fn response(self) -> Result<Response<T>, Status> {
        let (metadata, undecoded, extensions) = self.response.await?.into_parts();
        Ok(Response::from_parts(metadata, (self.decode)(undecoded)?, extensions))
    }
}

impl<T, Undecoded> Future for Call<T, Undecoded> {
    type Output = Result<T, Status>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let response = std::task::ready!(self.response.as_mut().poll(context))?;
        Poll::Ready((self.decode)(response.into_inner()))
    }
}

/// Defines the type of a generated client, with everything but the methods of its RPCs.
macro_rules! client_type {
    ($name:ident) => {
        /// A client of the service. Clones share the channel.
        #[derive(Clone, Debug)]
        pub struct $name($crate::rpc::Client);

        impl $name {
            pub fn new(channel: impl Into<$crate::rpc::Channel>) -> Self {
                Self($crate::rpc::Client::new(channel.into()))
            }

            /// Sets the maximum size of a response. The default is 4 MiB.
            #[must_use]
            pub fn max_decoding_message_size(mut self, bytes: usize) -> Self {
                self.0.limit_received(bytes);
                self
            }

            /// Sets the maximum size of a request. By default, there is none.
            #[must_use]
            pub fn max_encoding_message_size(mut self, bytes: usize) -> Self {
                self.0.limit_sent(bytes);
                self
            }

            /// Adds an entry to the metadata of all further requests.
            #[must_use]
            pub fn with_metadata(
                mut self,
                key: &'static str,
                value: tonic::metadata::AsciiMetadataValue,
            ) -> Self {
                self.0.set_metadata(key, value);
                self
            }
        }
    };
}

pub(crate) use client_type;
