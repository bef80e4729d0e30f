//! Decides which databases have a log, and which node receives it. [`types::backup::LogRecord`] has the terms.

use std::path::Path;

use store::State;
use types::backup::{
    BackupRecord, BackupSettings, Database, LogOrder, LogRecord, LogReport, LogSource, Repository,
    RestoreKind, Subject,
};
use types::constraint::all_match;
use types::container_spec::{MountKind, clean_path};
use types::node::{Availability, NodeState};
use types::stack::STACK_LABEL;
use types::volume_layout::starts_postgres;
use types::volume_move::{MovePhase, VolumeMove};
use types::{FEATURE_LEVEL, Node, NodeId, NodeRole, Service, Task, Timestamp};
use volumes::{
    PGDATA, Volumes, data_directories, fixed_name, image_key, image_paths, keys_of_image,
};

use crate::backups::{is_ready, running_task};

/// The settings with which the programs of PostgreSQL run for a task.
fn database_of(task: &Task) -> Database {
    let container = &task.spec.container;
    let whole =
        container.mounts.iter().filter(|mount| !mount.read_only && mount.volume.subpath.is_empty());
    let mounts = whole.filter_map(|mount| {
        let source = match mount.kind {
            MountKind::Bind => clean_path(&mount.source),
            _ => fixed_name(mount, task)?,
        };
        Some((clean_path(&mount.target), source))
    });
    Database {
        image: container.image.to_string(),
        directory: data_directories(container, None).remove(PGDATA).unwrap_or_default(),
        user: Database::user_of(container),
        mounts: mounts.collect(),
    }
}

/// The same for the next task of a slot.
#[must_use]
pub fn next_database(state: &State, subject: Subject) -> Option<Database> {
    let service = state.service(subject.service?)?;
    Some(database_of(&Volumes::new(state).next_task(service, subject.slot)))
}

/// Whether a task is a single PostgreSQL whose snapshots have its files, and show one moment.
fn has_log(
    state: &State,
    service: &Service,
    task: &Task,
    settings: BackupSettings,
) -> Option<bool> {
    let container = &task.spec.container;
    let is_wanted = !settings.omits_log
        && !settings.pause.is_zero()
        && service.spec.mode.replicas() == Some(1)
        && state.cluster()?.feature_level >= FEATURE_LEVEL;
    if !is_wanted || !starts_postgres(container, || true) {
        return Some(false);
    }
    let key = image_key(container)?;
    let mut images = state.node(task.node_id?)?.images().iter();
    let image = images.find(|image| keys_of_image(image).any(|known| known == key))?;
    let of_image = image_paths(&image.volumes, &image.data_variables).settings.remove(PGDATA);
    let Database { directory, mounts, .. } = database_of(task);
    let directory = Some(directory).filter(|own| !own.is_empty()).or(of_image).unwrap_or_default();
    let mount = mounts.iter().rfind(|(target, _)| Path::new(&directory).starts_with(target));
    let stack = service
        .spec
        .labels
        .get(STACK_LABEL)
        .into_iter()
        .flat_map(|name| state.services_of_stack(name));
    let is_saved = |source: &String| {
        crate::backups::saved_volumes(state, task).contains(source)
            || state.saved_paths(&service.spec).contains(source)
    };
    Some(
        mount.is_some_and(|(_, source)| is_saved(source))
            && types::stack::sets::set_of(&service.spec, stack.map(|other| &other.spec)).is_empty(),
    )
}

/// Begins or ends the log of a record, selects its receiver, and notes since when it is behind.
/// While no task runs, the log stays where it is, because a restore may need it.
pub(crate) fn advance(state: &State, record: &mut BackupRecord, now: Timestamp) {
    let service = record.subject.service.and_then(|id| state.service(id));
    let running = service.zip(running_task(state, record.subject));
    if service.is_some_and(|service| state.is_unmasked(&service.spec)) {
        record.log = None;
    } else if let Some((service, task)) = running {
        match state.schedule_of(&service.spec).and_then(|own| has_log(state, service, task, own)) {
            Some(true) => select_receiver(state, record.log.get_or_insert_default(), task),
            Some(false) => record.log = None,
            None => {}
        }
    }
    let Some(log) = &mut record.log else { return };
    let position = log.position_of(running.map(|(_, task)| task.id));
    let is_current = log.report.is_receiving
        && log.holder == log.receiver
        && position.is_set()
        && position.history == record.result.log.history;
    if is_current {
        log.behind_since = Timestamp::default();
    } else if !log.behind_since.is_set() {
        log.behind_since = now;
    }
}

/// Prefers another node, and of those one on which the task may run. Nodes that fail take turns.
pub(crate) fn select_receiver(state: &State, log: &mut LogRecord, task: &Task) {
    let avoids_managers =
        state.service(task.service_id).is_some_and(|service| state.is_kept_off_managers(service));
    let platform = |node: &Node| node.description.as_ref().map(|own| own.platform.clone());
    let own_platform = task.node_id.and_then(|id| platform(state.node(id)?));
    let is_present = |node: &Node| Some(node.id) == log.receiver;
    let candidates = state.nodes().filter(|node| {
        // A new leader knows the state of no node at first.
        let is_up = is_ready(node) || (is_present(node) && node.status.state == NodeState::Unknown);
        let is_permitted = node.spec.availability != Availability::Drain
            && !(avoids_managers && node.spec.role == NodeRole::Manager)
            && platform(node) == own_platform;
        is_up && (is_permitted || Some(node.id) == task.node_id)
    });
    let best = candidates.min_by_key(|node| {
        let stays = is_present(node) && !log.report.is_unfit;
        let has_had_turn = log.report.is_unfit && Some(node.id) <= log.receiver;
        (
            Some(node.id) == task.node_id,
            !stays,
            has_had_turn,
            !all_match(&task.spec.placement.constraints, node),
            node.id,
        )
    });
    let receiver = best.map(|node| node.id).or(log.receiver);
    if receiver != log.receiver {
        log.report = LogReport { error: String::new(), is_unfit: false, ..log.report.clone() };
    }
    log.receiver = receiver;
    log.port = Database::port_of(&task.spec.container);
}

/// Stores the part of a report for which its node can speak.
pub fn store_report(log: &mut LogRecord, node: NodeId, report: LogReport) {
    let is_receiver = log.receiver == Some(node);
    if is_receiver && report.is_receiving {
        log.holder = Some(node);
    }
    let problem = if is_receiver { &report } else { &log.report };
    let history = if log.holder == Some(node) { &report } else { &log.report };
    log.report =
        LogReport { error: problem.error.clone(), is_unfit: problem.is_unfit, ..history.clone() };
}

/// The restores of a slot that still read their data.
fn restores(
    state: &State,
    subject: Subject,
) -> impl Iterator<Item = (&VolumeMove, &types::backup::Restore)> {
    let open = state.volume_moves().iter().filter(|moving| !moving.phase.is_decided());
    let restores = open.filter_map(|moving| Some((moving, moving.restore.as_ref()?)));
    restores.filter(move |(_, restore)| restore.subject == subject)
}

/// The ID of the last restore that needs the whole log of a slot; 0 without one.
fn waiting_restore(state: &State, subject: Subject) -> u64 {
    let replaying = restores(state, subject).filter(|(_, restore)| restore.replay.is_some());
    replaying
        .filter(|(moving, _)| moving.phase == MovePhase::Copying)
        .last()
        .map_or(0, |(moving, _)| moving.id)
}

/// Whether a restore must wait until the holder of its log has saved that.
#[must_use]
pub fn is_awaited(state: &State, subject: Subject) -> bool {
    let log = state.backup_record(subject).and_then(|record| record.log.as_ref());
    log.filter(|_| state.backups().is_some_and(|backups| !backups.is_drill)).is_some_and(|log| {
        let holder = log.holder.and_then(|id| state.node(id));
        holder.is_some_and(|node| is_ready(node))
            && log.report.saved_for != waiting_restore(state, subject)
    })
}

/// The logs that a node must receive or save.
#[must_use]
pub fn orders(state: &State, node: NodeId) -> Vec<LogOrder> {
    let Some(backups) = state.backups().filter(|backups| !backups.is_drill) else { return vec![] };
    let to_order = |record: &BackupRecord| {
        let log =
            record.log.as_ref().filter(|log| [log.receiver, log.holder].contains(&Some(node)))?;
        let subject = record.subject;
        let name = Repository::name_of_service(&state.service(subject.service?)?.spec.name);
        // A database that is replaced without its node may still run, and must add nothing.
        let is_given_up = restores(state, subject).any(|(_, restore)| {
            matches!(restore.kind, RestoreKind::SwitchedOff | RestoreKind::Failover)
        });
        let task =
            running_task(state, subject).filter(|_| log.receiver == Some(node) && !is_given_up);
        let source = task.and_then(|task| {
            let node = state.node(task.node_id?)?;
            let addr = state.peer_address(node)?;
            Some(LogSource { task: task.id, node: node.id, addr, database: database_of(task) })
        });
        Some(LogOrder {
            subject,
            source,
            repository: store::backups::repository(&state.backup_destination()?, &name),
            set_up_at: backups.set_up_at,
            every: record.every,
            restore: waiting_restore(state, subject),
        })
    };
    backups.records.iter().filter_map(to_order).collect()
}

/// The services whose image a node needs to receive, replay or test their log.
pub fn services_on(state: &State, node: NodeId) -> impl Iterator<Item = &Service> {
    let records = state.backups().into_iter().flat_map(|backups| &backups.records);
    let ordered = records.filter(move |record| {
        record
            .log
            .as_ref()
            .is_some_and(|log| [log.receiver, record.test.running_on].contains(&Some(node)))
    });
    let restores = state.volume_moves().iter().filter(move |moving| moving.to == node);
    let replayed =
        restores.filter_map(|moving| moving.restore.as_ref().filter(|own| own.replay.is_some()));
    let subjects =
        ordered.map(|record| record.subject).chain(replayed.map(|restore| restore.subject));
    subjects.filter_map(|subject| Some(&**state.service(subject.service?)?))
}
