//! The progress of a control loop of the leader: recorded by the loop, read by status requests.

use std::sync::Arc;

use parking_lot::Mutex;
use types::{Activity, Timestamp, Version};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Time of the last run.
    pub last_run: Option<Timestamp>,
    /// Time and text of the last error.
    pub last_error: Option<(Timestamp, String)>,
    /// Number of errors, including those counted in `failures`.
    pub errors: u64,
    /// Number of times that the loop panicked or ended unexpectedly.
    pub failures: u64,
    /// The last change of the store that the loop has processed.
    pub version: Version,
    /// Number of decisions that are not committed yet, or of messages that are not delivered yet.
    pub queue_length: usize,
}

/// Records the progress of a loop. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct LoopMonitor {
    progress: Arc<Mutex<Progress>>,
    activity: Activity,
}

impl LoopMonitor {
    pub fn progress(&self) -> Progress {
        self.progress.lock().clone()
    }

    /// The handle with which the loop marks its work, so that an observer notices if it hangs.
    pub fn activity(&self) -> &Activity {
        &self.activity
    }

    /// Records a run that processed all changes up to `version`.
    pub fn record_run(&self, now: Timestamp, version: Version, queue_length: usize) {
        let mut progress = self.progress.lock();
        progress.last_run = Some(now);
        progress.version = version;
        progress.queue_length = queue_length;
    }

    /// Records that the queue has changed during a run.
    pub fn record_queue(&self, queue_length: usize) {
        self.progress.lock().queue_length = queue_length;
    }

    pub fn record_error(&self, now: Timestamp, error: impl ToString) {
        let mut progress = self.progress.lock();
        progress.last_error = Some((now, error.to_string()));
        progress.errors += 1;
    }

    /// Records that the loop panicked or ended unexpectedly.
    pub fn record_failure(&self, now: Timestamp, error: &str) {
        self.record_error(now, error);
        self.progress.lock().failures += 1;
    }
}
