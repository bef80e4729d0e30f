//! Who may call the daemon, and what the audit log records of it.

pub(crate) mod audit;
pub mod authorize;
pub(crate) mod rpcs;
pub mod socket_group;
