//! Tracks which members do not respond, for the status and for warnings. A warning is logged when
//! an outage begins, but at most once a minute, and a message when that outage ends. The number of
//! log lines therefore does not depend on the number of failed calls.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::transport::{CallError, Lane};

/// Calls must fail for this long before an outage is logged, because a late heartbeat is harmless.
const OUTAGE_MIN: Duration = Duration::from_secs(1);
/// Minimum interval between two warnings about the same member and lane.
const REMINDER_PERIOD: Duration = Duration::from_secs(60);

/// Outages of the other members, by member ID and lane (one of the connections to a member).
#[derive(Default)]
pub(crate) struct Outages(Mutex<BTreeMap<(u64, Lane), Outage>>);

impl Outages {
    pub(crate) fn record_failure(&self, member: u64, addr: &str, lane: Lane, error: &CallError) {
        let fail = |outage: &mut Outage| outage.fail(Instant::now());
        if let Some(failed_calls) = self.with_outage(member, lane, fail) {
            tracing::warn!(member, addr, ?lane, failed_calls, %error, "manager is unreachable");
        }
    }

    pub(crate) fn record_response(&self, member: u64, addr: &str, lane: Lane) {
        let must_log_end = self.with_outage(member, lane, Outage::end);
        if must_log_end {
            tracing::info!(member, addr, ?lane, "manager is reachable again");
        }
    }

    /// Members whose control lane (heartbeats and votes) has failed for at least [`OUTAGE_MIN`].
    pub(crate) fn unreachable(&self, now: Instant) -> BTreeSet<u64> {
        let is_long_enough = |since| now.duration_since(since) >= OUTAGE_MIN;
        let mut members = BTreeSet::new();
        for (&(member, lane), outage) in self.0.lock().iter() {
            if lane == Lane::Control && outage.since.is_some_and(is_long_enough) {
                members.insert(member);
            }
        }
        members
    }

    fn with_outage<T>(&self, member: u64, lane: Lane, change: impl FnOnce(&mut Outage) -> T) -> T {
        change(self.0.lock().entry((member, lane)).or_default())
    }
}

/// The failed calls to one member on one lane.
#[derive(Default)]
struct Outage {
    /// Time of the first failed call since the last response.
    since: Option<Instant>,
    /// Failed calls that have not been logged yet, including those of earlier outages.
    failed_calls: u64,
    /// Kept after an outage has ended, so that an unstable connection cannot flood the log.
    warned_at: Option<Instant>,
    /// Whether a warning about this outage was logged, so that its end is logged too.
    is_logged: bool,
}

impl Outage {
    /// Counts a failed call. If a warning is due, returns the number of failed calls to report.
    fn fail(&mut self, now: Instant) -> Option<u64> {
        self.failed_calls += 1;
        let since = *self.since.get_or_insert(now);
        let has_warned = self.warned_at.is_some_and(|time| now - time < REMINDER_PERIOD);
        if now - since < OUTAGE_MIN || has_warned {
            return None;
        }
        self.warned_at = Some(now);
        self.is_logged = true;
        Some(std::mem::take(&mut self.failed_calls))
    }

    /// Ends the outage. Returns whether that must be logged.
    fn end(&mut self) -> bool {
        self.since = None;
        std::mem::take(&mut self.is_logged)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A period so long that no call succeeds.
    const NEVER: u32 = u32::MAX;
    const CALLS_PER_SECOND: u32 = 10;

    /// Simulates calls for `seconds`, of which one in `success_period` succeeds. Returns the
    /// number of failed calls in each warning, and how often the end of an outage was logged.
    fn simulate_calls(seconds: u32, success_period: u32) -> (Vec<u64>, usize) {
        let start = Instant::now();
        let mut outage = Outage::default();
        let mut warnings = vec![];
        let mut logged_ends = 0;
        for step in 1..=seconds * CALLS_PER_SECOND {
            if step % success_period == 0 {
                logged_ends += usize::from(outage.end());
            } else {
                let now = start + Duration::from_secs(1) * step / CALLS_PER_SECOND;
                warnings.extend(outage.fail(now));
            }
        }
        (warnings, logged_ends)
    }

    #[test]
    fn outage_is_logged_after_a_second_and_then_every_minute() {
        assert_eq!(simulate_calls(1, NEVER), (vec![], 0), "too short");
        // The first warning comes at the 11th call, a second after the first. A minute has 600.
        assert_eq!(simulate_calls(59, NEVER), (vec![11], 0));
        assert_eq!(simulate_calls(122, NEVER), (vec![11, 600, 600], 0));
    }

    #[test]
    fn unstable_connection_does_not_flood_the_log() {
        assert_eq!(simulate_calls(600, 5), (vec![], 0), "no outage lasts a second");
        let (warnings, logged_ends) = simulate_calls(600, 20);
        assert_eq!((warnings.len(), logged_ends), (10, 10), "one of each per minute");
    }
}
