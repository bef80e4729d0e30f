//! Volumes that a node had, and lacks when it returns: its disk was replaced, or is not mounted.
//!
//! The leader compares each new description of a node with the stored one, and adds the names of
//! such volumes to the new one. No task that mounts a missing volume starts on that node, because
//! it would create an empty volume. The wait ends when the node returns with the volume, after
//! `swarmctl volume import` on any node, or after `swarmctl node abandon`. A new volume with the
//! same name does not count: a local container creates one just by mounting it.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use store::{Action, State};
use types::cluster::missing_volume_remedy;
use types::container_spec::Mount;
use types::node::{NODE_VOLUMES_MAX, NodeDescription, NodeVolume};
use types::volume::can_name;
use types::volume_move::{MovePhase, MoveReport, MoveStep};
use types::{Node, NodeId, Task, TaskSpec, TaskState, TaskStatus, Timestamp};

use crate::holders::{stale_nodes, volumes_of};
use crate::volumes::{has_task_in_name, name_on, named_volumes};

/// The occasion on which a node describes itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Occasion {
    /// The node has connected, and its daemon may have started on another disk.
    Registration,
    /// The connected node reports a change, so a volume that has disappeared was removed on
    /// purpose.
    Change,
}

/// Sets the missing volumes in the new description of a node, and clears its `removed_volumes`,
/// which managers do not store.
pub fn note_missing_volumes(
    state: &State,
    stored: &Node,
    new: &mut NodeDescription,
    occasion: Occasion,
) {
    let removed_on_purpose = std::mem::take(&mut new.removed_volumes);
    let mut missing: BTreeSet<String> = stored.missing_volumes().iter().cloned().collect();
    // A description lists at most `NODE_VOLUMES_MAX` volumes. If it is full, a volume that is not
    // listed may still exist.
    if occasion == Occasion::Registration && new.volumes.len() < NODE_VOLUMES_MAX {
        let listed: BTreeSet<_> = new.volumes.iter().map(|volume| &volume.name).collect();
        let vanished = volumes_of(state, stored).into_iter().filter(|name| !listed.contains(name));
        let is_lost = |name: &String| {
            !removed_on_purpose.contains(name)
                && !may_be_fenced(state, stored.id, &new.volume_moves, name)
        };
        missing.extend(vanished.filter(is_lost));
    }
    // A volume whose valid copy is on another node is not missing, even before this one knows.
    let has_moved_away = |name: &String| {
        state.volume_moves().iter().any(|moving| {
            moving.phase == MovePhase::Switched
                && moving.from == stored.id
                && moving.pending.contains(&stored.id)
                && moving.volumes.contains(name)
        })
    };
    let listed_before: BTreeSet<_> =
        stored.description.iter().flat_map(|old| &old.volumes).map(|volume| &volume.name).collect();
    // A listed volume is no longer missing if it was imported, if the node has returned with it, or
    // if no service mounts it. One that was listed while it was missing is a new, empty volume.
    let is_back = |volume: &NodeVolume| {
        let has_returned =
            occasion == Occasion::Registration && !listed_before.contains(&volume.name);
        volume.imported_at.is_set() || has_returned || !is_needed(state, &volume.name)
    };
    for volume in &new.volumes {
        if missing.contains(&volume.name) && is_back(volume) {
            missing.remove(&volume.name);
        }
    }
    new.missing_volumes = missing.into_iter().filter(|name| !has_moved_away(name)).collect();
    if new.missing_volumes.len() > NODE_VOLUMES_MAX {
        // Volumes that services need come first, and so survive the truncation.
        new.missing_volumes.sort_by_cached_key(|name| Reverse(is_needed(state, name)));
        new.missing_volumes.truncate(NODE_VOLUMES_MAX);
    }
}

/// Whether a node that has the valid copy still takes part in a move of the volume. It does not
/// list the volume while the move has fenced it. A node on an empty disk reports no move.
///
/// A move that the managers have forgotten does not count, as after their recovery from a backup.
/// Nothing else would say where the volume is, so a task could create an empty one elsewhere.
fn may_be_fenced(state: &State, node: NodeId, reports: &[MoveReport], name: &str) -> bool {
    state.volume_moves().iter().any(|moving| {
        let report = reports.iter().find(|report| report.id == moving.id);
        moving.volumes.contains(name)
            && stale_nodes(moving).holder == Some(node)
            && report.is_some_and(|report| report.step != MoveStep::Finished)
    })
}

/// The volumes that keep their files in the directory of the daemon. Only these are lost with its
/// disk: volumes of plugins and on devices still have their data.
pub(crate) fn directory_mounts(spec: &TaskSpec) -> impl Iterator<Item = &Mount> {
    named_volumes(spec).filter(|mount| mount.volume.driver_config.is_directory())
}

/// Whether a service mounts the volume. A source with placeholders counts if it can expand to
/// `name`, unless it contains the ID of the task: no later task needs such a volume.
fn is_needed(state: &State, name: &str) -> bool {
    let mut mounts = state.services().flat_map(|service| directory_mounts(&service.spec.task));
    mounts.any(|mount| !has_task_in_name(mount) && can_name(&mount.source, name))
}

/// Rejects the starting tasks of services on a node that has returned without their volumes.
#[must_use]
pub fn reject_without_volumes(state: &State, node: &Node, now: Timestamp) -> Vec<Action> {
    let starting = state.tasks_on_node(node.id).filter(|task| {
        !task.is_local() && (TaskState::Assigned..TaskState::Running).contains(&task.status.state)
    });
    let reject = |task: &Task| {
        let err = wait_reason(node, task)?;
        let status =
            TaskStatus { state: TaskState::Rejected, timestamp: now, err, ..task.status.clone() };
        Some(Action::TaskStatus { task: task.id, status })
    };
    starting.filter_map(|task| reject(task)).collect()
}

/// The reason why a task must not start on this node.
pub(crate) fn wait_reason(node: &Node, task: &Task) -> Option<String> {
    let missing = node.missing_volumes();
    if missing.is_empty() {
        return None;
    }
    let mut names = directory_mounts(&task.spec).filter_map(|mount| name_on(node, mount, task));
    let name = names.find(|name| missing.contains(name))?;
    Some(format!(
        "waiting for volume {name}, which node {} no longer has: {}",
        node.hostname(),
        missing_volume_remedy(node, &name)
    ))
}
