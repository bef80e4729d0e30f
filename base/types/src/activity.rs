//! Progress of loops that must not hang. Requires no clock.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Shows whether a loop waits for events or handles one, which is a step. Clones share the state.
///
/// An observer that sees the same step for too long knows that the loop hangs.
#[derive(Clone, Debug, Default)]
pub struct Activity {
    /// Odd during a step, and even while the loop waits.
    count: Arc<AtomicU64>,
}

/// A step of a loop. It ends when it is dropped, also by a panic or because the loop is canceled.
#[derive(Debug)]
#[must_use = "the step ends when it is dropped"]
pub struct Step(Activity);

impl Activity {
    /// Begins a step. The loop must end it before it waits for the next event.
    pub fn begin(&self) -> Step {
        self.count.fetch_add(1, Ordering::Relaxed);
        Step(self.clone())
    }

    /// Counts the rest of a long step as a new one. Does nothing while the loop waits.
    pub fn progress(&self) {
        self.count.fetch_add(2, Ordering::Relaxed);
    }

    /// Number of the current step; `None` while the loop waits.
    pub fn step(&self) -> Option<u64> {
        let count = self.count.load(Ordering::Relaxed);
        (count % 2 == 1).then_some(count)
    }
}

impl Drop for Step {
    fn drop(&mut self) {
        self.0.count.fetch_add(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_have_different_numbers() {
        let activity = Activity::default();
        assert_eq!(activity.step(), None);
        let first_step = activity.begin();
        let earlier_number = activity.step();
        assert!(earlier_number.is_some());
        assert_eq!(activity.clone().step(), earlier_number);
        activity.progress();
        assert!(activity.step() > earlier_number);
        let earlier_number = activity.step();
        drop(first_step);
        assert_eq!(activity.step(), None);
        let _second_step = activity.begin();
        assert!(activity.step() > earlier_number);
    }
}
