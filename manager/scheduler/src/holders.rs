//! Finds the valid copy of a volume that is moving or has moved.

use std::collections::BTreeSet;

use store::State;
use types::volume_move::{MovePhase, VolumeMove};
use types::{Node, NodeId, Task};

/// The node that now has the volume of a task: the node of the task, or the target of the last
/// switched move that has taken the volume further from there.
pub(crate) fn follow(state: &State, task: &Task, volume: &str) -> Option<NodeId> {
    let mut node = task.node_id?;
    let mut has_moved = false;
    for moving in state.volume_moves() {
        // The first move must list the task. A task that started on the source after the move has
        // created another volume with the same name.
        if moving.phase == MovePhase::Switched
            && moving.from == node
            && moving.volumes.contains(volume)
            && (has_moved || moving.tasks.contains(&task.id))
        {
            node = moving.to;
            has_moved = true;
        }
    }
    Some(node)
}

/// The descriptions of nodes lag behind a move until they have finished it. Returns the node whose
/// description may lack the volumes, and the node whose description may wrongly have them. A daemon
/// of an earlier release knows no locks, so it also describes a partial copy.
pub(crate) fn undescribed(moving: &VolumeMove) -> (Option<NodeId>, Option<NodeId>) {
    let is_pending = |node: &NodeId| moving.pending.contains(node);
    let non_holder = if moving.phase == MovePhase::Switched { moving.from } else { moving.to };
    (Some(moving.holder()).filter(is_pending), Some(non_holder).filter(is_pending))
}

/// The volumes of which a node has the valid copy, and which no other node reaches.
pub(crate) fn volumes_of(state: &State, node: &Node) -> BTreeSet<String> {
    let described = node.description.iter().flat_map(|description| &description.volumes);
    let unshared = described.filter(|volume| !volume.is_shared);
    let mut names: BTreeSet<_> = unshared.map(|volume| volume.name.clone()).collect();
    for moving in state.volume_moves() {
        let (arrived, left) = undescribed(moving);
        if arrived == Some(node.id) {
            names.extend(moving.volumes.iter().cloned());
        } else if left == Some(node.id) {
            names.retain(|name| !moving.volumes.contains(name));
        }
    }
    names
}

/// The hostname of a node, or its ID after its removal.
pub(crate) fn hostname(state: &State, node: NodeId) -> String {
    state.node(node).map_or_else(|| node.to_string(), |node| node.hostname())
}
