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
    view: &ServiceContext<'_>,
    filled: &BTreeMap<SlotKey, Slot<'_>>,
    running_since: &RunningSince,
    plan: &mut ServicePlan<'_>,
) {
    let Some(slots_to_update) = next_slots(view, filled, running_since, plan) else {
        return;
    };
    let postponed = postponed_stops(view, filled);
    for (key, slot) in filled {
        if slots_to_update.contains(key) {
            replace(view, *key, slot, plan);
        } else if !postponed.contains(key) {
            supervise(view, *key, slot, Replacement::Allowed, plan);
        }
    }
}

/// The slots whose old task must not stop yet. When the order changes from start-first to
/// stop-first, more slots can have a new task that is still starting than the new parallelism
/// allows to be down.
pub(crate) fn postponed_stops(
    view: &ServiceContext<'_>,
    filled: &BTreeMap<SlotKey, Slot<'_>>,
) -> BTreeSet<SlotKey> {
    if view.starts_new_first() || !view.revision.has_differing_tasks() {
        return BTreeSet::new();
    }
    let is_starting =
        |task: &Task| !view.is_outdated(task) && view.can_continue(task) && !view.runs(task);
    let mut overlapping = vec![];
    let mut down = 0;
    for (key, slot) in filled {
        if !slot.live().any(|task| view.runs(task)) {
            down += usize::from(slot.tasks.iter().any(|task| view.is_outdated(task)));
        } else if slot.live().any(is_starting)
            && slot
                .live()
                .all(|task| is_starting(task) || view.runs(task) && view.is_outdated(task))
        {
            overlapping.push(*key);
        }
    }
    let free_parallelism = view.parallelism().saturating_sub(down);
    overlapping.into_iter().skip(free_parallelism).collect()
}

/// The slots to update now. `None` if the update has just failed: no slot is planned then, because
/// the failure action decides which spec the next tasks get.
fn next_slots(
    view: &ServiceContext<'_>,
    filled: &BTreeMap<SlotKey, Slot<'_>>,
    running_since: &RunningSince,
    plan: &mut ServicePlan<'_>,
) -> Option<BTreeSet<SlotKey>> {
    let status = view.service.update_status.as_ref();
    let Some(status) = status.filter(|status| is_open(Some(status.state))) else {
        if needs_update(view, filled, running_since) {
            open(view, filled, plan);
        }
        return Some(BTreeSet::new());
    };
    let progress = UpdateProgress::new(view, filled, running_since);
    if let Some(failed) = progress.failure_beyond_ratio(view.update_config()) {
        fail(view, status, failed, plan);
        return None;
    }
    if let Some(at) = progress.finished_at(view) {
        if at <= view.now {
            store_completion(view, status, &progress, plan);
        } else {
            if has_taken_over(view.service, &progress) {
                store_takeover(view.service, plan);
            }
            plan.wake(at);
        }
        return Some(BTreeSet::new());
    }
    if progress.failures == 0 && only_restarts_remain(view, filled) {
        store_takeover(view.service, plan);
    } else if !view.is_rolling_back() && first_version_runs(view, filled) {
        plan.add(vec![Action::Rollout {
            service: view.service.id,
            version: view.service.meta.version,
            rollout: Rollout { working: Working::Previous, ..view.service.rollout() },
        }]);
    }
    let free_parallelism = view.parallelism().saturating_sub(progress.busy);
    if (free_parallelism < progress.stale.len() || progress.is_retrying)
        && let Some(at) = progress.wait_ends_at
    {
        plan.wake(at);
    }
    report_waiting(view, status, &progress, plan);
    if view.update_obstacle().is_some() {
        // The old tasks continue to run until the new ones can start.
        return Some(BTreeSet::new());
    }
    let next = progress
        .stale
        .iter()
        .take(free_parallelism)
        .filter(|(turn, _)| *turn != Turn::Running || !progress.is_retrying);
    Some(next.map(|(_, key)| *key).collect())
}

/// Whether a service without an open update needs one.
fn needs_update(
    view: &ServiceContext<'_>,
    filled: &BTreeMap<SlotKey, Slot<'_>>,
    running_since: &RunningSince,
) -> bool {
    let has_no_status = view.service.update_status.is_none();
    if has_no_status && view.service.fallback().is_some() {
        // A deployment that is tried again, or that gets its first tasks, must be monitored even if
        // no task is outdated.
        let runs = |slot: &Slot<'_>| slot.live().any(|task| view.runs(task));
        let is_empty = filled.is_empty() && view.service.spec.mode.replicas() > Some(0);
        if is_empty || !filled.values().all(runs) {
            return true;
        }
    }
    view.revision.has_differing_tasks() && {
        let progress = UpdateProgress::new(view, filled, running_since);
        // If a deployment without changes has superseded an update, slots that still have both an
        // old and a new task need an update to finish them.
        !progress.stale.is_empty() || has_no_status && progress.overlaps
    }
}

/// True if slots are being updated or monitored.
pub(crate) fn is_open(update_state: Option<UpdateState>) -> bool {
    matches!(update_state, Some(UpdateState::Updating | UpdateState::RollbackStarted))
}

/// Replaces the task of a slot according to the update order.
pub(crate) fn replace(
    view: &ServiceContext<'_>,
    key: SlotKey,
    slot: &Slot<'_>,
    plan: &mut ServicePlan<'_>,
) {
    let new_first = view.starts_new_first() || slot.live().any(|old| view.awaits_successor(old));
    let mut stopping = view.has_stopping(slot);
    let mut actions = Vec::new();
    for task in
        slot.live().filter(|task| !(new_first && (view.runs(task) || view.is_draining(task))))
    {
        actions.push(desire(task, TaskState::Shutdown));
        stopping |= view.is_stopping(task);
    }
    let desired = if stopping && !new_first { TaskState::Ready } else { TaskState::Running };
    let template = view.task_template();
    actions.push(plan.create(view.service, key, template, desired, view.now));
    plan.add(actions);
}

/// Stores the start of an update.
pub(crate) fn open(
    view: &ServiceContext<'_>,
    slots: &BTreeMap<SlotKey, Slot<'_>>,
    plan: &mut ServicePlan<'_>,
) {
    let mut service = view.service.clone().with_status(Some(UpdateStatus {
        state: UpdateState::Updating,
        started_at: view.now,
        completed_at: Timestamp::default(),
        message: "update in progress".to_owned(),
    }));
    if let Some(rollout) = &mut service.rollout
        && first_version_runs(view, slots)
    {
        rollout.working = Working::Previous;
    }
    plan.service = Some(service);
}

/// Whether a task of the first version of the service runs. That version may be too young to have a
/// result, but it is still the best one to return to, unless it has failed.
fn first_version_runs(view: &ServiceContext<'_>, slots: &BTreeMap<SlotKey, Slot<'_>>) -> bool {
    let service = view.service;
    let runs = |previous: &types::ServiceSpec| {
        let mut tasks = slots.values().flat_map(Slot::live);
        previous.needs_other_tasks(&service.spec)
            && tasks.any(|task| view.runs(task) && task.spec == previous.task)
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
fn only_restarts_remain(view: &ServiceContext<'_>, filled: &BTreeMap<SlotKey, Slot<'_>>) -> bool {
    let new = &view.service.spec.task;
    let is_real_change =
        |old: &types::ServiceSpec| !old.task.is_same_work(new) && !old.task.is_only_behind(new);
    let tasks = || filled.values().flat_map(Slot::live);
    view.service.fallback().is_some_and(is_real_change)
        && !tasks().any(|task| view.is_other_version(task))
        && tasks().any(|task| view.runs(task) && view.is_outdated(task))
}

/// Whether an unproven version has replaced all tasks without a failure, and has run.
fn has_taken_over(service: &Service, progress: &UpdateProgress<'_>) -> bool {
    let rollout = service.rollout();
    rollout.working == Working::Previous
        && progress.failures == 0
        && (progress.is_up || rollout.has_taken_over)
}

fn store_completion(
    view: &ServiceContext<'_>,
    status: &UpdateStatus,
    progress: &UpdateProgress<'_>,
    plan: &mut ServicePlan<'_>,
) {
    let (state, message) = if view.is_rolling_back() {
        (UpdateState::RollbackCompleted, message::rollback_completed(&status.message))
    } else {
        (UpdateState::Completed, "update completed".to_owned())
    };
    let status =
        UpdateStatus { state, completed_at: view.now, message, started_at: status.started_at };
    let mut service = view.service.clone().with_status(Some(status));
    // An update that ignores failures, or without a task that has worked, proves nothing about its
    // spec. `Results` then watches the tasks.
    if view.update_config().failure_action != FailureAction::Continue
        && progress.has_worked()
        && view.service.phase().effect(Event::Success) == Effect::Succeed
    {
        service.rollout = Some(service.rollout().succeeded());
    } else {
        let has_taken_over = has_taken_over(view.service, progress);
        service.rollout = Some(Rollout { has_taken_over, ..service.rollout() });
    }
    plan.service = Some(service);
}

/// Updates the status message with the task for which the update waits, and the reason.
fn report_waiting(
    view: &ServiceContext<'_>,
    status: &UpdateStatus,
    progress: &UpdateProgress<'_>,
    plan: &mut ServicePlan<'_>,
) {
    let reason = match progress.waiting {
        Some(task) => Some(format!("waiting for {}: {}", task.name(), task.status.err)),
        None => view.update_obstacle(),
    };
    let message = message::with_waiting(&status.message, reason.as_deref());
    if message != status.message {
        set_status(view, UpdateStatus { message, ..status.clone() }, plan);
    }
}

pub(crate) fn set_status(
    view: &ServiceContext<'_>,
    status: UpdateStatus,
    plan: &mut ServicePlan<'_>,
) {
    plan.service = Some(view.service.clone().with_status(Some(status)));
}

#[cfg(test)]
mod tests;
