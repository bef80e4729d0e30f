//! Checks that the tasks of an earlier spec would find a node, before a rollback stops the present
//! ones.

use std::collections::BTreeMap;

use store::State;
use types::constraint::all_match;
use types::node::{Availability, NodeState};
use types::{Node, Service, ServiceSpec, Task, TaskId, TaskSpec, TaskState};

use crate::filter::{RejectionCounts, Requirements, has_platform};
use crate::load::{Loads, PlannedNode};
use crate::volumes::Volumes;

/// The reason why a slot of the service could not run with this spec, if there is one.
///
/// A slot whose task does not run loses nothing, so it may wait for a node that is down or drained.
/// Resources and ports are not checked, because the present tasks release theirs.
#[must_use]
pub fn rollback_obstacle(
    state: &State,
    service: &Service,
    earlier: &ServiceSpec,
) -> Option<String> {
    // The slots of a global service all have the number 0, so one node is enough for it.
    let mut slots: BTreeMap<u64, Vec<&Task>> = BTreeMap::new();
    for task in state.tasks_of_service(service.id) {
        if task.is_runnable() && task.job_iteration.is_none() {
            slots.entry(task.slot).or_default().push(task);
        }
    }
    let mut volumes = Volumes::new(state);
    for tasks in slots.values() {
        if tasks.iter().any(|task| survives_rollback(state, task, &earlier.task)) {
            continue;
        }
        // The task that the rollback would create. Tasks of global services (slot 0) belong to
        // their node, so they do not follow volumes.
        let next = Task { id: TaskId::MIN, spec: earlier.task.clone(), ..Task::clone(tasks[0]) };
        let volume_nodes = if next.slot == 0 { None } else { volumes.nodes_for(&next) };
        let is_serving = tasks
            .iter()
            .any(|task| task.status.state == TaskState::Running && is_node_up(state, task));
        let is_suitable = |node: &Node| {
            let is_available = node.status.state != NodeState::Down
                && node.spec.availability == Availability::Active;
            fits(&earlier.task, node)
                && (is_available || !is_serving)
                && volume_nodes.as_ref().is_none_or(|volume_nodes| volume_nodes.contain(node.id))
        };
        if state.nodes().any(|node| is_suitable(node)) {
            continue;
        }
        let loads = Loads::default();
        let planned = state.nodes().map(|node| PlannedNode::new(node, &loads));
        let requirements = Requirements::new(service.id, &earlier.task, &[]);
        return Some(match volume_nodes {
            Some(volume_nodes) => volume_nodes.explain(&requirements, &planned.collect::<Vec<_>>()),
            None => RejectionCounts::of(&requirements, planned).explain(),
        });
    }
    None
}

fn fits(spec: &TaskSpec, node: &Node) -> bool {
    all_match(&spec.placement.constraints, node) && has_platform(&spec.placement.platforms, node)
}

/// Whether the rollback keeps a task: its node fits, and its spec differs from `earlier` only in
/// the placement, or in older versions of secrets or a lower count of forced updates.
fn survives_rollback(state: &State, task: &Task, earlier: &TaskSpec) -> bool {
    let node = task.node_id.and_then(|id| state.node(id));
    (task.spec.is_same_work(earlier) || task.spec.is_only_behind(earlier))
        && node.is_some_and(|node| fits(earlier, node))
}

fn is_node_up(state: &State, task: &Task) -> bool {
    let node = task.node_id.and_then(|id| state.node(id));
    node.is_some_and(|node| node.status.state != NodeState::Down)
}
