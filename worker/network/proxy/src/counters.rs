//! Counts the responses of one side of a route: its old version, or the new one in a trial.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use http::StatusCode;
use proxy_client::{DURATION_BOUNDS, RouteCounts, STATUS_CLASSES};

use crate::trial::Side;

#[derive(Default)]
pub(crate) struct Counters {
    responses: [AtomicU64; STATUS_CLASSES],
    duration_buckets: [AtomicU64; DURATION_BOUNDS.len() + 1],
    duration_sum_us: AtomicU64,
    other_errors: AtomicU64,
}

impl Counters {
    pub(crate) fn count(&self, status: StatusCode, duration: Duration) {
        let class = usize::from(status.as_u16() / 100).clamp(1, STATUS_CLASSES);
        self.responses[class - 1].fetch_add(1, Relaxed);
        let bucket = DURATION_BOUNDS.partition_point(|&bound| bound < duration.as_secs_f64());
        self.duration_buckets[bucket].fetch_add(1, Relaxed);
        self.duration_sum_us.fetch_add(duration.as_micros() as u64, Relaxed);
    }

    /// Counts a request whose client has given up before the response, with nginx's status for it.
    pub(crate) fn count_abandoned(&self, duration: Duration) {
        self.count(StatusCode::from_u16(499).expect("it has three digits"), duration);
        self.count_other_error();
    }

    /// Counts the failure of a request whose status is below 500.
    pub(crate) fn count_other_error(&self) {
        self.other_errors.fetch_add(1, Relaxed);
    }

    pub(crate) fn is_used(&self) -> bool {
        self.responses.iter().any(|count| count.load(Relaxed) > 0)
    }

    pub(crate) fn read(&self, service: String, route: String, side: Side) -> RouteCounts {
        let read = |counts: &[AtomicU64]| counts.iter().map(|count| count.load(Relaxed)).collect();
        RouteCounts {
            service,
            route,
            is_candidate: side == Side::Candidate,
            responses: read(&self.responses),
            duration_buckets: read(&self.duration_buckets),
            duration_sum: self.duration_sum_us.load(Relaxed) as f64 / 1e6,
            other_errors: self.other_errors.load(Relaxed),
        }
    }
}
