//! Maintains a filled slot: replaces tasks that ended or lost their node, and starts delayed ones.
//!
//! A slot can have several active tasks. One of them is kept (`best`), and the others stop as soon
//! as they are superfluous. A task that must wait is created with the desired state READY, so that
//! its node already prepares it:
//!
//! ```text
//! web.1  task a FAILED           a is shut down; b is created as READY
//!        restart delay is over   b gets the desired state RUNNING
//! ```
//!
//! Tasks on drained nodes (`drain`), on unreachable nodes (`unreachable`) and in a move of the
//! rebalancer (`moving`) have their own rules.

use std::cmp::Reverse;
use std::time::Duration;

use store::Action;
use types::deployment::Working;
use types::{Task, TaskState};

use crate::service_context::ServiceContext;
use crate::service_plan::{ServicePlan, SlotKey, desire};
use crate::slot::{Slot, has_ended, has_ended_on_its_own};
use crate::{drain, moving, restart, unreachable};

/// Time that a replacement waits for its predecessor to stop, starting after the restart delay. The
/// same as in Swarm. It is longer if the predecessor may take longer.
const PREDECESSOR_WAIT_MIN: Duration = Duration::from_secs(60);
/// Time in which a node kills a container after its grace period, and reports that.
const KILL_MAX: Duration = Duration::from_secs(15);

/// Whether a task that has ended or lost its node gets a replacement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Replacement {
    Allowed,
    /// The slot belongs to a paused or disconnected node of a global service.
    Forbidden,
}

/// Plans a slot that is not being updated.
pub(crate) fn supervise(
    view: &ServiceContext<'_>,
    key: SlotKey,
    slot: &Slot<'_>,
    replacement: Replacement,
    plan: &mut ServicePlan<'_>,
) {
    if moving::plan(view, key, slot, plan) {
        return;
    }
    let (draining, live): (Vec<_>, Vec<_>) = slot.live().partition(|task| view.is_draining(task));
    let needs_stand_in = |task: &&Task| unreachable::needs_stand_in(view, task);
    let (on_unreachable_node, live): (Vec<_>, Vec<_>) = live.into_iter().partition(needs_stand_in);
    // Two kinds of tasks are useless. The first is an outdated task that does not run yet, beside a
    // current task on an unreachable node. The second is a task of another version, beside a
    // running task of the version that works, even if the latter lacks a new secret.
    let current_unreachable = on_unreachable_node.iter().rfind(|task| !view.is_outdated(task));
    let works = |task: &&Task| view.runs(task) && !view.is_other_version(task);
    let is_served = view.working == Working::Spec && live.iter().any(works);
    let (useless, live): (Vec<_>, Vec<_>) = live.into_iter().partition(|task| {
        current_unreachable.is_some()
            && view.is_outdated(task)
            && task.status.state != TaskState::Running
            || is_served && view.is_other_version(task)
    });
    plan.add(useless.iter().map(|task| view.cancel(slot, task)).collect());
    let Some(kept) = best(view, &live) else {
        if let Some(old) = draining.last() {
            drain::begin(view, key, slot, old, plan);
        } else if let Some(old) = current_unreachable.or(on_unreachable_node.last()) {
            unreachable::begin(view, key, slot, old, plan);
        }
        return;
    };
    let mut actions = vec![];
    for other in live.iter().filter(|task| task.id != kept.id) {
        let is_needed = serves_until_successor_runs(view, other, kept);
        if is_needed && has_ended_on_its_own(other) {
            actions.extend(replace(view, key, slot, other, replacement, plan));
        } else if is_superfluous(view, other, kept) {
            actions.push(desire(other, final_state(view, other, kept)));
        } else if is_needed && other.desired_state == TaskState::Ready {
            actions.extend(start_when_due(view, key, slot, other, plan));
        }
    }
    // An update does not wait for the old task on an unreachable node.
    let outdated = on_unreachable_node
        .iter()
        .filter(|task| view.is_outdated(task))
        .filter(|task| is_superfluous(view, task, kept));
    actions.extend(outdated.map(|task| desire(task, TaskState::Shutdown)));
    for old in draining {
        actions.extend(drain::finish(view, key, slot, old, kept, plan));
    }
    if !view.can_continue(kept) {
        actions.extend(replace(view, key, slot, kept, replacement, plan));
    } else if kept.desired_state == TaskState::Ready {
        actions.extend(start_when_due(view, key, slot, kept, plan));
    }
    plan.add(actions);
}

/// Selects the active task to keep. Tasks with the current spec have priority, then those that can
/// continue to run, then the oldest running one, then the newest.
fn best<'s>(view: &ServiceContext<'_>, live: &[&'s Task]) -> Option<&'s Task> {
    // `max_by_key` returns the last of equal tasks, which is the newest.
    let best = live.iter().enumerate().max_by_key(|(index, task)| {
        let running = (task.status.state == TaskState::Running).then_some(Reverse(*index));
        (!view.is_outdated(task), view.can_continue(task), running)
    });
    best.map(|(_, task)| *task)
}

/// Whether `old` has the version that works, and must serve the slot because its successor does not
/// run yet.
fn serves_until_successor_runs(view: &ServiceContext<'_>, old: &Task, successor: &Task) -> bool {
    let working = view.service.fallback();
    view.starts_new_first()
        && view.is_outdated(old)
        && !view.is_outdated(successor)
        && view.can_continue(successor)
        && !view.runs(successor)
        && working.is_some_and(|spec| old.spec.is_same_work(&spec.task))
}

/// The desired state of a superfluous task. A temporary replacement of the kept task is removed
/// from the history, because restarts are counted from consecutive tasks.
fn final_state(view: &ServiceContext<'_>, other: &Task, kept: &Task) -> TaskState {
    let is_later = (other.meta.created_at, other.id) > (kept.meta.created_at, kept.id);
    if is_later && view.is_outdated(other) == view.is_outdated(kept) {
        TaskState::Remove
    } else {
        TaskState::Shutdown
    }
}

/// True if another active task of the slot is no longer needed.
fn is_superfluous(view: &ServiceContext<'_>, other: &Task, kept: &Task) -> bool {
    if !view.can_continue(other) || !view.is_outdated(other) {
        // The task has ended, or it is a second task with the current spec, which two leaders may
        // have created.
        return true;
    }
    if view.is_outdated(kept) {
        // Both tasks are outdated and wait for the update. Only a later running task of the same
        // version is superfluous: it replaced `kept` while the node of `kept` was unreachable.
        return other.spec_version == kept.spec_version
            && other.meta.created_at > kept.meta.created_at
            && other.status.state == TaskState::Running;
    }
    view.runs(kept) || !view.awaits_successor(other)
}

/// Stops a task that has ended or lost its node, and creates a replacement if the restart policy
/// allows it.
fn replace(
    view: &ServiceContext<'_>,
    key: SlotKey,
    slot: &Slot<'_>,
    task: &Task,
    replacement: Replacement,
    plan: &mut ServicePlan<'_>,
) -> Vec<Action> {
    let on_its_own = has_ended_on_its_own(task);
    if on_its_own && task.desired_state == TaskState::Ready {
        // The task failed before the end of its restart delay. Its replacement must also wait,
        // because otherwise a task that fails immediately would be restarted without delay.
        let due = restart::delay_ends(slot, task);
        if view.now < due {
            plan.wake_slot(key, due);
            return vec![];
        }
    }
    let mut actions = vec![view.cancel(slot, task)];
    if replacement == Replacement::Forbidden || (on_its_own && !restart::is_allowed(slot, task)) {
        return actions;
    }
    let waits = if on_its_own {
        !restart::delay(task).is_zero()
    } else {
        !has_ended(task) && view.is_stopping(task)
    };
    let desired = if waits || view.has_stopping(slot) || view.awaits_dependency(slot) {
        TaskState::Ready
    } else {
        TaskState::Running
    };
    let template = view.template_like(task);
    actions.push(plan.create(view.service, key, template, desired, view.now));
    actions
}

/// Starts a prepared task after its restart delay, when its predecessor has stopped and, for a
/// first start, the services on which it depends are up. A change of these services triggers the
/// next plan.
fn start_when_due(
    view: &ServiceContext<'_>,
    key: SlotKey,
    slot: &Slot<'_>,
    task: &Task,
    plan: &mut ServicePlan<'_>,
) -> Option<Action> {
    let due = restart::delay_ends(slot, task);
    if view.now < due {
        plan.wake_slot(key, due);
        return None;
    }
    if let Some(stop_time) = view.stopping(slot).map(time_to_stop).max() {
        let deadline = due.plus(stop_time);
        if view.now < deadline {
            plan.wake_slot(key, deadline);
            return None;
        }
    }
    (!view.awaits_dependency(slot)).then(|| desire(task, TaskState::Running))
}

/// Time after which a canceled task is considered unresponsive, for example because its node hangs.
fn time_to_stop(task: &Task) -> Duration {
    let container = &task.spec.container;
    let delay = container.stop_delay.unwrap_or_default();
    PREDECESSOR_WAIT_MIN.max(delay + container.stop_grace() + KILL_MAX)
}

#[cfg(test)]
mod tests;
