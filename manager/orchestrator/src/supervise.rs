//! Maintains a filled slot: replaces tasks that ended or lost their node, and starts delayed ones.
//!
//! A slot can have several *live* tasks, which are meant to run. One is kept ([`best`]), and the
//! others stop as soon as they are superfluous. A task that must wait is created with the desired
//! state READY, so that its node already prepares it:
//!
//! ```text
//! web.1  task a FAILED           a is shut down; b is created as READY
//!        restart delay is over   b gets the desired state RUNNING
//! ```
//!
//! An *outdated* task does not match the spec; it has *another version* unless it only predates a
//! forced restart or a new secret. The *working* version is the last one that is known to work.
//! Drained nodes (`drain`), unreachable nodes (`unreachable`) and moves (`moving`) have own rules.

use std::cmp::Reverse;
use std::time::Duration;

use store::Action;
use types::node::{Availability, NodeState};
use types::{NodeId, Task, TaskState};

use crate::service_context::ServiceContext;
use crate::service_plan::{ServicePlan, SlotKey, set_desired};
use crate::slot::{Slot, has_ended, has_ended_on_its_own};
use crate::{drain, moving, restart, unreachable};

/// Time that a replacement waits for its predecessor to stop, starting after the restart delay, as
/// in Swarm. A long stop delay or grace period of the predecessor extends it.
const PREDECESSOR_WAIT_MIN: Duration = Duration::from_secs(60);
/// Time in which a node kills a container after its grace period, and reports that.
const KILL_TIME_MAX: Duration = Duration::from_secs(15);

/// Whether a task that has ended or lost its node gets a replacement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Replacement {
    Allowed,
    /// The slot belongs to a paused or disconnected node of a global service.
    Forbidden,
}

/// Plans a slot that is not being updated.
pub(crate) fn supervise(
    context: &ServiceContext<'_>,
    key: SlotKey,
    slot: &Slot<'_>,
    replacement: Replacement,
    plan: &mut ServicePlan<'_>,
) {
    if moving::continue_move(context, key, slot, plan) {
        return;
    }
    plan.awaits_task |=
        slot.live().any(|task| context.outlasts_drain(task) || context.outlasts_eviction(task));
    let (draining, staying): (Vec<_>, Vec<_>) =
        slot.live().partition(|task| context.is_draining(task));
    let (on_unreachable_node, reachable): (Vec<_>, Vec<_>) =
        staying.into_iter().partition(|task| unreachable::needs_stand_in(context, task));
    // An outdated task that does not run yet cannot stand in for a current, unreachable one.
    let current_unreachable = on_unreachable_node.iter().rfind(|task| !context.is_outdated(task));
    let is_bad_stand_in = |task: &Task| {
        current_unreachable.is_some()
            && context.is_outdated(task)
            && task.status.state != TaskState::Running
    };
    // Once a task of the working version runs, tasks of other versions are not needed.
    let runs_current = |task: &&Task| context.runs(task) && !context.is_other_version(task);
    let is_served = context.is_spec_proven() && reachable.iter().any(runs_current);
    let (useless, live): (Vec<_>, Vec<_>) = reachable
        .into_iter()
        .partition(|task| is_bad_stand_in(task) || (is_served && context.is_other_version(task)));
    plan.add(useless.iter().map(|task| context.cancel(slot, task)).collect());
    let Some(kept) = best(context, &live) else {
        if let Some(old) = draining.last() {
            drain::start_replacement(context, key, slot, old, plan);
        } else if let Some(old) = current_unreachable.or(on_unreachable_node.last()) {
            unreachable::start_stand_in(context, key, slot, old, plan);
        }
        return;
    };
    let mut actions = vec![];
    for other in live.iter().filter(|task| task.id != kept.id) {
        // A task that must serve until `kept` runs is restarted like any other, also with a delay.
        let serves_slot = serves_until_successor_runs(context, other, kept);
        if serves_slot && has_ended_on_its_own(other) {
            actions.extend(replace(context, key, slot, other, replacement, plan));
        } else if is_superfluous(context, other, kept) {
            actions.push(set_desired(other, final_state(context, other, kept)));
        } else if serves_slot && other.desired_state == TaskState::Ready {
            actions.extend(start_when_due(context, key, slot, other, plan));
        }
    }
    // An update does not wait for the old task on an unreachable node.
    let outdated = on_unreachable_node
        .iter()
        .filter(|task| context.is_outdated(task))
        .filter(|task| is_superfluous(context, task, kept));
    actions.extend(outdated.map(|task| set_desired(task, TaskState::Shutdown)));
    for old in draining {
        actions.extend(drain::stop_if_replaced(context, key, slot, old, kept, plan));
    }
    if !context.can_continue(kept) {
        actions.extend(replace(context, key, slot, kept, replacement, plan));
    } else if kept.desired_state == TaskState::Ready {
        actions.extend(start_when_due(context, key, slot, kept, plan));
    }
    plan.add(actions);
}

/// Selects the live task to keep. Tasks with the current spec have priority, then those that can
/// continue to run, then one that runs the working version, then the oldest running one, then the
/// newest.
fn best<'s>(context: &ServiceContext<'_>, live: &[&'s Task]) -> Option<&'s Task> {
    // `live` is sorted oldest first, and `max_by_key` returns the last of equal tasks.
    let best = live.iter().enumerate().max_by_key(|(index, task)| {
        let running_rank = (task.status.state == TaskState::Running).then_some(Reverse(*index));
        let is_proven = context.runs(task) && has_working_version(context, task);
        (!context.is_outdated(task), context.can_continue(task), is_proven, running_rank)
    });
    best.map(|(_, task)| *task)
}

/// Whether the task has the version to which an open deployment would return.
fn has_working_version(context: &ServiceContext<'_>, task: &Task) -> bool {
    context.service.fallback().is_some_and(|spec| task.spec.is_same_work(&spec.task))
}

/// Whether `old` has the version that works, and must serve the slot because its successor does not
/// run yet.
fn serves_until_successor_runs(context: &ServiceContext<'_>, old: &Task, successor: &Task) -> bool {
    context.starts_new_first()
        && context.is_outdated(old)
        && !context.is_outdated(successor)
        && context.can_continue(successor)
        && !context.runs(successor)
        && has_working_version(context, old)
}

/// The desired state of a superfluous task. A later one that is as current as `kept` only stood in
/// for it, and is removed from the history, because restarts are counted from consecutive tasks.
fn final_state(context: &ServiceContext<'_>, other: &Task, kept: &Task) -> TaskState {
    let is_later = (other.meta.creation(), other.id) > (kept.meta.creation(), kept.id);
    if is_later && context.is_outdated(other) == context.is_outdated(kept) {
        TaskState::Remove
    } else {
        TaskState::Shutdown
    }
}

/// True if another live task of the slot is no longer needed.
fn is_superfluous(context: &ServiceContext<'_>, other: &Task, kept: &Task) -> bool {
    if !context.can_continue(other) || !context.is_outdated(other) {
        // The task has ended, or it is a second task with the current spec, which two leaders may
        // have created.
        return true;
    }
    if context.is_outdated(kept) {
        // Both tasks are outdated and wait for the update, which a migration can delay without end.
        // A later running task is superfluous: it has stood in for `kept`, or belongs to an update
        // that was replaced. An earlier one only gives way to the working version.
        let gives_way = context.runs(kept)
            && has_working_version(context, kept)
            && !has_working_version(context, other);
        let is_later = other.meta.creation() > kept.meta.creation();
        return other.status.state == TaskState::Running && (is_later || gives_way);
    }
    context.runs(kept) || !context.awaits_successor(other)
}

/// Stops a task that has ended or lost its node, and creates a replacement if the restart policy
/// allows it.
fn replace(
    context: &ServiceContext<'_>,
    key: SlotKey,
    slot: &Slot<'_>,
    task: &Task,
    replacement: Replacement,
    plan: &mut ServicePlan<'_>,
) -> Vec<Action> {
    let ended_on_its_own = has_ended_on_its_own(task);
    if ended_on_its_own && task.desired_state == TaskState::Ready {
        // The task failed before the end of its restart delay. Its replacement must also wait,
        // because otherwise a task that fails immediately would be restarted without delay.
        let due = restart::delay_end(slot, task, context.now);
        if context.now < due {
            plan.wake_slot(key, due);
            return vec![];
        }
    }
    let mut actions = vec![context.cancel(slot, task)];
    if replacement == Replacement::Forbidden
        || (ended_on_its_own && !restart::is_allowed(slot, task))
    {
        return actions;
    }
    // The replacement waits for the restart delay, or else until this task has stopped.
    let waits = if ended_on_its_own {
        !restart::delay(task).is_zero()
    } else {
        !has_ended(task) && context.is_stopping(task)
    };
    let desired = if waits || context.has_stopping(slot) || context.awaits_dependency(slot) {
        TaskState::Ready
    } else {
        TaskState::Running
    };
    let mut template = context.replacement_template(task).after(task);
    if let Some(node) = rebooted_node(context, task) {
        template = template.on_node(node);
    }
    actions.push(plan.new_task(context.service, key, template, desired, context.now));
    actions
}

/// The node on which a task starts again after a reboot, so that the order in which machines boot
/// does not change the distribution. If the scheduler refuses that node, the next task gets any.
/// Tasks with data or with Compose's rules are left to the scheduler, which knows their nodes.
fn rebooted_node(context: &ServiceContext<'_>, task: &Task) -> Option<NodeId> {
    let node = context.node_of(task)?;
    let returns = task.was_lost()
        && task.spec.lasting_data().is_none()
        && !task.spec.rules().prefers_one_node()
        && !context.is_outdated(task)
        && node.status.state == NodeState::Ready
        && node.spec.availability == Availability::Active;
    returns.then_some(node.id)
}

/// Starts a prepared task after its restart delay, when its predecessor has stopped and, for a
/// first start, the services on which it depends are up. A change of these services triggers the
/// next plan.
fn start_when_due(
    context: &ServiceContext<'_>,
    key: SlotKey,
    slot: &Slot<'_>,
    task: &Task,
    plan: &mut ServicePlan<'_>,
) -> Option<Action> {
    let due = restart::delay_end(slot, task, context.now);
    if context.now < due {
        plan.wake_slot(key, due);
        return None;
    }
    if let Some(stop_time) = context.stopping(slot).map(time_to_stop).max() {
        let deadline = due.plus(stop_time);
        if context.now < deadline {
            plan.wake_slot(key, deadline);
            return None;
        }
    }
    (!context.awaits_dependency(slot)).then(|| set_desired(task, TaskState::Running))
}

/// Time after which a canceled task is considered unresponsive, for example because its node hangs.
fn time_to_stop(task: &Task) -> Duration {
    let container = &task.spec.container;
    let delay = container.stop_delay.unwrap_or_default();
    PREDECESSOR_WAIT_MIN.max(delay + container.stop_grace() + KILL_TIME_MAX)
}

#[cfg(test)]
mod tests;
