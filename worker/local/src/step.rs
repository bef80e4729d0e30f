//! The points between the steps of a change, at which tests kill the daemon.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use rustix::process::{Signal, getpid, kill_process};

/// Number of the step after which a debug build sends itself SIGKILL.
static LAST: LazyLock<Option<usize>> =
    LazyLock::new(|| std::env::var("SWARM_TEST_LAST_STEP").ok()?.parse().ok());

static DONE: AtomicUsize = AtomicUsize::new(0);

/// Separates two steps of a change. Does nothing in a release build.
pub(crate) fn step() {
    if cfg!(debug_assertions) && *LAST == Some(DONE.fetch_add(1, Ordering::Relaxed)) {
        kill_process(getpid(), Signal::KILL).expect("a process may kill itself");
    }
}
