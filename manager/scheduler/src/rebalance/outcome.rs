//! Derives the result of moving a task to another node from the tasks of its slot.

use std::time::Duration;

use store::State;
use types::node::{Availability, NodeState};
use types::rebalance::TaskMove;
use types::{Node, Service, Task, TaskState, Timestamp};

use crate::failures::has_failed;

/// Time within which the replacement of a task must be running, or the move fails.
const START_MAX: Duration = Duration::from_mins(10);

pub(super) enum Outcome {
    Open {
        /// Whether it counts toward the parallelism of updates; false once the new task is only
        /// monitored.
        is_busy: bool,
        /// The time at which the outcome changes even if no task does.
        until: Timestamp,
    },
    Done,
    Failed(String),
}

pub(super) fn outcome(
    state: &State,
    service: &Service,
    moving: &TaskMove,
    now: Timestamp,
) -> Outcome {
    let tasks = || state.tasks_in_slot(service.id, moving.slot);
    let other_tasks = || tasks().filter(|task| task.id != moving.task);
    let node = state.node(moving.to);
    let failed = |reason: &str| {
        let to = node.map_or_else(|| moving.to.to_string(), |node| node.hostname());
        Outcome::Failed(format!(
            "{}.{} failed to move to {to}: {reason}",
            service.spec.name, moving.slot
        ))
    };
    let is_old_task_retired = !state.task(moving.task).is_some_and(|old| old.is_runnable());
    let replacement = other_tasks().find(|task| task.is_runnable());
    if is_old_task_retired && replacement.is_none() {
        // The service was scaled down.
        return Outcome::Done;
    }
    let mut attempts = other_tasks()
        .filter(|task| task.is_runnable() || task.meta.created_at >= moving.started_at);
    let finds_no_node =
        |task: &Task| task.status.state < TaskState::Assigned && !task.status.err.is_empty();
    if let Some(task) = attempts.find(|task| has_failed(task) || finds_no_node(task)) {
        return failed(&task.status.err);
    }
    if !node.is_some_and(|node| keeps_tasks(node)) {
        return failed("the node is no longer available");
    }
    let config = &service.spec.update_config;
    match replacement.map(|task| &task.status) {
        Some(status) if status.state.is_terminal() => failed("its replacement has ended"),
        Some(status) if status.state == TaskState::Running && is_old_task_retired => {
            let is_busy = now.since(status.applied_at) < config.delay;
            let until = status.applied_at.plus(if is_busy { config.delay } else { config.monitor });
            if now < until { Outcome::Open { is_busy, until } } else { Outcome::Done }
        }
        _ if now.since(moving.started_at) >= START_MAX => {
            failed("its replacement did not run within ten minutes")
        }
        _ => Outcome::Open { is_busy: true, until: moving.started_at.plus(START_MAX) },
    }
}

fn keeps_tasks(node: &Node) -> bool {
    node.status.state != NodeState::Down
        && !node.status.is_unreachable
        && node.spec.availability != Availability::Drain
}
