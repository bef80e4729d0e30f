//! Calls about containers.
//!
//! Those that create, change or list containers call the worker of this machine. Those that look into a
//! container or connect to it are requests to the daemon's [`crate::Router`], like those of `swarmctl`: it finds the
//! node of a task, and records the session.

pub(crate) mod attach;
pub(crate) mod change;
pub(crate) mod create;
pub(crate) mod exec;
pub(crate) mod files;
pub(crate) mod list;
mod lookup;
pub(crate) mod observe;
mod session;
