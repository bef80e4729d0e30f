//! Counts the responses of one side of a route: its old version, or the new one in a trial.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use http::StatusCode;
use parking_lot::Mutex;
use proxy_client::{DURATION_BOUNDS, FailureKind, RouteCounts, STATUS_CLASSES};

use crate::refusal::Refusal;
use crate::task::Task;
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
    failures: Mutex<Failures>,
    relayed: AtomicU64,
    relay: Mutex<Option<IpAddr>>,
    /// Whether `relay` was set since the last reading. Until the next, no request needs its lock.
    has_new_relay: AtomicBool,
}

#[derive(Default)]
struct Failures {
    last: Option<FailureKind>,
    last_status: u16,
    by_task: Vec<(Arc<Task>, u64)>,
}

impl Counters {
    /// Counts the response of a task, or the proxy's own answer. `task` is the last that was tried.
    pub(crate) fn count_outcome(
        &self,
        outcome: Result<StatusCode, Refusal>,
        task: Option<&Arc<Task>>,
        duration: Duration,
    ) {
        let failure = match outcome {
            Ok(status) => (status.as_u16() >= 500).then_some(FailureKind::Status),
            Err(refusal) => refusal.failure(),
        };
        if failure.is_some() {
            let mut failures = self.failures.lock();
            failures.last = failure;
            if let Ok(status) = outcome {
                failures.last_status = status.as_u16();
            }
            if let Some(task) = task {
                match failures.by_task.iter_mut().find(|(known, _)| Arc::ptr_eq(known, task)) {
                    Some((_, count)) => *count += 1,
                    None => failures.by_task.push((Arc::clone(task), 1)),
                }
            }
        }
        self.count(outcome.unwrap_or_else(Refusal::status), duration);
    }

    /// Counts a request that seems to come through a load balancer which is not trusted.
    pub(crate) fn count_relayed(&self, relay: IpAddr) {
        if !self.has_new_relay.load(Relaxed) {
            self.has_new_relay.store(true, Relaxed);
            *self.relay.lock() = Some(relay);
        }
        self.relayed.fetch_add(1, Relaxed);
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
        let mut failures = self.failures.lock();
        failures.by_task.retain(|(task, _)| !task.is_removed());
        let by_task = failures.by_task.iter().map(|(task, count)| (task.id.clone(), *count));
        self.has_new_relay.store(false, Relaxed);
        RouteCounts {
            service,
            route,
            is_candidate: side == Side::Candidate,
            responses: read(&self.responses),
            duration_buckets: read(&self.duration_buckets),
            duration_sum: self.duration_sum_us.load(Relaxed) as f64 / 1e6,
            other_errors: self.other_errors.load(Relaxed),
            unanswered: self.unanswered.load(Relaxed),
            last_failure: failures.last.unwrap_or_default().into(),
            last_status: failures.last_status.into(),
            failures_by_task: by_task.collect(),
            relayed: self.relayed.load(Relaxed),
            relay: self.relay.lock().map(|address| address.to_string()).unwrap_or_default(),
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
            counters.count_outcome(Ok(StatusCode::OK), None, Duration::ZERO);
            counters.count_outcome(Err(Refusal::InvalidBody), None, Duration::ZERO);
            counters.count_abandoned(PATIENCE / 2);
            let counts = counters.read(String::new(), String::new(), Side::Stable);
            (counts.last_failure(), counts.last_status, counts.unanswered)
        };
        assert_eq!(read(), (FailureKind::Unknown, 0, 0));
        counters.count_outcome(Err(Refusal::NoTask), None, Duration::ZERO);
        assert_eq!(read(), (FailureKind::NoTask, 0, 0));
        counters.count_outcome(Ok(StatusCode::SERVICE_UNAVAILABLE), None, Duration::ZERO);
        assert_eq!(read(), (FailureKind::Status, 503, 0));
        counters.count_abandoned(PATIENCE);
        assert_eq!(read(), (FailureKind::Status, 503, 1));
    }
}
