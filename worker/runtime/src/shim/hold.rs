//! Ends a pause that the daemon no longer extends, because it has exited or hangs. See
//! `client/hold.rs` for the daemon's part.

use std::time::SystemTime;

use crate::cgroup::Cgroup;
use crate::state::HELD_FILE;

/// The container continues if the marker has not changed between two checks with this distance.
const CHECK_INTERVAL_MS: u64 = 10_000;

#[derive(Default)]
pub(super) struct HoldWatch {
    /// The time of the marker, and when to compare it.
    seen: Option<(SystemTime, u64)>,
}

impl HoldWatch {
    /// Begins to watch the marker, if there is one.
    pub(super) fn look(&mut self, now_ms: u64) {
        if self.seen.is_none() {
            self.seen = touched_at().map(|time| (time, now_ms + CHECK_INTERVAL_MS));
        }
    }

    pub(super) fn deadline_ms(&self) -> Option<u64> {
        self.seen.map(|(_, deadline_ms)| deadline_ms)
    }

    pub(super) fn advance(&mut self, cgroup: &Cgroup, now_ms: u64) {
        let Some((before, _)) = self.seen.take_if(|(_, deadline_ms)| *deadline_ms <= now_ms) else {
            return;
        };
        // The marker is removed first, so that a slow daemon never considers running programs
        // paused.
        if touched_at() == Some(before) && std::fs::remove_file(HELD_FILE).is_ok() {
            // The container may have ended.
            let _ = cgroup.set_paused(false);
        }
        self.look(now_ms);
    }
}

fn touched_at() -> Option<SystemTime> {
    std::fs::metadata(HELD_FILE).ok()?.modified().ok()
}
