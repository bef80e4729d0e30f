//! Notices that a route which has worked only answers with 4xx, as after a release with a wrong
//! document root. Such responses are normal among others, so only an unbroken series counts.

use std::time::Duration;

use tokio::time::Instant;
use types::route::{FailingRoute, RequestFailure};

use super::{BAD_INTERVALS_MIN, INTERVAL_AGE_MAX, Interval, RouteKey};

/// A series must follow a success within this time. Otherwise, scanners may be the only visitors.
const SUCCESS_AGE_MAX: Duration = Duration::from_mins(2);
const REFUSALS_MIN: u64 = 20;

/// The responses of a route since its last success.
pub(super) struct Refusals {
    succeeded_at: Instant,
    /// The end of the last interval with a success or a refusal.
    seen_at: Instant,
    intervals: usize,
    count: u64,
}

impl Refusals {
    pub(super) fn after_success(at: Instant) -> Self {
        Self { succeeded_at: at, seen_at: at, intervals: 0, count: 0 }
    }

    /// Adds an interval without a success.
    pub(super) fn add(&mut self, interval: &Interval) {
        if interval.counts.refused > 0 {
            self.seen_at = interval.end;
            self.intervals += 1;
            self.count += interval.counts.refused;
        }
    }

    pub(super) fn has_expired(&self, now: Instant) -> bool {
        now - self.seen_at > if self.count == 0 { SUCCESS_AGE_MAX } else { INTERVAL_AGE_MAX }
    }

    pub(super) fn judge(&self, (service, route): &RouteKey, now: Instant) -> Option<FailingRoute> {
        (self.intervals >= BAD_INTERVALS_MIN && self.count >= REFUSALS_MIN).then(|| FailingRoute {
            service: *service,
            route: route.clone(),
            period: now - self.succeeded_at,
            requests: self.count,
            failed: self.count,
            failure: RequestFailure::Refused,
        })
    }
}
