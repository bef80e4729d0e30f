//! A small cluster for tests: nodes, a service and tasks in any state. See [`describe`] for plans.

use std::sync::Arc;
use std::time::Duration;

use store::{Action, Object, Plan, PlanContext, Planner, State, Transaction};
use types::id::RandomSource;
use types::node::{Availability, NodeState};
use types::service::{JobIteration, ServiceMode};
use types::task::{ContainerStatus, RestartCondition, RestartPolicy};
use types::{
    Node, NodeId, Service, ServiceId, ServiceSpec, Task, TaskId, TaskSpec, TaskState, TaskStatus,
    Timestamp, Version,
};

pub(crate) const SERVICE: ServiceId = ServiceId::MAX;
pub(crate) const NO_ACTIONS: [&str; 0] = [];

/// Start time of tests in seconds since the epoch.
pub(crate) const START_SECS: u64 = 1000;

/// A test state and its current time.
pub(crate) struct Fixture {
    pub(crate) state: State,
    pub(crate) now: Timestamp,
    task_count: u128,
}

/// Generates IDs that differ from those used by tests.
struct FreshIds(u128);

impl RandomSource for FreshIds {
    fn bytes(&mut self) -> [u8; 16] {
        self.0 += 1;
        self.0.to_be_bytes()
    }
}

/// Time in seconds after the start.
pub(crate) fn at(secs: u64) -> Timestamp {
    Timestamp::from_secs(START_SECS + secs)
}

/// Builder for tasks. Times are in seconds after the start.
#[derive(Clone)]
pub(crate) struct TaskBuilder {
    slot: u64,
    node: Option<u128>,
    state: TaskState,
    desired: TaskState,
    created_secs: u64,
    reached_secs: u64,
    /// For this and for `spec`, `None` uses the value of the service.
    spec_version: Option<u64>,
    spec: Option<TaskSpec>,
    container: Option<ContainerStatus>,
}

/// A task in this slot that runs on node 1.
pub(crate) fn slot(slot: u64) -> TaskBuilder {
    TaskBuilder {
        slot,
        node: Some(1),
        state: TaskState::Running,
        desired: TaskState::Running,
        created_secs: 0,
        reached_secs: 0,
        spec_version: None,
        spec: None,
        container: None,
    }
}

impl TaskBuilder {
    pub(crate) fn on(self, node: u128) -> Self {
        Self { node: Some(node), ..self }
    }
    pub(crate) fn unassigned(self) -> Self {
        Self { node: None, state: TaskState::Pending, ..self }
    }
    pub(crate) fn with_container(self) -> Self {
        Self { container: Some(ContainerStatus::default()), ..self }
    }
    pub(crate) fn is(self, state: TaskState) -> Self {
        Self { state, ..self }
    }
    pub(crate) fn desired(self, desired: TaskState) -> Self {
        Self { desired, ..self }
    }
    /// The task has ended in this state, and the orchestrator has noticed that.
    pub(crate) fn ended(self, state: TaskState) -> Self {
        self.is(state).desired(TaskState::Shutdown)
    }
    pub(crate) fn created(self, secs: u64) -> Self {
        Self { created_secs: secs, reached_secs: self.reached_secs.max(secs), ..self }
    }
    /// Time at which the task reached its state.
    pub(crate) fn reached(self, secs: u64) -> Self {
        Self { reached_secs: secs, ..self }
    }
    /// Uses a previous spec with another image.
    pub(crate) fn outdated(self) -> Self {
        let mut spec = TaskSpec::default();
        spec.container.image = "old".into();
        Self { spec_version: Some(1), spec: Some(spec), ..self }
    }
    pub(crate) fn spec(self, spec: TaskSpec) -> Self {
        Self { spec: Some(spec), ..self }
    }
    pub(crate) fn version(self, version: u64) -> Self {
        Self { spec_version: Some(version), ..self }
    }
}

impl Fixture {
    /// A service with this number of replicas, and `nodes` ready nodes with numbers from 1.
    pub(crate) fn replicated(replicas: u64, nodes: u128) -> Self {
        Self::with_mode(ServiceMode::Replicated { replicas }, nodes)
    }

    pub(crate) fn global(nodes: u128) -> Self {
        Self::with_mode(ServiceMode::Global {}, nodes)
    }

    pub(crate) fn with_mode(mode: ServiceMode, nodes: u128) -> Self {
        let mut fixture = Self { state: State::default(), now: at(0), task_count: 0 };
        for number in 1..=nodes {
            fixture.apply(at(0), vec![Action::Create(types::testing::node(number).into())]);
        }
        let spec = ServiceSpec { name: "web".into(), mode, ..ServiceSpec::default() };
        let service = Service::new(SERVICE, spec);
        // This becomes the spec version of the service, so outdated tasks can use lower ones.
        let spec_version = Version { index: 100 };
        let transaction = Transaction { now: at(0), actions: vec![Action::Create(service.into())] };
        fixture.state.apply(spec_version, &transaction).unwrap();
        fixture
    }

    pub(crate) fn apply(&mut self, now: Timestamp, actions: Vec<Action>) -> Vec<store::Change> {
        let version = Version { index: self.state.version().index + 1 };
        self.state.apply(version, &Transaction { now, actions }).unwrap()
    }

    /// Sets the current time in seconds after the start.
    pub(crate) fn now(mut self, secs: u64) -> Self {
        self.now = at(secs);
        self
    }

    pub(crate) fn later(mut self, by: Duration) -> Self {
        self.now = self.now.plus(by);
        self
    }

    /// Changes the service. Tasks that are added later use the new spec version.
    pub(crate) fn service(mut self, edit: impl FnOnce(&mut Service)) -> Self {
        let mut service = Service::clone(self.state.service(SERVICE).unwrap());
        edit(&mut service);
        self.apply(at(0), vec![Action::Update(service.into())]);
        self
    }

    fn restart_policy(self, edit: impl FnOnce(&mut RestartPolicy)) -> Self {
        self.service(|service| edit(&mut Arc::make_mut(&mut service.spec.task).restart_policy))
    }

    pub(crate) fn restart_condition(self, condition: RestartCondition) -> Self {
        self.restart_policy(|policy| policy.condition = condition)
    }

    pub(crate) fn restart_delay_secs(self, secs: u64) -> Self {
        self.restart_policy(|policy| policy.delay = Duration::from_secs(secs))
    }

    pub(crate) fn max_restarts(self, attempts: u64) -> Self {
        self.restart_policy(|policy| policy.max_attempts = attempts)
    }

    pub(crate) fn restart_window_secs(self, secs: u64) -> Self {
        self.restart_policy(|policy| policy.window = Duration::from_secs(secs))
    }

    pub(crate) fn node(mut self, number: u128, edit: impl FnOnce(&mut Node)) -> Self {
        let mut node = Node::clone(self.state.node(NodeId::from_number(number)).unwrap());
        edit(&mut node);
        self.apply(at(0), vec![Action::Update(node.into())]);
        self
    }

    pub(crate) fn down(self, number: u128) -> Self {
        self.node(number, |node| node.status.state = NodeState::Down)
    }

    pub(crate) fn drained(self, number: u128) -> Self {
        self.node(number, |node| node.spec.availability = Availability::Drain)
    }

    /// Adds a task. Tasks are numbered from 1 in this order.
    pub(crate) fn task(mut self, builder: TaskBuilder) -> Self {
        self.task_count += 1;
        let service = self.state.service(SERVICE).unwrap();
        let spec_version =
            builder.spec_version.map_or(service.spec_version, |index| Version { index });
        let spec = builder.spec.map_or_else(|| service.spec.task.clone(), Arc::new);
        let task = Task {
            service_id: SERVICE,
            slot: builder.slot,
            node_id: builder.node.map(NodeId::from_number),
            spec,
            spec_version,
            job_iteration: service.job_status.map(|_| JobIteration::default()),
            status: TaskStatus {
                state: builder.state,
                container_status: builder.container,
                timestamp: at(builder.reached_secs),
                applied_at: at(builder.reached_secs),
                ..TaskStatus::default()
            },
            desired_state: builder.desired,
            ..types::testing::task(self.task_count)
        };
        self.apply(at(builder.created_secs), vec![Action::Create(task.into())]);
        self
    }

    pub(crate) fn tasks(self, builders: impl IntoIterator<Item = TaskBuilder>) -> Self {
        builders.into_iter().fold(self, Self::task)
    }

    pub(crate) fn task_id(number: u128) -> TaskId {
        TaskId::from_number(number)
    }

    pub(crate) fn plan_with(&self, planner: &mut dyn Planner) -> Plan {
        let mut ids = FreshIds(1 << 64); // Above all numbers that tests give their tasks.
        planner.plan(&mut PlanContext { state: &self.state, now: self.now, ids: &mut ids })
    }

    /// The actions that a new planner plans, and the second after the start at which it runs again.
    pub(crate) fn plan(&self, mut planner: impl Planner) -> (Vec<String>, Option<u64>) {
        planner.resync(&self.state);
        let plan = self.plan_with(&mut planner);
        let lines = plan.transactions.iter().flatten().map(describe).collect();
        (lines, plan.wake_at.map(|time| time.0 / 1_000_000_000 - START_SECS))
    }

    pub(crate) fn actions_of(&self, planner: impl Planner) -> Vec<String> {
        self.plan(planner).0
    }

    /// Actions planned by the orchestrator.
    pub(crate) fn actions(&self) -> Vec<String> {
        self.actions_of(crate::Orchestrator::default())
    }
}

/// Formats an action: "create SLOT [IMAGE] DESIRED" (a global task on node 1 has the slot `n1`),
/// "TASK DESIRED", "TASK is STATE", "delete TASK", or an update status.
fn describe(action: &Action) -> String {
    let short = |id: TaskId| id.as_str().trim_start_matches('0').to_owned();
    match action {
        Action::Create(Object::Task(task)) => {
            let location = match (task.slot, task.node_id) {
                (0, Some(node)) => format!("n{}", node.as_str().trim_start_matches('0')),
                (slot, _) => slot.to_string(),
            };
            let image = &task.spec.container.image;
            let suffix = if image.is_empty() { String::new() } else { format!(" {image}") };
            format!("create {location}{suffix} {}", task.desired_state)
        }
        Action::TaskDesired { task, desired } => format!("{} {desired}", short(*task)),
        Action::TaskStatus { task, status } => format!("{} is {}", short(*task), status.state),
        Action::Remove { id: store::ObjectId::Task(id), .. } => format!("delete {}", short(*id)),
        Action::Update(Object::Service(service)) => {
            let update = service.update_status.as_ref().expect("only statuses are written");
            format!("{:?}: {}", update.state, update.message)
        }
        other => format!("{other:?}"),
    }
}
