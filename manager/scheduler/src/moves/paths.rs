//! The absolute paths of a restore. They are replaced for all their users, also those of other stacks.

use std::collections::BTreeSet;
use std::path::Path;

use store::State;
use types::backup::{RestoreKind, Subject, bound_paths, overlap};
use types::container_spec::clean_path;
use types::stack::STACK_LABEL;
use types::volume_move::{MovePhase, VolumeMove};
use types::{NodeId, Service, Stack, Task};
use volumes::{Volumes, hostname, uses_restored_path};

use crate::backups::is_ready;

/// The requested paths of a restore.
pub(super) struct Paths {
    pub(super) names: BTreeSet<String>,
    pub(super) holder: Option<Holder>,
}

/// The node that has or had the paths of a restore.
#[derive(Clone, Copy)]
pub(super) enum Holder {
    Present(NodeId),
    /// The node is not ready, so the restore brings the paths back elsewhere.
    Lost(NodeId),
}

impl Holder {
    pub(super) fn node(self) -> NodeId {
        let (Self::Present(node) | Self::Lost(node)) = self;
        node
    }
}

impl Paths {
    /// If only some of the paths are lost, omits those that another backup has brought back.
    pub(super) fn select(
        state: &State,
        service: &Service,
        subject: Subject,
        (requested, kind): (&[String], RestoreKind),
    ) -> Result<Self, String> {
        let mut names = BTreeSet::<String>::new();
        for path in requested {
            if service.spec.savable_paths().all(|own| own != *path) {
                return Err(format!(
                    "it does not write to a path {path:.200?} that a backup can have"
                ));
            }
            if let Some(other) = names.iter().find(|other| overlap(other, path)) {
                return Err(format!("the paths {other} and {path} overlap"));
            }
            names.insert(path.clone());
        }
        let model = Volumes::new(state);
        let is_lost = |path: &String| {
            let holder = model.path_holder(subject, path);
            holder.is_some_and(|id| state.node(id).is_none_or(|node| !is_ready(node)))
        };
        let are_lost = kind != RestoreKind::Copy && names.iter().any(is_lost);
        names.retain(|path| !are_lost || is_lost(path));
        let source = names.first().and_then(|path| model.path_holder(subject, path));
        let holder = source.map(if are_lost { Holder::Lost } else { Holder::Present });
        Ok(Self { names, holder })
    }
}

/// The target of the last restore from `source` that concerns the stack or the paths of a service.
pub(super) fn node_of_neighbors(
    state: &State,
    service: &Service,
    source: NodeId,
) -> Option<NodeId> {
    let stack = service.spec.labels.get(STACK_LABEL);
    let is_in_stack = |moving: &VolumeMove| {
        let restore = moving.restore.as_ref().filter(|restore| restore.kind != RestoreKind::Copy);
        let other = restore.and_then(|restore| state.service(restore.subject.service?));
        service.spec.task.rules().prefers_one_node()
            && other.is_some_and(|other| other.spec.labels.get(STACK_LABEL) == stack)
    };
    let last = state.volume_moves().iter().rfind(|moving| {
        moving.from == source
            && moving.to != source
            && moving.phase != MovePhase::Canceled
            && (is_in_stack(moving) || uses_restored_path(moving, &service.spec.task))
    });
    last.map(|moving| moving.to)
}

/// Fails if a service could not follow the paths to the target.
pub(super) fn check(state: &State, moving: &VolumeMove) -> Result<(), String> {
    let Some(restore) = &moving.restore else { return Ok(()) };
    // The task would still wait for its node, and then find that its volumes have left it.
    if restore.kind == RestoreKind::Failover
        && let Some(service) = restore.subject.service.and_then(|id| state.service(id))
        && let Some(path) = Volumes::new(state).bind_outside(service, moving.to)
    {
        return Err(format!("{path} keeps it on its node"));
    }
    if restore.paths.is_empty() {
        return Ok(());
    }
    let is_leaving =
        moving.from != moving.to && state.node(moving.from).is_some_and(|source| is_ready(source));
    let other = path_users(state, moving).into_iter().find(|task| {
        is_leaving
            && task.node_id == Some(moving.from)
            && task.is_runnable()
            && Some(task.service_id) != restore.subject.service
    });
    other.map_or(Ok(()), |task| {
        Err(format!(
            "service {} also uses its paths on node {}: restore there, or stop that service first",
            task.service_name,
            hostname(state, moving.from)
        ))
    })
}

/// The present and earlier tasks on both nodes of a restore that see the files of its paths.
#[must_use]
pub fn path_users<'s>(state: &'s State, moving: &VolumeMove) -> Vec<&'s Task> {
    let nodes = BTreeSet::from([moving.from, moving.to]).into_iter();
    let tasks = nodes.flat_map(|node| state.tasks_on_node(node)).map(|task| &**task);
    tasks.filter(|task| !task.is_local() && uses_restored_path(moving, &task.spec)).collect()
}

/// Ties the stacks that use the paths of a switched restore to its target. `records` has those that
/// the transaction already changes.
pub(super) fn follow_switch(state: &State, moving: &VolumeMove, records: &mut Vec<Stack>) {
    let is_restored =
        |path: &str| moving.replaced_paths().any(|restored| Path::new(path).starts_with(restored));
    for stored in state.stacks().filter(|_| moving.from != moving.to) {
        let pending = records.iter().position(|record| record.name == stored.name);
        let old = pending.map_or(&**stored, |index| &records[index]);
        let mut record = old.clone();
        for (source, node) in &mut record.sources {
            let is_path = source.starts_with('/') && is_restored(&clean_path(source));
            if is_path && *node == Some(moving.from) {
                *node = Some(moving.to);
            }
        }
        for (name, node) in &mut record.home.readers {
            let reads = |reader: &Service| {
                bound_paths(&reader.spec.task.container).any(|path| is_restored(&path))
            };
            if *node == moving.from && state.service_by_name(name).is_some_and(|own| reads(own)) {
                *node = moving.to;
            }
        }
        if record != *old {
            record.home.node = record.home.node.map(|_| moving.to);
            records.retain(|other| other.name != record.name);
            records.push(record);
        }
    }
}
