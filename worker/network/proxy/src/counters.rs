//! Counts the responses of one side of a route: its old version, or the new one in a trial.

use std::sync::atomic::{AtomicI32, AtomicU32, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use http::StatusCode;
use proxy_client::{DURATION_BOUNDS, FailureKind, RouteCounts, STATUS_CLASSES};

use crate::refusal::Refusal;
use crate::trial::Side;

/// Browsers cancel many requests that they no longer need. Only a visitor who has waited for this
/// time shows that the task is too slow.
const PATIENCE: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(crate) struct Counters {
    responses: [AtomicU64; STATUS_CLASSES],
    duration_buckets: [AtomicU64; DURATION_BOUNDS.len() + 1],
    duration_sum_us: AtomicU64,
    other_errors: AtomicU64,
    unanswered: AtomicU64,
    /// A [`FailureKind`].
    last_failure: AtomicI32,
    last_status: AtomicU32,
}

impl Counters {
    /// Counts the response of a task.
    pub(crate) fn count_response(&self, status: StatusCode, duration: Duration) {
        if status.as_u16() >= 500 {
            self.last_status.store(status.as_u16().into(), Relaxed);
            self.last_failure.store(FailureKind::Status.into(), Relaxed);
        }
        self.count(status, duration);
    }

    /// Counts a request that the proxy has answered itself.
    pub(crate) fn count_refusal(&self, refusal: Refusal, duration: Duration) {
        if let Some(kind) = refusal.failure() {
            self.last_failure.store(kind.into(), Relaxed);
        }
        self.count(refusal.status(), duration);
    }

    fn count(&self, status: StatusCode, duration: Duration) {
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
        if duration >= PATIENCE {
            self.last_failure.store(FailureKind::Abandoned.into(), Relaxed);
            self.unanswered.fetch_add(1, Relaxed);
        }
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
            unanswered: self.unanswered.load(Relaxed),
            last_failure: self.last_failure.load(Relaxed),
            last_status: self.last_status.load(Relaxed),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_failure_outlasts_successes_and_mistakes_of_visitors() {
        let counters = Counters::default();
        let read = || {
            counters.count_response(StatusCode::OK, Duration::ZERO);
            counters.count_refusal(Refusal::InvalidBody, Duration::ZERO);
            counters.count_abandoned(PATIENCE / 2);
            let counts = counters.read(String::new(), String::new(), Side::Stable);
            (counts.last_failure(), counts.last_status, counts.unanswered)
        };
        assert_eq!(read(), (FailureKind::Unknown, 0, 0));
        counters.count_refusal(Refusal::NoTask, Duration::ZERO);
        assert_eq!(read(), (FailureKind::NoTask, 0, 0));
        counters.count_response(StatusCode::SERVICE_UNAVAILABLE, Duration::ZERO);
        assert_eq!(read(), (FailureKind::Status, 503, 0));
        counters.count_abandoned(PATIENCE);
        assert_eq!(read(), (FailureKind::Abandoned, 503, 1));
    }
}
