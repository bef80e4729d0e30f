//! Tests of volumes on a real file system.
//!
//! They are one program, because each further one would be linked separately.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod archives;
mod docker;
mod moves;
mod owners;
mod project;
mod shadows;
mod store;
mod trash;
