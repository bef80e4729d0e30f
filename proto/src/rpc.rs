//! The layer between tonic and the generated clients and servers.
//!
//! tonic's code is generic over the messages of an RPC, so its own generator makes the compiler
//! produce that code again for each RPC. Here, tonic sees the same two types in all RPCs: it sends
//! a `Box<dyn Encode>` and receives `Bytes`. Only encoding and decoding remain generic.
//!
//! For each RPC, `proto/codegen` writes a constant in [`crate::rpcs`], a method of a client and a
//! method of a trait. A call of `Control/GetNode` takes this path:
//!
//! ```text
//! ControlClient::get_node(request)    boxes the request
//!   Client::call                      tonic encodes and sends it
//!     Server<dyn Control>             selects the method by the path
//!       Incoming::single              decodes the request
//!         Control::get_node           the implementation responds
//!   Call<GetNodeResponse>             decodes the response
//! ```
//!
//! For a stream of responses, the client returns an [`Opening`], and the server uses [`streamed`].

mod client;
mod codec;
mod server;

use std::marker::PhantomData;

pub(crate) use tonic::codegen::tokio_stream::Stream;

pub use client::{Call, Channel, Opening};
pub(crate) use client::{Client, Requests, client_type};
pub(crate) use codec::decode;
pub use codec::{Encode, Streaming};
pub use server::{Answer, Incoming, Responses, Server, Service, streamed};
pub(crate) use server::{many, one};

/// An RPC, with the type of its request as a marker. It holds no request.
pub struct Rpc<Request> {
    /// Its path in HTTP/2, such as `/swarm.raft.v1.Raft/Vote`.
    pub path: &'static str,
    request: PhantomData<fn(Request)>,
}

impl<Request> Rpc<Request> {
    pub(crate) const fn new(path: &'static str) -> Self {
        Self { path, request: PhantomData }
    }
}

/// The sizes of messages in bytes that a client or server allows. tonic has the same default.
#[derive(Clone, Copy, Debug)]
struct Limits {
    received: usize,
    sent: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { received: 4 << 20, sent: usize::MAX }
    }
}
