//! Ends a *hold*, a temporary pause of the container by the daemon, if the daemon exits or hangs.
//!
//! During a hold, the daemon touches the marker file [`HELD_FILE`] every second. A marker that
//! contains a number is never touched: that is the limit of the hold in milliseconds.

use std::time::SystemTime;

use crate::cgroup::{Cgroup, FreezerState};
use crate::state::HELD_FILE;

/// The container is unpaused if the marker has not changed between two checks at this interval.
const CHECK_INTERVAL_MS: u64 = 10_000;

#[derive(Default)]
pub(super) struct HoldWatch {
    /// `None` while no marker is watched.
    next_check: Option<Check>,
}

#[derive(Clone, Copy)]
struct Check {
    /// The modification time of the marker when the check was scheduled.
    last_touch: SystemTime,
    /// Monotonic time of the check.
    due_ms: u64,
}

impl HoldWatch {
    /// Begins to watch the marker, if there is one.
    pub(super) fn start_watching(&mut self, now_ms: u64) {
        let touched_at = marker_touched_at();
        if self.next_check.map(|check| check.last_touch) != touched_at {
            let limit_ms =
                std::fs::read_to_string(HELD_FILE).ok().and_then(|text| text.parse().ok());
            let due_ms = now_ms.saturating_add(limit_ms.unwrap_or(CHECK_INTERVAL_MS));
            self.next_check = touched_at.map(|last_touch| Check { last_touch, due_ms });
        }
    }

    pub(super) fn deadline_ms(&self) -> Option<u64> {
        self.next_check.map(|check| check.due_ms)
    }

    /// If a check is due, unpauses the container unless the daemon has touched the marker.
    pub(super) fn advance(&mut self, cgroup: &Cgroup, now_ms: u64) {
        let Some(check) = self.next_check.take_if(|check| check.due_ms <= now_ms) else { return };
        let is_abandoned = marker_touched_at() == Some(check.last_touch);
        // The marker is removed before the thaw, so that a slow daemon notices that its hold has
        // ended. If it is already gone, the daemon has ended the hold itself.
        if is_abandoned && std::fs::remove_file(HELD_FILE).is_ok() {
            // The container may have ended.
            let _ = cgroup.set_freezer_state(FreezerState::Thawed);
        }
        self.start_watching(now_ms);
    }
}

/// `None` if there is no marker.
fn marker_touched_at() -> Option<SystemTime> {
    std::fs::metadata(HELD_FILE).ok()?.modified().ok()
}
