//! Finds the nodes that have the logs of the selected tasks.

use std::collections::BTreeSet;
use std::sync::Arc;

use store::State;
use types::logs::LogSelector;
use types::{Node, NodeId, TaskId, TaskState};

/// Returns the nodes with selected tasks, and the selected tasks that still wait for a node.
pub(crate) fn locate(selector: &LogSelector, state: &State) -> (BTreeSet<NodeId>, Vec<TaskId>) {
    let mut nodes = BTreeSet::new();
    let mut unscheduled = vec![];
    let of_services = selector.services.iter().flat_map(|id| state.tasks_of_service(*id));
    let by_id = selector.tasks.iter().filter_map(|id| state.task(*id));
    let on_nodes = selector.nodes.iter().flat_map(|id| state.tasks_on_node(*id));
    for task in of_services.chain(by_id).chain(on_nodes) {
        match task.node_id {
            Some(node) if task.status.state >= TaskState::Assigned => {
                // A removed node has taken its logs with it, and nothing could bring them back.
                nodes.extend(state.node(node).map(|node| node.id));
            }
            // A task that ended without a node has no output, and waits for none.
            Some(_) | None if task.status.state.is_terminal() => {}
            Some(_) | None => unscheduled.push(task.id),
        }
    }
    (nodes, unscheduled)
}

/// The nodes that can have kept the logs of removed tasks. The managers no longer know where such
/// tasks ran.
pub(crate) fn keeping_nodes(state: &State) -> impl Iterator<Item = &Arc<Node>> {
    state.nodes().filter(|node| node.has_registered())
}
