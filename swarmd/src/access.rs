//! Access to the daemon: who may call it, and what the audit log records of that.

pub(crate) mod audit;
pub mod authorize;
pub(crate) mod level;
mod rpcs;
pub mod socket_group;
