//! Records that a task now uses an imported volume instead of the copy on a lost node.
//!
//! For example, node A is lost, a user imports a backup of `db` on node B, and the task starts
//! there. The record is a finished move from A to B, so that the copy on A counts as outdated. No
//! task uses it when A returns, and A renames it.

use store::State;
use types::volume_move::{MovePhase, VolumeMove};
use types::{Task, Timestamp};
use volumes::{Volumes, named_volumes};

use super::nodes::tasks_with_volumes;

/// The move to record for a task whose node has an import of a volume that the previous task of its
/// slot used on another node, the source. `None` if there is no such volume, or for a
/// global service, whose tasks never change their node.
pub(super) fn import_move(
    state: &State,
    task: &Task,
    new_id: impl FnOnce() -> u64,
    now: Timestamp,
) -> Option<VolumeMove> {
    let target = state.node(task.node_id?)?;
    let is_global = state.service(task.service_id)?.spec.mode.is_global();
    if is_global || !task.is_runnable() {
        return None;
    }
    let model = Volumes::new(state);
    let mut replaced =
        named_volumes(&task.spec).filter_map(|mount| model.replaced_by_import(task, mount));
    let (source, first_volume) = replaced.next()?;
    let same_source = replaced.filter(|(node, _)| node.id == source.id);
    let volumes = same_source.map(|(_, name)| name).chain([first_volume]).collect();
    Some(VolumeMove {
        id: new_id(),
        tasks: tasks_with_volumes(state, source, &volumes),
        volumes,
        from: source.id,
        to: target.id,
        phase: MovePhase::Switched,
        // Only the source has something left to do: it must rename its copy.
        pending: [source.id].into(),
        error: String::new(),
        changed_at: now,
        restore: None,
    })
}
