//! Keeps a reserve of the disk free for the containers. Older copies in the trash give way first,
//! and then the shadows of backups. The other entries stay until half of the reserve is gone.

mod watch;

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;

const POLL_PERIOD: Duration = Duration::from_millis(20);

#[derive(Debug, Default)]
pub(crate) struct Room {
    wake: Notify,
    /// Held while the trash gives way, so that two callers do not both free the missing space.
    freeing: Mutex<()>,
}

impl Room {
    /// Announces a new entry or shadow to the task that watches the disk.
    pub(crate) fn wake(&self) {
        self.wake.notify_one();
    }
}

/// Waits until a condition is met, or the time has passed.
pub(crate) fn poll(timeout: Duration, is_met: impl Fn() -> bool) {
    let start = Instant::now();
    while !is_met() && start.elapsed() < timeout {
        std::thread::sleep(POLL_PERIOD);
    }
}
