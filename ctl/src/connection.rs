//! Connections to a daemon, and to the programs in its containers.

pub(crate) mod connect;
pub(crate) mod context;
pub(crate) mod daemon_address;
pub(crate) mod session;
pub(crate) mod ssh;
pub(crate) mod stale;
