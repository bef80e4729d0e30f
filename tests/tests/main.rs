//! Tests of whole managers and workers in one process.
//!
//! They are one program, because each further one would be linked separately.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod cluster;
mod convergence;
mod scenarios;
mod security;
mod simulation;
