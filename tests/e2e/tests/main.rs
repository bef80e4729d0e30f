//! End-to-end tests: real daemons in network namespaces.
//!
//! All tests form one program, because every additional test program costs linking time.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod cluster;
mod docker;
mod network;
mod operation;
mod storage;
