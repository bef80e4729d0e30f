//! The seccomp filter: Docker's default profile or one of a user, compiled to a binary search.
//!
//! `libseccomp` is a C library, and the pure Rust crates generate a linear list of comparisons,
//! which takes more than half a millisecond to load per container and slows down every call. There
//! are few ranges of call numbers with the same action, so a search over them is short.

mod compile;
mod custom;
mod profile;
mod table;

pub(crate) use compile::{check, compile};
pub(crate) use custom::compile as compile_profile;
