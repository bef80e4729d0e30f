//! Moves and restores of a stack with Compose's rules. Its services and their tasks have the numbers
//! from 2, and run on node 1.

use types::backup::{BackupRecord, BackupResult, Backups, RestoreKind};
use types::dependency::{Dependency, DependencyCondition};
use types::stack::{ComposeOptions, STACK_LABEL};

use super::*;

/// Each service is a list of sources. Those that end in `conf` are read-only.
pub(super) fn application(services: &[&str]) -> World {
    let mut world = World::new();
    world.remove_task(1);
    let id = store::ObjectId::Service(ServiceId::from_number(1));
    world.apply(vec![Action::Remove { id, version: None }]);
    for (number, sources) in (2..).zip(services) {
        let mut service = types::testing::service_on(number, &[], &[]);
        service.spec.labels.insert(STACK_LABEL.to_owned(), "s".to_owned());
        let spec = Arc::make_mut(&mut service.spec.task);
        spec.compose = Some(ComposeOptions::default());
        spec.container.mounts.extend(sources.split_whitespace().map(|source| Mount {
            kind: if source.starts_with('/') { MountKind::Bind } else { MountKind::Volume },
            source: source.to_owned(),
            read_only: source.ends_with("conf"),
            ..Mount::default()
        }));
        let mut running = placed(number, number, &service.spec.task, 1, TaskState::Running);
        running.status.container_status = Some(ContainerStatus::default());
        world.apply(vec![Action::Create(service.into()), Action::Create(running.into())]);
    }
    let sources = services.iter().flat_map(|sources| sources.split_whitespace());
    let names: std::collections::BTreeSet<_> =
        sources.filter(|name| !name.starts_with('/')).collect();
    world.set_volumes(1, &Vec::from_iter(names));
    world
}

fn names(moving: &VolumeMove) -> String {
    Vec::from_iter(moving.volumes.clone()).join(" ")
}

#[test]
fn group_of_a_socket_moves_as_a_whole() {
    let mut world = application(&["db", "/run/docker.sock certs", ""]);
    world.start_move_to(2).unwrap();
    assert_eq!(names(world.latest_move()), "certs db");
    world.report(2, MoveStep::CaughtUp);
    assert!((2..=4).all(|number| volumes::is_evicted(&world.state, world.task(number))));
}

#[test]
fn volume_joins_the_data_of_its_stack_but_avoids_the_members_of_its_set() {
    // Two services are too few for a set.
    for (services, expected) in [(&["a", "b"][..], 2), (&["a", "b", "c"][..], 3)] {
        let mut world = application(services);
        let mut moved = Task::clone(world.task(3));
        moved.node_id = Some(NodeId::from_number(2));
        world.remove_task(3);
        world.apply(vec![Action::Create(moved.into())]);
        world.set_volumes(1, &["a", "c"]);
        world.set_volumes(2, &["b"]);
        let expected = NodeId::from_number(expected);

        let request = MoveRequest { volume: "a", from: None, to: None };
        let planned = plan_move(&world.state, request, 1, Timestamp::from_secs(NOW_SECS));
        assert_eq!(planned.unwrap().to, expected, "a move in {services:?}");

        let service = world.state.service(ServiceId::from_number(2)).unwrap();
        let restored = start::Bundle::of_restore(&[service], &["a".to_owned()].into());
        let target = start::best_target(&world.state, &restored, None);
        assert_eq!(target, Ok(expected), "a restore in {services:?}");
    }
}

#[test]
fn group_with_a_writable_bind_mount_does_not_move() {
    let error = application(&["db", "db /srv/photos"]).start_move_to(2).unwrap_err();
    assert!(error.contains("bind mount /srv/photos"), "{error}");
}

#[test]
fn paths_and_other_tasks_of_a_stack_only_follow_at_the_switch() {
    let mut world = application(&["db /srv/photos", "uploads", ""]);
    let [source, target] = [1, 2].map(NodeId::from_number);
    let record = types::Stack {
        id: types::StackId::from_number(1),
        meta: types::Meta::default(),
        name: "s".into(),
        previous: None,
        leaving: vec![],
        deployment: None,
        is_firewalled: false,
        environment: types::stack::Environment::default(),
        sources: [("/srv/photos".to_owned(), Some(source))].into(),
        builds: vec![],
        notes: types::stack::FileNotes::default(),
        home: types::stack::home::Home::default(),
    };
    world.apply(vec![Action::Create(record.into())]);
    let state = &world.state;
    let stack =
        StackMove::new(state, state.stack_by_name("s").unwrap(), state.node(target).unwrap());
    let (moving, record) = stack.plan(source, 7, Timestamp::from_secs(NOW_SECS)).unwrap();
    assert_eq!(names(&moving), "db uploads");
    let cluster =
        Cluster { volume_moves: vec![moving], ..Cluster::clone(state.cluster().unwrap()) };
    world.apply(vec![Action::Update(record.into()), Action::Update(cluster.into())]);
    let followers = |world: &World| {
        let writer = world.state.service(ServiceId::from_number(2)).unwrap();
        let is_stopped = volumes::is_evicted(&world.state, world.task(4));
        (Volumes::new(&world.state).node_of_paths(writer), is_stopped)
    };
    world.report(2, MoveStep::CaughtUp);
    assert_eq!(world.latest_move().phase, MovePhase::Stopping);
    assert_eq!(followers(&world), (Some(source), false));

    for task in [2, 3].map(TaskId::from_number) {
        let running = world.state.task(task).unwrap().status.clone();
        let status = TaskStatus { state: TaskState::Shutdown, ..running };
        world.apply(vec![Action::TaskStatus { task, status }]);
    }
    world.report(2, MoveStep::Verified);
    assert_eq!(followers(&world), (Some(target), true));
}

#[test]
fn move_follows_the_other_data_of_its_stack() {
    let mut world = application(&["db", "photos"]);
    world.set_volumes(1, &["db"]);
    world.set_volumes(3, &["photos"]);
    let request = MoveRequest { volume: "db", from: None, to: None };
    let planned = plan_move(&world.state, request, 1, Timestamp::default()).unwrap();
    assert_eq!(planned.to, NodeId::from_number(3));
}

#[test]
fn restores_bring_a_group_to_one_node_and_each_volume_once() {
    let mut world = application(&["db s.files", "uploads s.files", "s.dir.conf"]);
    let record = |number, own: &str| BackupRecord {
        subject: world.task(number).backup_subject(),
        result: BackupResult {
            volumes: [own, "s.files", "s.dir.conf"].map(str::to_owned).into(),
            ..BackupResult::default()
        },
        ..BackupRecord::default()
    };
    let records = vec![record(2, "db"), record(3, "uploads")];
    let mut cluster = Cluster::clone(world.state.cluster().unwrap());
    cluster.backups = Some(Backups { records, ..Backups::default() });
    world.apply(vec![Action::Update(cluster.into())]);
    world.edit_node(1, |node| node.status.state = NodeState::Down);
    let restore = |world: &World, number, to: Option<u128>| {
        let request = RestoreRequest {
            repeats_migrations: true,
            paths: &[],
            subject: world.task(number).backup_subject(),
            snapshot: "",
            origin: None,
            to: to.map(NodeId::from_number),
            kind: RestoreKind::SwitchedOff,
            replay: None,
        };
        plan_restore(&world.state, &request, 7, Timestamp::default())
    };
    assert_eq!(names(&restore(&world, 2, Some(3)).unwrap()), "db s.dir.conf s.files");

    world.set_volumes(3, &["db", "s.dir.conf", "s.files"]);
    let second = restore(&world, 3, None).unwrap();
    assert_eq!((&*names(&second), second.to), ("uploads", NodeId::from_number(3)));
    let error = restore(&world, 3, Some(2)).unwrap_err();
    assert!(error.contains("of its group are on node n3"), "{error}");
}

#[test]
fn restore_is_only_advised_if_the_stack_has_a_snapshot() {
    for (snapshot, command) in [("", "node rm n1"), ("1a2b", "service restore --lost")] {
        let mut world = application(&["db", "cache"]);
        let record = BackupRecord {
            subject: world.task(2).backup_subject(),
            result: BackupResult { snapshot: snapshot.to_owned(), ..BackupResult::default() },
            ..BackupRecord::default()
        };
        let mut cluster = Cluster::clone(world.state.cluster().unwrap());
        cluster.backups = Some(Backups { records: vec![record], ..Backups::default() });
        let old = world.task(3).clone();
        let successor = Task { slot: old.slot, ..task(4, 3, &old.spec) };
        world.edit_node(1, |node| node.status.state = NodeState::Down);
        world.apply(vec![
            Action::Update(cluster.into()),
            Action::TaskDesired { task: old.id, desired: TaskState::Shutdown },
            Action::Create(successor.into()),
        ]);
        world.plan_at(NOW_SECS);
        let status = &world.task(4).status;
        assert!(status.err.contains(&format!("is lost, run `swarmctl {command}`")), "{status:?}");
    }
}

#[test]
fn backups_include_the_unnamed_volumes_of_migrations() {
    let mut world = application(&["db", "named s.own.migrate.a.{{.Task.Slot}}", "s.own.web.a.1"]);
    let service = |number| world.state.service(ServiceId::from_number(number)).unwrap();
    let mut dependent = types::Service::clone(service(2));
    dependent.spec.depends_on.push(Dependency {
        service: service(3).spec.name.clone(),
        condition: DependencyCondition::Completed,
        ..Dependency::default()
    });
    world.apply(vec![Action::Update(dependent.clone().into())]);
    let settings = volumes::Volumes::new(&world.state).settings_of_stack(&dependent);
    let sources: Vec<_> = settings.into_iter().map(|mount| mount.source).collect();
    assert_eq!(sources, ["s.own.migrate.a.1"]);
}
