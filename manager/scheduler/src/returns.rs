//! A node whose disk is nearly full gets no new work, but the tasks that have run on it can return.
//! They have their image there and need only kilobytes, so a crash or a reboot must not end them.

use store::State;
use types::fitness::DiskState;
use types::{Node, Task};
use volumes::Volumes;

/// Whether the disk of a node is nearly full, and the slot of a pending task has run there.
pub(crate) fn returns_to_full_node(
    state: &State,
    volumes: &Volumes<'_>,
    task: &Task,
    node: &Node,
) -> bool {
    let has_predecessor = || {
        // The task of a global service has its node before it is assigned.
        state.tasks_in_slot(task.service_id, task.slot).any(|earlier| {
            earlier.node_id == Some(node.id) && earlier.id != task.id && earlier.spec == task.spec
        })
    };
    // A slot with data on the node has no other place, even if its spec has changed.
    let has_data = || {
        let mut names = volumes.placement(task).into_iter().flat_map(|placement| placement.volumes);
        names.any(|name| volumes.copy(&name, node.id).has_local_data())
    };
    node.disk() == DiskState::Full && (has_predecessor() || has_data())
}
