//! Tests of Raft members through their public interface.
//!
//! They are one program, because each further one would be linked separately.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod alone;
mod group;
