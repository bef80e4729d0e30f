//! Points between the steps of a change of a container, at which tests kill the daemon.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use rustix::process::{Signal, getpid, kill_process};

/// Index, from 0, of the crash point at which a debug build sends itself SIGKILL.
static SELECTED_POINT: LazyLock<Option<usize>> =
    LazyLock::new(|| std::env::var("SWARM_TEST_LAST_STEP").ok()?.parse().ok());

/// Number of crash points passed so far.
static POINTS_PASSED: AtomicUsize = AtomicUsize::new(0);

/// Marks a point at which a test can kill the daemon. Does nothing in a release build.
pub(crate) fn crash_point() {
    let next_index = || POINTS_PASSED.fetch_add(1, Ordering::Relaxed);
    if cfg!(debug_assertions) && *SELECTED_POINT == Some(next_index()) {
        kill_process(getpid(), Signal::KILL).expect("a process may kill itself");
    }
}
