//! Authenticated connections: TLS between nodes, the local socket, limits for callers, and
//! authorization. Independent of the store and of the protobuf messages.
//!
//! - [`Tls`] holds the node's key and certificate, and replaces them without a restart.
//! - [`authorize`] checks the caller's permissions for every operation of gRPC and Docker's API.
//! - [`external_ca`] requests certificates from CAs outside the cluster.
//! - [`subscriber`] maps an IP address to the network that limits count as one caller.
//!
//! The streams returned by [`tls::incoming`] and [`unix::incoming`] contain one async task per open
//! handshake. Dropping the stream cancels them.

mod connection;
mod limits;

pub mod authorize;
pub mod external_ca;
pub mod testing;
pub mod tls;
pub mod unix;

pub use identity;
pub use limits::subscriber;
pub use tls::Tls;
