//! The life of a repository, with the real restic and a clock that the test sets.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod slot;
mod slow;
