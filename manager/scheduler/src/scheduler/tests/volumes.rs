//! Tasks run where their volumes are. Nodes, tasks and slots are numbered from 1. `task` takes the
//! numbers of a task and of its service, and the task has the slot with its own number. `failed`
//! takes the number of a task, its slot, its spec and the number of its node.
//!
//! Times are in seconds. Tasks are created at 1000 unless a test says otherwise, so an import at
//! 999 precedes their wait, and an import at 1001 happens during it.

use types::container_spec::{Mount, MountKind};
use types::node::NodeVolume;
use types::task::ContainerStatus;

use super::*;

type Edit = fn(&mut World);

fn with_volume(name: &str) -> Arc<TaskSpec> {
    spec_with(|spec| {
        let mount = Mount {
            kind: MountKind::Volume,
            source: name.to_owned(),
            target: "/data".into(),
            ..Mount::default()
        };
        spec.container.mounts = vec![mount];
    })
}

/// A failed task of service 1 in a slot, whose container has run on a node.
fn failed(number: u128, slot: u64, spec: &Arc<TaskSpec>, node_number: u128) -> Task {
    let mut task = placed(number, 1, spec, node_number, TaskState::Failed);
    task.status.container_status = Some(ContainerStatus::default());
    task.desired_state = TaskState::Shutdown;
    Task { slot, ..task }
}

impl World {
    /// Makes a node report volumes whose data only it reaches.
    fn report_volumes(&mut self, node_number: u128, names: &[&str]) {
        let volume = |name: &&str| NodeVolume { name: (*name).to_owned(), ..NodeVolume::default() };
        self.set_volumes(node_number, names.iter().map(volume).collect());
    }

    /// Makes a node report one volume whose data other nodes reach, too.
    fn report_shared_volume(&mut self, node_number: u128, name: &str) {
        let volume = NodeVolume { name: name.into(), is_shared: true, ..NodeVolume::default() };
        self.set_volumes(node_number, vec![volume]);
    }

    /// Makes a node report an import of the volume `db`.
    fn report_import(&mut self, node_number: u128, secs: u64) {
        let imported_at = Timestamp::from_secs(secs);
        let volume = NodeVolume { name: "db".into(), imported_at, ..NodeVolume::default() };
        self.set_volumes(node_number, vec![volume]);
    }

    fn set_volumes(&mut self, node_number: u128, volumes: Vec<NodeVolume>) {
        self.edit_node(node_number, |node| node.description.as_mut().unwrap().volumes = volumes);
    }

    /// A backup that was restored at 2000. In it, task 2 of slot 1 ran on node 2, which now reports
    /// no volume. Task 1 is the next task of that slot.
    fn restored(volume: &str) -> Self {
        let mut world = Self::with_nodes(4);
        let spec = with_volume(volume);
        world.create(vec![failed(2, 1, &spec, 2)]);
        world.now = Timestamp::from_secs(2000);
        let mut cluster = types::testing::cluster();
        cluster.access.recovered_at = world.now;
        world.apply(vec![Action::Create(cluster.into())]);
        world.create(vec![task(1, 1, &spec)]);
        world
    }

    /// Plans, and returns the number of the task's node.
    fn plan_node_of(&mut self, task_number: u128) -> Option<u128> {
        self.step();
        let node_id = self.task(task_number).node_id?;
        // No test has more nodes.
        (1..=4).find(|node_number| NodeId::from_number(*node_number) == node_id)
    }

    /// A service whose slot 1 ran on node 2. That node registers again without any volume, and
    /// reports the volumes in `removed` as removed on purpose.
    fn without_disk(removed: &[&str]) -> Self {
        let mut world = Self::with_nodes(3);
        let mut service = types::testing::service(1);
        service.spec.task = with_volume("db");
        world.create(vec![failed(2, 1, &service.spec.task, 2)]);
        world.apply(vec![Action::Create(service.into())]);
        world.report_volumes(2, &["db", "unused"]);
        let stored_state = world.state.clone();
        world.edit_node(2, |node| {
            let mut description = node.description.clone().unwrap();
            description.volumes.clear();
            description.removed_volumes = removed.iter().map(|name| (*name).to_owned()).collect();
            let occasion = ::volumes::Occasion::Registration;
            ::volumes::note_description(&stored_state, node, &mut description, occasion);
            node.description = Some(description);
        });
        world
    }
}

#[test]
fn new_service_finds_existing_volume() {
    let mut world = World::with_nodes(3);
    world.report_volumes(2, &["db"]);
    world.create(vec![task(1, 1, &with_volume("db"))]);
    assert_eq!(world.plan_node_of(1), Some(2));
}

#[test]
fn task_waits_for_the_node_with_its_volume() {
    let mut world = World::with_nodes(3);
    world.report_volumes(2, &["db"]);
    world.edit_node(2, |node| node.status.state = NodeState::Down);
    world.create(vec![task(1, 1, &with_volume("db"))]);
    assert_eq!(world.plan_node_of(1), None);
    assert_eq!(world.reason_of(1), "waiting for volume db on node n2, which is down");
    world.edit_node(2, |node| {
        node.status.state = NodeState::Ready;
        node.spec.availability = Availability::Drain;
    });
    assert_eq!(world.plan_node_of(1), None);
    let waiting = "waiting for volume db on node n2, whose availability is drain; to start it, run \
        `swarmctl node update --availability active n2` or `swarmctl volume move db --to NODE`";
    assert_eq!(world.reason_of(1), waiting);
    world.edit_node(2, |node| node.spec.availability = Availability::Active);
    assert_eq!(world.plan_node_of(1), Some(2));
}

#[test]
fn replacement_waits_for_an_unreported_volume_until_its_node_is_removed() {
    let spec = with_volume("db");
    let mut world = World::with_nodes(3);
    world.edit_node(3, |node| node.status.state = NodeState::Down);
    let next = Task { slot: 1, ..task(2, 1, &spec) };
    world.create(vec![failed(1, 1, &spec, 3), next]);
    assert_eq!(world.plan_node_of(2), None);
    let id = store::ObjectId::Node(NodeId::from_number(3));
    world.apply(vec![Action::Remove { id, version: None }]);
    assert!(world.plan_node_of(2).is_some(), "no volume of the removed node is awaited");
}

#[test]
fn replicas_have_their_own_volumes() {
    let spec = with_volume("cache");
    let mut world = World::with_nodes(3);
    world.create((1..=3).map(|number| task(number, 1, &spec)).collect());
    let nodes: BTreeSet<_> = (1..=3).map(|number| world.plan_node_of(number)).collect();
    assert_eq!(nodes.len(), 3, "each on its own node: {nodes:?}");

    // Each slot returns to its own data, even if other nodes have a volume with the same name.
    let mut world = World::with_nodes(4);
    (1..=3).for_each(|node| world.report_volumes(node, &["cache"]));
    let next = |number, slot| Task { slot, ..task(number, 1, &spec) };
    world.create(vec![
        failed(1, 1, &spec, 3),
        failed(2, 2, &spec, 1),
        next(11, 1),
        next(12, 2),
        next(13, 3),
        next(14, 4),
    ]);
    let nodes = [11, 12, 13, 14].map(|number| world.plan_node_of(number));
    assert_eq!(nodes, [Some(3), Some(1), Some(2), Some(4)]);
}

#[test]
fn templated_names_give_each_slot_its_volume() {
    let spec = with_volume("db-{{.Task.Slot}}");
    let mut world = World::with_nodes(2);
    world.report_volumes(1, &["db-2"]);
    world.report_volumes(2, &["db-1"]);
    world.create(vec![task(1, 1, &spec), task(2, 1, &spec)]);
    assert_eq!([world.plan_node_of(1), world.plan_node_of(2)], [Some(2), Some(1)]);
}

#[test]
fn shared_volumes_do_not_restrict_placement() {
    // The mount has the options of an NFS share, so each node can create the volume.
    let mut world = World::with_nodes(2);
    world.report_shared_volume(1, "media");
    world.edit_node(1, |node| node.status.state = NodeState::Down);
    let mut on_nfs = with_volume("media");
    let driver = &mut Arc::make_mut(&mut on_nfs).container.mounts[0].volume.driver_config;
    driver.options.insert("type".to_owned(), "nfs".to_owned());
    world.create(vec![task(1, 1, &on_nfs)]);
    assert_eq!(world.plan_node_of(1), Some(2));
    // The mount has no options, so only nodes that already have the shared volume reach its data.
    let mut world = World::with_nodes(3);
    world.report_shared_volume(2, "media");
    world.report_shared_volume(3, "media");
    world.edit_node(2, |node| node.status.state = NodeState::Down);
    world.create(vec![task(1, 1, &with_volume("media"))]);
    assert_eq!(world.plan_node_of(1), Some(3));
}

#[test]
fn waiting_task_starts_where_its_volume_is_imported() {
    for (case, holder_state, imported_at, expected) in [
        ("after the loss", NodeState::Down, 1001, Some(3)),
        ("before the loss", NodeState::Down, 999, None),
        ("its node may still run it", NodeState::Unknown, 1001, None),
        ("its node is there", NodeState::Ready, 1001, Some(2)),
    ] {
        let mut world = World::with_nodes(3);
        let spec = with_volume("db");
        world.report_volumes(2, &["db"]);
        world.report_import(3, imported_at);
        world.edit_node(2, |node| node.status.state = holder_state);
        world.create(vec![failed(2, 1, &spec, 2), task(1, 1, &spec)]);
        assert_eq!(world.plan_node_of(1), expected, "{case}");
    }
}

#[test]
fn task_follows_a_move_that_the_restored_backup_lacks() {
    let mut world = World::restored("db");
    world.report_volumes(3, &["db"]);
    assert_eq!(world.plan_node_of(1), None, "the copy may be that of another replica");
    world.report_volumes(2, &[&types::volume::old_copy_name("db", 7)]);
    world.edit_node(4, |node| node.status.state = NodeState::Unknown);
    assert_eq!(world.plan_node_of(1), None, "node 4 may have a copy, too");
    world.edit_node(4, |node| node.status.state = NodeState::Down);
    assert_eq!(world.plan_node_of(1), Some(3));
}

#[test]
fn restored_task_waits_for_an_import_unless_one_copy_is_left() {
    // Only a single copy that was not imported counts. An import before the restore has old data.
    let table: [(Edit, &str); 3] = [
        (|_| {}, "(no other node reports it)"),
        (|world| world.report_import(3, 1500), "(it is on n3)"),
        (|world| (3..=4).for_each(|node| world.report_volumes(node, &["db"])), "(it is on n3, n4)"),
    ];
    for (edit, expected) in table {
        let mut world = World::restored("db");
        world.report_volumes(2, &[&types::volume::old_copy_name("db", 7)]);
        edit(&mut world);
        assert_eq!(world.plan_node_of(1), None, "{expected}");
        let reason = world.reason_of(1);
        assert!(reason.contains(expected) && reason.contains("--replace db FILE"), "{reason}");
        world.report_import(4, 2001);
        assert_eq!(world.plan_node_of(1), Some(4), "{expected}");
    }
}

#[test]
fn restored_task_returns_unless_its_volume_has_left() {
    let mut world = World::restored("db");
    (2..=3).for_each(|node| world.report_volumes(node, &["db"]));
    assert_eq!(world.plan_node_of(1), Some(2));
    // A volume with the ID of its task is new for each task, so no node has to report it.
    assert_eq!(World::restored("tmp-{{.Task.ID}}").plan_node_of(1), Some(2));
}

#[test]
fn new_service_does_not_guess_between_a_volume_and_its_import() {
    // The user removes the import on node 1, or repeats it. Then the task gets this node.
    let ways_out: [(Edit, u128); 2] =
        [(|world| world.report_volumes(1, &[]), 3), (|world| world.report_import(1, 1001), 1)];
    for (decide, expected) in ways_out {
        let mut world = World::with_nodes(3);
        world.report_import(1, 999);
        world.report_volumes(3, &["db"]);
        world.create(vec![task(1, 1, &with_volume("db"))]);
        assert_eq!(world.plan_node_of(1), None);
        let reason = world.reason_of(1);
        assert!(reason.contains("different copies on n1, n3"), "{reason}");
        decide(&mut world);
        assert_eq!(world.plan_node_of(1), Some(expected));
    }
}

#[test]
fn new_service_takes_an_import_that_followed_the_loss_of_a_node() {
    for (imported_at, expected) in [(999, None), (1001, Some(1))] {
        let mut world = World::with_nodes(3);
        world.report_volumes(3, &["db"]);
        world.edit_node(3, |node| node.status.state = NodeState::Down);
        world.report_import(1, imported_at);
        world.now = Timestamp::from_secs(2000);
        world.create(vec![task(1, 1, &with_volume("db"))]);
        assert_eq!(world.plan_node_of(1), expected, "{imported_at}");
    }
}

#[test]
fn new_replicas_take_one_import_each() {
    let mut world = World::with_nodes(3);
    let spec = with_volume("db");
    (2..=3).for_each(|node| world.report_import(node, 999));
    world.create(vec![task(1, 1, &spec), task(2, 1, &spec)]);
    let nodes = BTreeSet::from([world.plan_node_of(1), world.plan_node_of(2)]);
    assert_eq!(nodes, BTreeSet::from([Some(2), Some(3)]));
}

#[test]
fn task_never_starts_on_a_node_that_has_lost_its_volume() {
    let spec = with_volume("db");
    let successor = task(1, 1, &spec);
    let of_other_service = task(1, 2, &spec);
    let global_slot = 0;
    let of_global_service =
        Task { node_id: Some(NodeId::from_number(2)), slot: global_slot, ..task(1, 2, &spec) };
    for waiting in [successor, of_other_service, of_global_service] {
        let mut world = World::without_disk(&[]);
        world.create(vec![waiting]);
        world.step();
        let (state, reason) = world.state_and_reason(1);
        assert!(state < TaskState::Assigned && reason.contains("node abandon"), "{state} {reason}");
    }
}

#[test]
fn lost_volume_is_replaced_by_an_import_or_given_up_by_its_removal() {
    let mut world = World::without_disk(&[]);
    world.create(vec![task(1, 1, &with_volume("db"))]);
    world.report_import(3, 5000);
    assert_eq!(world.plan_node_of(1), Some(3));

    let mut world = World::without_disk(&["db"]);
    world.create(vec![task(1, 1, &with_volume("db"))]);
    assert_eq!(world.plan_node_of(1), Some(2));
}

#[test]
fn only_the_old_volume_or_an_import_ends_the_wait() {
    use ::volumes::Occasion::{Change, Registration};

    // Whether the node lists `db` when it registers or in a later change, the time of its import
    // (if any), and whether it is still missing afterwards.
    for (occasions, imported_at, is_missing) in [
        (&[Registration][..], None, false),
        (&[Change], Some(5000), false),
        (&[Change], None, true),
        (&[Change, Registration], None, true),
    ] {
        let mut world = World::without_disk(&[]);
        let mut node = Node::clone(world.state.node(NodeId::from_number(2)).unwrap());
        for occasion in occasions {
            let mut description = node.description.clone().unwrap();
            description.volumes = vec![NodeVolume {
                name: "db".into(),
                is_shared: false,
                imported_at: imported_at.map(Timestamp::from_secs).unwrap_or_default(),
                ..NodeVolume::default()
            }];
            ::volumes::note_description(&world.state, &node, &mut description, *occasion);
            node.description = Some(description);
            world.edit_node(2, |stored| stored.description.clone_from(&node.description));
        }
        // `unused` stays missing, because a service that mounts it later must not start empty.
        let expected = if is_missing { &["db", "unused"][..] } else { &["unused"] };
        assert_eq!(node.missing_volumes(), expected, "{occasions:?}");
    }
}
