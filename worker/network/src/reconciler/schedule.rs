//! Schedules the passes, which compare the kernel state with the desired state and repair it.

use std::time::{Duration, Instant};

use crate::Options;

/// Delay of the pass after our own changes. Their kernel notifications are discarded, which also
/// hides simultaneous changes by other programs.
const CONFIRM_DELAY: Duration = Duration::from_secs(5);
/// Delay of the pass after one that could not read the kernel state.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Times of the next pass, and of the next comparison of the packet filter.
pub(super) struct Schedule {
    pass_period: Duration,
    pass_delay: Duration,
    pass_at: Instant,
    /// From this time on, a pass also compares the packet filter and the containers.
    filters_at: Instant,
}

impl Schedule {
    /// Creates a schedule in which a pass and a comparison are due immediately.
    pub(super) fn new(options: &Options) -> Self {
        Self {
            pass_period: options.pass_period,
            pass_delay: options.pass_delay,
            pass_at: Instant::now(),
            filters_at: Instant::now(),
        }
    }

    pub(super) fn pass_at(&self) -> Instant {
        self.pass_at
    }

    pub(super) fn is_pass_due(&self) -> bool {
        Instant::now() >= self.pass_at
    }

    pub(super) fn is_comparison_due(&self) -> bool {
        Instant::now() >= self.filters_at
    }

    pub(super) fn pass_now(&mut self) {
        self.pass_at = Instant::now();
    }

    /// Includes the packet filter in the next pass.
    pub(super) fn compare_filters(&mut self) {
        self.filters_at = Instant::now();
    }

    /// Starts a pass soon, because the kernel state may differ from the assumption.
    pub(super) fn pass_soon(&mut self) {
        self.pass_at = self.pass_at.min(Instant::now() + self.pass_delay);
    }

    /// Schedules a pass after [`CONFIRM_DELAY`] at the latest, to confirm our own changes.
    pub(super) fn confirm(&mut self) {
        self.pass_at = self.pass_at.min(Instant::now() + CONFIRM_DELAY);
    }

    pub(super) fn passed(&mut self) {
        self.pass_at = Instant::now() + self.pass_period;
    }

    pub(super) fn pass_failed(&mut self) {
        self.pass_at = Instant::now() + RETRY_DELAY;
    }

    pub(super) fn compared(&mut self) {
        self.filters_at = Instant::now() + self.pass_period;
    }
}
