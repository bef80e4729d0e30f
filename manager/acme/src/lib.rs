//! Certificates of routes: the leader orders them from an ACME authority (RFC 8555), and renews
//! them.
//!
//! [`schedule`] decides what is due, [`Issuer`] does it. Everything that a new leader needs is in
//! the store.

mod authority;
mod chain;
mod error;
mod internet;
mod issuer;
mod job;
pub mod schedule;

pub use authority::{check_settings, register};
pub use chain::Chain;
pub use error::Error;
pub use internet::{HostInternet, Internet, Offline};
pub use issuer::Issuer;

#[cfg(test)]
mod tests;
