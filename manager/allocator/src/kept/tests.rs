//! Tests of the addresses that slots keep, and of their handover from task to task.

use std::collections::BTreeSet;
use std::sync::Arc;

use store::{Action, ObjectId};
use types::container_spec::{Mount, MountKind};
use types::node::NodeState;
use types::service::ServiceMode;
use types::stack::ComposeOptions;
use types::update::UpdateOrder;
use types::{NodeId, Service, ServiceId, ServiceSpec, Task, TaskId, TaskSpec, TaskState};

use crate::fixture::{World, network, service_on};

const DB: u128 = 1;
const WEB: u128 = 2;

type Change = fn(&mut ServiceSpec);

fn task_spec(spec: &mut ServiceSpec) -> &mut TaskSpec {
    Arc::make_mut(&mut spec.task)
}

fn mount(spec: &mut ServiceSpec) -> &mut Mount {
    &mut task_spec(spec).container.mounts[0]
}

fn fix(spec: &mut ServiceSpec, address: &str) {
    task_spec(spec).networks[0].addresses = vec![address.parse().unwrap()];
}

/// Two nodes, a network with these subnets, and a database under Compose's rules.
fn world_with(subnets: &[&str], change: Change) -> World {
    let mut world = World::new();
    for number in [1, 2] {
        let mut node = types::testing::node(number);
        node.status.state = NodeState::Ready;
        world.create(node);
    }
    world.create(network(1, "back", subnets));
    let mut db = service_on(DB, &[1], &[]);
    let task = task_spec(&mut db.spec);
    task.compose = Some(ComposeOptions::default());
    let volume = Mount { kind: MountKind::Volume, source: "data".into(), ..Mount::default() };
    task.container.mounts = vec![volume];
    change(&mut db.spec);
    world.create(db);
    world.settle();
    world
}

fn world() -> World {
    world_with(&["10.0.0.0/24"], |_| {})
}

impl World {
    fn db(&self) -> Service {
        Service::clone(self.state.service(ServiceId::from_number(DB)).unwrap())
    }

    fn change_db(&mut self, change: impl FnOnce(&mut ServiceSpec)) {
        let mut db = self.db();
        change(&mut db.spec);
        self.apply(vec![Action::Update(db.into())]);
    }

    fn scale(&mut self, replicas: u64) {
        self.change_db(|spec| spec.mode = ServiceMode::Replicated { replicas });
    }

    fn change_task(&mut self, number: u128, change: impl FnOnce(&mut Task)) {
        let mut task = self.task(number).clone();
        change(&mut task);
        self.apply(vec![Action::Update(task.into())]);
    }

    /// Creates a task of the database, which waits for its predecessor.
    fn prepare(&mut self, number: u128, slot: u64) {
        let task = Task::new(TaskId::from_number(number), &self.db(), slot);
        self.create(Task { desired_state: TaskState::Ready, ..task });
        self.settle_and_check();
    }

    fn run_on(&mut self, number: u128, node: u128) {
        self.change_task(number, |task| {
            task.node_id = Some(NodeId::from_number(node));
            task.desired_state = TaskState::Running;
            task.status.state = TaskState::Assigned;
        });
        self.settle_and_check();
    }

    fn start(&mut self, number: u128, slot: u64) {
        self.prepare(number, slot);
        self.run_on(number, 1);
    }

    fn order_stop(&mut self, number: u128) {
        self.change_task(number, |task| task.desired_state = TaskState::Shutdown);
    }

    fn end(&mut self, number: u128) {
        self.order_stop(number);
        self.fail_task(number);
        self.settle_and_check();
    }

    fn delete(&mut self, number: u128) {
        let id = ObjectId::Task(TaskId::from_number(number));
        self.apply(vec![Action::Remove { id, version: None }]);
        self.settle_and_check();
    }

    /// Stores the endpoint as it was before slots kept their addresses.
    fn forget_entries(&mut self) {
        let mut endpoint = self.db().endpoint;
        endpoint.kept_addresses.clear();
        self.apply(vec![Action::ServiceEndpoint { service: self.db().id, endpoint }]);
    }

    /// Each address must have at most one task that has not ended.
    fn settle_and_check(&mut self) {
        self.settle();
        let live = self.state.tasks().filter(|task| !task.status.state.is_terminal());
        let mut seen = BTreeSet::new();
        for address in live.flat_map(|task| &task.attachments).flat_map(|own| &own.addresses) {
            assert!(seen.insert(*address), "two tasks have {address}");
        }
    }

    /// The entries of the database as `SLOT=ADDRESS`, with `*` if its name resolves to them.
    fn kept(&self) -> String {
        let mut texts = vec![];
        for entry in self.db().endpoint.kept_addresses {
            let star = if entry.is_named { "*" } else { "" };
            let addresses = entry.addresses.iter();
            texts.extend(addresses.map(|own| format!("{}={}{star}", entry.slot, own.addr())));
        }
        texts.join(" ")
    }
}

#[test]
fn only_slots_that_write_data_and_never_run_twice_keep_addresses() {
    let table: [(&str, Change, &str); 10] = [
        ("volume", |_| {}, "1=10.0.0.3*"),
        ("Docker's rules", |spec| task_spec(spec).compose = None, ""),
        ("read-only", |spec| mount(spec).read_only = true, ""),
        ("single files", |spec| mount(spec).source = "shop.files".into(), ""),
        ("start-first", |spec| spec.update_config.order = UpdateOrder::StartFirst, ""),
        ("its rollback", |spec| spec.rollback_config.order = UpdateOrder::StartFirst, ""),
        ("replicas", |spec| spec.mode = ServiceMode::Replicated { replicas: 3 }, "1=10.0.0.3"),
        (
            "job",
            |spec| {
                spec.mode = ServiceMode::ReplicatedJob { max_concurrent: 1, total_completions: 1 }
            },
            "",
        ),
        (
            "bind mount",
            |spec| {
                mount(spec).kind = MountKind::Bind;
                mount(spec).source = "/srv/db".into();
            },
            "1=10.0.0.3*",
        ),
        (
            "fixed address without data",
            |spec| {
                task_spec(spec).container.mounts.clear();
                fix(spec, "10.0.0.2");
            },
            "1=10.0.0.2*",
        ),
    ];
    for (case, change, expected) in table {
        let mut world = world_with(&["10.0.0.0/24"], change);
        world.start(1, 1);
        assert_eq!(world.kept(), expected, "{case}");
    }
}

#[test]
fn successor_gets_the_addresses_when_its_predecessor_has_ended() {
    let mut world = world_with(&["10.0.0.0/24", "fd00::/64"], |_| {});
    assert_eq!(world.kept(), "1=10.0.0.3* 1=fd00::3*", "before the first task");
    world.start(1, 1);
    world.order_stop(1);
    world.prepare(2, 1);
    assert_eq!(world.task(2).status.state, TaskState::Pending);
    world.run_on(2, 1);
    assert_eq!(world.addresses_or_reason(2), "", "the predecessor still stops on the same node");
    world.change_leader();
    world.end(1);
    assert_eq!(world.addresses_or_reason(2), "10.0.0.3 fd00::3");
}

#[test]
fn task_on_a_lost_node_is_superseded_when_its_successor_is_due_elsewhere() {
    let mut world = world();
    world.start(1, 1);
    world.order_stop(1);
    world.prepare(2, 1);
    world.change_task(2, |task| task.desired_state = TaskState::Running);
    world.settle_and_check();
    assert_eq!(world.addresses_or_reason(1), "10.0.0.3", "it could still be reinstated");
    world.run_on(2, 2);
    assert_eq!([1, 2].map(|task| world.addresses_or_reason(task)), ["", "10.0.0.3"]);
}

#[test]
fn others_neither_get_a_kept_address_nor_one_that_was_just_released() {
    let mut world = world_with(&["10.0.0.0/28"], |_| {});
    world.create(service_on(WEB, &[1], &[]));
    let mut addresses = vec![];
    for round in 1..=12 {
        world.start(round, 1);
        world.end(round);
        world.create_task(100 + round, WEB);
        world.settle_and_check();
        addresses.push(world.addresses_or_reason(100 + round));
        world.end(100 + round);
    }
    assert!(!addresses.contains(&"10.0.0.3".to_owned()), "{addresses:?}");
    assert!(addresses.windows(2).all(|pair| pair[0] != pair[1]), "{addresses:?}");
}

#[test]
fn slots_keep_their_addresses_through_scaling_and_only_a_single_one_is_named() {
    let mut world = world();
    world.start(1, 1);
    world.scale(2);
    world.start(2, 2);
    assert_eq!(world.kept(), "1=10.0.0.3 2=10.0.0.4");
    world.scale(1);
    world.end(1);
    assert_eq!(world.kept(), "1=10.0.0.3 2=10.0.0.4*");
    world.scale(0);
    world.end(2);
    world.delete(1);
    world.delete(2);
    assert_eq!(world.kept(), "1=10.0.0.3 2=10.0.0.4*");
    world.scale(2);
    world.start(3, 2);
    world.start(4, 1);
    assert_eq!([4, 3].map(|task| world.addresses_or_reason(task)), ["10.0.0.3", "10.0.0.4"]);
    assert_eq!(world.virtual_ips(DB), ["10.0.0.2/24"]);
}

#[test]
fn full_subnet_allows_updates_and_takes_addresses_from_idle_slots() {
    let mut world = world_with(&["10.0.0.0/29"], |_| {});
    world.scale(4);
    (1..=4).for_each(|slot| world.start(slot.into(), slot));
    world.order_stop(1);
    world.prepare(5, 1);
    world.end(1);
    assert_eq!(world.addresses_or_reason(5), "10.0.0.3");
    world.prepare(6, 5);
    assert!(world.addresses_or_reason(6).starts_with("NEW network back has no free address"));
    world.end(4);
    assert_eq!(world.addresses_or_reason(6), "10.0.0.6");
    assert_eq!(world.kept(), "1=10.0.0.3 2=10.0.0.4 3=10.0.0.5 5=10.0.0.6");
}

#[test]
fn slot_of_an_earlier_release_only_changes_in_a_deployment() {
    let mut world = world();
    world.start(1, 1);
    world.forget_entries();
    world.change_leader();
    world.settle_and_check();
    world.end(1);
    world.start(2, 1);
    assert_eq!(world.kept(), "", "a restart is no deployment");
    let address = world.addresses_or_reason(2);
    world.change_db(|spec| task_spec(spec).force_update += 1);
    world.order_stop(2);
    world.prepare(3, 1);
    world.end(2);
    assert_eq!(world.addresses_or_reason(3), address);
    assert_eq!(world.kept(), format!("1={address}*"));
    assert_eq!(world.virtual_ips(DB), ["10.0.0.2/24"]);
}

#[test]
fn entries_follow_what_a_leader_of_an_earlier_release_has_allocated() {
    let mut world = world();
    world.start(1, 1);
    world.change_task(1, |task| task.attachments[0].addresses[0] = "10.0.0.9/24".parse().unwrap());
    world.settle_and_check();
    assert_eq!(world.kept(), "1=10.0.0.9*");
    world.end(1);
    world.create(service_on(WEB, &[1], &[]));
    world.create_task(2, WEB);
    world.settle();
    world.change_task(2, |task| task.attachments[0].addresses[0] = "10.0.0.9/24".parse().unwrap());
    world.start(3, 1);
    assert!(!["", "10.0.0.9"].contains(&&*world.addresses_or_reason(3)));
}

#[test]
fn start_first_ends_the_wait_for_the_address_and_returns_to_the_virtual_ip() {
    let mut world = world();
    world.start(1, 1);
    world.prepare(2, 1);
    world.change_db(|spec| spec.update_config.order = UpdateOrder::StartFirst);
    world.settle_and_check();
    assert_eq!(world.kept(), "");
    assert_eq!([1, 2].map(|task| world.addresses_or_reason(task)), ["10.0.0.3", "10.0.0.4"]);
}

#[test]
fn fixed_address_applies_with_the_next_task_and_can_be_the_virtual_ip() {
    let mut world = world_with(&["10.0.0.0/24", "fd00::/64"], |_| {});
    world.start(1, 1);
    world.change_db(|spec| fix(spec, "10.0.0.2"));
    world.settle_and_check();
    assert_eq!(world.kept(), "1=10.0.0.3* 1=fd00::3*", "the name follows the running task");
    assert!(!world.virtual_ips(DB).contains(&"10.0.0.2/24".to_owned()));
    world.order_stop(1);
    world.prepare(2, 1);
    assert!(world.addresses_or_reason(2).starts_with("10.0.0.2 fd00::"));
    assert!(world.kept().starts_with("1=10.0.0.2* 1=fd00::"));
}

#[test]
fn each_node_of_a_global_service_keeps_its_address_until_it_is_removed() {
    let mut world = world_with(&["10.0.0.0/24"], |spec| spec.mode = ServiceMode::Global {});
    let start = |world: &mut World, number, node| {
        let task = Task::new(TaskId::from_number(number), &world.db(), 0);
        world.create(Task { node_id: Some(NodeId::from_number(node)), ..task });
        world.settle_and_check();
    };
    start(&mut world, 1, 1);
    start(&mut world, 2, 2);
    world.end(1);
    start(&mut world, 3, 1);
    assert_eq!([3, 2].map(|task| world.addresses_or_reason(task)), ["10.0.0.3", "10.0.0.4"]);
    world.apply(vec![Action::Remove { id: ObjectId::Node(NodeId::from_number(2)), version: None }]);
    world.end(2);
    assert_eq!(world.kept(), "0=10.0.0.3");
}
