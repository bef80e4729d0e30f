//! The latest results of health checks, for users of the node.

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
    pub(crate) fn add(&self, result: HealthResult) {
        let log = &mut self.health.lock().log;
        if log.len() == RESULTS_MAX {
            log.pop_front();
        }
        log.push_back(result);
    }

    /// Sets the number of failures in a row, and the status if given. A new status emits an event.
    pub(crate) fn set(&self, status: Option<HealthStatus>, failing_streak: u32) {
        let mut health = self.health.lock();
        let before = health.status;
        health.status = status.unwrap_or(before);
        health.failing_streak = failing_streak;
        if health.status != before {
            (self.report)(&format!("health_status: {}", health.status));
        }
    }

    /// Marks a container as healthy without an event, because its task is already running.
    pub(crate) fn mark_healthy(&self) {
        self.health.lock().status = HealthStatus::Healthy;
    }
}

/// Health of the containers whose [`HealthLog`] still exists.
#[derive(Debug, Default)]
pub(crate) struct HealthLogs(Mutex<BTreeMap<TaskId, Weak<Mutex<Health>>>>);

impl HealthLogs {
    /// Adds the log of a container, which stays registered until the returned log is dropped.
    pub(crate) fn add(&self, task: TaskId, report: Report) -> HealthLog {
        let health = Arc::default();
        let mut logs = self.0.lock();
        logs.retain(|_, log| log.strong_count() > 0);
        logs.insert(task, Arc::downgrade(&health));
        HealthLog { health, report }
    }

    pub(crate) fn get(&self, task: TaskId) -> Health {
        let log = self.0.lock().get(&task).and_then(Weak::upgrade);
        log.map_or_else(Health::default, |log| log.lock().clone())
    }
}
