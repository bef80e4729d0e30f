//! Logs unresponsive members: once when an outage begins, then a reminder with a count every
//! minute, and once when it ends. The number of log lines does not depend on the number of failed
//! calls.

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
pub(crate) struct OutageLog(Mutex<BTreeMap<(u64, Lane), Outage>>);

impl OutageLog {
    /// Records a failed call to `member`.
    pub(crate) fn record_failure(&self, member: u64, addr: &str, lane: Lane, error: &CallError) {
        let warning = self.update(member, lane, |outage| outage.fail(Instant::now()));
        if let Some(failed_calls) = warning {
            tracing::warn!(member, addr, ?lane, failed_calls, %error, "manager is unreachable");
        }
    }

    /// Records a successful call to `member`.
    pub(crate) fn record_response(&self, member: u64, addr: &str, lane: Lane) {
        if self.update(member, lane, Outage::end) {
            tracing::info!(member, addr, ?lane, "manager is reachable again");
        }
    }

    /// Members whose control lane (heartbeats and votes) has failed for at least [`OUTAGE_MIN`].
    pub(crate) fn unreachable(&self, now: Instant) -> BTreeSet<u64> {
        let outages = self.0.lock();
        let unreachable = outages.iter().filter(|((_, lane), outage)| {
            let is_long_enough = |since| now.duration_since(since) >= OUTAGE_MIN;
            *lane == Lane::Control && outage.since.is_some_and(is_long_enough)
        });
        unreachable.map(|((member, _), _)| *member).collect()
    }

    fn update<T>(&self, member: u64, lane: Lane, update: impl FnOnce(&mut Outage) -> T) -> T {
        let mut outages = self.0.lock();
        update(outages.entry((member, lane)).or_default())
    }
}

/// Consecutive failed calls.
#[derive(Default)]
struct Outage {
    /// Time of the first failed call since the last response.
    since: Option<Instant>,
    /// Failed calls that have not been logged yet.
    failed_calls: u64,
    warned_at: Option<Instant>,
    /// Whether a warning about this outage was logged, so that its end is logged too.
    is_logged: bool,
}

impl Outage {
    /// Counts a failed call. If a warning is due, returns the number of failed calls to report.
    fn fail(&mut self, now: Instant) -> Option<u64> {
        self.failed_calls += 1;
        let since = *self.since.get_or_insert(now);
        let is_recent = |at| now.duration_since(at) < REMINDER_PERIOD;
        if now.duration_since(since) < OUTAGE_MIN || self.warned_at.is_some_and(is_recent) {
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

    /// Simulates a call every 100 ms for `seconds`; one in `success_period` succeeds. Returns the
    /// number of failed calls in each warning, and how often the end of an outage was logged.
    fn simulate_calls(seconds: u32, success_period: u32) -> (Vec<u64>, usize) {
        let start = Instant::now();
        let mut outage = Outage::default();
        let mut warnings = vec![];
        let mut logged_ends = 0;
        for step in 1..=seconds * 10 {
            if step % success_period == 0 {
                logged_ends += usize::from(outage.end());
            } else {
                warnings.extend(outage.fail(start + Duration::from_millis(100) * step));
            }
        }
        (warnings, logged_ends)
    }

    #[test]
    fn outage_is_logged_immediately_and_then_every_minute() {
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
