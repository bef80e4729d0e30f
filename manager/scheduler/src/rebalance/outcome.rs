//! Derives the result of moving a task to another node from the tasks of its slot.

use std::time::Duration;

use store::State;
use types::node::{Availability, NodeState};
use types::rebalance::TaskMove;
use types::{Node, Service, Task, TaskState, Timestamp};
use volumes::hostname;

use crate::failures::has_failed;

/// Time within which the replacement of a task must run. The error below names it too.
const START_TIMEOUT: Duration = Duration::from_mins(10);

pub(super) enum Outcome {
    InProgress {
        /// Whether it counts toward the parallelism of updates; false once the new task is only
        /// monitored.
        is_busy: bool,
        /// The time at which the outcome changes even if no task does.
        until: Timestamp,
    },
    Done,
    /// Contains the message for users.
    Failed(String),
}

pub(super) fn outcome(
    state: &State,
    service: &Service,
    task_move: &TaskMove,
    now: Timestamp,
) -> Outcome {
    let other_tasks =
        || state.tasks_in_slot(service.id, task_move.slot).filter(|task| task.id != task_move.task);
    let failed = |reason: &str| {
        let target = hostname(state, task_move.to);
        let name = &service.spec.name;
        Outcome::Failed(format!("{name}.{} failed to move to {target}: {reason}", task_move.slot))
    };
    // A task is *runnable* while the orchestrator wants it to run, and *retired* afterwards.
    let is_old_task_retired = state.task(task_move.task).is_none_or(|old| !old.is_runnable());
    let replacement = other_tasks().find(|task| task.is_runnable());
    if is_old_task_retired && replacement.is_none() {
        // A slot that no longer needs a task was removed by scaling the service down.
        return Outcome::Done;
    }
    // The replacements that were created for this move, including those that have ended.
    let mut attempts = other_tasks().filter(|task| {
        task.is_runnable() || task.meta.created_at.unless_ahead(now) >= task_move.started_at
    });
    // The scheduler only sets an error in an unassigned task if no node suits it.
    let finds_no_node =
        |task: &Task| task.status.state < TaskState::Assigned && !task.status.err.is_empty();
    if let Some(task) = attempts.find(|task| has_failed(task) || finds_no_node(task)) {
        return failed(&task.status.err);
    }
    if state.node(task_move.to).is_none_or(|target| !is_available_target(target)) {
        return failed("the node is no longer available");
    }
    let config = &service.spec.update_config;
    match replacement.map(|task| &task.status) {
        Some(status) if status.state.is_terminal() => failed("its replacement has ended"),
        Some(status) if status.state == TaskState::Running && is_old_task_retired => {
            // From its start, the task is first awaited for the update delay, and then monitored.
            let running_since = status.applied_at.unless_ahead(now);
            let is_busy = now.since(running_since) < config.delay;
            let until = running_since.plus(if is_busy { config.delay } else { config.monitor });
            if now < until { Outcome::InProgress { is_busy, until } } else { Outcome::Done }
        }
        _ if now.since(task_move.started_at.unless_ahead(now)) >= START_TIMEOUT => {
            failed("its replacement did not run within ten minutes")
        }
        _ => Outcome::InProgress { is_busy: true, until: task_move.started_at.plus(START_TIMEOUT) },
    }
}

fn is_available_target(node: &Node) -> bool {
    node.status.state != NodeState::Down
        && !node.status.is_unreachable
        && node.spec.availability != Availability::Drain
}
