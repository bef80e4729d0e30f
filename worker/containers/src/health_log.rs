//! The latest results of health checks, which users see when they inspect or list containers.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use docker_wire::health::{Health, HealthResult, HealthStatus};
use parking_lot::Mutex;
use types::TaskId;

/// Number of results that are kept for each container, as in Docker.
const RESULTS_MAX: usize = 5;

/// Reports an event of a container with this action.
type Report = Box<dyn Fn(&str) + Send + Sync>;

/// Health of a single container.
pub(crate) struct HealthLog {
    health: Arc<Mutex<Health>>,
    report: Report,
}

impl HealthLog {
    pub(crate) fn push_result(&self, result: HealthResult) {
        let results = &mut self.health.lock().log;
        if results.len() == RESULTS_MAX {
            results.pop_front();
        }
        results.push_back(result);
    }

    /// Sets the number of failures in a row, and the status unless it is `None`. A change of the
    /// status is reported while the lock is held, so events have the order of the changes.
    pub(crate) fn update(&self, status: Option<HealthStatus>, failing_streak: u32) {
        let mut health = self.health.lock();
        let before = health.status;
        health.status = status.unwrap_or(before);
        health.failing_streak = failing_streak;
        if health.status != before {
            (self.report)(&format!("health_status: {}", health.status));
        }
    }

    /// Sets the status without an event, for a task that was healthy before, even before a restart.
    pub(crate) fn mark_healthy(&self) {
        self.health.lock().status = HealthStatus::Healthy;
    }
}

/// Health of the containers whose [`HealthLog`] still exists.
#[derive(Debug, Default)]
pub(crate) struct HealthLogs(Mutex<BTreeMap<TaskId, Weak<Mutex<Health>>>>);

impl HealthLogs {
    /// Adds the log of a container, which stays registered until the returned log is dropped.
    pub(crate) fn register(&self, task: TaskId, report: Report) -> HealthLog {
        let health = Arc::default();
        let mut logs = self.0.lock();
        logs.retain(|_, registered| registered.strong_count() > 0);
        logs.insert(task, Arc::downgrade(&health));
        HealthLog { health, report }
    }

    /// The health of a container; the default if it is not registered.
    pub(crate) fn get(&self, task: TaskId) -> Health {
        let registered = self.0.lock().get(&task).and_then(Weak::upgrade);
        registered.map_or_else(Health::default, |health| health.lock().clone())
    }
}
