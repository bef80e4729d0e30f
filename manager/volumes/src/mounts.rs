//! The kinds of mounts, and the names that their sources have after placeholders are expanded.

use template::task::{TaskNode, expand};
use types::container_spec::{Mount, MountKind};
use types::volume_layout::{data_binds, is_data_path};
use types::{Node, Platform, Service, Task, TaskId, TaskSpec, Timestamp};

/// Whether a mount binds a path in which an application can keep data.
#[must_use]
pub fn is_data_bind(mount: &Mount) -> bool {
    mount.kind == MountKind::Bind && is_data_path(&mount.source)
}

/// The bind mounts that tie a task to their node.
pub fn written_binds(spec: &TaskSpec) -> impl Iterator<Item = &Mount> {
    data_binds(&spec.container)
}

/// Whether tasks with this spec can depend on the volumes of nodes.
#[must_use]
pub fn has_volumes(spec: &TaskSpec) -> bool {
    named_volumes(spec).next().is_some()
}

/// Mounts of named volumes, except disposable ones, and those whose data every node reaches.
pub fn named_volumes(spec: &TaskSpec) -> impl Iterator<Item = &Mount> {
    // For a plugin this is unknown, so its volumes are included.
    store::volume_mounts(spec)
        .filter(|mount| mount.volume.driver_config.binds_to_node().unwrap_or(true))
        .filter(|mount| !spec.container.is_disposable(&mount.target))
}

/// Those of [`named_volumes`] that the next task of a slot mounts again.
pub(crate) fn lasting_volumes(spec: &TaskSpec) -> impl Iterator<Item = &Mount> {
    named_volumes(spec).filter(|mount| !has_task_in_name(mount))
}

/// The mounts that a backup covers: local named volumes, whose names stay when a task is replaced.
pub fn saved_mounts(spec: &TaskSpec) -> impl Iterator<Item = &Mount> {
    lasting_volumes(spec).filter(|mount| is_directory(mount) && !has_node_in_name(mount))
}

/// Whether a volume keeps its files in the directory of the daemon. Only these are lost with its
/// disk: volumes of plugins and on devices still have their data.
pub(crate) fn is_directory(mount: &Mount) -> bool {
    mount.volume.driver_config.is_directory()
}

/// Whether a volume has the ID of its task in its name, so that no other task uses it.
#[must_use]
pub fn has_task_in_name(mount: &Mount) -> bool {
    [".Task.ID", ".Task.Name"].iter().any(|field| mount.source.contains(field))
}

#[must_use]
pub fn has_node_in_name(mount: &Mount) -> bool {
    mount.source.contains(".Node.")
}

#[must_use]
pub fn has_slot_in_name(mount: &Mount) -> bool {
    mount.source.contains(".Task.Slot")
}

/// The name of a volume of a task on this node; `None` if its template is invalid.
#[must_use]
pub fn name_on(node: &Node, mount: &Mount, task: &Task) -> Option<String> {
    if !mount.source.contains("{{") {
        return Some(mount.source.clone());
    }
    let hostname = node.hostname();
    let unknown = Platform::default();
    let task_node = TaskNode {
        hostname: &hostname,
        platform: node.description.as_ref().map_or(&unknown, |description| &description.platform),
    };
    expand(&mount.source, &Task { node_id: Some(node.id), ..task.clone() }, task_node).ok()
}

/// The name of a volume; `None` if it depends on the node, or if its template is invalid.
#[must_use]
pub fn fixed_name(mount: &Mount, task: &Task) -> Option<String> {
    let unused_node = TaskNode { hostname: "", platform: &Platform::default() };
    if has_node_in_name(mount) { None } else { expand(&mount.source, task, unused_node).ok() }
}

/// A task that a slot could get in the future. No stored task has its ID.
pub(crate) fn future_task(service: &Service, slot: u64) -> Task {
    let mut task = Task::new(TaskId::MIN, service, slot);
    task.meta.created_at = Timestamp(u64::MAX);
    task.meta.created_version.index = u64::MAX;
    task.service_labels.clone_from(&service.spec.labels);
    task
}
