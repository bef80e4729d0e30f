//! Restart policy: determines whether a task that has ended is replaced, and after which delay.
//!
//! The number of restarts is derived from the stored tasks of a slot, so a new leader continues
//! with the same number. The loop that deletes old tasks (`reaper`) keeps enough of them.
//! Only the number of *quick failures*, which can exceed any history, is stored in each task.

use std::time::Duration;

use types::task::{RESTART_DELAY_DEFAULT, RestartCondition};
use types::{Task, TaskState, Timestamp};

use crate::slot::{Slot, has_ended_on_its_own};

/// Minimum delay before a rejected task is restarted. It was never running, so an immediate restart
/// would usually be rejected again, and each restart writes several Raft log entries.
const REJECTED_DELAY_MIN: Duration = Duration::from_secs(1);

/// After this many quick failures in a row, each further one doubles the default delay. A restart
/// writes over 150 KiB on each manager, which would wear out an SD card.
const QUICK_FAILURES_MAX: u32 = 10;
const GROWN_DELAY_MAX: Duration = Duration::from_mins(1);
/// A failure is quick if the task has lasted for less than this.
const QUICK_FAILURE: Duration = Duration::from_mins(1);
/// The same for the exit code 0. It is shorter, because some programs exit after each piece of work.
const QUICK_COMPLETION: Duration = Duration::from_secs(10);

/// True if the restart policy allows a replacement for `task`, which ended without being stopped.
pub(crate) fn is_allowed(slot: &Slot<'_>, task: &Task) -> bool {
    let policy = &task.spec.restart_policy;
    // A reboot is no attempt, just as a node that is down is none. But a job that must not be
    // repeated may have done a part of its work.
    let is_unrepeatable =
        task.job_iteration.is_some() && policy.condition == RestartCondition::None;
    if task.was_lost() && !is_unrepeatable {
        return true;
    }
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
/// window before its end. A window of zero is unlimited. Moves and reboots are no restarts.
fn attempts(slot: &Slot<'_>, task: &Task) -> u64 {
    let window = task.spec.restart_policy.window;
    let ended_at = task.status.applied_at;
    let is_counted_restart = |predecessor: &Task, successor: &Task| {
        successor.spec_version == task.spec_version
            && predecessor.spec_version == task.spec_version
            && is_replacement_of_ended(predecessor, successor)
            && !predecessor.was_lost()
            && (window.is_zero()
                || ended_at.since(successor.meta.created_at.unless_ahead(ended_at)) < window)
    };
    slot.tasks.windows(2).filter(|pair| is_counted_restart(pair[0], pair[1])).count() as u64
}

/// True if `successor` was created because `predecessor` had ended without being stopped.
fn is_replacement_of_ended(predecessor: &Task, successor: &Task) -> bool {
    has_ended_on_its_own(predecessor) && predecessor.status.applied_at <= successor.meta.created_at
}

/// Number of quick failures in a row, up to and including the end of `task`.
pub(crate) fn quick_failures(task: &Task) -> u32 {
    let limit = match task.status.state {
        TaskState::Complete => QUICK_COMPLETION,
        _ => QUICK_FAILURE,
    };
    let ended_at = task.status.applied_at;
    let created_at = task.meta.created_at.unless_ahead(ended_at);
    let started_at = created_at.plus(grown_delay(task, task.quick_failures));
    if has_ended_on_its_own(task) && !task.was_lost() && ended_at.since(started_at) < limit {
        task.quick_failures.saturating_add(1)
    } else {
        0
    }
}

/// The delay of the task's policy after this many quick failures. Only the default grows.
fn grown_delay(task: &Task, quick_failures: u32) -> Duration {
    let configured = task.spec.restart_policy.delay;
    if configured != RESTART_DELAY_DEFAULT {
        return configured;
    }
    let factor = 2_u32.saturating_pow(quick_failures.saturating_sub(QUICK_FAILURES_MAX));
    configured.saturating_mul(factor).min(GROWN_DELAY_MAX)
}

/// Delay before the replacement of `task` starts.
pub(crate) fn delay(task: &Task) -> Duration {
    let delay = grown_delay(task, quick_failures(task));
    if task.status.state == TaskState::Rejected { delay.max(REJECTED_DELAY_MIN) } else { delay }
}

/// End of the restart delay of `task`, whose desired state is READY. Updates and rescheduled tasks
/// have no delay.
pub(crate) fn delay_end(slot: &Slot<'_>, task: &Task, now: Timestamp) -> Timestamp {
    let created_at = task.meta.created_at;
    if created_at.is_ahead_of(now) {
        return now;
    }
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
