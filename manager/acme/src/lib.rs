//! Certificates of routes: the leader orders them from an ACME authority (RFC 8555), and renews
//! them.
//!
//! [`schedule`] decides what is due, [`Issuer`] does it. Everything that a new leader needs is in
//! the store. For routes with `tls=dns`, the order itself is left to lego in a container.

mod authority;
mod chain;
mod credentials;
mod error;
mod internet;
mod issuer;
mod job;
mod lego;
pub mod schedule;

pub use authority::{check_settings, register};
pub use chain::Chain;
pub use credentials::Credentials;
pub use error::Error;
pub use internet::{HostInternet, Internet, Offline};
pub use issuer::Issuer;
pub use lego::{identify_lego, prove_dns};

#[cfg(test)]
mod tests;
