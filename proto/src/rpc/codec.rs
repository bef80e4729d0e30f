//! The single codec for all RPCs, with which tonic's generic code is compiled only once, and the
//! decoding of the bytes that it returns.

use std::pin::Pin;
use std::task::{Context, Poll};

use prost::Message;
use prost::bytes::{Buf as _, Bytes};
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::tokio_stream::Stream;

/// A message that can be sent.
pub trait Encode: Send + Sync + 'static {
    /// Appends the message to the buffer of its stream.
    fn encode_to(&self, buffer: &mut EncodeBuf<'_>);
}

impl<M: Message + 'static> Encode for M {
    fn encode_to(&self, buffer: &mut EncodeBuf<'_>) {
        self.encode(buffer).expect("the buffer grows as needed");
    }
}

/// Decodes a received message.
pub(crate) fn decode<M: Message + Default>(bytes: Bytes) -> Result<M, Status> {
    M::decode(bytes).map_err(|error| Status::internal(error.to_string()))
}

/// Encodes any message straight into tonic's buffer, and splits received ones off it undecoded.
#[derive(Clone, Copy)]
pub(super) struct AnyCodec;

impl Codec for AnyCodec {
    type Encode = Box<dyn Encode>;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for AnyCodec {
    type Item = Box<dyn Encode>;
    type Error = Status;

    fn encode(&mut self, message: Self::Item, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        message.encode_to(buffer);
        Ok(())
    }
}

impl Decoder for AnyCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}

/// The messages that the other side of an RPC sends.
#[derive(derive_more::Debug)]
#[debug("Streaming {{ .. }}")]
pub struct Streaming<M> {
    undecoded: tonic::Streaming<Bytes>,
    /// A function pointer, not a trait bound, so that callers do not compile the decoder again.
    decode: fn(Bytes) -> Result<M, Status>,
}

impl<M: Message + Default> Streaming<M> {
    pub(super) fn new(undecoded: tonic::Streaming<Bytes>) -> Self {
        Self { undecoded, decode }
    }
}

impl<M> Streaming<M> {
    /// Waits for the next message. Returns `None` if the other side has ended the stream without an
    /// error. No message is lost if the future is dropped.
    pub async fn message(&mut self) -> Result<Option<M>, Status> {
        self.undecoded.message().await?.map(self.decode).transpose()
    }
}

impl<M> Stream for Streaming<M> {
    type Item = Result<M, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let next = std::task::ready!(Pin::new(&mut self.undecoded).poll_next(context));
        Poll::Ready(next.map(|received| received.and_then(self.decode)))
    }
}
