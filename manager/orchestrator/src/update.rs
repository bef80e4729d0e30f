//! Rolling updates and rollbacks, based on the stored state only.
//!
//! There is no async task per update. Each plan checks all slots, counts those that are being
//! updated or in their delay, and starts as many others as the parallelism allows. The progress is
//! derived from the tasks: those created with the current spec since the start of the update are
//! part of it. The first plan only stores the start of the update, so that it precedes all of its
//! tasks.
//!
//! ```text
//! parallelism 1, order stop-first:
//! plan 1   stores the status "updating"
//! plan 2   web.1: stops the old task, and creates a new one that waits for it
//! plan 3   web.1 runs, and the delay is over: the same for web.2
//! plan 4   the last new task has run for the monitoring period: stores "completed"
//! ```

mod failure;
mod message;
mod progress;

use std::collections::{BTreeMap, BTreeSet};

use store::Action;
use types::deployment::{Effect, Event, Outcome, Rollout, Working};
use types::update::{FailureAction, UpdateState, UpdateStatus};
use types::{Service, Task, TaskState, Timestamp};

pub(crate) use self::failure::{fail, fail_because, usable_previous};
pub(crate) use self::message::error_rate_cause;
pub(crate) use self::progress::{RunningSince, exceeds_ratio, has_failed, monitoring_ends_at};
use self::progress::{Turn, UpdateProgress};
use crate::service_context::ServiceContext;
use crate::service_plan::{ServicePlan, SlotKey, desire};
use crate::slot::Slot;
use crate::supervise::{Replacement, supervise};

/// Plans the filled slots of a service that is not paused, and the status of its update.
pub(crate) fn plan(
    context: &ServiceContext<'_>,
    filled: &BTreeMap<SlotKey, Slot<'_>>,
    running_since: &RunningSince,
    plan: &mut ServicePlan<'_>,
) {
    let Some(slots_to_update) = next_slots(context, filled, running_since, plan) else { return };
    let postponed = postponed_stops(context, filled);
    for (key, slot) in filled {
        if slots_to_update.contains(key) {
            replace(context, *key, slot, plan);
        } else if !postponed.contains(key) {
            supervise(context, *key, slot, Replacement::Allowed, plan);
        }
    }
}

/// The slots whose old task must not stop yet. When the order changes from start-first to
/// stop-first, more slots can have a new task that is still starting than the new parallelism
/// allows to be down.
pub(crate) fn postponed_stops(
    context: &ServiceContext<'_>,
    filled: &BTreeMap<SlotKey, Slot<'_>>,
) -> BTreeSet<SlotKey> {
    if context.starts_new_first() || !context.revision.has_differing_tasks() {
        return BTreeSet::new();
    }
    let is_starting = |task: &Task| {
        !context.is_outdated(task) && context.can_continue(task) && !context.runs(task)
    };
    let is_running_old = |task: &Task| context.runs(task) && context.is_outdated(task);
    let mut overlapping = vec![];
    let mut slots_down = 0;
    for (key, slot) in filled {
        if !slot.live().any(|task| context.runs(task)) {
            slots_down += usize::from(slot.tasks.iter().any(|task| context.is_outdated(task)));
        } else if slot.live().any(is_starting)
            && slot.live().all(|task| is_starting(task) || is_running_old(task))
        {
            overlapping.push(*key);
        }
    }
    let free_parallelism = context.parallelism().saturating_sub(slots_down);
    overlapping.into_iter().skip(free_parallelism).collect()
}

/// The slots to update now. `None` if the update has just failed: no slot is planned then, because
/// the failure action decides which spec the next tasks get.
fn next_slots(
    context: &ServiceContext<'_>,
    filled: &BTreeMap<SlotKey, Slot<'_>>,
    running_since: &RunningSince,
    plan: &mut ServicePlan<'_>,
) -> Option<BTreeSet<SlotKey>> {
    let status = context.service.update_status.as_ref();
    let Some(status) = status.filter(|status| is_open(status.state)) else {
        if needs_update(context, filled, running_since) {
            open(context, filled, plan);
        }
        return Some(BTreeSet::new());
    };
    let progress = UpdateProgress::new(context, filled, running_since);
    if let Some(failed) = progress.failure_beyond_ratio(context.update_config()) {
        fail(context, status, failed, plan);
        return None;
    }
    if let Some(at) = progress.finished_at(context) {
        if at <= context.now {
            store_completion(context, status, &progress, plan);
        } else {
            if has_taken_over(context.service, &progress) {
                store_takeover(context.service, plan);
            }
            plan.wake(at);
        }
        return Some(BTreeSet::new());
    }
    if progress.failures == 0 && only_restarts_remain(context, filled) {
        store_takeover(context.service, plan);
    } else if !context.is_rolling_back() && first_version_runs(context, filled) {
        // Records the previous spec as the one that works, so that a rollback can return to it.
        plan.add(vec![Action::Rollout {
            service: context.service.id,
            version: context.service.meta.version,
            rollout: Rollout { working: Working::Previous, ..context.service.rollout() },
        }]);
    }
    let free_parallelism = context.parallelism().saturating_sub(progress.busy);
    if (free_parallelism < progress.stale.len() || progress.is_retrying)
        && let Some(at) = progress.wait_ends_at
    {
        plan.wake(at);
    }
    report_waiting(context, status, &progress, plan);
    if context.update_obstacle().is_some() {
        // The old tasks continue to run until the new ones can start.
        return Some(BTreeSet::new());
    }
    // While a slot in which the spec has failed before is retried, running slots wait.
    let next = progress
        .stale
        .iter()
        .take(free_parallelism)
        .filter(|(turn, _)| *turn != Turn::Running || !progress.is_retrying);
    Some(next.map(|(_, key)| *key).collect())
}

/// Whether a service without an open update needs one.
fn needs_update(
    context: &ServiceContext<'_>,
    filled: &BTreeMap<SlotKey, Slot<'_>>,
    running_since: &RunningSince,
) -> bool {
    let has_no_status = context.service.update_status.is_none();
    if has_no_status && context.service.fallback().is_some() {
        // A deployment that is tried again, or that gets its first tasks, must be monitored even if
        // no task is outdated.
        let runs = |slot: &Slot<'_>| slot.live().any(|task| context.runs(task));
        let is_empty = filled.is_empty() && context.service.spec.mode.replicas() > Some(0);
        if is_empty || !filled.values().all(runs) {
            return true;
        }
    }
    context.revision.has_differing_tasks() && {
        let progress = UpdateProgress::new(context, filled, running_since);
        // If a deployment without changes has superseded an update, slots that still have both an
        // old and a new task need an update to finish them.
        !progress.stale.is_empty() || (has_no_status && progress.overlaps)
    }
}

/// True if slots are being updated or monitored.
fn is_open(update_state: UpdateState) -> bool {
    matches!(update_state, UpdateState::Updating | UpdateState::RollbackStarted)
}

/// Replaces the task of a slot according to the update order.
pub(crate) fn replace(
    context: &ServiceContext<'_>,
    key: SlotKey,
    slot: &Slot<'_>,
    plan: &mut ServicePlan<'_>,
) {
    let new_first =
        context.starts_new_first() || slot.live().any(|old| context.awaits_successor(old));
    let mut stopping = context.has_stopping(slot);
    let mut actions = Vec::new();
    let keeps_serving =
        |task: &Task| new_first && (context.runs(task) || context.is_draining(task));
    for task in slot.live().filter(|task| !keeps_serving(task)) {
        actions.push(desire(task, TaskState::Shutdown));
        stopping |= context.is_stopping(task);
    }
    let desired = if stopping && !new_first { TaskState::Ready } else { TaskState::Running };
    let template = context.task_template();
    actions.push(plan.create(context.service, key, template, desired, context.now));
    plan.add(actions);
}

/// Stores the start of an update.
pub(crate) fn open(
    context: &ServiceContext<'_>,
    slots: &BTreeMap<SlotKey, Slot<'_>>,
    plan: &mut ServicePlan<'_>,
) {
    let mut service = context.service.clone().with_status(Some(UpdateStatus {
        state: UpdateState::Updating,
        started_at: context.now,
        completed_at: Timestamp::default(),
        message: "update in progress".to_owned(),
    }));
    if let Some(rollout) = &mut service.rollout
        && first_version_runs(context, slots)
    {
        rollout.working = Working::Previous;
    }
    plan.service = Some(service);
}

/// Whether a task of the first version of the service runs. That version may be too young to have a
/// result, but it is still the best one to return to, unless it has failed.
fn first_version_runs(context: &ServiceContext<'_>, slots: &BTreeMap<SlotKey, Slot<'_>>) -> bool {
    let service = context.service;
    let runs = |previous: &types::ServiceSpec| {
        let mut tasks = slots.values().flat_map(Slot::live);
        previous.needs_other_tasks(&service.spec)
            && tasks.any(|task| context.runs(task) && task.spec == previous.task)
    };
    service.rollout.is_some_and(|rollout| rollout.working == Working::Neither)
        && service.present_deployment().replaced != Outcome::Failed
        && service.previous_spec.as_ref().is_some_and(runs)
}

/// Stores that the new version serves all traffic, so that a rollback of the next deployment
/// returns to this version and not to its predecessor.
fn store_takeover(service: &Service, plan: &mut ServicePlan<'_>) {
    let rollout = service.rollout();
    if !rollout.has_taken_over {
        plan.add(vec![Action::Rollout {
            service: service.id,
            version: service.meta.version,
            rollout: Rollout { has_taken_over: true, ..rollout },
        }]);
    }
}

/// Whether a new version has replaced all tasks of the old one, and the update only continues
/// because some new tasks predate a forced restart or a new secret.
fn only_restarts_remain(context: &ServiceContext<'_>, slots: &BTreeMap<SlotKey, Slot<'_>>) -> bool {
    let new = &context.service.spec.task;
    let is_real_change =
        |old: &types::ServiceSpec| !old.task.is_same_work(new) && !old.task.is_only_behind(new);
    let tasks = || slots.values().flat_map(Slot::live);
    context.service.fallback().is_some_and(is_real_change)
        && !tasks().any(|task| context.is_other_version(task))
        && tasks().any(|task| context.runs(task) && context.is_outdated(task))
}

/// Whether an unproven version has replaced all tasks without a failure, and has run.
fn has_taken_over(service: &Service, progress: &UpdateProgress<'_>) -> bool {
    let rollout = service.rollout();
    rollout.working == Working::Previous
        && progress.failures == 0
        && (progress.is_up || rollout.has_taken_over)
}

fn store_completion(
    context: &ServiceContext<'_>,
    status: &UpdateStatus,
    progress: &UpdateProgress<'_>,
    plan: &mut ServicePlan<'_>,
) {
    let (state, message) = if context.is_rolling_back() {
        (UpdateState::RollbackCompleted, message::rollback_completed(&status.message))
    } else {
        (UpdateState::Completed, "update completed".to_owned())
    };
    let status =
        UpdateStatus { state, completed_at: context.now, message, started_at: status.started_at };
    let mut service = context.service.clone().with_status(Some(status));
    // An update that ignores failures, or without a task that has worked, proves nothing about its
    // spec. `Results` then watches the tasks.
    if context.update_config().failure_action != FailureAction::Continue
        && progress.has_worked()
        && context.service.phase().effect(Event::Success) == Effect::Succeed
    {
        service.rollout = Some(service.rollout().succeeded());
    } else {
        let has_taken_over = has_taken_over(context.service, progress);
        service.rollout = Some(Rollout { has_taken_over, ..service.rollout() });
    }
    plan.service = Some(service);
}

/// Updates the status message with the task for which the update waits, and the reason.
fn report_waiting(
    context: &ServiceContext<'_>,
    status: &UpdateStatus,
    progress: &UpdateProgress<'_>,
    plan: &mut ServicePlan<'_>,
) {
    let reason = match progress.waiting {
        Some(task) => Some(format!("waiting for {}: {}", task.name(), task.status.err)),
        None => context.update_obstacle(),
    };
    let message = message::with_waiting(&status.message, reason.as_deref());
    if message != status.message {
        set_status(context, UpdateStatus { message, ..status.clone() }, plan);
    }
}

pub(crate) fn set_status(
    context: &ServiceContext<'_>,
    status: UpdateStatus,
    plan: &mut ServicePlan<'_>,
) {
    plan.service = Some(context.service.clone().with_status(Some(status)));
}

#[cfg(test)]
mod tests;
