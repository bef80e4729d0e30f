//! Decides which volumes are saved.

mod unnamed;

use std::collections::BTreeSet;
use std::time::Duration;

use store::State;
use types::backup::{
    BackupOrder, BackupRecord, BackupView, Backups, Lease, Release, Repository, RestoreKind,
    Subject, bound_paths,
};
use types::node::NodeState;
use types::service::labels::BACKUP_COMMAND;
use types::stack::STACK_LABEL;
use types::volume_view::VolumeState;
use types::{Node, NodeId, Service, ServiceSpec, Task, TaskId, TaskState, Timestamp};
use volumes::{Volumes, fixed_name, hostname, is_evicted, saved_mounts};

pub(crate) use self::unnamed::services_with_default;
pub use self::unnamed::{SLOTS_MAX, omission, unnamed_data};

/// A failover needs all volumes. Otherwise, the label of the service can leave some out.
pub(crate) fn saved_volumes(state: &State, task: &Task) -> BTreeSet<String> {
    let spec = state.service(task.service_id).map(|service| &service.spec);
    let selective = spec.filter(|spec| spec.backup().is_none_or(|own| own.failover.is_zero()));
    let names = saved_mounts(&task.spec).filter_map(|mount| fixed_name(mount, task));
    names.filter(|name| selective.is_none_or(|spec| !spec.leaves_unsaved(name))).collect()
}

/// Whether a service has data, and its schedule leaves out all of it.
#[must_use]
pub fn excludes_all(state: &State, spec: &ServiceSpec) -> bool {
    (spec.savable_paths().next().is_some() || saved_mounts(&spec.task).next().is_some())
        && saved_mounts(&spec.task).all(|mount| spec.leaves_unsaved(&mount.source))
        && state.saved_paths(spec).is_empty()
}

/// The latest task of a slot that meets a condition.
pub(crate) fn latest_task(
    state: &State,
    subject: Subject,
    is_suitable: impl Fn(&Task) -> bool,
) -> Option<&Task> {
    let tasks = state.tasks_in_slot(subject.service?, subject.slot).map(AsRef::as_ref);
    tasks.filter(|task| is_suitable(task)).max_by_key(|task| (task.meta.creation(), task.id))
}

/// Whether a task shall run, and has the valid copy of its volumes.
#[must_use]
pub fn is_current(state: &State, task: &Task) -> bool {
    task.is_runnable() && !is_evicted(state, task)
}

pub(crate) fn running_task(state: &State, subject: Subject) -> Option<&Task> {
    latest_task(state, subject, |task| {
        task.status.state == TaskState::Running && is_current(state, task)
    })
}

pub(crate) fn is_ready(node: &Node) -> bool {
    node.status.state == NodeState::Ready
}

/// The valid copy of a slot's volumes, while it can be saved.
#[derive(Clone, Debug)]
pub struct Source {
    pub node: NodeId,
    pub volumes: BTreeSet<String>,
    paths: BTreeSet<String>,
    task: Option<TaskId>,
    /// A time after the creation of all earlier tasks of the slot, and before that of later ones.
    since: Timestamp,
}

fn source(state: &State, record: &BackupRecord) -> Option<Source> {
    let Some(task) = running_task(state, record.subject) else {
        return stopped_source(state, record.subject).filter(|_| !record.expected_since.is_set());
    };
    let node = task.node_id?;
    let volumes = saved_volumes(state, task);
    let service = record.subject.service.and_then(|id| state.service(id));
    let mut paths = service.map(|service| state.saved_paths(&service.spec)).unwrap_or_default();
    paths.retain(|path| bound_paths(&task.spec.container).any(|bound| bound == *path));
    let since = task.meta.created_at;
    (!volumes.is_empty() || !paths.is_empty()).then_some(Source {
        node,
        volumes,
        paths,
        task: Some(task.id),
        since,
    })
}

/// The volumes of a slot that its service has given up, once its tasks have ended.
#[must_use]
pub fn stopped_source(state: &State, subject: Subject) -> Option<Source> {
    let service = state.service(subject.service?)?;
    let is_in_use = |task: &Task| task.desired_state < TaskState::Remove || task.holds_resources();
    if latest_task(state, subject, is_in_use).is_some() {
        return None;
    }
    let model = Volumes::new(state);
    let mut volumes = saved_volumes(state, &model.next_task(service, subject.slot));
    let mut paths = state.saved_paths(&service.spec);
    let of_paths = || model.path_holder(subject, paths.first()?);
    let node = volumes.iter().find_map(|name| model.holder(subject, name)).or_else(of_paths)?;
    paths.retain(|path| model.path_holder(subject, path) == Some(node));
    // A volume that was added to the stopped service does not exist yet.
    let saved = state.backup_record(subject).map(|record| &record.result.volumes);
    volumes.retain(|name| {
        model.state(name, node) != VolumeState::New
            || saved.is_some_and(|saved| saved.contains(name))
    });
    let is_taken = state.tasks_on_node(node).any(|task| {
        task.service_id == service.id
            && task.holds_resources()
            && saved_volumes(state, task) == volumes
    });
    let is_present = !(volumes.is_empty() && paths.is_empty())
        && volumes.iter().all(|name| model.state(name, node) == VolumeState::Present);
    (is_present && !is_taken && state.node(node).is_some()).then_some(Source {
        node,
        volumes,
        paths,
        task: None,
        since: service.meta.updated_at,
    })
}

/// The state of all backups, for users.
#[must_use]
pub fn views(state: &State) -> Vec<BackupView> {
    let model = Volumes::new(state);
    let records = state.backups().into_iter().flat_map(|backups| &backups.records);
    let views = records.filter_map(|record| {
        let mut view =
            BackupView { record: record.clone(), is_running: true, ..BackupView::default() };
        view.test_node = record.test.node.map(|id| hostname(state, id)).unwrap_or_default();
        let receiver = record.log.as_ref().and_then(|log| log.receiver);
        view.log_node = receiver.map(|id| hostname(state, id)).unwrap_or_default();
        // `backup run` fails on this error, and a damaged repository must not count as a success.
        let result = &mut view.record.result;
        if result.error.is_empty() && result.health.damage.is_some() {
            result.error = result.health.problem().unwrap_or_default();
        }
        let Some(id) = record.subject.service else { return Some(view) };
        let spec = &state.service(id)?.spec;
        let running = running_task(state, record.subject);
        let volumes = latest_task(state, record.subject, |_| true)
            .map(|task| saved_volumes(state, task))
            .unwrap_or_default();
        let stopped = stopped_source(state, record.subject).map(|source| source.node);
        let path_holders = Vec::from_iter(
            state
                .saved_paths(spec)
                .iter()
                .filter_map(|path| model.path_holder(record.subject, path)),
        );
        let holder = stopped
            .or_else(|| model.holder(record.subject, volumes.first()?))
            .or(path_holders.first().copied());
        let ready_holder = holder.and_then(|id| state.node(id)).filter(|node| is_ready(node));
        view.service.clone_from(&spec.name);
        view.node = holder.map(|id| hostname(state, id)).unwrap_or_default();
        view.is_running = (running.is_some() || stopped.is_some()) && ready_holder.is_some();
        let has_data = ready_holder.is_some_and(|node| {
            volumes.iter().all(|name| model.copy(name, node.id).has_local_data())
                && path_holders.iter().all(|id| state.node(*id).is_some_and(|own| is_ready(own)))
        });
        view.is_lost = holder.is_some() && stopped.is_none() && !view.is_running && !has_data;
        view.lacks_lease = spec.backup().is_some_and(|settings| !settings.failover.is_zero())
            && running.is_some_and(|task| record.lease.is_none_or(|lease| lease.task != task.id));
        view.record.failover.take_if(|failover| {
            state
                .volume_moves()
                .iter()
                .any(|moving| moving.id == failover.move_id && !moving.phase.is_decided())
        });
        Some(view)
    });
    views.collect()
}

/// The backups that a node must make.
#[must_use]
pub fn orders(state: &State, node: NodeId) -> Vec<BackupOrder> {
    let Some(backups) = state.backups().filter(|backups| !backups.is_drill) else { return vec![] };
    let mut subjects: BTreeSet<_> =
        state.tasks_on_node(node).map(|task| task.backup_subject()).collect();
    let stopped = backups.records.iter().filter(|record| !record.expected_since.is_set());
    subjects.extend(stopped.map(|record| record.subject));
    subjects.into_iter().filter_map(|subject| order(state, backups, subject, node)).collect()
}

fn order(state: &State, backups: &Backups, subject: Subject, node: NodeId) -> Option<BackupOrder> {
    let record = backups.record(subject)?;
    let service = state.service(subject.service?)?;
    let spec = &service.spec;
    let Source { mut volumes, paths, task, since, .. } =
        source(state, record).filter(|source| source.node == node)?;
    let unnamed = unnamed::never_saved(spec, record, &volumes, &paths);
    let model = Volumes::new(state);
    let settings = model.settings_of_stack(service).into_iter().map(|mount| mount.source);
    volumes.extend(settings.filter(|name| model.state(name, node) == VolumeState::Present));
    let siblings = || backups.siblings(subject);
    let running = siblings().find(|other| running_task(state, other.subject).is_some());
    let first = running.or_else(|| siblings().find(|other| source(state, other).is_some()))?;
    let is_first = first.subject == subject;
    let has_repository = siblings().any(BackupRecord::has_snapshot);
    // Two nodes that create a repository at once would destroy it, so the others wait for the first.
    if !is_first && !has_repository && first.result.error.is_empty() {
        return None;
    }
    let name = Repository::name_of_service(&spec.name);
    let created_secs = Duration::from_nanos(since.0).as_secs();
    // An older task can be the valid one again, after a rollback. A task on another node must
    // exceed the stored generation, even if the clock of the leader was set back.
    let has_moved = record.result.node.is_some_and(|earlier| earlier != node);
    Some(BackupOrder {
        task,
        record: record.clone(),
        settings: state.schedule_of(spec).filter(|_| !state.is_unmasked(spec))?,
        command: spec.labels.get(BACKUP_COMMAND).cloned().unwrap_or_default(),
        volumes,
        generation: created_secs.max(record.result.generation.saturating_add(has_moved.into())),
        repository: store::backups::repository(&state.backup_destination()?, &name),
        set_up_at: backups.set_up_at,
        may_prune: is_first,
        may_create: is_first && !has_repository,
        unreadable_at: backups.unreadable_at(subject),
        release: present_release(state, service),
        paths,
        unnamed,
    })
}

fn present_release(state: &State, service: &Service) -> Release {
    let deployment = match service.spec.labels.get(STACK_LABEL) {
        Some(name) => state.stack_by_name(name).and_then(|stack| stack.deployment.as_ref()),
        None => service.deployment.as_ref(),
    };
    deployment.map_or_else(Release::default, |present| Release {
        number: present.number,
        created_at: present.created_at,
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
