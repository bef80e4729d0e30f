//! Restores, late backups and failovers. Task 1 has a backup and a lease of two minutes.

use std::time::Duration;

use types::backup::{BackupRecord, BackupResult, Backups, Lease, Origin, RestoreKind};
use types::cluster::LostVolume;
use types::service::labels::BACKUP;
use types::volume_view::VolumeState;
use volumes::{Effect, Event};

use super::*;
use crate::BackupWatch;
use crate::backups::{leases, may_renew, stopped_source};

const LEASE: Duration = Duration::from_secs(120);

fn lease() -> Lease {
    Lease { task: TaskId::from_number(1), duration: LEASE }
}

impl World {
    fn with_backup() -> Self {
        let mut world = Self::new();
        world.edit_service(|service| {
            service.spec.labels.insert(BACKUP.to_owned(), "every=1m,failover=2m".to_owned());
        });
        let result = BackupResult {
            snapshot: "1a2b".to_owned(),
            saved_at: Timestamp::from_secs(NOW_SECS),
            node: Some(NodeId::from_number(1)),
            volumes: ["db", "wal"].map(str::to_owned).into(),
            ..BackupResult::default()
        };
        let record = BackupRecord {
            subject: world.task(1).backup_subject(),
            result,
            lease: Some(lease()),
            ..BackupRecord::default()
        };
        let mut cluster = Cluster::clone(world.state.cluster().unwrap());
        cluster.backups = Some(Backups { records: vec![record], ..Backups::default() });
        world.apply(vec![Action::Update(cluster.into())]);
        world
    }

    fn start_restore(&mut self, kind: RestoreKind) {
        let request = RestoreRequest {
            subject: self.task(1).backup_subject(),
            snapshot: "",
            origin: None,
            to: None,
            kind,
            repeats_migrations: true,
            paths: &[],
            replay: None,
        };
        let planned =
            plan_restore(&self.state, &request, 7, Timestamp::from_secs(NOW_SECS)).unwrap();
        let mut cluster = Cluster::clone(self.state.cluster().unwrap());
        cluster.volume_moves.push(planned);
        self.apply(vec![Action::Update(cluster.into())]);
    }

    fn set_state(&mut self, node_number: u128, state: NodeState) {
        self.edit_node(node_number, |node| node.status.state = state);
    }

    /// The actions of the watch, `secs` after the last backup.
    fn watch_plan(&self, watch: &mut BackupWatch, secs: u64) -> Vec<Action> {
        let now = Timestamp::from_secs(NOW_SECS + secs);
        watch
            .plan(&mut PlanContext { state: &self.state, now, ids: &mut OsRandom })
            .transactions
            .concat()
    }

    /// Runs the watch, and returns whether a restore is stored afterward.
    fn has_restore_at(&mut self, watch: &mut BackupWatch, secs: u64) -> bool {
        self.apply(self.watch_plan(watch, secs));
        !self.state.volume_moves().is_empty()
    }
}

#[test]
fn task_only_stops_for_a_verified_copy_and_waits_for_its_name() {
    let mut world = World::with_backup();
    world.start_restore(RestoreKind::Replace);
    world.report(1, MoveStep::Copying);
    assert!(!world.latest_move().evicts(TaskId::from_number(1)));
    world.report(1, MoveStep::Verified);
    world.plan_at(NOW_SECS);
    assert_eq!(world.latest_move().phase, MovePhase::Stopping);
    world.replace_task();
    assert_eq!((world.latest_move().phase, world.successor_node()), (MovePhase::Switched, None));
    world.report(1, MoveStep::Finished);
    assert_eq!(world.successor_node(), Some(NodeId::from_number(1)));
}

#[test]
fn restore_is_only_offered_if_the_data_may_be_lost() {
    use types::node::Availability::{Active, Drain, Pause};
    for (state, availability, expected) in [
        (NodeState::Ready, Drain, Some("node update --availability active n1")),
        (NodeState::Ready, Pause, Some("node update --availability active n1")),
        (NodeState::Disconnected, Active, None),
        (NodeState::Down, Drain, Some("service restore s1")),
    ] {
        let mut world = World::with_backup();
        world.edit_node(1, |node| {
            node.status.state = state;
            node.spec.availability = availability;
        });
        world.replace_task();
        let reason = &world.task(2).status.err;
        let command = reason.split('`').nth(1).and_then(|text| text.strip_prefix("swarmctl "));
        assert_eq!(command, expected, "{reason}");
    }
}

#[test]
fn failover_queues_the_migration_that_its_snapshot_lacks() {
    use types::deployment::{Rollout, Stage};
    let mut world = World::with_backup();
    let mut migration = types::testing::service_on(2, &[], &[]);
    let needed = types::dependency::Dependency { service: "web".into(), ..Default::default() };
    migration.spec.depends_on = vec![needed];
    migration.spec.labels.insert(types::stack::STACK_LABEL.to_owned(), "shop".to_owned());
    migration.spec.mode =
        types::service::ServiceMode::ReplicatedJob { max_concurrent: 1, total_completions: 1 };
    migration.job_status = Some(types::service::JobStatus::new(None, Timestamp(1)));
    migration.rollout = Some(Rollout { is_migration: true, ..Rollout::default() });
    world.edit_service(|service| service.spec.labels.extend(migration.spec.labels.clone()));
    let mut run = Task::new(TaskId::from_number(9), &migration, 1);
    run.job_iteration = migration.job_iteration();
    run.status.state = TaskState::Complete;
    run.status.timestamp = Timestamp::from_secs(NOW_SECS);
    let id = migration.id;
    world.apply(vec![Action::Create(migration.into()), Action::Create(run.into())]);

    world.set_state(1, NodeState::Down);
    world.start_restore(RestoreKind::Failover);
    let target = if world.latest_move().to == NodeId::from_number(2) { 2 } else { 3 };
    world.edit_node(target, |node| {
        let step = MoveStep::Verified;
        let report =
            MoveReport { id: 7, step, snapshot_time: Timestamp(2), ..MoveReport::default() };
        node.description.as_mut().unwrap().volume_moves = vec![report];
    });
    world.plan_at(NOW_SECS);
    world.replace_task();
    assert_eq!(world.latest_move().restore.as_ref().unwrap().migrations, ["s2"]);
    assert_eq!(world.state.service(id).unwrap().stage(), Stage::Free);
    world.report(target, MoveStep::Finished);
    let queued = world.state.service(id).unwrap();
    assert!(queued.stage() == Stage::Waiting && !world.state.has_completed(queued));
}

#[test]
fn restore_takes_the_volumes_that_the_snapshot_has() {
    let world = World::with_backup();
    let subject = world.task(1).backup_subject();
    let service = &world.state.services().next().unwrap().spec.name;
    let plan = |kind, to: Option<u128>, name: &str, saved: &str| {
        let origin =
            Origin { service: service.clone(), volumes: [(name.into(), saved.into())].into() };
        let to = to.map(NodeId::from_number);
        let request = RestoreRequest {
            subject,
            snapshot: "1a",
            origin: Some(&origin),
            to,
            kind,
            repeats_migrations: true,
            paths: &[],
            replay: None,
        };
        plan_restore(&world.state, &request, 7, Timestamp::default())
    };
    let partial = plan(RestoreKind::Replace, None, "db", "db").unwrap();
    assert_eq!(Vec::from_iter(&partial.volumes), ["db"]);
    assert_eq!(crate::unrestored_volumes(&world.state, &partial), ["wal"]);
    assert_eq!(partial.restore.unwrap().origin, None, "no name has changed");
    let renamed = plan(RestoreKind::Replace, None, "db", "old").unwrap();
    assert_eq!(renamed.restore.unwrap().saved_name("db"), "old");
    let copy = plan(RestoreKind::Copy, None, "old", "old").unwrap();
    assert_eq!(Vec::from_iter(copy.volumes), [types::volume::restored_name("old", 7)]);
    for (to, name, expected) in [(None, "old", "--rename-volume"), (Some(2), "db", "volume move")] {
        let error = plan(RestoreKind::Replace, to, name, name).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn source_that_is_lost_or_returns_decides_by_the_kind() {
    for (kind, source, expected) in [
        (RestoreKind::Replace, NodeState::Down, MovePhase::Canceled),
        (RestoreKind::Replace, NodeState::Unknown, MovePhase::Stopping),
        (RestoreKind::SwitchedOff, NodeState::Down, MovePhase::Switched),
        (RestoreKind::SwitchedOff, NodeState::Ready, MovePhase::Stopping),
        (RestoreKind::Failover, NodeState::Disconnected, MovePhase::Switched),
        (RestoreKind::Failover, NodeState::Ready, MovePhase::Canceled),
    ] {
        let mut world = World::with_backup();
        world.set_state(1, NodeState::Unknown);
        world.start_restore(kind);
        world.set_state(1, source);
        world.report(2, MoveStep::Verified);
        world.plan_at(NOW_SECS);
        assert_eq!(world.latest_move().phase, expected, "{kind:?} with a source that is {source}");
    }
}

#[test]
fn slot_with_a_backup_never_gets_an_empty_volume() {
    let mut world = World::with_backup();
    world.set_volumes(1, &["wal"]);
    world.replace_task();
    assert_eq!(world.successor_node(), None);
    let reason = &world.task(2).status.err;
    assert!(reason.contains("volume create") && reason.contains("service restore"), "{reason}");
}

#[test]
fn service_with_the_name_of_a_removed_one_continues_its_record() {
    let mut world = World::with_backup();
    world.has_restore_at(&mut BackupWatch::default(), 0);
    let old = Service::clone(world.state.service(ServiceId::from_number(1)).unwrap());
    world.remove_task(1);
    world.apply(vec![Action::Remove { id: store::ObjectId::Service(old.id), version: None }]);
    world.has_restore_at(&mut BackupWatch::default(), 0);
    let successor = Task { slot: 1, ..task(2, 2, &old.spec.task) };
    let subject = successor.backup_subject();
    let new = Service { id: successor.service_id, ..old };
    world.apply(vec![Action::Create(new.into()), Action::Create(successor.into())]);
    world.set_volumes(1, &[]);
    world.plan_at(NOW_SECS);
    assert_eq!(world.successor_node(), None);

    world.has_restore_at(&mut BackupWatch::default(), 0);
    let backups = world.state.backups().unwrap();
    assert_eq!(backups.records.len(), 2, "the swarm and the slot");
    assert!(backups.record(subject).unwrap().has_snapshot());
}

#[test]
fn failover_waits_for_the_lease_and_a_new_leader_begins_again() {
    let mut world = World::with_backup();
    let node = NodeId::from_number(1);
    assert!(may_renew(&world.state, node, lease()));
    assert!(!may_renew(&world.state, node, Lease { duration: 2 * LEASE, ..lease() }));
    world.set_state(1, NodeState::Down);
    assert!(!may_renew(&world.state, node, lease()));
    let mut watch = BackupWatch::default();
    assert!(!world.has_restore_at(&mut watch, 0) && !world.has_restore_at(&mut watch, 149));
    assert_eq!(
        world.state.backup_record(world.task(1).backup_subject()).unwrap().state().as_str(),
        "late"
    );
    watch.resync(&world.state);
    assert!(!world.has_restore_at(&mut watch, 150) && !world.has_restore_at(&mut watch, 299));

    // A node that returns between the plan and its commit may have got a renewal.
    let outdated = world.watch_plan(&mut watch, 300);
    world.set_state(1, NodeState::Down);
    let version = Version { index: world.state.version().index + 1 };
    let transaction = Transaction { now: Timestamp::from_secs(NOW_SECS), actions: outdated };
    assert!(world.state.clone().apply(version, &transaction).is_err());
    assert!(world.has_restore_at(&mut watch, 300));
    world.set_state(1, NodeState::Ready);
    assert!(!may_renew(&world.state, node, lease()));
}

#[test]
fn backup_that_was_late_before_the_loss_does_not_fail_over() {
    let mut world = World::with_backup();
    let mut watch = BackupWatch::default();
    assert!(!world.has_restore_at(&mut watch, 0) && !world.has_restore_at(&mut watch, 120));
    world.set_state(1, NodeState::Down);
    assert!(!world.has_restore_at(&mut watch, 121) && !world.has_restore_at(&mut watch, 9000));
}

#[test]
fn existing_backup_is_tested_within_a_month_by_another_permitted_node() {
    let mut world = World::with_backup();
    let mut watch = BackupWatch::default();
    let mut tester_at = |world: &mut World, secs| {
        world.has_restore_at(&mut watch, secs);
        world.state.backup_record(world.task(1).backup_subject()).unwrap().test.running_on
    };
    let month = types::backup::TEST_PERIOD.as_secs();
    assert_eq!(tester_at(&mut world, 0), None);
    assert_eq!(tester_at(&mut world, month), Some(NodeId::from_number(2)));
    world.edit_service(|service| {
        let task = std::sync::Arc::make_mut(&mut service.spec.task);
        task.placement.constraints = vec!["node.hostname==n1".into()];
    });
    assert_eq!(tester_at(&mut world, month), Some(NodeId::from_number(1)));
}

#[test]
fn slot_without_tasks_is_saved_where_its_volumes_are() {
    let mut world = World::with_backup();
    let subject = world.task(1).backup_subject();
    let node = |world: &World| stopped_source(&world.state, subject).map(|source| source.node);
    assert_eq!(node(&world), None);
    world.remove_task(1);
    assert_eq!(node(&world), Some(NodeId::from_number(1)));
    world.set_volumes(1, &["wal"]);
    assert_eq!(node(&world), None, "a snapshot must not lack a saved volume");
}

#[test]
fn rollback_keeps_the_schedule() {
    let world = World::with_backup();
    let service = world.state.service(ServiceId::from_number(1)).unwrap();
    let mut earlier = service.spec.clone();
    earlier.labels.remove(BACKUP);
    let changed = world.state.rolled_back(
        service,
        &earlier,
        &store::Exposure::default(),
        Timestamp::from_secs(NOW_SECS),
    );
    assert_eq!(changed.spec.backup(), service.spec.backup());
}

#[test]
fn task_without_a_lease_does_not_fail_over() {
    let mut world = World::with_backup();
    world.replace_task();
    assert_eq!(world.successor_node(), Some(NodeId::from_number(1)));
    world.set_state(1, NodeState::Down);
    let mut watch = BackupWatch::default();
    assert!(!world.has_restore_at(&mut watch, 0) && !world.has_restore_at(&mut watch, 1000));
}

#[test]
fn lease_only_ends_after_the_managers_have_forgotten_it() {
    let mut world = World::with_backup();
    world.edit_service(|service| drop(service.spec.labels.remove(BACKUP)));
    let node = NodeId::from_number(1);
    assert_eq!(leases(&world.state, node), [lease()]);
    world.has_restore_at(&mut BackupWatch::default(), 0);
    assert_eq!(leases(&world.state, node), [Lease { duration: Duration::ZERO, ..lease() }]);
}

#[test]
fn requests_have_the_effects_of_the_table() {
    type Edit = fn(&mut World);
    fn lose_disk(world: &mut World) {
        world.set_volumes(1, &[]);
        let names = ["db", "wal"].map(str::to_owned).to_vec();
        world.edit_node(1, |node| node.description.as_mut().unwrap().missing_volumes = names);
    }
    fn lose_node(world: &mut World) {
        let node = NodeId::from_number(1);
        let mut cluster = Cluster::clone(world.state.cluster().unwrap());
        cluster.lost_volumes = vec![LostVolume { name: "db".into(), node, hostname: "n1".into() }];
        let removal = Action::Remove { id: store::ObjectId::Node(node), version: None };
        world.apply(vec![removal, Action::Update(cluster.into())]);
    }
    let states: [(VolumeState, Edit); 6] = [
        (VolumeState::New, |world| world.set_volumes(1, &[])),
        (VolumeState::Present, |_| {}),
        (VolumeState::Moving, |world| world.start_move_to(2).unwrap()),
        (VolumeState::Restoring, |world| world.start_restore(RestoreKind::Replace)),
        (VolumeState::Missing, lose_disk),
        (VolumeState::Lost, lose_node),
    ];
    let new_id = 99;
    let now = Timestamp::from_secs(NOW_SECS);
    let effect = |result: Result<VolumeMove, String>| match result {
        Ok(moving) if moving.id == new_id => Effect::Begin,
        Ok(_) => Effect::Join,
        Err(_) => Effect::Refuse,
    };
    for (state, edit) in states {
        let mut world = World::with_backup();
        edit(&mut world);
        assert_eq!(Volumes::new(&world.state).state("db", NodeId::from_number(1)), state);
        let request = MoveRequest { volume: "db", from: None, to: None };
        let moved = plan_move(&world.state, request, new_id, now);
        assert_eq!(effect(moved), Event::Move.effect(state), "{state:?}");
        let subject = world.task(1).backup_subject();
        let restore = RestoreRequest {
            repeats_migrations: true,
            paths: &[],
            subject,
            snapshot: "",
            origin: None,
            to: None,
            kind: RestoreKind::Replace,
            replay: None,
        };
        let restored = plan_restore(&world.state, &restore, new_id, now);
        assert_eq!(effect(restored), Event::Restore.effect(state), "{state:?}");
    }
}

#[test]
fn restore_prefers_a_node_that_suits_the_whole_group() {
    for (constraint, target) in [("node.hostname!=n2", 3), ("node.hostname==n1", 2)] {
        let mut world = World::with_backup();
        world.add_sharer(|spec| spec.placement.constraints = vec![constraint.into()]);
        world.set_state(1, NodeState::Down);
        world.start_restore(RestoreKind::SwitchedOff);
        assert_eq!(world.latest_move().to, NodeId::from_number(target), "{constraint}");
    }
}

#[test]
fn service_never_creates_a_volume_of_which_another_has_a_backup() {
    let mut world = World::with_backup();
    let spec = world.add_sharer(|_| {});
    world.set_volumes(1, &[]);
    world.apply(vec![Action::Create(task(2, 2, &spec).into())]);
    world.plan_at(NOW_SECS);
    assert!(world.task(2).status.err.contains("has a backup but is on no node"));
}

#[test]
fn log_goes_to_another_node_that_works_and_only_its_holder_speaks_for_it() {
    use crate::logs::{select_receiver, store_report};
    use types::backup::{LogPosition, LogRecord, LogReport};
    let mut world = World::with_backup();
    let mut log = LogRecord::default();
    let select = |world: &World, log: &mut LogRecord, expected| {
        select_receiver(&world.state, log, world.task(1));
        assert_eq!(log.receiver, Some(NodeId::from_number(expected)));
    };
    let report = |history, is_unfit: bool| LogReport {
        position: LogPosition { history, piece: 0 },
        is_receiving: !is_unfit,
        is_unfit,
        ..LogReport::default()
    };
    select(&world, &mut log, 2);
    store_report(&mut log, NodeId::from_number(2), report(7, false));
    store_report(&mut log, NodeId::from_number(3), report(8, true));
    select(&world, &mut log, 2);
    store_report(&mut log, NodeId::from_number(2), report(7, true));
    select(&world, &mut log, 3);
    assert_eq!((log.holder, log.report.position.history), (Some(NodeId::from_number(2)), 7));
    world.set_state(3, NodeState::Down);
    select(&world, &mut log, 2);
    world.set_state(2, NodeState::Down);
    select(&world, &mut log, 1);
    world.set_state(3, NodeState::Ready);
    select(&world, &mut log, 3);
}
