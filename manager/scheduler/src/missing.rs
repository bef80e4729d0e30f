//! Volumes that a node had, and lacks when it returns: its disk was replaced, or is not mounted.
//!
//! The leader compares each new description of a node with the stored one, and records the names of
//! such volumes in it. No task that mounts a missing volume starts on that node, because it would
//! create an empty volume. A volume is no longer missing when the node returns with it, when a user
//! imports or abandons it, or when its tasks continue with an import on another node. A new volume
//! with the same name does not count: a local container creates one just by mounting it.

use std::collections::BTreeSet;

use store::{Action, State};
use types::cluster::missing_volume_remedy;
use types::container_spec::Mount;
use types::node::{NODE_VOLUMES_MAX, NodeDescription, NodeVolume};
use types::volume::can_name;
use types::volume_move::MovePhase;
use types::{Node, Task, TaskSpec, TaskState, TaskStatus, Timestamp};

use crate::holders::volumes_of;
use crate::volumes::{is_of_one_task, name_on, named_volumes};

/// The occasion on which a node describes itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Occasion {
    /// The node has connected, and its daemon may have started on another disk.
    Registration,
    /// The connected node reports a change, so a volume that has disappeared was removed on
    /// purpose.
    Change,
}

/// Sets the missing volumes in the new description of a node.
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
        let mut vanished = volumes_of(state, stored);
        for volume in &new.volumes {
            vanished.remove(&volume.name);
        }
        vanished.retain(|name| !removed_on_purpose.contains(name));
        missing.extend(vanished);
    }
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
    // if no service mounts it.
    let is_back = |volume: &NodeVolume| {
        volume.imported_at.is_set()
            || occasion == Occasion::Registration && !listed_before.contains(&volume.name)
            || !is_needed(state, &volume.name)
    };
    for volume in &new.volumes {
        if missing.contains(&volume.name) && is_back(volume) {
            missing.remove(&volume.name);
        }
    }
    new.missing_volumes = missing.into_iter().filter(|name| !has_moved_away(name)).collect();
    if new.missing_volumes.len() > NODE_VOLUMES_MAX {
        // Volumes that services need come first, and so survive the truncation.
        new.missing_volumes.sort_by_cached_key(|name| !is_needed(state, name));
        new.missing_volumes.truncate(NODE_VOLUMES_MAX);
    }
}

/// The volumes that keep their files in the directory of the daemon. Only these are lost with its
/// disk: volumes of plugins and on devices still have their data.
fn directory_mounts(spec: &TaskSpec) -> impl Iterator<Item = &Mount> {
    named_volumes(spec).filter(|mount| mount.volume.driver_config.is_directory())
}

/// Whether a service mounts the volume. A source with placeholders counts if it can expand to
/// `name`.
fn is_needed(state: &State, name: &str) -> bool {
    let mut mounts = state.services().flat_map(|service| directory_mounts(&service.spec.task));
    mounts.any(|mount| !is_of_one_task(mount) && can_name(&mount.source, name))
}

/// Rejects the starting tasks of a node that has returned without their volumes.
#[must_use]
pub fn reject_without_volumes(state: &State, node: &Node, now: Timestamp) -> Vec<Action> {
    let starting = state.tasks_on_node(node.id).filter(|task| {
        !task.is_local() && (TaskState::Assigned..TaskState::Running).contains(&task.status.state)
    });
    let reject = |task: &std::sync::Arc<Task>| {
        let status = TaskStatus {
            state: TaskState::Rejected,
            timestamp: now,
            err: obstacle(node, task)?,
            ..task.status.clone()
        };
        Some(Action::TaskStatus { task: task.id, status })
    };
    starting.filter_map(reject).collect()
}

/// The reason why a task must not start on this node.
pub(crate) fn obstacle(node: &Node, task: &Task) -> Option<String> {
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
