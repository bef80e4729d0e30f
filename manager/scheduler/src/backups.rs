//! Decides which volumes are saved.

use std::collections::BTreeSet;
use std::time::Duration;

use store::State;
use types::backup::{BackupOrder, BackupView, Backups, Lease, Repository, RestoreKind, Subject};
use types::node::NodeState;
use types::service::labels::BACKUP_COMMAND;
use types::volume_view::VolumeState;
use types::{Node, NodeId, Task, TaskState};
use volumes::{Volumes, fixed_name, hostname, is_evicted, saved_mounts};

fn saved_volumes(task: &Task) -> BTreeSet<String> {
    saved_mounts(&task.spec).filter_map(|mount| fixed_name(mount, task)).collect()
}

/// The latest task of a slot that meets a condition.
pub(crate) fn latest_task(
    state: &State,
    subject: Subject,
    is_suitable: impl Fn(&Task) -> bool,
) -> Option<&Task> {
    let tasks = state.tasks_in_slot(subject.service?, subject.slot).map(AsRef::as_ref);
    tasks.filter(|task| is_suitable(task)).max_by_key(|task| (task.meta.created_at, task.id))
}

/// Whether a task shall run, and has the valid copy of its volumes.
#[must_use]
pub fn is_current(state: &State, task: &Task) -> bool {
    task.is_runnable() && !is_evicted(state, task)
}

fn running_task(state: &State, subject: Subject) -> Option<&Task> {
    latest_task(state, subject, |task| {
        task.status.state == TaskState::Running && is_current(state, task)
    })
}

pub(crate) fn is_ready(node: &Node) -> bool {
    node.status.state == NodeState::Ready
}

/// The state of all backups, for users.
#[must_use]
pub fn views(state: &State) -> Vec<BackupView> {
    let model = Volumes::new(state);
    let records = state.backups().into_iter().flat_map(|backups| &backups.records);
    let views = records.filter_map(|record| {
        let mut view =
            BackupView { record: record.clone(), is_running: true, ..BackupView::default() };
        let Some(id) = record.subject.service else { return Some(view) };
        let spec = &state.service(id)?.spec;
        let running = running_task(state, record.subject);
        let volumes =
            latest_task(state, record.subject, |_| true).map(saved_volumes).unwrap_or_default();
        let holder = volumes.first().and_then(|volume| model.holder(record.subject, volume));
        let ready_holder = holder.and_then(|id| state.node(id)).filter(|node| is_ready(node));
        view.service.clone_from(&spec.name);
        view.node = holder.map(|id| hostname(state, id)).unwrap_or_default();
        view.is_running = running.is_some() && ready_holder.is_some();
        let has_data = ready_holder.is_some_and(|node| {
            volumes.iter().all(|name| model.copy(name, node.id).has_local_data())
        });
        view.is_lost = holder.is_some() && !view.is_running && !has_data;
        view.lacks_lease = spec.backup().is_some_and(|settings| !settings.failover.is_zero())
            && running.is_some_and(|task| record.lease.is_none_or(|lease| lease.task != task.id));
        Some(view)
    });
    views.collect()
}

/// The backups that a node must make.
#[must_use]
pub fn orders(state: &State, node: NodeId) -> Vec<BackupOrder> {
    let Some(backups) = state.backups() else { return vec![] };
    state.tasks_on_node(node).filter_map(|task| order(state, backups, task)).collect()
}

fn order(state: &State, backups: &Backups, task: &Task) -> Option<BackupOrder> {
    let subject = task.backup_subject();
    let record = backups.record(subject)?;
    let service = state.service(task.service_id)?;
    let spec = &service.spec;
    let mut volumes = saved_volumes(task);
    if running_task(state, subject)?.id != task.id || volumes.is_empty() {
        return None;
    }
    let model = Volumes::new(state);
    let node = task.node_id?;
    let settings = model.settings_of_stack(service).into_iter().map(|mount| mount.source);
    volumes.extend(settings.filter(|name| model.state(name, node) == VolumeState::Present));
    // The records are sorted by slot.
    let siblings =
        || backups.records.iter().filter(|other| other.subject.service == subject.service);
    let first = siblings().find(|other| running_task(state, other.subject).is_some())?;
    let is_first = first.subject == subject;
    let has_repository = siblings().any(types::backup::BackupRecord::has_snapshot);
    // Two nodes that create a repository at once would destroy it, so the others wait for the first.
    if !is_first && !has_repository && first.result.error.is_empty() {
        return None;
    }
    let name = Repository::name_of_service(&spec.name);
    let created_secs = Duration::from_nanos(task.meta.created_at.0).as_secs();
    // An older task can be the valid one again, after a rollback. A task on another node must
    // exceed the stored generation, even if the clock of the leader was set back.
    let has_moved = record.result.node.is_some_and(|node| Some(node) != task.node_id);
    Some(BackupOrder {
        task: task.id,
        record: record.clone(),
        settings: spec.backup()?,
        command: spec.labels.get(BACKUP_COMMAND).cloned().unwrap_or_default(),
        volumes,
        generation: created_secs.max(record.result.generation.saturating_add(has_moved.into())),
        repository: store::backups::repository(&state.backup_destination()?, &name),
        set_up_at: backups.set_up_at,
        may_prune: is_first,
        may_create: is_first && !has_repository,
    })
}

/// The leases of a node's tasks with volumes. A lease only ends after the managers have forgotten
/// it, because they rely on it until then.
#[must_use]
pub fn leases(state: &State, node: NodeId) -> Vec<Lease> {
    if state.backups().is_none() {
        return vec![];
    }
    let tasks = state.tasks_on_node(node).filter(|task| {
        task.status.state == TaskState::Running
            && is_current(state, task)
            && saved_mounts(&task.spec).next().is_some()
    });
    let lease_of = |task: &Task| {
        let wanted =
            state.service(task.service_id)?.spec.backup().map(|settings| settings.failover);
        let stored = state.backup_record(task.backup_subject()).and_then(|record| record.lease);
        let duration = wanted.filter(|time| !time.is_zero()).or(stored.map(|lease| lease.duration));
        Some(Lease { task: task.id, duration: duration.unwrap_or_default() })
    };
    tasks.filter_map(|task| lease_of(task)).collect()
}

/// Whether a task may run for another lease. `state` must be confirmed by a quorum.
///
/// A node that is ready gets renewals, so its last one was requested before the leader saw another
/// state. [`crate::BackupWatch`] counts from that time.
#[must_use]
pub fn may_renew(state: &State, node: NodeId, lease: Lease) -> bool {
    let Some(task) = state.task(lease.task).filter(|task| task.node_id == Some(node)) else {
        return false;
    };
    let stored = state.backup_record(task.backup_subject()).and_then(|record| record.lease);
    let is_failing_over = state.volume_moves().iter().any(|moving| {
        moving.from == node
            && !moving.phase.is_decided()
            && moving.restore.as_ref().is_some_and(|restore| restore.kind == RestoreKind::Failover)
    });
    state.node(node).is_some_and(|node| is_ready(node))
        && is_current(state, task)
        && stored.is_none_or(|stored| lease.duration <= stored.duration)
        && !is_failing_over
}
