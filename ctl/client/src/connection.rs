//! Connections to a daemon, and to the programs in its containers.

pub mod connect;
pub mod consent;
pub mod context;
pub mod daemon_address;
pub mod level;
mod lists;
pub mod session;
pub mod ssh;
pub mod stale;
