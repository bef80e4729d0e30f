//! Remembers the bind mounts in which services have stored data, because no node reports them.
//!
//! For example, `db` runs on n1 with `/srv/pg`. The leader notes the path and its layout with n1. The
//! note outlasts the service, and ends when `db` runs without that path or on another node, or when
//! a successor takes the path over. Notes only serve warnings, and never place a task.

use store::{State, VolumeKey};
use types::container_spec::clean_path;
use types::feature_level::COMPOSE_LEVEL;
use types::node::NodeDescription;
use types::volume_layout::{UsedPath, data_binds};
use types::{Node, NodeId, Task};

use crate::reports::stored_bytes;
use crate::{image_key, image_paths, keys_of_image, layout, name_on};

/// Maximum size of the notes of one node. The oldest ones are dropped.
const NODE_PATH_BYTES_MAX: usize = 64 << 10;

/// The nodes whose notes can change because this task has started.
#[must_use]
pub fn nodes_to_note(state: &State, task: &Task) -> Vec<NodeId> {
    if !is_noted(task) {
        return vec![];
    }
    let key = VolumeKey::PathUser(task.service_name.clone());
    let mut noted = state.nodes_with_volume(key).map(|node| node.id).peekable();
    let has_paths = noted.peek().is_some() || data_binds(&task.spec.container).next().is_some();
    let mut nodes = Vec::from_iter(task.node_id.filter(|_| has_paths));
    // The task of a global service has the slot 0, and says nothing about other nodes.
    if task.slot == 1 {
        nodes.extend(noted);
    }
    nodes
}

/// Further replicas are not noted, so that scaling causes no writes of nodes.
fn is_noted(task: &Task) -> bool {
    task.slot <= 1
        && task.is_runnable()
        && task.holds_resources()
        && task.status.container_status.is_some()
}

/// The notes for the new description of a node.
pub(crate) fn used_paths(state: &State, stored: &Node, new: &NodeDescription) -> Vec<UsedPath> {
    let running = Vec::from_iter(state.tasks_on_node(stored.id).filter(|task| {
        is_noted(task)
            && state.service(task.service_id).is_some_and(|service| !service.spec.mode.is_job())
    }));
    let mut paths = Vec::from_iter(running.iter().flat_map(|task| paths_of(task, stored, new)));
    let is_outdated = |old: &UsedPath| match state.service_by_name(&old.layout.service) {
        Some(service) => {
            running.iter().any(|task| task.service_id == service.id)
                || state.tasks_in_slot(service.id, 1).any(|task| is_noted(task))
        }
        None => paths
            .iter()
            .any(|path| path.source == old.source && path.layout.target == old.layout.target),
    };
    let mut earlier = stored.used_paths().to_vec();
    earlier.retain(|old| !is_outdated(old));
    // The order must not depend on the IDs of tasks, or each restart would cause a write.
    paths.sort_by(|left, right| left.layout.service.cmp(&right.layout.service));
    paths.extend(earlier);
    let mut bytes = 0;
    paths.retain(|path| {
        bytes += path.source.len() + stored_bytes(&path.layout);
        bytes <= NODE_PATH_BYTES_MAX
    });
    paths
}

fn paths_of(task: &Task, stored: &Node, new: &NodeDescription) -> Vec<UsedPath> {
    let container = &task.spec.container;
    let paths = data_binds(container).filter_map(|mount| {
        // An older daemon does not report the paths of its images.
        let image = image_key(container)
            .filter(|_| new.feature_level >= COMPOSE_LEVEL)
            .and_then(|key| {
                new.images.iter().find(|image| keys_of_image(image).any(|own| own == key))
            })
            .map(|image| image_paths(&image.volumes, &image.data_variables));
        Some(UsedPath {
            source: clean_path(&name_on(stored, mount, task)?),
            layout: layout(&task.service_name, container, mount, image.as_ref()),
        })
    });
    paths.collect()
}
