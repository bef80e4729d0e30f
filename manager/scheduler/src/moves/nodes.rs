//! The tasks and reports of the nodes in a move, and the cancellation that follows their failure.

use std::collections::BTreeSet;

use store::State;
use types::node::{Availability, NodeState};
use types::volume_move::{MovePhase, MoveReport, MoveStep, VolumeMove};
use types::{Node, NodeId, TaskId, Timestamp};
use volumes::{hostname, name_on, named_volumes};

/// Maximum length of the error of a node, in bytes.
const ERROR_BYTES_MAX: usize = 500;

/// A move in its first phase.
pub(super) fn new_move(
    id: u64,
    volumes: BTreeSet<String>,
    from: NodeId,
    to: NodeId,
    now: Timestamp,
) -> VolumeMove {
    VolumeMove {
        id,
        volumes,
        from,
        to,
        phase: MovePhase::Copying,
        pending: [from, to].into(),
        tasks: BTreeSet::new(),
        error: String::new(),
        changed_at: now,
        restore: None,
    }
}

pub(super) fn cancel(moving: &mut VolumeMove, mut error: String) {
    error.truncate(error.floor_char_boundary(ERROR_BYTES_MAX));
    moving.phase = MovePhase::Canceled;
    moving.tasks.clear();
    moving.error = error;
}

/// Whether a move has switched or is canceled, and all connected nodes have confirmed that.
#[must_use]
pub fn has_ended(state: &State, moving: &VolumeMove) -> bool {
    moving.phase.is_decided() && moving.pending.iter().all(|id| connected_node(state, *id).is_err())
}

/// A node that may still take part in a move.
pub(super) fn connected_node(state: &State, id: NodeId) -> Result<&Node, String> {
    let name = hostname(state, id);
    let node = state.node(id).ok_or_else(|| format!("node {name} was removed"))?;
    match node.status.state {
        NodeState::Down | NodeState::Disconnected => {
            Err(format!("node {name} is {}", node.status.state))
        }
        NodeState::Unknown if node.status.is_unreachable => {
            Err(format!("node {name} is unreachable"))
        }
        NodeState::Unknown | NodeState::Ready => Ok(node.as_ref()),
    }
}

/// The target of a move. Fails if it is not connected, not active, or has reported a failure.
pub(super) fn working_target<'s>(
    state: &'s State,
    moving: &VolumeMove,
) -> Result<&'s Node, String> {
    let target = connected_node(state, moving.to)?;
    let name = target.hostname();
    let availability = target.spec.availability;
    if availability != Availability::Active {
        return Err(format!("the availability of node {name} is {availability}"));
    }
    match report_of(target, moving.id) {
        Some(report) if report.step == MoveStep::Failed => Err(report.error.clone()),
        Some(_) | None => Ok(target),
    }
}

/// The present and earlier tasks on the source that mount one of the volumes.
pub(super) fn tasks_with_volumes(
    state: &State,
    source: &Node,
    volumes: &BTreeSet<String>,
) -> BTreeSet<TaskId> {
    let tasks = state.tasks_on_node(source.id).filter(|task| {
        let mut names = named_volumes(&task.spec).filter_map(|mount| name_on(source, mount, task));
        !task.is_local() && names.any(|name| volumes.contains(&name))
    });
    tasks.map(|task| task.id).collect()
}

pub(super) fn report_of(node: &Node, id: u64) -> Option<&MoveReport> {
    let mut reports = node.description.as_ref()?.volume_moves.iter();
    reports.find(|report| report.id == id)
}

pub(super) fn step_of(node: &Node, id: u64) -> MoveStep {
    report_of(node, id).map_or(MoveStep::Copying, |report| report.step)
}
