//! Stores what nodes report: the results of backups and of restore tests, leases, and the state of logs.

use scheduler::backups::{is_current, may_renew, stopped_source};
use store::{Action, State};
use types::backup::{
    BackupResult, Backups, Health, Lease, LogReport, SlotResult, Subject, TestResult,
};
use types::volume::can_name;
use types::{Cluster, NodeId, Task, TaskId, Timestamp};
use volumes::{Volumes, saved_mounts};

use super::SNAPSHOT_ID_LEN;
use crate::{ControlApi, Error};

/// The limit for each text of a node, which becomes part of the cluster object.
const ERROR_BYTES_MAX: usize = 500;

impl ControlApi {
    /// Stores the result of a backup of the swarm itself.
    pub async fn report_swarm_backup(
        &self,
        set_up_at: Timestamp,
        result: &BackupResult,
    ) -> Result<(), Error> {
        self.change_backups(|_state, backups| {
            if backups.set_up_at == set_up_at {
                store_result(backups, Subject::SWARM, result.clone(), self.system.now());
            }
        })
        .await
    }

    /// Stores the results and the leases of a node, and returns the tasks whose lease is renewed.
    pub async fn report_backups(
        &self,
        node: NodeId,
        results: &[SlotResult],
        leases: &[Lease],
    ) -> Result<Vec<TaskId>, Error> {
        self.catch_up().await.map_err(|_| Error::NotReady)?;
        self.change_backups(|state, backups| {
            for report in results {
                if report.set_up_at == backups.set_up_at
                    && let Some((subject, result)) = accepted(state, node, report)
                {
                    store_result(backups, subject, result, self.system.now());
                }
            }
            for lease in leases {
                if let Some(task) = own_task(state, node, lease.task) {
                    store_lease(state, backups, task, *lease);
                }
            }
        })
        .await?;
        let state = self.state();
        let renewed = leases.iter().filter(|lease| may_renew(&state, node, **lease));
        Ok(renewed.map(|lease| lease.task).collect())
    }

    /// Stores the results of the restore tests that a node was ordered to run.
    pub async fn report_restore_tests(
        &self,
        node: NodeId,
        results: &[TestResult],
    ) -> Result<(), Error> {
        self.change_backups(|_state, backups| {
            for TestResult { subject, due_at, mut failure } in results.iter().cloned() {
                if let Some(record) = backups.record_mut(subject)
                    && record.test.running_on == Some(node)
                    && record.test.due_at == due_at
                {
                    failure.iter_mut().for_each(|failure| shorten(&mut failure.error));
                    record.test.end(failure, self.system.now());
                }
            }
        })
        .await
    }

    /// Stores what a node says about the logs that it receives or has.
    pub async fn report_logs(&self, node: NodeId, reports: &[LogReport]) -> Result<(), Error> {
        self.change_backups(|_state, backups| {
            for mut report in reports.iter().cloned() {
                shorten(&mut report.error);
                if let Some(log) =
                    backups.record_mut(report.subject).and_then(|own| own.log.as_mut())
                {
                    scheduler::logs::store_report(log, node, report);
                }
            }
        })
        .await
    }

    /// Proposes nothing if `change` changes nothing, as with most renewals of leases.
    async fn change_backups(&self, change: impl Fn(&State, &mut Backups)) -> Result<(), Error> {
        self.propose_with_retries(|| {
            let state = self.state();
            let Some((cluster, stored)) = state.cluster().zip(state.backups()) else {
                return Ok((vec![], ()));
            };
            let mut backups = stored.clone();
            change(&state, &mut backups);
            let changed = (backups != *stored)
                .then(|| Cluster { backups: Some(backups), ..Cluster::clone(cluster) });
            Ok((changed.map(|cluster| Action::Update(cluster.into())).into_iter().collect(), ()))
        })
        .await
    }
}

fn shorten(text: &mut String) {
    text.truncate(text.floor_char_boundary(ERROR_BYTES_MAX));
}

/// A node only speaks for its own tasks, and not for a copy that was replaced.
fn own_task(state: &State, node: NodeId, id: TaskId) -> Option<&Task> {
    let task: &Task = state.task(id)?;
    (task.node_id == Some(node) && is_current(state, task)).then_some(task)
}

/// The part of a report for which its node can speak.
fn accepted(state: &State, node: NodeId, report: &SlotResult) -> Option<(Subject, BackupResult)> {
    let task = match report.task {
        Some(id) => Some(own_task(state, node, id)?),
        None if stopped_source(state, report.subject)?.node == node => None,
        None => return None,
    };
    let subject = task.map_or(report.subject, Task::backup_subject);
    let service = state.service(subject.service?)?;
    let spec = task.map_or(&service.spec.task, |task| &task.spec);
    let settings = Volumes::new(state).settings_of_stack(service);
    let mounted = report.result.volumes.iter().filter(|name| {
        settings.iter().any(|mount| mount.source == **name)
            || saved_mounts(spec).any(|mount| can_name(&mount.source, name))
    });
    let volumes = mounted.take(spec.container.mounts.len() + settings.len()).cloned().collect();
    let mut saved = state.saved_paths(&service.spec);
    let mut paths = report.result.paths.clone();
    let waiting = paths.iter().filter(|found| {
        found.is_waiting() && saved_mounts(spec).any(|mount| can_name(&mount.source, &found.path))
    });
    saved.extend(waiting.take(spec.container.mounts.len()).map(|found| found.path.clone()));
    paths.retain(|found| saved.remove(&found.path));
    paths.iter_mut().flat_map(|found| &mut found.refusal).for_each(shorten);
    Some((subject, BackupResult { node: Some(node), volumes, paths, ..report.result.clone() }))
}

pub(super) fn store_result(
    backups: &mut Backups,
    subject: Subject,
    mut new: BackupResult,
    now: Timestamp,
) {
    store_health(backups, subject, std::mem::take(&mut new.health), now);
    let Some(record) = backups.record_mut(subject) else { return };
    let stored = &mut record.result;
    shorten(&mut new.error);
    new.served_requests = new.served_requests.min(record.requests).max(stored.served_requests);
    let is_new = new.snapshot.len() == SNAPSHOT_ID_LEN && new.snapshot != stored.snapshot;
    if is_new && new.generation >= stored.generation {
        let was_requested = new.served_requests > stored.served_requests;
        if stored.snapshot.is_empty() || (was_requested && record.test.failure.is_some()) {
            record.test.due_at = now;
        }
        let health = std::mem::take(&mut stored.health);
        // A clock that is ahead must not hide a late backup.
        *stored = BackupResult { saved_at: new.saved_at.min(now), health, ..new };
        record.is_late &= record.late_at().is_some_and(|late_at| late_at <= now);
    } else {
        stored.error = new.error;
        stored.paths = new.paths;
        stored.served_requests = new.served_requests;
    }
}

fn store_health(backups: &mut Backups, subject: Subject, mut new: Health, now: Timestamp) {
    new.damage.iter_mut().chain(&mut new.error).for_each(shorten);
    for record in
        backups.records.iter_mut().filter(|record| record.subject.service == subject.service)
    {
        let health = &mut record.result.health;
        let was_damaged = health.damage.is_some();
        health.merge(&new);
        if was_damaged && health.damage.is_none() {
            record.test.due_at = now;
            // The repair has only saved the files of its own slot again.
            record.requests += u64::from(record.subject != subject);
        }
    }
}

fn store_lease(state: &State, backups: &mut Backups, task: &Task, lease: Lease) {
    let settings = state.service(task.service_id).and_then(|service| service.spec.backup());
    let Some(record) = backups.record_mut(task.backup_subject()) else { return };
    // During an update, two tasks of a slot can run. The record has the later one.
    let stored_task = record.lease.and_then(|stored| state.task(stored.task));
    let is_latest = stored_task.is_none_or(|other| {
        !is_current(state, other) || other.meta.creation() <= task.meta.creation()
    });
    if is_latest
        && settings.is_some_and(|settings| settings.failover == lease.duration)
        && !lease.duration.is_zero()
    {
        record.lease = Some(lease);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use types::backup::BackupRecord;
    use types::node::NodeState;
    use types::service::labels::BACKUP;

    use super::*;
    use crate::testing::Fixture;

    #[test]
    fn damage_stays_for_all_slots_until_a_later_check_clears_it() {
        let now = Timestamp::from_secs(1);
        let subjects = [1, 2].map(|slot| Subject { service: Some(types::ServiceId::MIN), slot });
        let records = subjects.map(|subject| BackupRecord { subject, ..BackupRecord::default() });
        let mut backups = Backups { records: records.into(), ..Backups::default() };
        for (revision, damage, expected) in
            [(2, Some("pack"), true), (0, None, true), (1, None, true), (3, None, false)]
        {
            let health =
                Health { revision, damage: damage.map(str::to_owned), ..Health::default() };
            let result = BackupResult {
                snapshot: format!("{revision:064}"),
                health,
                ..BackupResult::default()
            };
            store_result(&mut backups, subjects[0], result, now);
            assert!(
                backups.records.iter().all(|record| record.is_unrestorable() == expected),
                "{revision}"
            );
        }
        assert_eq!((backups.records[1].requests, backups.records[1].test.due_at), (1, now));
    }

    #[tokio::test]
    async fn node_only_reports_for_its_own_tasks() {
        let fixture = Fixture::manager_with_workers(2).await;
        let [owner, other] = [2, 3].map(NodeId::from_number);
        let mut service = types::testing::service(1);
        service.spec.labels.insert(BACKUP.to_owned(), "every=1m,failover=2m".to_owned());
        let task = Task { node_id: Some(owner), ..types::testing::task(1) };
        let subject = task.backup_subject();
        let lease = Lease { task: task.id, duration: Duration::from_mins(2) };
        let result =
            BackupResult { snapshot: "a".repeat(SNAPSHOT_ID_LEN), ..BackupResult::default() };
        let results = [SlotResult { task: Some(task.id), result, ..SlotResult::default() }];
        let mut cluster = Cluster::clone(fixture.store.state().cluster().unwrap());
        let records = vec![BackupRecord { subject, ..BackupRecord::default() }];
        cluster.backups = Some(Backups { records, ..Backups::default() });
        fixture.commit(Action::Update(cluster.into())).await;
        fixture.commit(Action::Create(service.into())).await;
        fixture.commit(Action::Create(task.into())).await;
        fixture.set_node_state("n2", NodeState::Ready).await;
        fixture.set_node_state("n3", NodeState::Ready).await;

        for (node, is_accepted) in [(other, false), (owner, true)] {
            let renewed = fixture.api.report_backups(node, &results, &[lease]).await.unwrap();
            let state = fixture.store.state();
            let record = state.backup_record(subject).unwrap();
            let effects = [!renewed.is_empty(), record.has_snapshot(), record.lease.is_some()];
            assert_eq!(effects, [is_accepted; 3], "{node}");
        }
    }
}
