//! Remembers the bind mounts in which services have stored data, because no node reports them.
//!
//! For example, `db` runs on n1 with `/srv/pg`. The leader notes the path and its layout with n1. The
//! note outlasts the service, and ends when `db` runs without that path or on another node, or when
//! a successor takes the path over. Notes serve the risks, and place a service without earlier tasks.

use store::{State, VolumeKey};
use types::container_spec::clean_path;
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
    let Some(role) = noted_role(task) else { return vec![] };
    let key = VolumeKey::PathUser(task.service_name.clone());
    let mut noted = state.nodes_with_volume(key).map(|node| node.id).peekable();
    let has_paths = noted.peek().is_some() || data_binds(&task.spec.container).next().is_some();
    let mut nodes = Vec::from_iter(task.node_id.filter(|_| has_paths));
    if role == Role::FirstReplica {
        nodes.extend(noted);
    }
    nodes
}

/// The part that a noted task has in its service.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    /// It says nothing about other nodes.
    Global,
    /// It ends the notes of its service on other nodes.
    FirstReplica,
}

/// Further replicas are not noted, so that scaling causes no writes of nodes.
fn noted_role(task: &Task) -> Option<Role> {
    let role = match task.slot {
        0 => Role::Global,
        1 => Role::FirstReplica,
        _ => return None,
    };
    let has_container = task.holds_resources() && task.status.container_status.is_some();
    (task.is_runnable() && has_container).then_some(role)
}

/// The notes for the new description of a node.
pub(crate) fn used_paths(state: &State, stored: &Node, new: &NodeDescription) -> Vec<UsedPath> {
    let running = Vec::from_iter(state.tasks_on_node(stored.id).filter(|task| {
        noted_role(task).is_some()
            && state.service(task.service_id).is_some_and(|service| !service.spec.mode.is_job())
    }));
    let mut paths = Vec::from_iter(running.iter().flat_map(|task| paths_of(task, stored, new)));
    let is_outdated = |old: &UsedPath| match state.service_by_name(&old.layout.service) {
        Some(service) => {
            running.iter().any(|task| task.service_id == service.id)
                || state.tasks_in_slot(service.id, 1).any(|task| noted_role(task).is_some())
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
        let image = image_key(container)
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
