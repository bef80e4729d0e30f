//! Authenticated connections: TLS between nodes, the local socket, limits for callers, and
//! authorization. Independent of the store and of the protobuf messages.
//!
//! - [`Tls`] uses an identity for connections and replaces it without a restart.
//! - [`authorize`] checks the permissions of the caller for every operation of every front end.
//! - [`external_ca`] requests certificates from CAs outside the cluster.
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
