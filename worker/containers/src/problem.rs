//! The problem of a starting or running container, which users see next to the state of its task.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

/// Minimum time between two different problems. The managers store every change, and a health check
/// that prints the time would cause a change with each run.
const CHANGE_PAUSE: Duration = Duration::from_secs(10);

/// Converts an error of the runtime to a temporary one. The container may still run, and failing
/// the task would leave it running unnoticed.
pub(crate) fn temporary(error: runtime::Error) -> executor::Error {
    executor::Error::temporary(&error)
}

/// The present problem of a container. For its subscribers, an empty text means none.
#[derive(Default)]
pub(crate) struct Problem {
    text: watch::Sender<String>,
    changed_at: Mutex<Option<Instant>>,
    is_unhealthy: AtomicBool,
}

impl Problem {
    /// Continues with what an earlier daemon has found.
    pub(crate) fn new(is_unhealthy: bool) -> Self {
        Self { is_unhealthy: is_unhealthy.into(), ..Self::default() }
    }

    /// Whether the container is unhealthy, and keeps running.
    pub(crate) fn is_unhealthy(&self) -> bool {
        self.is_unhealthy.load(Ordering::Relaxed)
    }

    /// Notes a change of the health, with the problem that follows from it. It decides about the
    /// traffic, so subscribers learn of it without a pause.
    pub(crate) fn set_unhealthy(&self, is_unhealthy: bool, text: String) {
        if self.is_unhealthy.swap(is_unhealthy, Ordering::Relaxed) != is_unhealthy {
            self.text.send_replace(text);
        }
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<String> {
        self.text.subscribe()
    }

    /// Sets the problem, unless the last change was less than [`CHANGE_PAUSE`] ago. A skipped
    /// problem is not lost if it lasts, because callers set it again with each check.
    pub(crate) fn set(&self, text: String) {
        let mut changed_at = self.changed_at.lock();
        let is_new = *self.text.borrow() != text;
        let has_paused = changed_at.is_none_or(|time| time.elapsed() >= CHANGE_PAUSE);
        if is_new && has_paused {
            *changed_at = Some(Instant::now());
            self.text.send_replace(text);
        }
    }

    /// Clears the problem at once, and notifies subscribers if there was one. The pause since the
    /// last problem continues, so a problem that comes and goes causes few changes too.
    pub(crate) fn clear(&self) {
        self.text.send_if_modified(|text| !std::mem::take(text).is_empty());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn problems_change_rarely_but_are_cleared_at_once() {
        let problem = Problem::default();
        let mut seen = problem.subscribe();
        let mut changes = 0;
        for second in 0..6 * CHANGE_PAUSE.as_secs() {
            problem.set(format!("failed at {second}"));
            changes += u32::from(seen.has_changed().unwrap());
            seen.mark_unchanged();
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        assert_eq!(changes, 6, "one change in each CHANGE_PAUSE");
        problem.clear();
        assert_eq!(*seen.borrow_and_update(), "");
        problem.clear();
        assert!(!seen.has_changed().unwrap());
    }
}
