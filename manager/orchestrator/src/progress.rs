//! Selects and describes the tasks by which the deployment of a service is judged.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use store::State;
use types::deployment::Stage;
use types::deployment::progress::{Failures, TaskProgress};
use types::node::Availability;
use types::service::ServiceMode;
use types::{Service, Task, TaskState};

use crate::global::has_slot_on;
use crate::revision::is_up_to_date;

/// The live tasks, which are those meant to run, sorted by slot. Also contains the newest ended task
/// of a slot if no task is live, or if it has failed with the current spec.
#[must_use]
pub fn task_progress(state: &State, service: &Service) -> Vec<TaskProgress> {
    let describe = |task: &Arc<Task>| TaskProgress {
        id: task.id,
        slot: task.slot,
        node_id: task.node_id,
        // An unhealthy member counts like one that still waits for its first successful check.
        state: if task.status.is_unhealthy() { TaskState::Starting } else { task.status.state },
        desired_state: task.desired_state,
        message: task.status.message.clone(),
        err: task.status.err.clone(),
        current: is_up_to_date(state, service, task) || is_skipped(state, service, task),
        changed_at: task.status.applied_at,
        // A replacement is created as soon as its predecessor has failed.
        failures: (task.quick_failures > 0)
            .then_some(Failures { count: task.quick_failures, last_at: task.meta.created_at }),
        longer_watch: service.longer_watch(task),
    };
    shown_tasks(state, service).into_iter().map(describe).collect()
}

fn shown_tasks<'a>(state: &'a State, service: &Service) -> Vec<&'a Arc<Task>> {
    if service.stage() == Stage::Skipped {
        return vec![];
    }
    // All tasks of a global service have slot 0, so their node tells their slots apart.
    let slot_key = |task: &Task| (task.slot, if task.slot == 0 { task.node_id } else { None });
    let mut live = vec![];
    let mut ended: BTreeMap<_, &Arc<Task>> = BTreeMap::new();
    let tasks = state.tasks_of_service(service.id);
    for task in tasks.filter(|task| task.job_iteration == service.job_iteration()) {
        let is_being_removed = task.desired_state >= TaskState::Remove;
        if task.is_runnable() {
            live.push(task);
        } else if !is_being_removed {
            let newest = ended.entry(slot_key(task)).or_insert(task);
            if task.meta.creation() >= newest.meta.creation() {
                *newest = task;
            }
        }
    }
    let live_slots: BTreeSet<_> = live.iter().map(|task| slot_key(task)).collect();
    let mut shown = live;
    for (slot, task) in ended {
        // Beside a live task, an ended one only explains why the current spec has failed.
        let is_shown = if live_slots.contains(&slot) {
            !task.status.err.is_empty() && is_up_to_date(state, service, task)
        } else {
            has_slot(state, service, task)
        };
        if is_shown {
            shown.push(task);
        }
    }
    shown.sort_by_key(|task| (slot_key(task), task.meta.creation()));
    shown
}

/// Whether the slot of a task still exists. In the mode `global`, that depends on its node.
fn has_slot(state: &State, service: &Service, task: &Task) -> bool {
    let node = task.node_id.and_then(|id| state.node(id));
    !matches!(service.spec.mode, ServiceMode::Global {})
        || node.is_some_and(|node| has_slot_on(service, node))
}

/// True if updates skip the task, because it belongs to a global service and its node is paused.
fn is_skipped(state: &State, service: &Service, task: &Task) -> bool {
    let node = task.node_id.and_then(|id| state.node(id));
    let is_paused = node.is_some_and(|node| node.spec.availability == Availability::Pause);
    is_paused && service.spec.mode.is_global()
}
