//! Scheduled backups: their destination, the requests of users, and the start of restores.

mod deployers;
mod masking;
mod paths;
mod reports;

use std::collections::BTreeSet;
use std::sync::Arc;

use scheduler::RestoreRequest;
use scheduler::backups::{SLOTS_MAX, excludes_all, omission, stopped_source};
use scheduler::restore_tests::tester;
use store::State;
use types::backup::{
    BackupList, BackupRecord, BackupResult, Backups, Origin, Repository, RestoreKind, RestoreTest,
    Subject,
};
use types::container_spec::Mount;
use types::node::NodeState;
use types::service::labels::BACKUP;
use types::stack::saving::WrittenData;
use types::stack::volumes::Derived;
use types::volume::{can_name, is_valid_volume_name};
use types::volume_move::VolumeMove;
use types::{Service, ServiceId};
use volumes::{Volumes, saved_mounts};

pub(crate) use self::paths::{note_paths, omission_warnings};
use self::reports::store_result;
use crate::{ControlApi, Error, Invalid, key};

const SNAPSHOT_ID_LEN: usize = 64;

/// A destination at which the swarm was saved and restored again.
#[derive(Clone, Debug, Default)]
pub struct BackupSetup {
    pub destination: Repository,
    pub result: BackupResult,
    /// Whether the storage lacks the last backup of the swarm, because it was emptied or replaced.
    pub is_new_storage: bool,
    /// The services whose repositories are gone, although they have had backups.
    pub emptied: BTreeSet<ServiceId>,
    pub skips_tests: bool,
}

#[derive(Clone, Copy, Debug)]
pub struct RestoreService<'a> {
    pub key: &'a str,
    /// `None` for the only slot.
    pub slot: Option<u64>,
    /// The start of a snapshot's ID; empty for the newest one.
    pub snapshot: &'a str,
    /// The contents of that snapshot. `None` expects all volumes of the slot.
    pub origin: Option<&'a Origin>,
    pub to: Option<&'a str>,
    pub kind: RestoreKind,
    /// See [`types::backup::Restore::repeats_migrations`].
    pub repeats_migrations: bool,
    /// The absolute paths that are restored too.
    pub paths: &'a [String],
    /// See [`RestoreRequest::replay`].
    pub replay: Option<types::backup::Replay>,
}

/// The effects of a restore, about which a client can ask its user.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RestoreEffects {
    /// The hostname of the target.
    pub node: String,
    pub paths: BTreeSet<String>,
    /// The services that it stops beside its own, because they mount its volumes or paths.
    pub other_services: BTreeSet<String>,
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
        (is_leader && state.backups().is_some_and(|backups| !backups.is_drill)).then_some(state)
    }

    /// Fails if the swarm has no backups yet, and their default schedule would omit a service.
    pub fn check_first_setup(&self) -> Result<(), Error> {
        let state = self.state();
        let mut services = state.services().filter(|_| state.backups().is_none());
        let Some(risk) = services.find_map(|new| omission(&state, None, new)) else {
            return Ok(());
        };
        Err(Error::Precondition(format!("{}: {}", risk.problem, risk.remedy)))
    }

    /// Stores the destination of backups. That ends a drill.
    pub async fn set_up_backups(&self, setup: &BackupSetup) -> Result<(), Error> {
        let BackupSetup { destination, result, .. } = setup;
        let key = self.store_key().await?;
        let sealed = store::backups::seal_destination(&key, destination).map_err(Error::Seal)?;
        self.change_cluster(|cluster| {
            let first = || Backups { saves_all: true, ..Backups::default() };
            let backups = cluster.backups.get_or_insert_with(first);
            backups.is_drill = false;
            backups.skips_tests = setup.skips_tests;
            let is_new = setup.is_new_storage || backups.address != destination.address;
            backups.address.clone_from(&destination.address);
            if is_new || !setup.emptied.is_empty() {
                backups.set_up_at = self.system.now();
            }
            for record in &mut backups.records {
                if is_new || record.subject.service.is_some_and(|id| setup.emptied.contains(&id)) {
                    record.test = RestoreTest::default();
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
            for record in &mut backups.records {
                if record.subject == Subject::SWARM {
                    record.test.end(None, self.system.now());
                } else if record.test.failure.is_some() {
                    // The new credentials may be the remedy.
                    record.test.due_at = self.system.now();
                }
            }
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
        let labeled = state.services().filter(|service| service.spec.backup().is_some());
        let with_record =
            state.present_backup_records().filter_map(|record| record.subject.service);
        let saving = labeled.map(|service| service.id).chain(with_record).collect();
        let unsaved =
            state.services().filter(|service| has_unsaved_volume(&state, service, &saving));
        let mut list = BackupList {
            address: state.backups().map(|backups| backups.address.clone()).unwrap_or_default(),
            backups: scheduler::backups::views(&state),
            is_drill: state.backups().is_some_and(|backups| backups.is_drill),
            saves_all: state.saves_all(),
            unsaved_services: unsaved.map(|service| service.spec.name.clone()).collect(),
        };
        if self.deployer.is_some() {
            deployers::confine(&mut list);
        }
        list
    }

    /// The data that is saved although no label names it, or would be after `upgrade --finish`.
    #[must_use]
    pub fn unnamed_data(&self) -> Vec<WrittenData> {
        scheduler::backups::unnamed_data(&self.state())
    }

    /// Requests the backups of a service, or else of all services and the swarm. A deployer only
    /// requests those of its own services.
    pub async fn run_backup(&self, key: Option<&str>) -> Result<Vec<BackupRecord>, Error> {
        let state = self.state();
        let service = key.map(|key| key::service(&state, key)).transpose()?;
        self.change_cluster(|cluster| {
            let backups = cluster.backups.as_mut().ok_or_else(not_set_up)?;
            if backups.is_drill {
                return Err(Error::Precondition(
                    "this swarm is a drill, and makes no backups: `swarmctl backup setup` ends that".to_owned(),
                ));
            }
            let mut requested = vec![];
            for record in &mut backups.records {
                let is_selected = service.is_none_or(|service| record.subject.service == Some(service.id));
                let owner = record.subject.service.and_then(|id| state.service(id));
                if is_selected && can_be_saved(&state, record) && self.may_start_backup(owner.map(Arc::as_ref))? {
                    record.requests += 1;
                    requested.push(record.clone());
                }
            }
            if self.deployer.is_some() {
                requested.iter_mut().for_each(deployers::hide_errors);
            }
            match service.filter(|_| requested.is_empty()).map(|service| &service.spec) {
                None if requested.is_empty() && self.deployer.is_some() => {
                    Err(Error::Precondition("no service of this deployer has a backup".to_owned()))
                }
                None => Ok(requested),
                Some(spec) if spec.backup().is_some() && excludes_all(&state, spec) => {
                    Err(Error::Precondition(format!("the backups of service {} leave out all its data", spec.name)))
                }
                Some(spec) if spec.backup().is_some() => {
                    Err(Error::Precondition(format!("service {} has no task, and no node can save its volumes", spec.name)))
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

    /// Starts the restore tests of a service, or else of all services and the swarm.
    pub async fn test_backup(&self, key: Option<&str>) -> Result<Vec<BackupRecord>, Error> {
        if self.deployer.is_some() {
            return Err(Error::Precondition("only an operator can test a restore".to_owned()));
        }
        let state = self.state();
        let service = key.map(|key| key::service(&state, key)).transpose()?;
        let is_selected = |subject: Subject| match service {
            Some(service) => subject.service == Some(service.id),
            None => subject.service.is_none_or(|id| state.service(id).is_some()),
        };
        self.change_cluster(|cluster| {
            let mut requested = vec![];
            for record in &mut cluster.backups.as_mut().ok_or_else(not_set_up)?.records {
                if is_selected(record.subject) {
                    record.test.due_at = self.system.now();
                    record.test.running_on =
                        tester(&state, record).filter(|_| record.has_snapshot());
                    requested.push(record.clone());
                }
            }
            match service.filter(|_| requested.is_empty()) {
                Some(service) => {
                    Err(Error::Precondition(format!("service {} has no backup", service.spec.name)))
                }
                None => Ok(requested),
            }
        })
        .await
    }

    /// The effects of a restore that has started.
    #[must_use]
    pub fn effects_of_restore(&self, id: u64) -> RestoreEffects {
        let state = self.state();
        let found = state.volume_moves().iter().find(|moving| moving.id == id);
        found.map(|moving| effects(&state, moving)).unwrap_or_default()
    }

    /// The effects that a restore would have.
    pub fn preview_restore(&self, request: RestoreService<'_>) -> Result<RestoreEffects, Error> {
        Ok(effects(&self.state(), &self.plan_restore(request, self.new_move_id())?))
    }

    /// Names the volumes of the slot that a restore leaves as they are.
    #[must_use]
    pub fn warning_of_partial_restore(&self, id: u64) -> Option<String> {
        let state = self.state();
        let moving = state.volume_moves().iter().find(|moving| moving.id == id)?;
        let names = scheduler::unrestored_volumes(&state, moving);
        (!names.is_empty()).then(|| {
            format!(
                "these volumes are not restored from the snapshot, and stay as they are: {}",
                names.join(", ")
            )
        })
    }

    fn plan_restore(&self, request: RestoreService<'_>, id: u64) -> Result<VolumeMove, Error> {
        let RestoreService { snapshot, origin, kind, repeats_migrations, paths, replay, .. } =
            request;
        origin.map(check_origin).transpose()?;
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
        let slot = select_slot(&state, service, request.slot)?;
        let subject = Subject { service: Some(service.id), slot };
        let to = self.optional_node(request.to)?;
        let restore = RestoreRequest {
            subject,
            snapshot,
            origin,
            to,
            kind,
            repeats_migrations,
            paths,
            replay,
        };
        scheduler::plan_restore(&state, &restore, id, self.system.now()).map_err(|problem| {
            Error::Precondition(format!("cannot restore {}.{slot}: {problem}", service.spec.name))
        })
    }

    /// Starts to restore the volumes of a slot, or joins a restore that does the same.
    pub async fn restore_service(&self, request: RestoreService<'_>) -> Result<Restoring, Error> {
        let kind = request.kind;
        let id = self.new_move_id();
        let plan = || self.plan_restore(request, id);
        self.accept_origin(request)?;
        let planned = plan()?;
        let state = self.state();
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

fn effects(state: &State, moving: &VolumeMove) -> RestoreEffects {
    let Some(restore) = &moving.restore else { return RestoreEffects::default() };
    let model = Volumes::new(state);
    let of_volumes = moving.volumes.iter().flat_map(|name| model.needs(name, moving.from));
    let mut names = BTreeSet::from_iter(of_volumes.map(|(service, _)| service.spec.name.clone()));
    let of_paths = scheduler::path_users(state, moving).into_iter();
    names.extend(of_paths.filter(|task| task.is_runnable()).map(|task| task.service_name.clone()));
    names.remove(&restore.service_name);
    let node = volumes::hostname(state, moving.to);
    RestoreEffects { node, paths: restore.paths.clone(), other_services: names }
}

/// Whether `backup run` includes a slot: one that its service has, or had before it was stopped, or
/// has given up since its last backup.
fn can_be_saved(state: &State, record: &BackupRecord) -> bool {
    let service = record.subject.service.and_then(|id| state.service(id));
    match service.filter(|service| service.is_meant_to_rest()) {
        // Its last task may still be ending.
        Some(service) => {
            state.tasks_in_slot(service.id, record.subject.slot).next().is_some()
                || stopped_source(state, record.subject).is_some()
        }
        None if record.expected_since.is_set() => true,
        None => !record.result.is_final && stopped_source(state, record.subject).is_some(),
    }
}

/// The names become parts of paths. Every name of a service is also valid for a volume.
fn check_origin(origin: &Origin) -> Result<(), Invalid> {
    const VOLUMES_MAX: usize = 256;
    if origin.volumes.len() > VOLUMES_MAX {
        return Err(Invalid::new("Origin", format!("at most {VOLUMES_MAX} volumes are allowed")));
    }
    let mut names = origin.volumes.keys().chain(origin.volumes.values()).chain([&origin.service]);
    if let Some(name) = names.find(|name| !is_valid_volume_name(name)) {
        let problem = format!("{name:.70?} is not the name of a service or a volume");
        return Err(Invalid::new("Origin", problem));
    }
    let mut seen = BTreeSet::new();
    match origin.volumes.values().find(|saved| !seen.insert(*saved)) {
        Some(saved) => Err(Invalid::new("Origin", format!("volume {saved} is given twice"))),
        None => Ok(()),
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

/// The reason why a replicated service cannot have its valid label `swarm.backup`.
pub(crate) fn label_problem(state: &State, service: &Service) -> Option<String> {
    if state.backups().is_none() {
        return Some(
            "the swarm has no repository yet: run `swarmctl backup setup` first".to_owned(),
        );
    }
    if let Some(problem) = paths::data_problem(&service.spec) {
        return Some(problem);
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

/// Whether a service has a volume that no backup saves, although its labels do not leave it out.
/// Before `backup setup`, global services and jobs do not count, because that does not save them.
fn has_unsaved_volume(state: &State, service: &Service, saving: &BTreeSet<ServiceId>) -> bool {
    let spec = &service.spec;
    let model = Volumes::new(state);
    let is_saved = |name: &String| {
        let mut users = state.services_with_volume(name).filter(|_| !name.contains("{{"));
        let mut siblings = model.compose_services_beside(service);
        users.any(|user| saving.contains(&user.id))
            || (siblings.any(|sibling| saving.contains(&sibling.id))
                && model.settings_of_stack(service).iter().any(|mount| mount.source == *name))
    };
    let counts = if state.saves_all() {
        let has_run = state.tasks_of_service(service.id).any(|task| task.node_id.is_some());
        has_run
            && !spec.task.is_one_off()
            && !service.is_migration()
            && !spec.labels.contains_key(BACKUP)
    } else {
        spec.mode.replicas().is_some()
    };
    // A job mostly has the image of its application, and thus an unused copy of each `VOLUME`. For a
    // volume that a replicated service writes too, the labels of that service decide.
    let is_own = |mount: &Mount| {
        let writes = |user: &Arc<Service>| {
            let mut mounts = saved_mounts(&user.spec.task);
            user.spec.mode.replicas().is_some()
                && mounts.any(|other| !other.read_only && other.source == mount.source)
        };
        !matches!(Derived::of(&mount.source), Some((_, Derived::Unnamed | Derived::Files)))
            && !state.services_with_volume(&mount.source).any(writes)
    };
    let is_unsaved = |mount: &Mount| {
        let is_only_read = mount.read_only && state.saves_all();
        !is_only_read
            && (!spec.mode.is_job() || is_own(mount))
            && !spec.leaves_unsaved(&mount.source)
            && !is_saved(&mount.source)
    };
    counts && !saving.contains(&service.id) && saved_mounts(&spec.task).any(is_unsaved)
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
        let may_share = service.spec.task.rules().keeps_sharers_together()
            && other.spec.task.rules().keeps_sharers_together();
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
        let may_be_shared = |mount: &&Mount| !mount.source.contains(".Service.");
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
    use store::Action;
    use types::container_spec::MountKind;
    use types::service::ServiceMode;
    use types::service::labels::UNSAVED;
    use types::{Cluster, TaskState};

    use super::*;
    use crate::testing::{Fixture, service_named};

    #[tokio::test]
    async fn volume_that_only_a_job_writes_is_unsaved() {
        for (source, read_only, unsaved, expected) in [
            ("reports", false, None, true),
            ("reports", true, None, false),
            ("reports", false, Some("/d"), false),
            ("cache", false, None, false),
            ("shop.own.job.d", false, None, false),
        ] {
            let fixture = Fixture::single_manager().await;
            let mut cluster = Cluster::clone(fixture.store.state().cluster().unwrap());
            cluster.backups = Some(Backups { saves_all: true, ..Backups::default() });
            fixture.commit(Action::Update(cluster.into())).await;
            let mut spec = service_named("job");
            spec.mode = ServiceMode::ReplicatedJob { max_concurrent: 1, total_completions: 1 };
            spec.labels.extend(unsaved.map(|target| (UNSAVED.to_owned(), target.to_owned())));
            Arc::make_mut(&mut spec.task).container.mounts = vec![Mount {
                kind: MountKind::Volume,
                source: source.into(),
                target: "/d".into(),
                read_only,
                ..Mount::default()
            }];
            if source == "cache" {
                let mut web = service_named("web");
                web.task.clone_from(&spec.task);
                fixture.api.create_service(web).await.unwrap();
            }
            let job = fixture.api.create_service(spec).await.unwrap().service;
            fixture.add_task(1, &job, "n1", TaskState::Complete).await;
            let named = fixture.api.list_backups().unsaved_services;
            assert_eq!(named == ["job"], expected, "{source} {read_only} {unsaved:?}");
        }
    }
}
