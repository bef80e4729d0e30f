//! Checks that the tasks of an earlier spec would find a node, before a rollback stops the present
//! ones.

use std::collections::BTreeMap;

use store::State;
use types::constraint::all_match;
use types::node::{Availability, NodeState};
use types::{Node, Service, ServiceSpec, Task, TaskId, TaskSpec, TaskState};
use volumes::Volumes;

use crate::filter::{RejectionCounts, Requirements, has_platform};
use crate::load::{Loads, PlannedNode};
use crate::waiting;

/// The reason why a slot of the service could not run with the spec `earlier`, if there is one.
///
/// A slot whose task does not run loses nothing, so it may wait for a node that is down or drained.
/// Resources and ports are not checked, because the present tasks release theirs.
#[must_use]
pub fn rollback_obstacle(
    state: &State,
    service: &Service,
    earlier: &ServiceSpec,
) -> Option<String> {
    // A global service only has the slot 0, so one node is enough for it. Jobs are not checked.
    let mut slots: BTreeMap<u64, Vec<&Task>> = BTreeMap::new();
    for task in state.tasks_of_service(service.id) {
        if task.is_runnable() && task.job_iteration.is_none() {
            slots.entry(task.slot).or_default().push(task);
        }
    }
    let volumes = Volumes::new(state);
    for tasks in slots.values() {
        if tasks.iter().any(|task| survives_rollback(state, task, &earlier.task)) {
            continue;
        }
        // The task that the rollback would create, with an ID that no stored task has.
        let successor =
            Task { id: TaskId::MIN, spec: earlier.task.clone(), ..Task::clone(tasks[0]) };
        let is_global = successor.slot == 0;
        // `None` if any node will do. Global tasks belong to their node, and follow no volumes.
        let placement = if is_global { None } else { volumes.placement(&successor) };
        let is_up = |node: &Node| node.status.state != NodeState::Down;
        let is_slot_serving = tasks.iter().any(|task| {
            task.status.state == TaskState::Running && node_of(state, task).is_some_and(is_up)
        });
        let is_suitable = |node: &Node| {
            let is_available = is_up(node) && node.spec.availability == Availability::Active;
            matches_placement(&earlier.task, node)
                && (is_available || !is_slot_serving)
                && placement.as_ref().is_none_or(|placement| placement.nodes.contains(&node.id))
        };
        if state.nodes().any(|node| is_suitable(node)) {
            continue;
        }
        // The explanation ignores resources and ports too, so it gets no loads and no ports.
        let loads = Loads::default();
        let planned = state.nodes().map(|node| PlannedNode::new(node, &loads));
        let requirements = Requirements::new(service.id, &earlier.task, &[]);
        return Some(match placement {
            Some(placement) => waiting::explain(
                state,
                &volumes,
                &successor,
                &placement,
                &requirements,
                &planned.collect::<Vec<_>>(),
            ),
            None => RejectionCounts::of(&requirements, planned).explain(),
        });
    }
    None
}

fn matches_placement(spec: &TaskSpec, node: &Node) -> bool {
    all_match(&spec.placement.constraints, node) && has_platform(&spec.placement.platforms, node)
}

/// Whether the rollback keeps a task. Its node must match `earlier`. Its spec may differ in the
/// placement (the same work), or also in older secrets or fewer forced updates (only behind).
fn survives_rollback(state: &State, task: &Task, earlier: &TaskSpec) -> bool {
    (task.spec.is_same_work(earlier) || task.spec.is_only_behind(earlier))
        && node_of(state, task).is_some_and(|node| matches_placement(earlier, node))
}

fn node_of<'s>(state: &'s State, task: &Task) -> Option<&'s Node> {
    state.node(task.node_id?).map(AsRef::as_ref)
}
