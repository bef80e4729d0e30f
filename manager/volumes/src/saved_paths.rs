//! The nodes of the absolute paths that backups save and restores replace.
//!
//! No node reports a path, so its data is where the last task has mounted it. A restore stops that
//! task and lists it, which leads from there to the target, as a move does for a volume.

use std::path::Path;

use types::backup::{Subject, bound_paths, overlap};
use types::constraint::all_match;
use types::container_spec::clean_path;
use types::node::{Availability, NodeState};
use types::stack::STACK_LABEL;
use types::volume_layout::data_binds;
use types::volume_move::{MovePhase, VolumeMove};
use types::{Node, NodeId, Task, TaskSpec};

use crate::slots::may_have_written;
use crate::stacks::on_node;
use crate::{Obstacle, Placement, Volumes, hostname};

/// Whether a task sees files that a restore replaces.
#[must_use]
pub fn uses_restored_path(moving: &VolumeMove, spec: &TaskSpec) -> bool {
    let mut paths = moving.replaced_paths();
    paths.any(|path| bound_paths(&spec.container).any(|bound| overlap(bound, path)))
}

fn latest<'t>(tasks: impl Iterator<Item = &'t Task>) -> Option<&'t Task> {
    let started = tasks.filter(|task| may_have_written(task));
    started.max_by_key(|task| (task.meta.creation(), task.id))
}

impl<'s> Volumes<'s> {
    /// The node that has or had the valid files of a slot's path. It may have been removed.
    #[must_use]
    pub fn path_holder(&self, subject: Subject, path: &str) -> Option<NodeId> {
        let service = self.state.service(subject.service?)?;
        let tasks = self.state.tasks_in_slot(service.id, subject.slot).map(AsRef::as_ref);
        let mounts = |task: &&Task| bound_paths(&task.spec.container).any(|bound| bound == path);
        if let Some(task) = latest(tasks.filter(mounts)) {
            return self.follow_restores(task, path);
        }
        let recorded = || {
            let stack = self.state.stack_by_name(service.spec.labels.get(STACK_LABEL)?)?;
            *stack.sources.iter().find(|(source, _)| clean_path(source) == path)?.1
        };
        recorded().or_else(|| self.state.backup_record(subject)?.result.node)
    }

    /// Like `follow_moves`, for a path.
    fn follow_restores(&self, task: &Task, path: &str) -> Option<NodeId> {
        self.follow(task, |moving| {
            moving.replaced_paths().any(|restored| Path::new(path).starts_with(restored))
        })
    }

    /// The node that replaces `node` for the bind mounts of a task. That needs the restore of all paths
    /// that it writes, except those that its backups exclude.
    pub(crate) fn node_after_restores(&self, task: &Task, node: NodeId) -> NodeId {
        let last = latest(self.state.tasks_of_service(task.service_id).map(AsRef::as_ref));
        let last_there = last.filter(|last| last.node_id == Some(node));
        let Some((last, service)) = last_there.zip(self.state.service(task.service_id)) else {
            return node;
        };
        let follow = |path: &str| self.follow_restores(last, path);
        let container = &task.spec.container;
        let mut targets = bound_paths(container).filter_map(|path| follow(&path));
        let mut written = data_binds(container).map(|mount| clean_path(&mount.source));
        let target = targets.find(|target| *target != node).unwrap_or(node);
        let has_all =
            written.all(|path| service.spec.leaves_out(&path) || follow(&path) == Some(target));
        if has_all { target } else { node }
    }

    /// The restore for which a task must not start on a node, because it replaces its paths there.
    pub(crate) fn path_restore_on(&self, node: NodeId, task: &Task) -> Option<Obstacle> {
        let moving = self.open_moves().iter().find(|moving| {
            let is_locked = match moving.phase {
                MovePhase::Stopping => [moving.from, moving.to].contains(&node),
                MovePhase::Switched => moving.to == node && moving.pending.contains(&node),
                MovePhase::Copying | MovePhase::Canceled => false,
            };
            is_locked && uses_restored_path(moving, &task.spec)
        })?;
        Some(Obstacle::Restoring { target: hostname(self.state, moving.to) })
    }

    /// The node on which a restore of its paths has stopped the predecessor of a task.
    pub(crate) fn saved_path_placement(&self, task: &Task) -> Option<Placement> {
        let source = bound_paths(&task.spec.container).next()?;
        let node = self.node_of_stop(task)?;
        let takes_task = node.status.state == NodeState::Ready
            && node.spec.availability == Availability::Active
            && all_match(&task.spec.placement.constraints, node);
        takes_task.then(|| on_node(source, node.id))
    }

    /// The target of the restore that has stopped the last task of a slot there for its paths.
    fn node_of_stop(&self, task: &Task) -> Option<&'s Node> {
        let tasks = self.state.tasks_in_slot(task.service_id, task.slot).map(AsRef::as_ref);
        let last = latest(tasks)?;
        let moving = self.state.volume_moves().iter().find(|moving| {
            last.node_id == Some(moving.to)
                && moving.tasks.contains(&last.id)
                && uses_restored_path(moving, &task.spec)
        })?;
        self.state.node(moving.to).map(AsRef::as_ref)
    }
}
