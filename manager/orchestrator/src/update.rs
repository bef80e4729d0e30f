//! Rolling updates and rollbacks, based on the stored state only.
//!
//! There is no async task per update. Each plan checks all slots, counts those that are being
//! updated or in their delay, and starts as many others as the parallelism allows. The progress is
//! derived from the tasks: those created with the current spec since the start of the update are
//! part of it. The first plan only stores the start of the update, so that it precedes all of its
//! tasks. Only *filled* slots, which have a task, are updated.
//!
//! ```text
//! parallelism 1, order stop-first:
//! plan 1   stores the status "updating"
//! plan 2   web.1: stops the old task, and creates a new one that waits for it
//! plan 3   web.1 runs, and the delay is over: the same for web.2
//! plan 4   the last new task has run for the monitoring period: stores "completed"
//! ```

mod failure;
mod progress;

use std::collections::BTreeSet;

use store::Action;
use types::change_plan::{Objection, ObjectionKind};
use types::deployment::{Effect, Event, Outcome, Rollout, Working};
use types::update::{FailureAction, UpdateCause, UpdateState, UpdateStatus};
use types::{Service, ServiceSpec, Task, TaskState};

pub(crate) use self::failure::{automatic_rollback, fail_because, returned, usable_previous};
use self::progress::{End, Turn, UpdateProgress};
pub(crate) use self::progress::{RunningSince, exceeds_ratio, has_failed, monitoring_ends_at};
use crate::service_context::ServiceContext;
use crate::service_plan::{ServicePlan, SlotKey, set_desired};
use crate::slot::{Slot, Slots, has_ended_badly};
use crate::supervise::{Replacement, supervise};
use crate::turns;

/// Plans the filled slots of a service that is not paused, and the status of its update.
pub(crate) fn plan(
    context: &ServiceContext<'_>,
    filled: &Slots<'_>,
    running_since: &RunningSince,
    plan: &mut ServicePlan<'_>,
) {
    let Some(slots_to_update) = advance(context, filled, running_since, plan) else { return };
    let postponed = postponed_stops(context, filled);
    for (key, slot) in filled {
        if slots_to_update.contains(key) {
            replace(context, *key, slot, plan);
        } else if !postponed.contains(key) {
            supervise(context, *key, slot, Replacement::Allowed, plan);
        }
    }
}

/// The slots whose old task must not stop yet. After the order has changed from start-first to
/// stop-first, many slots can have a starting task beside the old one. Stopping all of these old
/// tasks at once would exceed the parallelism.
pub(crate) fn postponed_stops(
    context: &ServiceContext<'_>,
    filled: &Slots<'_>,
) -> BTreeSet<SlotKey> {
    if context.starts_new_first() || !context.comparison.has_differing_tasks() {
        return BTreeSet::new();
    }
    let is_starting = |task: &Task| {
        !context.is_outdated(task) && context.can_continue(task) && !context.runs(task)
    };
    let is_running_old = |task: &Task| context.runs(task) && context.is_outdated(task);
    let mut overlapping = vec![];
    let mut down_for_update = 0;
    for (key, slot) in filled {
        if !slot.live().any(|task| context.runs(task)) {
            down_for_update += usize::from(slot.tasks.iter().any(|task| context.is_outdated(task)));
        } else if slot.live().any(is_starting)
            && slot.live().all(|task| is_starting(task) || is_running_old(task))
        {
            overlapping.push(*key);
        }
    }
    let free_parallelism = context.parallelism().saturating_sub(down_for_update);
    overlapping.into_iter().skip(free_parallelism).collect()
}

/// Starts, fails or completes the update, and returns the slots to update now. `None` if it has
/// just failed: no slot is planned then, because the failure action selects the next spec.
fn advance(
    context: &ServiceContext<'_>,
    filled: &Slots<'_>,
    running_since: &RunningSince,
    plan: &mut ServicePlan<'_>,
) -> Option<BTreeSet<SlotKey>> {
    let status = context.service.update_status.as_ref();
    let Some(status) = status.filter(|status| is_in_progress(status.state)) else {
        if needs_update(context, filled, running_since) {
            store_start(context, filled, plan);
        }
        return Some(BTreeSet::new());
    };
    if status.started_at.is_ahead_of(context.now) {
        // New tasks would seem older than the update, and their failures would not count.
        let update_status = Some(UpdateStatus { started_at: context.now, ..status.clone() });
        plan.service = Some(Service { update_status, ..context.service.clone() });
        return Some(BTreeSet::new());
    }
    let progress = UpdateProgress::new(context, filled, running_since);
    if let Some(failed) = progress.failure_beyond_ratio(context.update_config()) {
        fail_because(context, status, UpdateCause::TaskFailed(failed.id), plan);
        return None;
    }
    if let Some(member) = turns::failed_member(context).filter(|_| !progress.outdated.is_empty()) {
        fail_because(context, status, UpdateCause::DependencyFailed(member), plan);
        return None;
    }
    if let Some(end) = progress.end(context) {
        if end.completed_at <= context.now {
            store_completion(context, status, &progress, plan);
        } else {
            monitor(context, &progress, &end, plan);
        }
        return Some(BTreeSet::new());
    }
    if progress.failed_slots == 0 && only_restarts_remain(context, filled) {
        store_takeover(context.service, plan);
    } else if !context.is_rolling_back() && first_version_runs(context, filled) {
        // Records the previous spec as the one that works, so that a rollback can return to it.
        let rollout = Rollout { working: Working::Previous, ..context.service.rollout() };
        store_rollout(context.service, rollout, plan);
    } else if progress.is_stuck() && context.service.rollout().outcome == Outcome::Unfinished {
        let rollout = Rollout { outcome: Outcome::Failed, ..context.service.rollout() };
        store_rollout(context.service, rollout, plan);
    }
    let free_parallelism = context.parallelism().saturating_sub(progress.busy_slots);
    // The end of a delay only matters if some slot waits for it.
    if (free_parallelism < progress.outdated.len() || progress.is_retrying)
        && let Some(at) = progress.wait_ends_at
    {
        plan.wake(at);
    }
    let (next, obstacle) = match context.update_obstacle() {
        // The old tasks continue to run until the new ones can start.
        Some(obstacle) => {
            // Nothing else marks a rollback that waits for an indirect dependency.
            plan.awaits_task |= context.is_rolling_back();
            (BTreeSet::new(), Some(obstacle))
        }
        None => next_slots(context, filled, &progress, free_parallelism, plan),
    };
    report_waiting(context, status, &progress, obstacle, plan);
    Some(next)
}

/// Stores how far the monitoring of the new tasks has come, and waits for its next step.
fn monitor(
    context: &ServiceContext<'_>,
    progress: &UpdateProgress<'_>,
    end: &End,
    plan: &mut ServicePlan<'_>,
) {
    let stored = context.service.rollout();
    let has_taken_over = stored.has_taken_over || is_taking_over(context, progress);
    let has_passed_monitor = end.monitored_at <= context.now;
    let rollout = Rollout { has_taken_over, has_passed_monitor, ..stored };
    if rollout != stored {
        store_rollout(context.service, rollout, plan);
    }
    let next = if has_passed_monitor { end.completed_at } else { end.monitored_at };
    plan.wake(next.min(end.completed_at));
}

/// Up to `count` slots to update now, and the reason if the next one has to wait for its turn.
fn next_slots(
    context: &ServiceContext<'_>,
    filled: &Slots<'_>,
    progress: &UpdateProgress<'_>,
    count: usize,
    plan: &mut ServicePlan<'_>,
) -> (BTreeSet<SlotKey>, Option<String>) {
    let mut successors = scheduler::Successors::new(context.state, context.service);
    let mut next = BTreeSet::new();
    for (turn, key) in progress.outdated.iter().take(count) {
        // While a slot in which the spec has failed before is retried, running slots wait.
        if progress.is_retrying && *turn == Turn::Running {
            continue;
        }
        if let Some(old) = filled[key].live().find(|task| context.runs(task)) {
            let no_node = (!context.awaits_successor(old)).then(|| successors.obstacle(old));
            if let Err(objection) = turns::take(context, old, no_node.flatten(), plan) {
                let Objection { kind, reason, .. } = objection;
                let remark = match kind {
                    ObjectionKind::NoNode => {
                        format!("waiting for the successor of {}: {reason}", old.name())
                    }
                    ObjectionKind::MemberDown
                    | ObjectionKind::Migration
                    | ObjectionKind::Majority => {
                        format!("waiting, because {reason}")
                    }
                };
                return (next, Some(remark));
            }
        }
        next.insert(*key);
    }
    (next, None)
}

/// Whether a service without an update in progress needs one.
fn needs_update(
    context: &ServiceContext<'_>,
    filled: &Slots<'_>,
    running_since: &RunningSince,
) -> bool {
    let has_no_status = context.service.update_status.is_none();
    if has_no_status && context.service.fallback().is_some() {
        // The current spec is unproven, so it is monitored even if no task is outdated: a user has
        // written a failed spec again, or the service gets its first tasks.
        let runs = |slot: &Slot<'_>| slot.live().any(|task| context.runs(task));
        let needs_tasks = context.service.spec.mode.replicas().is_some_and(|count| count > 0);
        if (needs_tasks && filled.is_empty()) || !filled.values().all(runs) {
            return true;
        }
    }
    if !context.comparison.has_differing_tasks() {
        return false;
    }
    let progress = UpdateProgress::new(context, filled, running_since);
    // A write of the spec can clear the status while slots still have an old and a new task.
    !progress.outdated.is_empty() || (has_no_status && progress.has_overlap)
}

fn is_in_progress(update_state: UpdateState) -> bool {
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
        actions.push(set_desired(task, TaskState::Shutdown));
        stopping |= context.is_stopping(task);
    }
    // With stop-first, the new task is only prepared until the old ones have stopped.
    let desired = if stopping && !new_first { TaskState::Ready } else { TaskState::Running };
    let template = context.task_template();
    actions.push(plan.new_task(context.service, key, template, desired, context.now));
    plan.add(actions);
}

pub(crate) fn store_start(
    context: &ServiceContext<'_>,
    filled: &Slots<'_>,
    plan: &mut ServicePlan<'_>,
) {
    let status = UpdateStatus::begin(UpdateState::Updating, context.now);
    let mut service = context.service.clone().with_status(Some(status));
    if let Some(rollout) = &mut service.rollout
        && first_version_runs(context, filled)
    {
        rollout.working = Working::Previous;
    }
    plan.service = Some(service);
}

/// Whether a task of the previous spec runs while no version is recorded as working yet. That spec
/// is still the best one to return to, unless it has failed.
fn first_version_runs(context: &ServiceContext<'_>, filled: &Slots<'_>) -> bool {
    let service = context.service;
    let is_unproven = service.rollout.is_some_and(|rollout| rollout.working == Working::Neither);
    let Some(previous) = service.previous_spec.as_ref().filter(|_| is_unproven) else {
        return false;
    };
    let is_previous =
        |task: &Task| task.spec == previous.task || task.spec.is_only_behind(&previous.task);
    let deployment = service.present_deployment();
    // A deployment also fails with that of a dependency, which says nothing about its own tasks.
    let is_faulty = deployment.replaced == Outcome::Failed
        && (deployment.rejects
            || deployment.restores.is_some()
            || context
                .state
                .tasks_of_service(service.id)
                .any(|task| has_ended_badly(task) && is_previous(task)));
    !is_faulty
        && previous.needs_other_tasks(&service.spec)
        && filled.values().flat_map(Slot::live).any(|task| context.runs(task) && is_previous(task))
}

/// Stores that the new version serves all traffic, so that a rollback of the next deployment
/// returns to this version and not to its predecessor.
fn store_takeover(service: &Service, plan: &mut ServicePlan<'_>) {
    let rollout = service.rollout();
    if !rollout.has_taken_over {
        store_rollout(service, Rollout { has_taken_over: true, ..rollout }, plan);
    }
}

fn store_rollout(service: &Service, rollout: Rollout, plan: &mut ServicePlan<'_>) {
    let version = service.meta.version;
    plan.add(vec![Action::Rollout { service: service.id, version, rollout }]);
}

/// Whether a new version has replaced all tasks of the old one, and the update only continues
/// because some new tasks predate a forced restart or a new secret.
fn only_restarts_remain(context: &ServiceContext<'_>, filled: &Slots<'_>) -> bool {
    let new = &context.service.spec.task;
    let is_real_change =
        |old: &ServiceSpec| !old.task.is_same_work(new) && !old.task.is_only_behind(new);
    let tasks = || filled.values().flat_map(Slot::live);
    context.service.fallback().is_some_and(is_real_change)
        && !tasks().any(|task| context.is_other_version(task))
        && tasks().any(|task| context.runs(task) && context.is_outdated(task))
}

/// Whether a version that is not yet known to work has run, and replaced all tasks without failure.
/// An early health check is too little for that, because the next rollback would return to it.
fn is_taking_over(context: &ServiceContext<'_>, progress: &UpdateProgress<'_>) -> bool {
    let service = context.service;
    let rollout = service.rollout();
    rollout.working == Working::Previous
        && progress.longer_watch_ends_at <= context.now
        && !service.is_migration()
        && progress.failed_slots == 0
        && (progress.has_working_task || rollout.has_taken_over)
}

fn store_completion(
    context: &ServiceContext<'_>,
    status: &UpdateStatus,
    progress: &UpdateProgress<'_>,
    plan: &mut ServicePlan<'_>,
) {
    let completed = if context.is_rolling_back() {
        status.with_state(UpdateState::RollbackCompleted, status.cause)
    } else {
        status.with_state(UpdateState::Completed, None)
    };
    let status = UpdateStatus { completed_at: context.now, ..completed };
    let mut service = context.service.clone().with_status(Some(status));
    // An update that ignores failures, or without a task that has worked, proves nothing about its
    // spec, and a migration must complete. The control loop in `results` then decides.
    let is_proven = context.update_config().failure_action != FailureAction::Continue
        && progress.has_worked()
        && !context.service.is_migration();
    let phase_permits_success = context.service.phase().effect(Event::Success) == Effect::Succeed;
    if is_proven && phase_permits_success {
        service.rollout = Some(service.rollout().succeeded());
    } else {
        let has_taken_over = is_taking_over(context, progress);
        service.rollout = Some(Rollout { has_taken_over, ..service.rollout() });
    }
    plan.service = Some(service);
}

/// Updates the status message with the task for which the update waits, and the reason.
fn report_waiting(
    context: &ServiceContext<'_>,
    status: &UpdateStatus,
    progress: &UpdateProgress<'_>,
    obstacle: Option<String>,
    plan: &mut ServicePlan<'_>,
) {
    let reason = match progress.waiting {
        Some(task) => Some(format!("waiting for {}: {}", task.name(), task.status.err)),
        None => obstacle,
    };
    let described = status.clone().with_remark(reason.as_deref());
    if described != *status {
        // A remark does not change the result.
        plan.service = Some(Service { update_status: Some(described), ..context.service.clone() });
    }
}

#[cfg(test)]
mod tests;
