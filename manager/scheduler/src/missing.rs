//! Volumes that a node had, and lacks when it returns: its disk was replaced, or is not mounted.
//!
//! The leader compares each description with the stored one, and keeps the names of such volumes in it. No task that
//! mounts one starts there, because it would create an empty one. A name goes when the node reports the volume again,
//! when its tasks continue with an import on another node, or when a user abandons it.

use std::collections::BTreeSet;

use store::{Action, State};
use types::cluster::missing_volume_remedy;
use types::node::{NODE_VOLUMES_MAX, NodeDescription};
use types::volume::can_name;
use types::volume_move::MovePhase;
use types::{Node, Task, TaskState, TaskStatus, Timestamp};

use crate::holders::volumes_of;
use crate::volumes::{is_of_one_task, name_on, named_volumes};

/// The occasion on which a node describes itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Occasion {
    /// Its daemon may have started on another disk.
    Registration,
    /// Its daemon has changed something, so that volumes have only gone on purpose.
    Change,
}

/// Sets the missing volumes in the new description of a node.
pub fn note_missing_volumes(
    state: &State,
    stored: &Node,
    new: &mut NodeDescription,
    occasion: Occasion,
) {
    let removed = std::mem::take(&mut new.removed_volumes);
    let mut missing: BTreeSet<String> = stored.missing_volumes().iter().cloned().collect();
    // A full list can lack volumes that exist.
    if occasion == Occasion::Registration && new.volumes.len() < NODE_VOLUMES_MAX {
        let mut had = volumes_of(state, stored);
        for volume in &new.volumes {
            had.remove(&volume.name);
        }
        had.retain(|name| !removed.contains(name) && is_mounted(state, name));
        missing.extend(had);
    }
    let has_moved = |name: &String| {
        state.volume_moves().iter().any(|moving| {
            moving.phase == MovePhase::Switched
                && moving.from == stored.id
                && moving.pending.contains(&stored.id)
                && moving.volumes.contains(name)
        })
    };
    missing
        .retain(|name| new.volumes.iter().all(|volume| volume.name != *name) && !has_moved(name));
    new.missing_volumes = missing.into_iter().take(NODE_VOLUMES_MAX).collect();
}

fn is_mounted(state: &State, name: &str) -> bool {
    let mut mounts = state
        .services()
        .flat_map(|service| named_volumes(&service.spec.task));
    mounts.any(|mount| !is_of_one_task(mount) && can_name(&mount.source, name))
}

/// Ends the tasks that were assigned to a node before it has returned without their volumes.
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
        Some(Action::TaskStatus {
            task: task.id,
            status,
        })
    };
    starting.filter_map(reject).collect()
}

/// The reason why a task must not start on this node. A plugin finds its volumes again by their names.
pub(crate) fn obstacle(node: &Node, task: &Task) -> Option<String> {
    let missing = Some(node.missing_volumes()).filter(|names| !names.is_empty())?;
    let local = named_volumes(&task.spec).filter(|mount| mount.volume.driver_config.is_local());
    let mut names = local.filter_map(|mount| name_on(node, mount, task));
    let name = names.find(|name| missing.contains(name))?;
    Some(format!(
        "waiting for volume {name}, which node {} no longer has: {}",
        node.hostname(),
        missing_volume_remedy(node, &name)
    ))
}
