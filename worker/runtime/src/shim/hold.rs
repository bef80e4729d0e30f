//! Unpauses a container whose daemon has exited or hangs while it holds the container paused.
//!
//! During such a pause, the daemon (`client/hold.rs`) keeps touching the marker file [`HELD_FILE`].

use std::time::SystemTime;

use crate::cgroup::Cgroup;
use crate::state::HELD_FILE;

/// The container is unpaused if the marker has not changed for this long.
const CHECK_INTERVAL_MS: u64 = 10_000;

#[derive(Default)]
pub(super) struct HoldWatch {
    /// The modification time of the marker at the last check, and the monotonic time of the next.
    last_check: Option<(SystemTime, u64)>,
}

impl HoldWatch {
    /// Begins to watch the marker, if there is one.
    pub(super) fn start_watching(&mut self, now_ms: u64) {
        if self.last_check.is_none() {
            self.last_check = touched_at().map(|time| (time, now_ms + CHECK_INTERVAL_MS));
        }
    }

    pub(super) fn deadline_ms(&self) -> Option<u64> {
        self.last_check.map(|(_, deadline_ms)| deadline_ms)
    }

    pub(super) fn advance(&mut self, cgroup: &Cgroup, now_ms: u64) {
        let Some((last_touch, _)) = self.last_check.take_if(|(_, due_ms)| *due_ms <= now_ms) else {
            return;
        };
        // The marker is removed first, so that a slow daemon never considers running programs
        // paused.
        if touched_at() == Some(last_touch) && std::fs::remove_file(HELD_FILE).is_ok() {
            // The container may have ended.
            let _ = cgroup.set_paused(false);
        }
        self.start_watching(now_ms);
    }
}

fn touched_at() -> Option<SystemTime> {
    std::fs::metadata(HELD_FILE).ok()?.modified().ok()
}
