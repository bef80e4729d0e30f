//! Finds the valid copy of a volume. During a move, both nodes have a copy. That of the source is
//! valid until the phase `Switched`, and then that of the target. Its node is the *holder*.

use std::collections::BTreeSet;

use store::State;
use types::volume_move::{MovePhase, VolumeMove};
use types::{Node, NodeId, Task};

/// The node that now has the volume of a task. The search begins at the node of the task, and
/// follows each move that has switched the valid copy from there to another node.
pub(crate) fn current_node(state: &State, task: &Task, volume: &str) -> Option<NodeId> {
    let mut node = task.node_id?;
    let mut has_moved = false;
    // The moves are stored oldest first. Each one lists the tasks that used the volume on its
    // source, so only the first one of a chain lists this task. A task that it does not list
    // started after the move, and has created another volume with the same name.
    for moving in state.volume_moves() {
        let takes_volume = moving.from == node && moving.volumes.contains(volume);
        let concerns_task = has_moved || moving.tasks.contains(&task.id);
        if moving.phase == MovePhase::Switched && takes_volume && concerns_task {
            node = moving.to;
            has_moved = true;
        }
    }
    Some(node)
}

/// The nodes of a move that have not confirmed its end, and so may still report outdated volumes.
pub(crate) struct StaleNodes {
    /// Has the valid copy, but may not list it.
    pub(crate) holder: Option<NodeId>,
    /// May list an invalid copy. An older daemon even lists a partial one.
    pub(crate) non_holder: Option<NodeId>,
}

pub(crate) fn stale_nodes(moving: &VolumeMove) -> StaleNodes {
    // Until a restore has switched, its volumes have other names.
    if moving.restore.is_some() && moving.phase != MovePhase::Switched {
        return StaleNodes { holder: None, non_holder: None };
    }
    let if_unconfirmed = |node: NodeId| moving.pending.contains(&node).then_some(node);
    let non_holder = if moving.phase == MovePhase::Switched { moving.from } else { moving.to };
    StaleNodes { holder: if_unconfirmed(moving.holder()), non_holder: if_unconfirmed(non_holder) }
}

/// The volumes of which a node has the valid copy, except those that are shared between nodes.
pub(crate) fn volumes_of(state: &State, node: &Node) -> BTreeSet<String> {
    let described = node.description.iter().flat_map(|description| &description.volumes);
    let unshared = described.filter(|volume| !volume.is_shared);
    let mut names: BTreeSet<_> = unshared.map(|volume| volume.name.clone()).collect();
    for moving in state.volume_moves() {
        let stale = stale_nodes(moving);
        if stale.holder == Some(node.id) {
            names.extend(moving.volumes.iter().cloned());
        } else if stale.non_holder == Some(node.id) {
            names.retain(|name| !moving.volumes.contains(name));
        }
    }
    names
}

/// The hostname of a node, or its ID after its removal.
pub(crate) fn hostname(state: &State, id: NodeId) -> String {
    state.node(id).map_or_else(|| id.to_string(), |node| node.hostname())
}
