//! Calls about containers.
//!
//! Calls that create, change or list containers go to the worker of this machine. Calls that look
//! into a container or connect to it go to the daemon's [`crate::Router`], like those of
//! `swarmctl`. The router finds the container's node, which records exec and attach sessions.

pub(crate) mod attach;
pub(crate) mod change;
pub(crate) mod create;
pub(crate) mod exec;
pub(crate) mod files;
pub(crate) mod list;
mod lookup;
pub(crate) mod observe;
mod session;
