//! Schedules the passes, which compare the kernel state with the desired state and repair it. Every
//! pass covers the links. Only a full one also covers the packet filter and the containers.

use std::time::{Duration, Instant};

use crate::Options;

/// Delay of the pass after the last of our own changes. Their kernel notifications are discarded,
/// which also hides simultaneous changes by other programs.
const CONFIRM_DELAY: Duration = Duration::from_secs(5);
/// Delay of the pass after one that could not read the kernel state.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Times of the next pass, and of the next full one.
pub(super) struct Schedule {
    /// Interval of regular passes.
    pass_period: Duration,
    /// Delay of a pass after a sign that the kernel state has changed.
    pass_delay: Duration,
    pass_at: Instant,
    /// Time of the pass that confirms our own changes, unless another one comes first.
    confirm_at: Option<Instant>,
    /// From this time on, the next pass is a full one.
    full_pass_at: Instant,
}

impl Schedule {
    /// Creates a schedule in which a full pass is due immediately.
    pub(super) fn new(options: &Options) -> Self {
        let now = Instant::now();
        let Options { pass_period, pass_delay, .. } = *options;
        Self { pass_period, pass_delay, pass_at: now, confirm_at: None, full_pass_at: now }
    }

    pub(super) fn pass_at(&self) -> Instant {
        self.confirm_at.map_or(self.pass_at, |at| at.min(self.pass_at))
    }

    pub(super) fn is_pass_due(&self) -> bool {
        Instant::now() >= self.pass_at()
    }

    pub(super) fn is_full_pass_due(&self) -> bool {
        Instant::now() >= self.full_pass_at
    }

    pub(super) fn pass_now(&mut self) {
        self.pass_at = Instant::now();
    }

    pub(super) fn make_next_pass_full(&mut self) {
        self.full_pass_at = Instant::now();
    }

    /// Schedules a pass soon, because the kernel state may differ from the last applied one.
    pub(super) fn pass_soon(&mut self) {
        self.pass_at = self.pass_at.min(Instant::now() + self.pass_delay);
    }

    /// Schedules a pass to confirm our own changes. While they continue, only regular passes run.
    pub(super) fn pass_to_confirm(&mut self) {
        self.confirm_at = Some(Instant::now() + CONFIRM_DELAY);
    }

    pub(super) fn pass_succeeded(&mut self) {
        self.pass_at = Instant::now() + self.pass_period;
        self.confirm_at = None;
    }

    pub(super) fn pass_failed(&mut self) {
        self.pass_at = Instant::now() + RETRY_DELAY;
        self.confirm_at = None;
    }

    pub(super) fn full_pass_succeeded(&mut self) {
        self.full_pass_at = Instant::now() + self.pass_period;
    }
}
