//! Tasks of a node that returns after it was down. The order to stop them has not reached the
//! node yet. A task that still runs is *reinstated*, unless its replacement has taken over.
//!
//! ```text
//! n2 is down     db.1 gets the desired state SHUTDOWN; its replacement waits for the volume on n2
//! n2 registers   it lists db.1 as running
//! one commit     n2 is ready, db.1 has the desired state RUNNING, and the replacement is deleted
//! ```
//!
//! This is the only case in which a desired state goes back. No node ever sees that.
//!
//! The deletion names the version of the replacement, so the transaction fails if the scheduler has
//! assigned it meanwhile. A task with data is therefore never reinstated beside a second writer.
//!
//! A node that was only unreachable has the opposite problem after a reboot. Its tasks still count
//! as running, so their stand-ins would be removed before the node reports the loss. The commit that
//! makes the node ready therefore gives up these tasks.

use std::collections::BTreeSet;

use store::{Action, ObjectId, State};
use types::constraint::all_match;
use types::node::{Availability, NodeState};
use types::service::ServiceMode;
use types::volume_move::MovePhase;
use types::{Node, Service, Task, TaskId, TaskState};
use volumes::Volumes;

use crate::batch;
use crate::revision::is_up_to_date;
use crate::service_plan::{SlotKey, set_desired};

/// The transactions that reinstate or give up tasks of `node`; none if no task qualifies. `running`
/// are the tasks that the node runs and has no order to stop. The first transaction begins with
/// `registration`, the actions that make the node ready. Earlier, the tasks would be stopped again.
/// Later, their replacements would already be assigned to the node.
#[must_use]
pub fn reinstate(
    state: &State,
    node: &Node,
    running: &BTreeSet<TaskId>,
    registration: &[Action],
) -> Vec<Vec<Action>> {
    let mut groups = match node.status.state {
        NodeState::Down if node.spec.availability == Availability::Drain => vec![],
        NodeState::Down => keep_running_tasks(state, node, running),
        _ if node.status.is_unreachable => give_up_lost_tasks(state, node, running),
        _ => vec![],
    };
    if !groups.is_empty() {
        groups.insert(0, registration.to_vec());
    }
    batch::pack(groups)
}

/// Stops the tasks that have a stand-in, and that the node no longer runs.
fn give_up_lost_tasks(state: &State, node: &Node, running: &BTreeSet<TaskId>) -> Vec<Vec<Action>> {
    let has_stand_in = |old: &Task| {
        let mut in_slot = state.tasks_in_slot(old.service_id, old.slot);
        old.slot != 0 && in_slot.any(|task| task.is_runnable() && task.node_id != old.node_id)
    };
    state
        .tasks_on_node(node.id)
        .filter(|task| task.is_runnable() && task.status.state == TaskState::Running)
        .filter(|task| !running.contains(&task.id) && has_stand_in(task))
        .map(|task| vec![set_desired(task, TaskState::Shutdown)])
        .collect()
}

/// One group of actions for each task that is reinstated.
fn keep_running_tasks(state: &State, node: &Node, running: &BTreeSet<TaskId>) -> Vec<Vec<Action>> {
    let is_given_up = |task: &&Task| {
        running.contains(&task.id)
            && task.status.state == TaskState::Running
            && task.desired_state == TaskState::Shutdown
    };
    let mut tasks: Vec<&Task> =
        state.tasks_on_node(node.id).map(|task| &**task).filter(is_given_up).collect();
    // If one transaction is too small, the tasks whose replacements wait for this node need it most.
    tasks.sort_by_key(|task| !must_run_alone(task));
    let volumes = Volumes::new(state);
    let mut slots = BTreeSet::new();
    let mut groups = vec![];
    for task in tasks {
        if let Some(replacements) = needless_replacements(state, &volumes, node, task)
            && slots.insert((task.service_id, SlotKey::of(task)))
        {
            let kept = Task { desired_state: TaskState::Running, ..task.clone() };
            let removals = replacements.into_iter().map(removal);
            groups.push(removals.chain([Action::Update(kept.into())]).collect());
        }
    }
    groups
}

/// The tasks that give way to `old`. `None` if `old` has to stop.
fn needless_replacements<'s>(
    state: &'s State,
    volumes: &Volumes<'_>,
    node: &Node,
    old: &Task,
) -> Option<Vec<&'s Task>> {
    let service = state.service(old.service_id)?;
    let may_stay = all_match(&old.spec.placement.constraints, node)
        || state.outlasts_promotion(old, &old.spec, node);
    if !may_stay || may_lose_data(state, node, old) || state.lacks_addresses(old) {
        return None;
    }
    if service.spec.mode.is_global() {
        return is_wanted_globally(state, service, old).then(Vec::new);
    }
    let others = || {
        let in_slot = state.tasks_in_slot(old.service_id, old.slot).map(|task| &**task);
        in_slot.filter(|task| task.id != old.id)
    };
    // An equal task shows that the slot still wants this version, whatever was deployed meanwhile.
    let is_replacement = |task: &Task| {
        task.is_runnable()
            && task.spec == old.spec
            && task.job_iteration == old.job_iteration
            && is_up_to_date(state, service, task) == is_up_to_date(state, service, old)
    };
    let replacements: Vec<&Task> = others().filter(|task| is_replacement(task)).collect();
    let has_taken_over = |task: &Task| {
        if !must_run_alone(old) {
            return is_replacement(task) && task.status.state == TaskState::Running;
        }
        // The last change of `old` was the order to stop.
        let is_history = task.meta.version < old.meta.version && !task.holds_resources();
        let is_waiting = is_replacement(task) && task.status.state < TaskState::Assigned;
        !is_history && !is_waiting
    };
    // A restore or an import may have made the copy on another node the valid one.
    let placement = volumes.placement(replacements.first()?);
    let has_valid_data = placement.is_none_or(|placement| placement.nodes.contains(&node.id));
    (has_valid_data && !others().any(has_taken_over)).then_some(replacements)
}

/// Whether a replacement counts from its assignment, because it may then write or do the work.
fn must_run_alone(task: &Task) -> bool {
    task.spec.must_run_alone() || task.job_iteration.is_some()
}

/// Whether a move or a restore takes volumes from the node, and may rely on the end of this task.
fn may_lose_data(state: &State, node: &Node, task: &Task) -> bool {
    state.volume_moves().iter().any(|moving| {
        moving.from == node.id
            && moving.pending.contains(&node.id)
            && moving.phase != MovePhase::Canceled
            && (moving.tasks.contains(&task.id) || task.spec.lasting_data().is_some())
    })
}

/// A global task has no replacement. It stays if its node would get an equal task, which during a
/// paused deployment has the spec that last worked.
fn is_wanted_globally(state: &State, service: &Service, task: &Task) -> bool {
    let has_working_spec = service.fallback().is_some_and(|spec| spec.task == task.spec);
    matches!(service.spec.mode, ServiceMode::Global {})
        && (is_up_to_date(state, service, task) || (service.is_paused() && has_working_spec))
}

fn removal(task: &Task) -> Action {
    if task.status.state < TaskState::Assigned {
        Action::Remove { id: ObjectId::Task(task.id), version: Some(task.meta.version) }
    } else {
        set_desired(task, TaskState::Remove)
    }
}

#[cfg(test)]
mod tests;
