//! Polling for tests. After [`TIMEOUT`](crate::TIMEOUT), the functions panic with the last error.
//!
//! ```text
//! let pid = wait_ok("the replacement", || {
//!     let pids = node.pids_of("web")?;
//!     ensure!(pids.len() == 1 && pids != old, "{pids:?}");
//!     Ok(pids[0])
//! });
//! ```
//!
//! An error causes another attempt, but a panic fails the test at once. Programs that must report
//! a timeout as an error use [`wait_for`] and [`eventually`].

use anyhow::Result;
use test_machine::{eventually, wait_for};

/// Repeats `attempt` until it succeeds, and returns its value.
#[track_caller]
pub fn wait_ok<T>(what: &str, mut attempt: impl FnMut() -> Result<T>) -> T {
    // `wait_for` also accepts an inner error that describes a state, which is not needed here.
    or_panic(wait_for(what, || attempt().map(Ok)))
}

/// Repeats `check` until it returns true.
#[track_caller]
pub fn wait_until(what: &str, check: impl FnMut() -> Result<bool>) {
    or_panic(eventually(what, check));
}

/// Uses `match`, because a closure for `unwrap_or_else` would lose the location of the caller.
#[track_caller]
fn or_panic<T>(result: Result<T>) -> T {
    match result {
        Ok(value) => value,
        Err(error) => panic!("{error:#}"),
    }
}
