//! Recent failures per node and service version. The scheduler avoids nodes with many of them.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use types::{NodeId, ServiceId, Task, TaskState, Timestamp, Version};

/// Number of failures of a service version from which a node is avoided, as in Docker Swarm.
const FAILURES_TO_AVOID_NODE: usize = 5;

/// Time for which a failure counts, as in Docker Swarm.
const FAILURE_WINDOW: Duration = Duration::from_secs(5 * 60);

/// Maximum number of failures to store per node and service version. It also caps the penalty.
const FAILURES_KEPT_MAX: usize = 64;

/// Times of task failures, by node, service and version of the service's spec. Unlike in Docker
/// Swarm they survive a leader election, because they are restored from the stored tasks.
#[derive(Debug, Default)]
pub(crate) struct Failures {
    times: HashMap<(NodeId, ServiceId, Version), VecDeque<Timestamp>>,
}

impl Failures {
    /// Records a task that failed on a node. Ignores other tasks.
    pub(crate) fn record(&mut self, task: &Task) {
        let Some(node) = task.node_id else { return };
        if !has_failed(task) {
            return;
        }
        let times = self.times.entry((node, task.service_id, task.spec_version)).or_default();
        // Restored tasks are not ordered by time.
        let index = times.partition_point(|time| *time <= task.status.applied_at);
        times.insert(index, task.status.applied_at);
        if times.len() > FAILURES_KEPT_MAX {
            times.pop_front();
        }
    }

    pub(crate) fn forget_expired(&mut self, now: Timestamp) {
        self.times.retain(|_, times| {
            times.retain(|time| now.since(*time) < FAILURE_WINDOW && !time.is_ahead_of(now));
            !times.is_empty()
        });
    }

    /// Whether any node has a penalty for this version of a service.
    pub(crate) fn avoids_nodes(&self, service: ServiceId, version: Version) -> bool {
        self.times.keys().any(|(node, failed, _)| {
            *failed == service && self.penalty(*node, service, version) > 0
        })
    }

    /// The number of recent failures on a node, or 0 if there are too few to avoid it.
    pub(crate) fn penalty(&self, node: NodeId, service: ServiceId, version: Version) -> usize {
        let count = self.times.get(&(node, service, version)).map_or(0, VecDeque::len);
        if count >= FAILURES_TO_AVOID_NODE { count } else { 0 }
    }
}

pub(crate) fn has_failed(task: &Task) -> bool {
    matches!(task.status.state, TaskState::Failed | TaskState::Rejected)
}
