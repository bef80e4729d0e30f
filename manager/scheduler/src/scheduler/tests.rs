//! Assignments, retries, preassigned and canceled tasks, failures, ports and the incremental load.
//!
//! The arguments of `task` are the numbers of the task and its service, and the spec. `placed` also
//! takes the number of the node and the state. Each node has 4 CPUs.

use store::Transaction;
use types::id::OsRandom;
use types::node::{Availability, NodeState};
use types::{NodeId, TaskSpec, Version};

use super::*;
use crate::fixture::{node, placed, task};

mod fitness;
mod groups;
mod memory;
mod order;
mod volumes;

const CPU: u64 = 1_000_000_000;

struct World {
    state: State,
    scheduler: Scheduler,
    now: Timestamp,
}

impl World {
    fn with_nodes(count: u128) -> Self {
        let mut world = Self {
            state: State::default(),
            scheduler: Scheduler::default(),
            now: Timestamp::from_secs(1000),
        };
        for number in 1..=count {
            world.apply(vec![Action::Create(node(number).into())]);
        }
        world
    }

    fn apply(&mut self, actions: Vec<Action>) {
        let version = Version { index: self.state.version().index + 1 };
        let transaction = Transaction { now: self.now, actions };
        for change in self.state.apply(version, &transaction).unwrap() {
            self.scheduler.observe(&change);
        }
    }

    fn create(&mut self, tasks: Vec<Task>) {
        self.apply(tasks.into_iter().map(|task| Action::Create(task.into())).collect());
    }

    fn plan(&mut self) -> Vec<Action> {
        let mut context = PlanContext { state: &self.state, now: self.now, ids: &mut OsRandom };
        self.scheduler.plan(&mut context).transactions.concat()
    }

    /// Plans and applies, and returns the planned actions.
    fn step(&mut self) -> Vec<Action> {
        let actions = self.plan();
        self.apply(actions.clone());
        actions
    }

    fn edit_node(&mut self, number: u128, edit: impl FnOnce(&mut Node)) {
        let mut node = Node::clone(self.state.node(NodeId::from_number(number)).unwrap());
        edit(&mut node);
        self.apply(vec![Action::Update(node.into())]);
    }

    fn task(&self, number: u128) -> &Task {
        self.state.task(TaskId::from_number(number)).unwrap()
    }

    fn state_of(&self, number: u128) -> TaskState {
        self.task(number).status.state
    }

    /// The reason why a task waits; empty if it does not.
    fn reason_of(&self, number: u128) -> &str {
        &self.task(number).status.err
    }

    fn state_and_reason(&self, number: u128) -> (TaskState, &str) {
        (self.state_of(number), self.reason_of(number))
    }
}

fn spec_with(edit: impl FnOnce(&mut TaskSpec)) -> Arc<TaskSpec> {
    let mut spec = TaskSpec::default();
    edit(&mut spec);
    Arc::new(spec)
}

fn reserving_cpus(cpus: u64) -> Arc<TaskSpec> {
    spec_with(|spec| spec.resources.reservations.nano_cpus = cpus * CPU)
}

#[test]
fn task_is_assigned_once() {
    let mut world = World::with_nodes(2);
    world.create(vec![task(1, 1, &spec_with(|_| {}))]);
    assert_eq!(world.step().len(), 1);
    assert_eq!(world.state_and_reason(1), (TaskState::Assigned, ""));
    assert_eq!(world.plan(), []);
}

#[test]
fn ignored_assignment_is_planned_again() {
    let mut world = World::with_nodes(2);
    world.create(vec![task(1, 1, &spec_with(|_| {}))]);
    let decided = world.plan();
    let [Action::TaskAssign { node, .. }] = decided.as_slice() else { panic!("{decided:?}") };
    let failed_node = *node;
    world.apply(vec![Action::NodeStatus {
        node: failed_node,
        status: types::node::NodeStatus { state: NodeState::Down, ..Default::default() },
        description: None,
    }]);
    world.apply(decided);
    assert_eq!(world.state_of(1), TaskState::Pending);
    world.step();
    assert_eq!(world.state_of(1), TaskState::Assigned);
    assert_ne!(world.task(1).node_id, Some(failed_node));
}

#[test]
fn unschedulable_task_reports_reason_once() {
    let mut world = World::with_nodes(1);
    world.create(vec![task(1, 1, &reserving_cpus(8))]);
    world.step();
    let reason = "no suitable node (insufficient resources on 1 node)";
    assert_eq!(world.state_and_reason(1), (TaskState::Pending, reason));
    assert_eq!(world.plan(), []);
    // A change that does not affect the result does not repeat the message.
    world.edit_node(1, |node| node.spec.labels.extend([("a".to_owned(), "b".to_owned())]));
    assert_eq!(world.plan(), []);
    world.edit_node(1, |node| node.description.as_mut().unwrap().resources.nano_cpus = 8 * CPU);
    world.step();
    assert_eq!(world.state_and_reason(1), (TaskState::Assigned, ""));
}

#[test]
fn released_resources_are_reused() {
    let mut world = World::with_nodes(1);
    let big = reserving_cpus(3);
    world.create(vec![task(1, 1, &big), task(2, 1, &big)]);
    world.step();
    assert_eq!(world.state_of(2), TaskState::Pending);
    let ended = TaskStatus { state: TaskState::Failed, ..TaskStatus::default() };
    world.apply(vec![Action::TaskStatus { task: TaskId::from_number(1), status: ended }]);
    world.step();
    assert_eq!(world.state_of(2), TaskState::Assigned);
}

#[test]
fn preassigned_tasks_run_only_on_their_node() {
    let mut world = World::with_nodes(2);
    let preassigned = |number, node_number, spec: &Arc<TaskSpec>| {
        placed(number, 1, spec, node_number, TaskState::Pending)
    };
    let big = reserving_cpus(8);
    let small = spec_with(|_| {});
    let unknown_node = 9;
    world.create(vec![
        preassigned(1, 2, &small),
        preassigned(2, 1, &big),
        preassigned(3, unknown_node, &small),
    ]);
    world.step();
    let confirmed = world.task(1);
    assert_eq!(confirmed.node_id, Some(NodeId::from_number(2)));
    assert_eq!(confirmed.status.message, "scheduler confirmed task can run on preassigned node");
    let reason = "no suitable node (insufficient resources on 1 node)";
    assert_eq!(world.state_and_reason(2), (TaskState::Pending, reason));
    assert_eq!(world.state_and_reason(3), (TaskState::Pending, "no suitable node"));
}

#[test]
fn canceled_unassigned_tasks_are_shut_down() {
    let mut world = World::with_nodes(0);
    let spec = spec_with(|_| {});
    let desiring = |number, desired_state| Task { desired_state, ..task(number, 1, &spec) };
    world.create(vec![desiring(1, TaskState::Shutdown), desiring(2, TaskState::Remove)]);
    world.step();
    assert_eq!(world.state_of(1), TaskState::Shutdown);
    assert_eq!(world.state_of(2), TaskState::Pending, "it is deleted without a change of state");
    assert_eq!(world.plan(), []);
}

#[test]
fn new_leader_makes_same_plan() {
    let mut world = World::with_nodes(3);
    let spec = reserving_cpus(1);
    let of_three_services = |number: u128| task(number, number % 3, &spec);
    world.create((1..=8).map(of_three_services).collect());
    world.step();
    world.create((9..=20).map(of_three_services).collect());
    let mut new_leader = Scheduler::default();
    new_leader.resync(&world.state);
    let mut context = PlanContext { state: &world.state, now: world.now, ids: &mut OsRandom };
    let decided = new_leader.plan(&mut context).transactions.concat();
    assert_eq!(decided, world.plan());
    assert!(!decided.is_empty());
}

#[test]
fn incremental_load_equals_restored_load() {
    let mut world = World::with_nodes(3);
    let spec = spec_with(|spec| spec.resources.reservations.memory_bytes = 1 << 20);
    let states = [
        TaskState::Assigned,
        TaskState::Running,
        TaskState::Complete,
        TaskState::Failed,
        TaskState::Orphaned,
    ];
    // A linear congruential generator, so that every run has the same random changes.
    let mut dice = 7_u64;
    let mut roll = |sides: u64| {
        dice = dice.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (dice >> 33) % sides
    };
    // A random action creates an extra task (from 1001) in one of 4 services, or changes a task.
    for number in 1..=300_u128 {
        let id = TaskId::from_number(u128::from(roll(u64::try_from(number).unwrap())) + 1);
        let action = match roll(5) {
            0 | 1 => Action::Create(task(number + 1000, u128::from(roll(4)), &spec).into()),
            2 => Action::TaskDesired { task: id, desired: TaskState::Shutdown },
            3 if world.state.task(id).is_some() => {
                Action::Remove { id: store::ObjectId::Task(id), version: None }
            }
            _ => {
                let state = states[usize::try_from(roll(5)).unwrap()];
                let status = TaskStatus { state, ..TaskStatus::default() };
                Action::TaskStatus { task: id, status }
            }
        };
        // Each round also creates task `number`, so that the random `id` refers to a created task.
        let create = Action::Create(task(number, u128::from(roll(4)), &spec).into());
        world.apply(vec![create, action]);
        if roll(3) == 0 {
            world.step();
        }
        if roll(20) == 0 {
            world.edit_node(1, |node| node.spec.availability = Availability::Drain);
        }
        let mut restored = Scheduler::default();
        restored.resync(&world.state);
        assert_eq!(world.scheduler.loads, restored.loads, "after step {number}");
        assert_eq!(world.scheduler.canceled, restored.canceled, "after step {number}");
        let batches = &world.scheduler.queue.batches;
        assert_eq!(*batches, restored.queue.batches, "after step {number}");
    }
    assert_ne!(world.scheduler.loads, Loads::default(), "at least one task was assigned");
}

#[test]
fn five_failures_within_five_minutes_count() {
    let spec = spec_with(|_| {});
    let failed = |secs| {
        let mut task = placed(1, 1, &spec, 1, TaskState::Failed);
        task.status.applied_at = Timestamp::from_secs(secs);
        task
    };
    let first = failed(0);
    let penalty = |failures: &Failures| {
        failures.penalty(NodeId::from_number(1), first.service_id, first.spec_version)
    };
    let mut failures = Failures::default();
    for secs in [40, 10, 30, 20] {
        failures.record(&failed(secs));
    }
    assert_eq!(penalty(&failures), 0, "four failures are too few");
    failures.record(&failed(50));
    assert_eq!(penalty(&failures), 5);
    failures.forget_expired(Timestamp::from_secs(309));
    assert_eq!(penalty(&failures), 5);
    failures.forget_expired(Timestamp::from_secs(310));
    assert_eq!(penalty(&failures), 0, "the failure at second 10 is five minutes old");
    failures.record(&placed(2, 1, &spec, 1, TaskState::Complete));
    failures.record(&failed(311));
    assert_eq!(penalty(&failures), 5, "a completed task is not a failure");
}

#[test]
fn host_port_is_used_by_one_task_per_node() {
    let mut world = World::with_nodes(2);
    let spec = spec_with(|_| {});
    let published = |number: u128, service: u128, port: u16| {
        let mut task = task(number, service, &spec);
        task.host_ports = vec![types::network::PublishedPort {
            published_port: port,
            target_port: 80,
            mode: types::network::PublishMode::Host,
            ..Default::default()
        }];
        task
    };
    // Two services and three tasks in total need the same port, but there are only two nodes.
    world.create(vec![published(1, 1, 8080), published(2, 1, 8080), published(3, 2, 8080)]);
    world.step();
    assert_eq!(world.state_of(1), TaskState::Assigned);
    assert_eq!(world.state_of(2), TaskState::Assigned);
    assert_ne!(world.task(1).node_id, world.task(2).node_id);
    world.step(); // Another plan does not find a node for the third task either.
    let reason = "no suitable node (host-mode port already in use on 2 nodes)";
    assert_eq!(world.state_and_reason(3), (TaskState::Pending, reason));
    // Other ports, and ports that the node chooses (0), do not conflict.
    world.create(vec![published(4, 3, 8081), published(5, 4, 0), published(6, 4, 0)]);
    world.step();
    for id in 4..=6 {
        assert_eq!(world.state_of(id), TaskState::Assigned, "{id}");
    }
    let status = TaskStatus { state: TaskState::Failed, ..TaskStatus::default() };
    world.apply(vec![Action::TaskStatus { task: TaskId::from_number(1), status }]);
    world.step();
    assert_eq!(world.state_of(3), TaskState::Assigned, "the port is free again");
}
