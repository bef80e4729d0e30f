//! End-to-end tests: real daemons in network namespaces.
//!
//! They are one program, because each further one would be linked separately.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod cluster;
mod docker;
mod network;
mod operation;
mod storage;
