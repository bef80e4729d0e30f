//! The leader loop that keeps a record for each slot with a backup, marks late ones, and starts
//! restore tests and failovers.
//!
//! With `failover=2m`, the shim kills the task two minutes after its node sent the last request that
//! a manager has granted. Managers only grant that to a ready node:
//!
//! ```text
//!   0 s   the node sends a request, and gets a renewal
//!   3 s   the leader sees that the node is no longer ready
//! 120 s   the shim kills the task
//! 153 s   the leader starts the restore. A new leader counts from its election.
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use store::{Action, Change, Object, Plan, PlanContext, Planner, State};
use types::backup::{
    Absence, BackupRecord, BackupSettings, Backups, DAY, Failover, Replay, RestoreKind,
    SWARM_RECORD, Subject,
};
use types::volume::old_copy_name;
use types::volume_move::{MovePhase, VolumeMove};
use types::volume_view::VolumeState;
use types::{Cluster, NodeId, Timestamp};
use volumes::{Volumes, fixed_name, saved_mounts};

use crate::backups::{excludes_all, is_ready, latest_task, services_with_default, stopped_source};
use crate::moves::{RestoreRequest, plan_restore};
use crate::{logs, restore_tests};

/// Added to a lease, for clocks that run at different speeds and for the kill itself.
const LEASE_MARGIN: Duration = Duration::from_secs(30);
/// Time between a failover that was canceled, and the next attempt.
const RETRY_PAUSE: Duration = Duration::from_mins(1);
/// The number of records that outlast their service. They are part of the cluster object.
const REMOVED_SLOTS_MAX: usize = 100;

#[derive(Debug, Default)]
pub struct BackupWatch {
    /// The nodes with leases that were not ready at any time since then.
    absent_since: BTreeMap<NodeId, Timestamp>,
}

impl Planner for BackupWatch {
    // There are few records, so each plan reads all of them.
    fn observe(&mut self, change: &Change) {
        if let Some(Object::Node(node)) = &change.new
            && is_ready(node)
        {
            self.absent_since.remove(&node.id);
        }
    }

    fn resync(&mut self, _state: &State) {
        // A node may have been ready during the changes that this planner has missed.
        self.absent_since.clear();
    }

    fn mark_last_plan(&mut self) -> bool {
        true
    }

    fn plan(&mut self, context: &mut PlanContext<'_>) -> Plan {
        let state = context.state;
        let mut plan = Plan::default();
        let (Some(cluster), Some(backups)) = (state.cluster(), state.backups()) else {
            return plan;
        };
        let mut records = current_records(state, backups, context.now);
        for late_at in
            records.iter().filter(|record| !record.is_late).filter_map(BackupRecord::late_at)
        {
            plan.wake_at_latest(late_at);
        }
        let model = Volumes::new(state);
        let mut failover = None;
        for record in &mut records {
            logs::advance(state, record, context.now);
            restore_tests::advance(state, backups, record, context.now, context.ids);
            if record.test.due_at > context.now {
                plan.wake_at_latest(record.test.due_at);
            }
            record.failover.take_if(|last| !is_of_interest(state, last, context.now));
            // Each slot is examined, so that all timers run, but one plan starts only one restore.
            let kind = self.due_restore(state, &model, record, context.now, &mut plan);
            if let (Some(kind), None) = (kind, &failover) {
                let request = RestoreRequest {
                    subject: record.subject,
                    snapshot: "",
                    origin: None,
                    to: None,
                    kind,
                    repeats_migrations: true,
                    // Nothing can stop the other users of a path on a lost node.
                    paths: &[],
                    replay: Some(Replay::default()),
                };
                let id = u128::from_be_bytes(context.ids.bytes()) as u64;
                // Without a suitable node, the task waits until that changes.
                let planned = plan_restore(state, &request, id, context.now).ok();
                // A stored restore can already cover the volumes, such as that of a removed service.
                failover = planned.filter(|moving| moving.id == id);
                if let Some(moving) = &failover {
                    record.failover = Some(note_of(moving, kind, record, context.now));
                }
            }
        }
        let lines = state.backup_lines();
        if records == backups.records && lines == backups.lines && failover.is_none() {
            return plan;
        }
        // This update changes nothing, but makes the transaction fail if the node has returned.
        let source = failover.as_ref().and_then(|moving| state.node(moving.from));
        let condition = source.map(|node| Action::Update(Object::Node(node.clone())));
        let mut cluster = Cluster::clone(cluster);
        cluster.backups = Some(Backups { records, lines, ..backups.clone() });
        cluster.volume_moves.extend(failover);
        plan.transactions
            .push(condition.into_iter().chain([Action::Update(cluster.into())]).collect());
        plan
    }
}

impl BackupWatch {
    /// The kind of restore that a slot with `failover` needs now.
    fn due_restore(
        &mut self,
        state: &State,
        model: &Volumes<'_>,
        record: &BackupRecord,
        now: Timestamp,
        plan: &mut Plan,
    ) -> Option<RestoreKind> {
        let subject = record.subject;
        let settings = state.service(subject.service?)?.spec.backup()?;
        // Such a backup can be months old, so only a user may give up the newer data.
        let was_late = record.absence.is_some_and(|absence| absence.was_late);
        if settings.failover.is_zero() || was_late || !record.expected_since.is_set() {
            return None;
        }
        let volumes = &record.result.volumes;
        let node_id = model.holder(subject, volumes.first()?)?;
        let (kind, mut due_at) =
            if let Some(node) = state.node(node_id).filter(|node| is_ready(node)) {
                // A node that has returned without the data has no copy that could be live.
                volumes.iter().find(|name| {
                    model.state(name, node.id) == VolumeState::Missing
                        && !model.may_have_moved_unseen(name, node.id)
                })?;
                (RestoreKind::Replace, now)
            } else {
                let lease = record.lease?;
                let since = *self.absent_since.entry(node_id).or_insert(now);
                // A later task may have started there without a lease.
                let latest = latest_task(state, subject, |task| task.node_id.is_some());
                if latest.is_some_and(|task| task.id != lease.task)
                    || has_other_writer(state, record, node_id)
                {
                    return None;
                }
                (RestoreKind::Failover, since.plus(lease.duration + LEASE_MARGIN))
            };
        match last_restore(state, subject) {
            Some(moving) if moving.phase == MovePhase::Canceled => {
                due_at = due_at.max(moving.changed_at.plus(RETRY_PAUSE));
            }
            Some(moving) if moving.pending.contains(&moving.to) => return None,
            Some(_) | None => {}
        }
        if now < due_at {
            plan.wake_at_latest(due_at);
            return None;
        }
        Some(kind)
    }
}

fn note_of(
    moving: &VolumeMove,
    kind: RestoreKind,
    record: &BackupRecord,
    now: Timestamp,
) -> Failover {
    let left = moving.volumes.iter().filter(|_| kind == RestoreKind::Failover);
    let history = record.result.log.history;
    let log =
        record.log.as_ref().filter(|log| history != 0 && log.report.position.history == history);
    Failover {
        move_id: moving.id,
        node: moving.from,
        saved_at: record
            .result
            .saved_at
            .max(log.map(|log| log.report.saved_until).unwrap_or_default()),
        lost_at: now,
        old_copies: left.map(|name| old_copy_name(name, moving.id)).collect(),
    }
}

/// Users hear of a failover until they remove its old copies, or for a day if there are none.
fn is_of_interest(state: &State, failover: &Failover, now: Timestamp) -> bool {
    let moving = state.volume_moves().iter().find(|moving| moving.id == failover.move_id);
    if moving.is_some_and(|moving| moving.phase == MovePhase::Canceled) {
        return false;
    }
    let Some(node) = state.node(failover.node).filter(|_| !failover.old_copies.is_empty()) else {
        return now.since(failover.lost_at) < DAY;
    };
    let model = Volumes::new(state);
    !is_ready(node)
        || moving.is_some_and(|moving| !moving.pending.is_empty())
        || failover.old_copies.iter().any(|name| model.copy(name, node.id).has_local_data())
}

/// Whether the node with the saved volumes is away, or has lost one of them.
fn is_absent(state: &State, record: &BackupRecord) -> bool {
    let model = Volumes::new(state);
    let volumes = &record.result.volumes;
    let holder = volumes.first().and_then(|name| model.holder(record.subject, name));
    holder.is_some_and(|id| {
        let is_gone = |name: &String| {
            matches!(model.state(name, id), VolumeState::Missing | VolumeState::Restoring)
        };
        state.node(id).is_none_or(|node| !is_ready(node)) || volumes.iter().any(is_gone)
    })
}

/// Whether a task of another service may still write to the saved volumes. No lease stops it. Updates
/// refuse that combination, but a rollback can bring it back, and a node can have missed a removal.
fn has_other_writer(state: &State, record: &BackupRecord, node: NodeId) -> bool {
    state.tasks_on_node(node).any(|task| {
        let written = saved_mounts(&task.spec).filter(|mount| !mount.read_only);
        let mut names = written.filter_map(|mount| fixed_name(mount, task));
        Some(task.service_id) != record.subject.service
            && task.holds_resources()
            && names.any(|name| record.result.volumes.contains(&name))
    })
}

fn last_restore(state: &State, subject: Subject) -> Option<&VolumeMove> {
    state.volume_moves().iter().rfind(|moving| {
        let restore = moving.restore.as_ref();
        restore
            .is_some_and(|restore| restore.subject == subject && restore.kind != RestoreKind::Copy)
    })
}

/// The records as they should be, sorted by their subject. A slot that its service has given up
/// keeps its record if it has a backup, so that it does not return without its data.
fn current_records(state: &State, backups: &Backups, now: Timestamp) -> Vec<BackupRecord> {
    let mut records = vec![];
    let mut add = |subject, name, settings: BackupSettings, is_expected: bool| {
        let mut record = state.backup_record(subject).cloned().unwrap_or_default();
        record = BackupRecord { subject, name, every: settings.every, ..record };
        for sibling in backups.siblings(subject) {
            record.result.health.merge(&sibling.result.health);
        }
        record.result.is_final &= !is_expected;
        let absence = record.absence.unwrap_or(Absence { since: now, was_late: record.is_late });
        record.absence =
            (!settings.failover.is_zero() && is_absent(state, &record)).then_some(absence);
        if !is_expected || backups.is_drill {
            record.expected_since = Timestamp::default();
        } else if !record.expected_since.is_set() {
            record.expected_since = now;
        }
        record.is_late = record.late_at().is_some_and(|late_at| late_at <= now);
        record.lease = record.lease.filter(|_| !settings.failover.is_zero());
        let is_kept = is_expected || stopped_source(state, subject).is_some();
        if !is_kept {
            // No further attempt could clear it.
            record.result.error.clear();
        }
        if is_kept || !record.result.volumes.is_empty() || !record.result.paths.is_empty() {
            records.push(record);
        }
    };
    add(Subject::SWARM, SWARM_RECORD.to_owned(), BackupSettings::HOURLY, true);
    let with_default = if backups.saves_all { services_with_default(state) } else { [].into() };
    for service in state.services() {
        let default = with_default.contains(&service.id).then_some(BackupSettings::HOURLY);
        let schedule = service.spec.backup().or(default);
        let Some(settings) = schedule.filter(|_| !excludes_all(state, &service.spec)) else {
            continue;
        };
        let expected = Volumes::new(state).slots(service);
        let stored = backups.records.iter().map(|record| record.subject);
        let mut all = expected.clone();
        all.extend(
            stored
                .filter(|subject| subject.service == Some(service.id))
                .map(|subject| subject.slot),
        );
        // A service can get its first backup while it is stopped.
        if all.is_empty() && service.is_meant_to_rest() {
            all.insert(1);
        }
        for slot in all {
            let subject = Subject { service: Some(service.id), slot };
            add(
                subject,
                format!("{}.{slot}", service.spec.name),
                settings,
                expected.contains(&slot),
            );
        }
    }
    records.extend(records_of_removed_services(state, backups, &records));
    records.sort_by_key(|record| record.subject);
    records
}

/// These stay until a service with the same name continues them, which thus does not start empty.
fn records_of_removed_services(
    state: &State,
    backups: &Backups,
    current: &[BackupRecord],
) -> Vec<BackupRecord> {
    let left = backups.records.iter().filter(|record| {
        record.subject.service.is_some_and(|id| state.service(id).is_none())
            && !record.result.volumes.is_empty()
            && current.iter().all(|other| other.name != record.name)
    });
    let stopped = |record: &BackupRecord| BackupRecord {
        expected_since: Timestamp::default(),
        is_late: false,
        lease: None,
        log: None,
        ..record.clone()
    };
    let mut records: Vec<_> = left.map(stopped).collect();
    records.sort_by_key(|record| std::cmp::Reverse(record.result.saved_at));
    records.truncate(REMOVED_SLOTS_MAX);
    records
}
