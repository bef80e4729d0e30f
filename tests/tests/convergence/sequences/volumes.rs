//! Nodes that report their volumes, and complete each phase of a move at once.

use std::collections::BTreeSet;

use store::{Action, State};
use swarm_tests::scenario::World;
use types::Node;
use types::node::{NodeDescription, NodeState, NodeVolume};
use types::volume_move::{MovePhase, MoveReport, MoveStep};

/// Lets each ready node report its volumes, and the completion of the current phase of each move.
pub(super) fn report_volumes(world: &mut World) {
    let state = world.state();
    let ready = state.nodes().filter(|node| node.status.state == NodeState::Ready);
    let reports: Vec<Action> = ready
        .filter_map(|node| {
            Some(Action::NodeStatus {
                node: node.id,
                status: node.status.clone(),
                description: Some(changed_description(state, node)?),
            })
        })
        .collect();
    if !reports.is_empty() {
        world.commit(reports).expect("reports are never refused");
    }
}

/// The description of a node with its current volumes and moves, or `None` if nothing has changed.
fn changed_description(state: &State, node: &Node) -> Option<NodeDescription> {
    let stored = node.description.as_ref()?;
    let mut volume_names: BTreeSet<&String> =
        stored.volumes.iter().map(|volume| &volume.name).collect();
    // The mounts of tasks create volumes.
    let tasks = state.tasks_on_node(node.id).filter(|task| task.holds_resources());
    let mounts = tasks.flat_map(|task| &task.spec.container.mounts);
    volume_names.extend(mounts.map(|mount| &mount.source));
    let mut volume_moves = vec![];
    // A move lists the nodes that still have to confirm it as `pending`.
    let pending = state.volume_moves().iter().filter(|listed| listed.pending.contains(&node.id));
    for volume_move in pending {
        let step = match volume_move.phase {
            MovePhase::Copying => MoveStep::CaughtUp,
            MovePhase::Stopping => MoveStep::Verified,
            MovePhase::Switched | MovePhase::Canceled => MoveStep::Finished,
        };
        // The holder is the node with the valid copy.
        if volume_move.holder() == node.id {
            volume_names.extend(&volume_move.volumes);
        } else {
            volume_names.retain(|name| !volume_move.volumes.contains(*name));
        }
        volume_moves.push(MoveReport { id: volume_move.id, step, ..MoveReport::default() });
    }
    let has_same_volumes =
        stored.volumes.iter().map(|volume| &volume.name).eq(volume_names.clone());
    if has_same_volumes && volume_moves == stored.volume_moves {
        return None;
    }
    let volumes = volume_names
        .into_iter()
        .map(|name| NodeVolume { name: name.clone(), ..NodeVolume::default() });
    Some(NodeDescription { volumes: volumes.collect(), volume_moves, ..stored.clone() })
}
