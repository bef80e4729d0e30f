//! Restart policy: determines whether a task that has ended is replaced, and after which delay.
//!
//! The number of restarts is derived from the stored tasks of a slot, so a new leader continues
//! with the same number. The loop that deletes old tasks (`reaper`) keeps enough of them.

use std::time::Duration;

use types::task::RestartCondition;
use types::{Task, TaskState, Timestamp};

use crate::slot::{Slot, has_ended_on_its_own};

/// Minimum delay before a rejected task is restarted. It was never running, so an immediate restart
/// would usually be rejected again, and each restart writes several Raft log entries.
const REJECTED_DELAY_MIN: Duration = Duration::from_secs(1);

/// True if the restart policy allows a replacement for `task`, which ended without being stopped.
pub(crate) fn is_allowed(slot: &Slot<'_>, task: &Task) -> bool {
    let policy = &task.spec.restart_policy;
    let condition_allows = match policy.condition {
        RestartCondition::None => false,
        // A job never repeats completed work.
        RestartCondition::Any if task.job_iteration.is_none() => true,
        RestartCondition::Any | RestartCondition::OnFailure => {
            task.status.state != TaskState::Complete
        }
    };
    let is_unlimited = policy.max_attempts == 0;
    condition_allows && (is_unlimited || attempts(slot, task) < policy.max_attempts)
}

/// True if the last replacement of `old` has ended, and the restart policy allows no other. A
/// replacement has the spec of `old`, apart from the placement (`is_same_work`).
pub(crate) fn has_given_up_replacing(slot: &Slot<'_>, old: &Task) -> bool {
    slot.successors(old)
        .rfind(|successor| successor.spec.is_same_work(&old.spec))
        .is_some_and(|successor| has_ended_on_its_own(successor) && !is_allowed(slot, successor))
}

/// Number of restarts that count when `task` ends: those with the same spec version within the
/// window before its end. A window of zero is unlimited. Moving to another node is not a restart.
fn attempts(slot: &Slot<'_>, task: &Task) -> u64 {
    let window = task.spec.restart_policy.window;
    let ended_at = task.status.applied_at;
    let is_counted_restart = |predecessor: &Task, successor: &Task| {
        successor.spec_version == task.spec_version
            && predecessor.spec_version == task.spec_version
            && is_replacement_of_ended(predecessor, successor)
            && (window.is_zero() || ended_at.since(successor.meta.created_at) < window)
    };
    slot.tasks.windows(2).filter(|pair| is_counted_restart(pair[0], pair[1])).count() as u64
}

/// True if `successor` was created because `predecessor` had ended without being stopped.
fn is_replacement_of_ended(predecessor: &Task, successor: &Task) -> bool {
    has_ended_on_its_own(predecessor) && predecessor.status.applied_at <= successor.meta.created_at
}

/// Delay before the replacement of `task` starts.
pub(crate) fn delay(task: &Task) -> Duration {
    let configured = task.spec.restart_policy.delay;
    if task.status.state == TaskState::Rejected {
        configured.max(REJECTED_DELAY_MIN)
    } else {
        configured
    }
}

/// End of the restart delay of `task`, whose desired state is READY. Updates and rescheduled tasks
/// have no delay.
pub(crate) fn delay_end(slot: &Slot<'_>, task: &Task) -> Timestamp {
    let created_at = task.meta.created_at;
    match slot.predecessor(task) {
        Some(ended)
            if is_replacement_of_ended(ended, task) && ended.spec.is_same_work(&task.spec) =>
        {
            created_at.plus(delay(ended))
        }
        Some(_) | None => created_at,
    }
}

#[cfg(test)]
mod tests;
