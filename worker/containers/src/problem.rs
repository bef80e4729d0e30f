//! The problem of a starting or running container, which users see next to the state of its task.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

/// Minimum time between two different problems. The managers store every change, and a health check
/// that prints the time would cause a change with each run.
const CHANGE_PAUSE: Duration = Duration::from_secs(10);

/// The present problem of a container. Its text is empty if there is none.
#[derive(Default)]
pub(crate) struct Problem {
    text: watch::Sender<String>,
    changed_at: Mutex<Option<Instant>>,
}

impl Problem {
    pub(crate) fn subscribe(&self) -> watch::Receiver<String> {
        self.text.subscribe()
    }

    /// Sets the problem, unless the last change was less than [`CHANGE_PAUSE`] ago. A skipped
    /// problem is not lost if it lasts, because callers set it again with each check.
    pub(crate) fn set(&self, text: String) {
        let mut changed_at = self.changed_at.lock();
        if *self.text.borrow() != text && changed_at.is_none_or(|at| at.elapsed() >= CHANGE_PAUSE) {
            *changed_at = Some(Instant::now());
            self.text.send_replace(text);
        }
    }

    /// Clears the problem at once. Subscribers are only notified if there was one.
    pub(crate) fn clear(&self) {
        let clear_and_report_change = |text: &mut String| !std::mem::take(text).is_empty();
        self.text.send_if_modified(clear_and_report_change);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn changing_problems_are_reported_rarely() {
        let problem = Problem::default();
        let mut seen = problem.subscribe();
        let mut changes = 0;
        for second in 0..60 {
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
