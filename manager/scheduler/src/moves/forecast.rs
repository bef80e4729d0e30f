//! The end of a move as a plan assumes it, without the reports of its nodes.

use store::{Action, State};
use types::volume_move::MovePhase;
use types::{Cluster, Node};
use volumes::note_switch;

use super::stacks::StackMove;
use super::tasks_to_stop;

/// The changes by which the stored move `id` would have succeeded.
#[must_use]
pub fn assume_success(state: &State, id: u64) -> Vec<Action> {
    let Some(mut cluster) = state.cluster().map(|stored| Cluster::clone(stored)) else {
        return vec![];
    };
    let mut moves = cluster.volume_moves.iter_mut();
    let Some(moving) = moves.find(|moving| moving.id == id && !moving.phase.is_decided()) else {
        return vec![];
    };
    let stopped = tasks_to_stop(state, moving);
    moving.tasks.extend(stopped.iter().map(|task| task.id));
    moving.phase = MovePhase::Switched;
    moving.pending.clear();
    let record = StackMove::of_move(state, moving).map(|stack| stack.switch(moving));
    let switched = moving.clone();
    note_switch(&mut cluster, &switched);
    let mut actions = vec![Action::Update(cluster.into())];
    actions.extend(record.map(|record| Action::Update(record.into())));
    let mut nodes =
        [switched.from, switched.to].map(|id| state.node(id).map(|own| Node::clone(own)));
    if let [Some(source), Some(target)] = &mut nodes
        && let Some((old, new)) = source.description.as_mut().zip(target.description.as_mut())
    {
        for list in [&mut old.volumes, &mut old.unlisted_volumes] {
            new.volumes
                .extend(list.extract_if(.., |volume| switched.volumes.contains(&volume.name)));
        }
        new.volumes.sort_by(|first, second| first.name.cmp(&second.name));
        actions.extend(nodes.into_iter().flatten().map(|node| Action::Update(node.into())));
    }
    actions
}
