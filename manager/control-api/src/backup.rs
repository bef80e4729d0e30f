//! Scheduled backups: their destination, the results of nodes, and the start of restores.

use std::collections::BTreeSet;
use std::sync::Arc;

use scheduler::RestoreRequest;
use scheduler::backups::{is_current, may_renew};
use store::{Action, State};
use types::backup::{
    BackupList, BackupRecord, BackupResult, Backups, Lease, Repository, RestoreKind, Subject,
};
use types::feature_level::BACKUP_LEVEL;
use types::node::NodeState;
use types::volume::can_name;
use types::{Cluster, NodeId, Service, Task, TaskId, Timestamp};
use volumes::{Volumes, saved_mounts};

use crate::{ControlApi, Error, Invalid, key};

/// Limits for the texts of a node, which become part of the cluster object.
const ERROR_BYTES_MAX: usize = 500;
const SNAPSHOT_ID_LEN: usize = 64;
/// Maximum number of slots with a backup, for the same reason.
const SLOTS_MAX: u64 = 500;

/// The result of a task's backup, as its node reports it.
#[derive(Clone, Debug)]
pub struct SlotResult {
    pub task: TaskId,
    /// The value from the order.
    pub set_up_at: Timestamp,
    pub result: BackupResult,
}

#[derive(Clone, Copy, Debug)]
pub struct RestoreService<'a> {
    pub key: &'a str,
    /// `None` for the only slot.
    pub slot: Option<u64>,
    /// The start of a snapshot's ID; empty for the newest one.
    pub snapshot: &'a str,
    pub to: Option<&'a str>,
    pub kind: RestoreKind,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Restoring {
    /// The ID of the move.
    Started(u64),
    /// The hostname of the node with the volumes, which may still run the task.
    NeedsConfirmation(String),
}

fn not_set_up() -> Error {
    Error::Precondition(
        "the swarm has no repository for backups: run `swarmctl backup setup`".to_owned(),
    )
}

impl ControlApi {
    /// The current state, if a quorum confirms that. It contains all keys of the swarm.
    pub async fn confirmed_state(&self) -> Option<Arc<State>> {
        self.catch_up().await.ok().map(|()| self.state())
    }

    /// The state, if this manager leads a swarm that has scheduled backups.
    #[must_use]
    pub fn state_to_back_up(&self) -> Option<Arc<State>> {
        let state = self.state();
        let member = state.node(self.membership.self_id())?.manager_status.as_ref()?;
        let is_leader = self.membership.leader() == Some(member.raft_id);
        (is_leader && state.backups().is_some()).then_some(state)
    }

    /// Fails if a manager could not store the destination of backups.
    pub fn check_backups_supported(&self) -> Result<(), Error> {
        self.check_feature_level(BACKUP_LEVEL).map(drop)
    }

    /// Stores the destination of backups. `result` is that of saving the swarm there.
    pub async fn set_up_backups(
        &self,
        destination: &Repository,
        result: &BackupResult,
    ) -> Result<(), Error> {
        self.require_level(BACKUP_LEVEL).await?;
        let key = self.store_key().await?;
        let sealed = store::backups::seal_destination(&key, destination).map_err(Error::Seal)?;
        self.change_cluster(|cluster| {
            let backups = cluster.backups.get_or_insert_default();
            if backups.address != destination.address {
                backups.address.clone_from(&destination.address);
                backups.set_up_at = self.system.now();
                for record in &mut backups.records {
                    // A slot that waits for its volumes must not start without them now.
                    let BackupResult { volumes, node, generation, .. } =
                        std::mem::take(&mut record.result);
                    record.result =
                        BackupResult { volumes, node, generation, ..BackupResult::default() };
                }
            }
            backups.image.clone_from(&destination.image);
            backups.sealed.clone_from(&sealed);
            if backups.record(Subject::SWARM).is_none() {
                // The leader completes the record.
                backups.records.insert(0, BackupRecord::default());
            }
            store_result(backups, Subject::SWARM, result.clone(), self.system.now());
            Ok(())
        })
        .await
    }

    /// Ends all backups, and forgets the key and the credentials. The repositories stay.
    pub async fn remove_backups(&self) -> Result<(), Error> {
        self.change_cluster(|cluster| {
            if let Some(service) = self.state().services().find(|service| service.spec.backup().is_some()) {
                let name = &service.spec.name;
                return Err(Error::Precondition(format!(
                    "service {name} has a backup: end it first with `swarmctl service update --backup \"\" {name}`"
                )));
            }
            cluster.backups.take().map(drop).ok_or_else(not_set_up)
        })
        .await
    }

    #[must_use]
    pub fn list_backups(&self) -> BackupList {
        let state = self.state();
        let unsaved = state.services().filter(|service| {
            let spec = &service.spec;
            spec.mode.replicas().is_some()
                && saved_mounts(&spec.task).next().is_some()
                && spec.backup().is_none()
        });
        BackupList {
            address: state.backups().map(|backups| backups.address.clone()).unwrap_or_default(),
            backups: scheduler::backups::views(&state),
            unsaved_services: unsaved.map(|service| service.spec.name.clone()).collect(),
        }
    }

    /// Requests the backups of a service, or else of all services and the swarm.
    pub async fn run_backup(&self, key: Option<&str>) -> Result<Vec<BackupRecord>, Error> {
        let state = self.state();
        let service = key.map(|key| key::service(&state, key)).transpose()?;
        self.change_cluster(|cluster| {
            let backups = cluster.backups.as_mut().ok_or_else(not_set_up)?;
            let mut requested = vec![];
            for record in &mut backups.records {
                let is_selected = service.is_none_or(|service| record.subject.service == Some(service.id));
                if is_selected && record.expected_since.is_set() {
                    record.requests += 1;
                    requested.push(record.clone());
                }
            }
            match service.filter(|_| requested.is_empty()).map(|service| &service.spec) {
                None => Ok(requested),
                Some(spec) if spec.backup().is_some() => {
                    Err(Error::Precondition(format!("service {} has no task", spec.name)))
                }
                Some(spec) if spec.labels.contains_key(types::stack::STACK_LABEL) => Err(Error::Precondition(format!(
                    "service {} has no backup: deploy it with `swarm.backup: every=1h` in deploy.labels",
                    spec.name
                ))),
                Some(spec) => Err(Error::Precondition(format!(
                    "service {0} has no backup: add one with `swarmctl service update --backup every=1h {0}`",
                    spec.name
                ))),
            }
        })
        .await
    }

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
            // A node only speaks for its own tasks, and not for a copy that was replaced.
            let own_task = |id| {
                let task: &Task = state.task(id)?;
                (task.node_id == Some(node) && is_current(state, task)).then_some(task)
            };
            for SlotResult { task, set_up_at, result } in results {
                if let Some(task) = own_task(*task).filter(|_| *set_up_at == backups.set_up_at) {
                    let mut result = BackupResult { node: Some(node), ..result.clone() };
                    let settings =
                        state.service(task.service_id).map_or_else(Vec::new, |service| {
                            Volumes::new(state).settings_of_stack(service)
                        });
                    let is_mounted = |name: &str| {
                        settings.iter().any(|mount| mount.source == name)
                            || saved_mounts(&task.spec).any(|mount| can_name(&mount.source, name))
                    };
                    let mounted = result.volumes.iter().filter(|name| is_mounted(name));
                    result.volumes = mounted
                        .take(task.spec.container.mounts.len() + settings.len())
                        .cloned()
                        .collect();
                    store_result(backups, task.backup_subject(), result, self.system.now());
                }
            }
            for lease in leases {
                if let Some(task) = own_task(lease.task) {
                    store_lease(state, backups, task, *lease);
                }
            }
        })
        .await?;
        let state = self.state();
        let renewed = leases.iter().filter(|lease| may_renew(&state, node, **lease));
        Ok(renewed.map(|lease| lease.task).collect())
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

    /// The services that a restore stops beside its own, because they mount its volumes.
    #[must_use]
    pub fn others_in_restore(&self, id: u64) -> BTreeSet<String> {
        let state = self.state();
        let model = Volumes::new(&state);
        let mut names = BTreeSet::new();
        if let Some(moving) = state.volume_moves().iter().find(|moving| moving.id == id)
            && let Some(restore) = &moving.restore
        {
            let users = moving.volumes.iter().flat_map(|name| model.needs(name, moving.from));
            names.extend(users.map(|(service, _)| service.spec.name.clone()));
            names.remove(&restore.service_name);
        }
        names
    }

    /// Starts to restore the volumes of a slot, or joins a restore that does the same.
    pub async fn restore_service(&self, request: RestoreService<'_>) -> Result<Restoring, Error> {
        let RestoreService { snapshot, kind, .. } = request;
        if snapshot.len() > SNAPSHOT_ID_LEN
            || !snapshot.bytes().all(|byte| byte.is_ascii_hexdigit())
        {
            let problem =
                format!("{snapshot:.70?} is not an ID: `swarmctl backup ls SERVICE` lists them");
            return Err(Invalid::new("Snapshot", problem).into());
        }
        let snapshot = &snapshot.to_ascii_lowercase();
        let state = self.state();
        state.backups().ok_or_else(not_set_up)?;
        let service = key::service(&state, request.key)?;
        let subject = Subject {
            service: Some(service.id),
            slot: select_slot(&state, service, request.slot)?,
        };
        let restore =
            RestoreRequest { subject, snapshot, to: self.optional_node(request.to)?, kind };
        let id = self.new_move_id();
        let plan = || {
            scheduler::plan_restore(&self.state(), &restore, id, self.system.now()).map_err(
                |problem| {
                    Error::Precondition(format!(
                        "cannot restore {}.{}: {problem}",
                        service.spec.name, subject.slot
                    ))
                },
            )
        };
        let planned = plan()?;
        if let Some(source) = state.node(planned.from).filter(|_| planned.id == id) {
            match source.status.state {
                NodeState::Down | NodeState::Unknown if kind == RestoreKind::Replace => {
                    return Ok(Restoring::NeedsConfirmation(source.hostname()));
                }
                NodeState::Disconnected => {
                    return Err(Error::Precondition(format!(
                        "the machine of node {} still responds, and may run the task: start its daemon, or switch it off",
                        source.hostname()
                    )));
                }
                NodeState::Ready | NodeState::Down | NodeState::Unknown => {}
            }
        }
        self.change_cluster(|cluster| {
            let planned = plan()?;
            let move_id = planned.id;
            if move_id == id {
                cluster.volume_moves.push(planned);
            }
            Ok(Restoring::Started(move_id))
        })
        .await
    }
}

fn select_slot(state: &State, service: &Service, requested: Option<u64>) -> Result<u64, Error> {
    if service.spec.mode.replicas().is_none() {
        return Err(Error::Precondition("only replicated services have backups".to_owned()));
    }
    let slots = Vec::from_iter(Volumes::new(state).slots(service));
    match (requested, &slots[..]) {
        (Some(slot), _) if slots.is_empty() || slots.contains(&slot) => Ok(slot),
        (None, []) => Ok(1),
        (None, [only]) => Ok(*only),
        _ => Err(Error::Precondition(format!(
            "service {} has the slots {slots:?}: select one with --slot",
            service.spec.name
        ))),
    }
}

fn store_result(backups: &mut Backups, subject: Subject, mut new: BackupResult, now: Timestamp) {
    let Some(record) = backups.record_mut(subject) else { return };
    let stored = &mut record.result;
    new.error.truncate(new.error.floor_char_boundary(ERROR_BYTES_MAX));
    new.served_requests = new.served_requests.min(record.requests).max(stored.served_requests);
    let is_new = new.snapshot.len() == SNAPSHOT_ID_LEN && new.snapshot != stored.snapshot;
    if is_new && new.generation >= stored.generation {
        // A clock that is ahead must not hide a late backup.
        *stored = BackupResult { saved_at: new.saved_at.min(now), ..new };
        record.is_late &= record.late_at().is_some_and(|late_at| late_at <= now);
    } else {
        stored.error = new.error;
        stored.served_requests = new.served_requests;
        stored.pruned_at = stored.pruned_at.max(new.pruned_at);
    }
}

fn store_lease(state: &State, backups: &mut Backups, task: &Task, lease: Lease) {
    let settings = state.service(task.service_id).and_then(|service| service.spec.backup());
    let Some(record) = backups.record_mut(task.backup_subject()) else { return };
    // During an update, two tasks of a slot can run. The record has the later one.
    let stored_task = record.lease.and_then(|stored| state.task(stored.task));
    let is_latest = stored_task.is_none_or(|other| {
        !is_current(state, other) || other.meta.created_at <= task.meta.created_at
    });
    if is_latest
        && settings.is_some_and(|settings| settings.failover == lease.duration)
        && !lease.duration.is_zero()
    {
        record.lease = Some(lease);
    }
}

/// The reason why a replicated service cannot have its valid label `swarm.backup`.
pub(crate) fn label_problem(state: &State, service: &Service) -> Option<String> {
    if state.backups().is_none() {
        return Some(
            "the swarm has no repository yet: run `swarmctl backup setup` first".to_owned(),
        );
    }
    if saved_mounts(&service.spec.task).next().is_none() {
        return Some("the service has no local named volume".to_owned());
    }
    let others =
        state.services().filter(|other| other.id != service.id && other.spec.backup().is_some());
    let replicas = others
        .map(|other| &other.spec)
        .chain([&service.spec])
        .filter_map(|spec| spec.mode.replicas());
    (replicas.fold(0, u64::saturating_add) > SLOTS_MAX)
        .then(|| format!("at most {SLOTS_MAX} tasks of a swarm can have backups"))
}

/// Fails if a volume would be in two backups, or if a task without a lease could use a volume that
/// fails over.
pub(crate) fn check_shared_volumes(state: &State, service: &Service) -> Result<(), Error> {
    if state.backups().is_none() {
        return Ok(());
    }
    let own_backup = service.spec.backup();
    for other in state.services().filter(|other| other.id != service.id) {
        // Under Compose's rules, services share volumes that no user has declared, and a restore
        // omits what another one has brought back.
        let may_share = service.spec.task.compose.is_some() && other.spec.task.compose.is_some();
        let problem = match (own_backup, other.spec.backup()) {
            (Some(own), Some(theirs))
                if may_share && own.failover.max(theirs.failover).is_zero() =>
            {
                continue;
            }
            (Some(_), Some(_)) => "both have a backup: keep it for one of them",
            (Some(settings), None) | (None, Some(settings)) if !settings.failover.is_zero() => {
                "it has a backup with failover, which would not stop both services"
            }
            _ => continue,
        };
        // The name of the service makes each of these volumes its own.
        let may_be_shared =
            |mount: &&types::container_spec::Mount| !mount.source.contains(".Service.");
        let mut mounts = saved_mounts(&service.spec.task).filter(may_be_shared);
        let shared = mounts.find(|own| {
            let mut theirs = saved_mounts(&other.spec.task).filter(may_be_shared);
            theirs.any(|their| {
                can_name(&own.source, &their.source) || can_name(&their.source, &own.source)
            })
        });
        if let Some(mount) = shared {
            let name = &service.spec.name;
            let other = &other.spec.name;
            let volume = &mount.source;
            return Err(Error::Precondition(format!(
                "services {name} and {other} share volume {volume}, and {problem}"
            )));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use types::service::labels::BACKUP;

    use super::*;
    use crate::testing::Fixture;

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
        let results = [SlotResult { task: task.id, set_up_at: Timestamp::default(), result }];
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
