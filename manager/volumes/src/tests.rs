//! States, owners and the ages of slots. The tests of the scheduler cover placement and groups.

use std::sync::Arc;

use store::{Action, Object, ObjectId, Transaction};
use types::backup::{Restore, RestoreKind, Subject};
use types::cluster::LostVolume;
use types::container_spec::{Mount, MountKind};
use types::node::NodeVolume;
use types::service::ServiceMode;
use types::task::ContainerStatus;
use types::volume_move::MovePhase;
use types::volume_view::VolumeState::{Lost, Missing, Moving, New, Present};
use types::{Cluster, Node, Service, Task, TaskId, TaskState, Timestamp, Version, testing};

use super::*;

/// Three nodes, and the service `web`. Each change takes one second.
struct World {
    state: State,
}

fn id(node_number: u128) -> NodeId {
    NodeId::from_number(node_number)
}

fn mounting(source: &str) -> Service {
    let mut service = testing::service(1);
    let mount = Mount { kind: MountKind::Volume, source: source.to_owned(), ..Mount::default() };
    Arc::make_mut(&mut service.spec.task).container.mounts = vec![mount];
    service
}

impl World {
    fn new(service: Service) -> Self {
        let mut world = Self { state: State::default() };
        let nodes = (1..=3).map(|number| Object::from(testing::node(number)));
        for object in nodes.chain([testing::cluster().into(), service.into()]) {
            world.apply(Action::Create(object));
        }
        world
    }

    fn apply(&mut self, action: Action) {
        let index = self.state.version().index + 1;
        let transaction = Transaction { now: Timestamp::from_secs(index), actions: vec![action] };
        self.state.apply(Version { index }, &transaction).unwrap();
    }

    fn service(&self) -> &Service {
        self.state.services().next().unwrap()
    }

    fn volumes(&self) -> Volumes<'_> {
        Volumes::new(&self.state)
    }

    fn describe(&mut self, node_number: u128, names: &[&str], occasion: Occasion) {
        let mut node = Node::clone(self.state.node(id(node_number)).unwrap());
        let mut description = node.description.clone().unwrap();
        let volume = |name: &&str| NodeVolume { name: (*name).to_owned(), ..NodeVolume::default() };
        description.volumes = names.iter().map(volume).collect();
        note_description(&self.state, &node, &mut description, occasion);
        node.description = Some(description);
        self.apply(Action::Update(node.into()));
    }

    fn edit_cluster(&mut self, edit: impl FnOnce(&mut Cluster)) {
        let mut cluster = Cluster::clone(self.state.cluster().unwrap());
        edit(&mut cluster);
        self.apply(Action::Update(cluster.into()));
    }

    /// Adds a task that runs on a node, or that waits.
    fn add_task(&mut self, slot: u64, node_number: Option<u128>) -> Task {
        let task_id = TaskId::from_number(self.state.version().index.into());
        let mut task = Task::new(task_id, self.service(), slot);
        if let Some(number) = node_number {
            task.node_id = Some(id(number));
            task.status.state = TaskState::Running;
            task.status.container_status = Some(ContainerStatus::default());
        }
        self.apply(Action::Create(task.clone().into()));
        task
    }

    fn remove(&mut self, id: ObjectId) {
        self.apply(Action::Remove { id, version: None });
    }
}

#[test]
fn volume_passes_through_its_states_and_keeps_its_owner() {
    let mut world = World::new(mounting("db"));
    let check = |world: &World, state, hostname| {
        let views = world.volumes().views();
        let [view] = &views[..] else { panic!("{views:?}") };
        assert_eq!((view.state, view.hostname.as_deref()), (state, Option::as_deref(&hostname)));
        assert_eq!(view.owners[0].slots, [1].into());
        let can_abandon = !world.volumes().abandonable_on(id(2)).is_empty();
        assert_eq!(can_abandon, matches!(state, Missing | Lost));
    };
    let second = || Some("n2".to_owned());
    check(&world, New, None);
    world.add_task(1, Some(2));
    check(&world, Present, second());
    world.describe(2, &["db"], Occasion::Change);
    for (names, state) in [(&[][..], Missing), (&["db"], Present), (&[], Missing)] {
        world.describe(2, names, Occasion::Registration);
        check(&world, state, second());
    }
    let needed = Vec::from_iter(world.volumes().needed_on(world.state.node(id(2)).unwrap()));
    let lost = LostVolume { name: needed[0].clone(), node: id(2), hostname: "n2".to_owned() };
    world.edit_cluster(|cluster| cluster.lost_volumes.push(lost));
    world.remove(ObjectId::Node(id(2)));
    check(&world, Lost, second());
    world.edit_cluster(|cluster| abandon_lost(cluster, id(2), &needed));
    check(&world, New, None);
}

#[test]
fn machine_that_has_joined_again_gets_its_slot_back() {
    let mut world = World::new(mounting("db"));
    world.add_task(1, Some(2));
    world.describe(2, &["db"], Occasion::Change);
    let mut former = Node::clone(world.state.node(id(2)).unwrap());
    former.status.state = types::node::NodeState::Down;
    former.description.as_mut().unwrap().hostname = "n3".to_owned();
    world.apply(Action::Update(former.into()));
    world.describe(3, &["db"], Occasion::Registration);
    let views = world.volumes().views();
    assert_eq!(Vec::from_iter(views.iter().map(|view| view.former_node)), [None, Some(id(2))]);
    world.describe(1, &["db"], Occasion::Change); // A spare copy.
    let heir = world.volumes().heir_of(id(2), &["db".to_owned()]).unwrap();
    world.apply(Action::Update(heir.into()));
    world.remove(ObjectId::Node(id(2)));
    world.describe(3, &["db"], Occasion::Change);
    let next = world.add_task(1, None);
    assert_eq!(world.volumes().placement(&next).unwrap().nodes, [id(3)].into());
}

fn move_to_second_node(phase: MovePhase) -> VolumeMove {
    VolumeMove {
        id: 1,
        volumes: ["db".to_owned()].into(),
        from: id(1),
        to: id(2),
        phase,
        pending: [id(1), id(2)].into(),
        tasks: BTreeSet::new(),
        error: String::new(),
        changed_at: Timestamp::default(),
        restore: None,
    }
}

#[test]
fn copy_keeps_its_slots_while_it_moves_or_is_missing() {
    for (phase, holder) in [(MovePhase::Switched, 2), (MovePhase::Canceled, 1)] {
        let mut world = World::new(mounting("db"));
        let slots =
            |world: &World| Vec::from_iter(world.volumes().copy("db", id(holder)).slots_of("web"));
        let task = world.add_task(7, Some(1));
        world.describe(1, &["db"], Occasion::Change);
        world.remove(ObjectId::Task(task.id));
        for next in [MovePhase::Stopping, phase] {
            world.edit_cluster(|cluster| cluster.volume_moves = vec![move_to_second_node(next)]);
            world.describe(1, &[], Occasion::Change);
            world.describe(2, &[], Occasion::Change);
        }
        assert_eq!(slots(&world), [7], "{phase:?}");
        world.describe(holder, &["db"], Occasion::Change);
        world.edit_cluster(|cluster| cluster.volume_moves.clear());
        for names in [&[][..], &[], &["db"]] {
            world.describe(holder, names, Occasion::Registration);
            assert_eq!(slots(&world), [7], "{phase:?} {names:?}");
        }
        world.describe(holder, &[], Occasion::Change);
        world.describe(holder, &["db"], Occasion::Change);
        assert!(slots(&world).is_empty(), "a user has removed the volume, so this is a new one");
    }
}

#[test]
fn task_waits_for_the_restore_of_a_copy_that_its_node_does_not_list() {
    let mut world = World::new(mounting("db"));
    world.add_task(1, Some(1));
    let of_other_service = Restore {
        subject: Subject { service: Some(ServiceId::from_number(9)), slot: 1 },
        service_name: "other".to_owned(),
        kind: RestoreKind::Replace,
        ..Restore::default()
    };
    let moving =
        VolumeMove { restore: Some(of_other_service), ..move_to_second_node(MovePhase::Stopping) };
    world.edit_cluster(|cluster| cluster.volume_moves.push(moving));
    let next = world.add_task(1, None);
    let obstacle = Obstacle::Moving { volume: "db".to_owned(), target: "n2".to_owned() };
    assert_eq!(world.volumes().placement(&next), Some(obstacle.into()));
}

#[test]
fn move_has_one_valid_copy_whatever_its_nodes_report() {
    for (phase, expected) in [
        (MovePhase::Copying, [Moving, New]),
        (MovePhase::Stopping, [Moving, New]),
        (MovePhase::Switched, [New, Moving]),
        (MovePhase::Canceled, [Moving, New]),
    ] {
        for listing_nodes in [&[][..], &[1], &[2], &[1, 2]] {
            let mut world = World::new(mounting("db"));
            world.edit_cluster(|cluster| cluster.volume_moves.push(move_to_second_node(phase)));
            for number in listing_nodes {
                world.describe(*number, &["db"], Occasion::Change);
            }
            let states = [1, 2].map(|number| world.volumes().state("db", id(number)));
            assert_eq!(states, expected, "{phase:?} {listing_nodes:?}");
        }
    }
}

#[test]
fn service_without_tasks_owns_exactly_the_names_that_it_can_mount() {
    for (source, owned, foreign) in [
        ("db", "db", "db2"),
        ("db-{{.Task.Slot}}", "db-12", "db-backup"),
        ("pg16{{ .Task.Slot }}", "pg162", "pg16"),
        ("{{.Service.Name}}-{{.Task.Slot}}", "web-3", "api-3"),
        ("{{.Node.Hostname}}", "n1", "n2"),
        ("db-{{.Task.Slot}}", "db-1", "db-1.moved-0000000000000001"),
    ] {
        let mut service = mounting(source);
        service.spec.mode = ServiceMode::Replicated { replicas: 0 };
        let mut world = World::new(service);
        world.describe(1, &[owned, foreign], Occasion::Change);
        let owners = world.volumes().owners_on(world.state.node(id(1)).unwrap());
        assert_eq!(Vec::from_iter(owners.into_keys()), [owned], "{source}");
        world.remove(ObjectId::Service(world.service().id));
        assert!(world.volumes().services_of(owned, id(1)).is_empty(), "{source}");
    }
}

#[test]
fn volume_of_the_previous_spec_is_owned_but_not_awaited() {
    let renamed = Service { previous_spec: Some(mounting("old").spec), ..mounting("new") };
    let mut world = World::new(renamed);
    world.describe(1, &["old"], Occasion::Change);
    assert_eq!(world.volumes().services_of("old", id(1)).len(), 1);
    assert!(world.volumes().needed_on(world.state.node(id(1)).unwrap()).is_empty());
}

#[test]
fn slot_finds_its_own_copy_after_its_tasks_are_gone() {
    let mut world = World::new(mounting("db"));
    for (slot, node_number) in [(1, 3), (2, 1)] {
        let task = world.add_task(slot, Some(node_number));
        world.describe(node_number, &["db"], Occasion::Change);
        world.remove(ObjectId::Task(task.id));
        world.describe(node_number, &["db"], Occasion::Registration);
    }
    let nodes =
        |world: &World, task: &Task| world.volumes().placement(task).map(|found| found.nodes);
    let first = world.add_task(1, None);
    assert_eq!(nodes(&world, &first), Some([id(3)].into()));
    let mut pinned = first.clone();
    Arc::make_mut(&mut pinned.spec).placement.constraints = vec!["node.hostname==n1".into()];
    assert_eq!(nodes(&world, &pinned), Some([id(3)].into()), "a constraint selects no spare copy");
    let second = world.add_task(2, None);
    assert_eq!(nodes(&world, &second), Some([id(1)].into()));
    let third = world.add_task(3, None);
    assert_eq!(nodes(&world, &third), Some([id(1), id(3)].into()), "it creates no third copy");
}

#[test]
fn pruned_volume_keeps_its_notes_until_it_returns() {
    let mut world = World::new(mounting("db"));
    let task = world.add_task(1, Some(1));
    world.describe(1, &["db"], Occasion::Change);
    world.remove(ObjectId::Task(task.id));
    let mut report = |volumes, pruned_volumes| {
        let mut node = Node::clone(world.state.node(id(1)).unwrap());
        let mut new = node.description.clone().unwrap();
        new.volumes = volumes;
        new.pruned_volumes = pruned_volumes;
        note_description(&world.state, &node, &mut new, Occasion::Change);
        node.description = Some(new.clone());
        world.apply(Action::Update(node.into()));
        [new.volumes, new.unlisted_volumes].map(|list| list.first().map(|notes| notes.slots.len()))
    };
    for _ in 0..2 {
        assert_eq!(report(vec![], vec!["db".to_owned()]), [None, Some(1)]);
    }
    let imported_at = Timestamp::from_secs(9);
    let restored = NodeVolume { name: "db".to_owned(), imported_at, ..NodeVolume::default() };
    assert_eq!(report(vec![restored], vec![]), [Some(1), None]);
}

#[test]
fn only_copy_is_reserved_for_the_first_slot() {
    let mut spread = mounting("db");
    Arc::make_mut(&mut spread.spec.task).placement.max_replicas = 1;
    let mut world = World::new(spread);
    world.describe(2, &["db"], Occasion::Change);
    let [second, first] = [2, 1].map(|slot| world.add_task(slot, None));
    assert_eq!(world.volumes().placement(&first).unwrap().nodes, [id(2)].into());
    assert_eq!(world.volumes().placement(&second), None);
    assert_eq!(world.volumes().vacant_nodes(&second), [id(1), id(3)].into());
}

#[test]
fn import_of_a_removed_slot_only_replaces_a_copy_if_it_is_repeated() {
    let import = |world: &mut World| {
        let mut node = Node::clone(world.state.node(id(2)).unwrap());
        let mut description = node.description.clone().unwrap();
        let imported_at = Timestamp::from_secs(world.state.version().index + 1);
        description.volumes =
            vec![NodeVolume { name: "db".to_owned(), imported_at, ..NodeVolume::default() }];
        note_description(&world.state, &node, &mut description, Occasion::Change);
        node.description = Some(description);
        world.apply(Action::Update(node.into()));
    };
    let mut world = World::new(mounting("db"));
    world.add_task(1, Some(1));
    world.describe(1, &["db"], Occasion::Change);
    world.describe(1, &[], Occasion::Registration);
    let waiting = world.add_task(1, None);
    let second = world.add_task(2, Some(2));
    import(&mut world);
    world.remove(ObjectId::Task(second.id));
    assert!(world.volumes().placement(&waiting).unwrap().nodes.is_empty());
    import(&mut world);
    assert_eq!(world.volumes().placement(&waiting).unwrap().nodes, [id(2)].into());
}

#[test]
fn slots_are_ordered_by_the_age_of_their_data() {
    // The slots of the stored tasks, oldest first. Five tasks reach the limit of the history.
    let table: [(&[u64], [u64; 2]); 4] = [
        (&[1, 2, 1], [1, 2]),
        (&[2, 1], [2, 1]),
        (&[2, 1, 1, 1, 1, 1], [1, 2]),
        (&[1, 2, 2, 2, 2, 2], [1, 2]),
    ];
    for (slots, expected) in table {
        let mut world = World::new(mounting("db"));
        world.add_task(3, None);
        for slot in slots {
            world.add_task(*slot, Some((*slot).into()));
        }
        assert_eq!(world.volumes().slots_by_age(world.service()), expected, "{slots:?}");
    }
}
