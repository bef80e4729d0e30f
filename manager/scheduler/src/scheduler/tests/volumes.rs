//! Tasks run where their volumes are. Nodes, tasks and slots are numbered from 1. `task` takes the
//! numbers of a task and of its service, and the task has the slot with its own number.
//!
//! Times are in seconds. Tasks are created at 1000 unless a test says otherwise, so an import at
//! 999 precedes their wait, and an import at 1001 happens during it.

use types::container_spec::{Mount, MountKind};
use types::node::NodeVolume;
use types::task::ContainerStatus;

use super::*;

fn with_volume(name: &str) -> Arc<TaskSpec> {
    spec(|spec| {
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
fn ended(number: u128, slot: u64, spec: &Arc<TaskSpec>, node_number: u128) -> Task {
    let mut task = placed(number, 1, spec, node_number, TaskState::Failed);
    task.status.container_status = Some(ContainerStatus::default());
    task.desired_state = TaskState::Shutdown;
    Task { slot, ..task }
}

impl Bench {
    /// Makes a node report volumes whose data only it reaches.
    fn report_volumes(&mut self, node: u128, names: &[&str]) {
        let volume = |name: &&str| NodeVolume { name: (*name).to_owned(), ..NodeVolume::default() };
        let volumes = names.iter().map(volume).collect();
        self.edit_node(node, |node| {
            node.description.as_mut().unwrap().volumes = volumes;
        });
    }

    /// Makes a node report one volume whose data other nodes reach, too.
    fn report_shared_volume(&mut self, node: u128, name: &str) {
        self.report_volumes(node, &[name]);
        self.edit_node(node, |node| node.description.as_mut().unwrap().volumes[0].is_shared = true);
    }

    /// Makes a node report an import of the volume `db`.
    fn report_import(&mut self, node: u128, secs: u64) {
        self.report_volumes(node, &["db"]);
        self.edit_node(node, |node| {
            let volumes = &mut node.description.as_mut().unwrap().volumes;
            volumes[0].imported_at = Timestamp::from_secs(secs);
        });
    }

    /// A restored backup in which slot 1 ran on node 2, which reports no volume. Task 1 is its
    /// successor.
    fn restored(volume: &str) -> Self {
        let mut bench = Self::with_nodes(4);
        let spec = with_volume(volume);
        bench.create(vec![ended(2, 1, &spec, 2)]);
        bench.now = Timestamp::from_secs(2000);
        let mut cluster = types::testing::cluster();
        cluster.access.recovered_at = bench.now;
        bench.apply(vec![Action::Create(cluster.into())]);
        bench.create(vec![task(1, 1, &spec)]);
        bench
    }

    /// Plans, and returns the number of the task's node.
    fn plan_node_of(&mut self, number: u128) -> Option<u128> {
        self.step();
        let node = self.state.task(TaskId::from_number(number)).unwrap().node_id;
        (1..10).find(|number| node == Some(NodeId::from_number(*number)))
    }
}

#[test]
fn new_service_finds_existing_volume() {
    let mut bench = Bench::with_nodes(3);
    bench.report_volumes(2, &["db"]);
    bench.create(vec![task(1, 1, &with_volume("db"))]);
    assert_eq!(bench.plan_node_of(1), Some(2));
}

#[test]
fn task_waits_for_the_node_with_its_volume() {
    let mut bench = Bench::with_nodes(3);
    bench.report_volumes(2, &["db"]);
    bench.edit_node(2, |node| node.status.state = NodeState::Down);
    bench.create(vec![task(1, 1, &with_volume("db"))]);
    assert_eq!(bench.plan_node_of(1), None);
    let waiting = "waiting for volume db on node n2, which is down";
    assert_eq!(bench.reason_of(1), waiting);
    bench.edit_node(2, |node| {
        node.status.state = NodeState::Ready;
        node.spec.availability = Availability::Drain;
    });
    assert_eq!(bench.plan_node_of(1), None);
    let waiting = "waiting for volume db on node n2, whose availability is drain";
    assert_eq!(bench.reason_of(1), waiting);
    bench.edit_node(2, |node| node.spec.availability = Availability::Active);
    assert_eq!(bench.plan_node_of(1), Some(2));
}

#[test]
fn replacement_returns_before_the_volume_is_reported() {
    let spec = with_volume("db");
    let mut bench = Bench::with_nodes(3);
    bench.edit_node(3, |node| node.status.state = NodeState::Down);
    let next = Task { slot: 1, ..task(2, 1, &spec) };
    bench.create(vec![ended(1, 1, &spec, 3), next]);
    assert_eq!(bench.plan_node_of(2), None);
    bench.apply(vec![Action::Remove {
        id: store::ObjectId::Node(NodeId::from_number(3)),
        version: None,
    }]);
    assert!(bench.plan_node_of(2).is_some(), "no volume of the removed node is awaited");
}

#[test]
fn replicas_have_their_own_volumes() {
    let spec = with_volume("cache");
    let mut bench = Bench::with_nodes(3);
    bench.create((1..=3).map(|number| task(number, 1, &spec)).collect());
    let nodes: BTreeSet<_> = (1..=3).map(|number| bench.plan_node_of(number)).collect();
    assert_eq!(nodes.len(), 3, "each on its own node: {nodes:?}");

    // Each slot returns to its own data, even if other nodes have a volume with the same name.
    let mut bench = Bench::with_nodes(4);
    (1..=3).for_each(|node| bench.report_volumes(node, &["cache"]));
    let next = |number, slot| Task { slot, ..task(number, 1, &spec) };
    bench.create(vec![
        ended(1, 1, &spec, 3),
        ended(2, 2, &spec, 1),
        next(11, 1),
        next(12, 2),
        next(13, 3),
        next(14, 4),
    ]);
    let nodes = [11, 12, 13, 14].map(|number| bench.plan_node_of(number));
    assert_eq!(nodes, [Some(3), Some(1), Some(2), Some(4)]);
}

#[test]
fn slots_can_have_volumes_of_their_own() {
    let spec = with_volume("db-{{.Task.Slot}}");
    let mut bench = Bench::with_nodes(2);
    bench.report_volumes(1, &["db-2"]);
    bench.report_volumes(2, &["db-1"]);
    bench.create(vec![task(1, 1, &spec), task(2, 1, &spec)]);
    assert_eq!([bench.plan_node_of(1), bench.plan_node_of(2)], [Some(2), Some(1)]);
}

#[test]
fn shared_volumes_do_not_restrict_placement() {
    // The mount has the options of an NFS share, so each node can create the volume.
    let mut bench = Bench::with_nodes(2);
    bench.report_shared_volume(1, "media");
    bench.edit_node(1, |node| node.status.state = NodeState::Down);
    let mut on_nfs = with_volume("media");
    let driver = &mut Arc::make_mut(&mut on_nfs).container.mounts[0].volume.driver_config;
    driver.options.insert("type".to_owned(), "nfs".to_owned());
    bench.create(vec![task(1, 1, &on_nfs)]);
    assert_eq!(bench.plan_node_of(1), Some(2));
    // The mount has no options, so only nodes that already have the shared volume reach its data.
    let mut bench = Bench::with_nodes(3);
    bench.report_shared_volume(2, "media");
    bench.report_shared_volume(3, "media");
    bench.edit_node(2, |node| node.status.state = NodeState::Down);
    bench.create(vec![task(1, 1, &with_volume("media"))]);
    assert_eq!(bench.plan_node_of(1), Some(3));
}

#[test]
fn waiting_task_starts_where_its_volume_is_imported() {
    for (case, holder_state, imported_at, expected) in [
        ("after the loss", NodeState::Down, 1001, Some(3)),
        ("before the loss", NodeState::Down, 999, None),
        ("its node may still run it", NodeState::Unknown, 1001, None),
        ("its node is there", NodeState::Ready, 1001, Some(2)),
    ] {
        let mut bench = Bench::with_nodes(3);
        let spec = with_volume("db");
        bench.report_volumes(2, &["db"]);
        bench.report_import(3, imported_at);
        bench.edit_node(2, |node| node.status.state = holder_state);
        bench.create(vec![ended(2, 1, &spec, 2), task(1, 1, &spec)]);
        assert_eq!(bench.plan_node_of(1), expected, "{case}");
    }
}

#[test]
fn task_follows_a_move_that_the_restored_backup_lacks() {
    let mut bench = Bench::restored("db");
    bench.report_volumes(3, &["db"]);
    bench.edit_node(4, |node| node.status.state = NodeState::Unknown);
    assert_eq!(bench.plan_node_of(1), None, "node 4 may have a copy, too");
    bench.edit_node(4, |node| node.status.state = NodeState::Down);
    assert_eq!(bench.plan_node_of(1), Some(3));
}

#[test]
fn restored_task_waits_for_an_import_unless_one_copy_is_left() {
    type Edit = fn(&mut Bench);
    let table: [(Edit, &str); 3] = [
        (|_| {}, "(no other node reports it)"),
        (|bench| bench.report_import(3, 1500), "(it is on n3)"),
        (|bench| (3..=4).for_each(|node| bench.report_volumes(node, &["db"])), "(it is on n3, n4)"),
    ];
    for (edit, expected) in table {
        let mut bench = Bench::restored("db");
        edit(&mut bench);
        assert_eq!(bench.plan_node_of(1), None, "{expected}");
        let reason = bench.reason_of(1);
        assert!(reason.contains(expected) && reason.contains("--replace db FILE"), "{reason}");
        bench.report_import(4, 2001);
        assert_eq!(bench.plan_node_of(1), Some(4), "{expected}");
    }
}

#[test]
fn restored_task_returns_unless_its_volume_has_left() {
    let mut bench = Bench::restored("db");
    (2..=3).for_each(|node| bench.report_volumes(node, &["db"]));
    assert_eq!(bench.plan_node_of(1), Some(2));
    // A volume with the ID of its task is new for each task, so no node has to report it.
    assert_eq!(Bench::restored("tmp-{{.Task.ID}}").plan_node_of(1), Some(2));
}

#[test]
fn new_service_does_not_guess_between_a_volume_and_its_import() {
    type Edit = fn(&mut Bench);
    // The user removes the import on node 1, or repeats it. Then the task gets this node.
    let ways_out: [(Edit, u128); 2] =
        [(|bench| bench.report_volumes(1, &[]), 3), (|bench| bench.report_import(1, 1001), 1)];
    for (decide, expected) in ways_out {
        let mut bench = Bench::with_nodes(3);
        bench.report_import(1, 999);
        bench.report_volumes(3, &["db"]);
        bench.create(vec![task(1, 1, &with_volume("db"))]);
        assert_eq!(bench.plan_node_of(1), None);
        let reason = bench.reason_of(1);
        assert!(reason.contains("different copies on n1, n3"), "{reason}");
        decide(&mut bench);
        assert_eq!(bench.plan_node_of(1), Some(expected));
    }
}

#[test]
fn new_service_takes_an_import_that_followed_the_loss_of_a_node() {
    for (imported_at, expected) in [(999, None), (1001, Some(1))] {
        let mut bench = Bench::with_nodes(3);
        bench.report_volumes(3, &["db"]);
        bench.edit_node(3, |node| node.status.state = NodeState::Down);
        bench.report_import(1, imported_at);
        bench.now = Timestamp::from_secs(2000);
        bench.create(vec![task(1, 1, &with_volume("db"))]);
        assert_eq!(bench.plan_node_of(1), expected, "{imported_at}");
    }
}

#[test]
fn new_replicas_take_one_import_each() {
    let mut bench = Bench::with_nodes(3);
    let spec = with_volume("db");
    (2..=3).for_each(|node| bench.report_import(node, 999));
    bench.create(vec![task(1, 1, &spec), task(2, 1, &spec)]);
    let nodes = BTreeSet::from([bench.plan_node_of(1), bench.plan_node_of(2)]);
    assert_eq!(nodes, BTreeSet::from([Some(2), Some(3)]));
}

impl Bench {
    /// A service whose slot 1 ran on node 2. That node registers again without any volume, and
    /// reports the volumes in `removed` as removed on purpose.
    fn without_disk(removed: &[&str]) -> Self {
        let mut bench = Self::with_nodes(3);
        let mut service = types::testing::service(1);
        service.spec.task = with_volume("db");
        bench.create(vec![ended(2, 1, &service.spec.task, 2)]);
        bench.apply(vec![Action::Create(service.into())]);
        bench.report_volumes(2, &["db", "unused"]);
        let state = bench.state.clone();
        bench.edit_node(2, |node| {
            let mut new = node.description.clone().unwrap();
            new.volumes.clear();
            new.removed_volumes = removed.iter().map(|name| (*name).to_owned()).collect();
            crate::note_missing_volumes(&state, node, &mut new, crate::Occasion::Registration);
            node.description = Some(new);
        });
        bench
    }
}

#[test]
fn task_never_starts_on_a_node_that_has_lost_its_volume() {
    let spec = with_volume("db");
    let successor = task(1, 1, &spec);
    let of_other_service = task(1, 2, &spec);
    let of_global_service =
        Task { node_id: Some(NodeId::from_number(2)), slot: 0, ..task(1, 2, &spec) };
    for waiting in [successor, of_other_service, of_global_service] {
        let mut bench = Bench::without_disk(&[]);
        bench.create(vec![waiting]);
        bench.step();
        let (state, reason) = bench.status(1);
        assert!(state < TaskState::Assigned && reason.contains("node abandon"), "{state} {reason}");
    }
}

#[test]
fn lost_volume_is_replaced_by_an_import_or_given_up_by_its_removal() {
    let mut bench = Bench::without_disk(&[]);
    bench.create(vec![task(1, 1, &with_volume("db"))]);
    bench.report_import(3, 5000);
    assert_eq!(bench.plan_node_of(1), Some(3));

    let mut bench = Bench::without_disk(&["db"]);
    bench.create(vec![task(1, 1, &with_volume("db"))]);
    assert_eq!(bench.plan_node_of(1), Some(2));
}

#[test]
fn only_the_old_volume_or_an_import_ends_the_wait() {
    use crate::Occasion::{Change, Registration};

    // The occasions on which the node describes `db`, the time of its import (if any), and
    // whether it is still missing afterwards.
    for (occasions, imported_at, is_missing) in [
        (&[Registration][..], None, false),
        (&[Change], Some(5000), false),
        (&[Change], None, true),
        (&[Change, Registration], None, true),
    ] {
        let bench = Bench::without_disk(&[]);
        let mut node = Node::clone(bench.state.node(NodeId::from_number(2)).unwrap());
        for occasion in occasions {
            let mut new = node.description.clone().unwrap();
            new.volumes = vec![NodeVolume {
                name: "db".into(),
                is_shared: false,
                imported_at: imported_at.map(Timestamp).unwrap_or_default(),
            }];
            crate::note_missing_volumes(&bench.state, &node, &mut new, *occasion);
            node.description = Some(new);
        }
        // `unused` stays missing, because a service that mounts it later must not start empty.
        let expected = if is_missing { &["db", "unused"][..] } else { &["unused"] };
        assert_eq!(node.missing_volumes(), expected, "{occasions:?}");
    }
}
