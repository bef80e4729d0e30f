//! The store and all planners (control loops) of a leader in one thread, without Raft. Its
//! simulated nodes report each desired state of a task as reached at once.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use manager::loops::planners;
use store::{
    Action, Change, PlanContext, Planner, State, TRANSACTION_ACTIONS_MAX, Transaction, codec,
};
use types::id::RandomSource;
use types::resources::Resources;
use types::service::ServiceMode;
use types::task::ContainerStatus;
use types::{
    Node, NodeId, Service, ServiceId, ServiceSpec, Task, TaskId, TaskSpec, TaskState, TaskStatus,
    Timestamp, Version,
};

const START_TIME: Timestamp = Timestamp(1_000_000_000 * 1_000_000_000);

/// Random numbers with a fixed seed: a counter times the golden ratio, which spreads it over all
/// bits. The factor is odd, so different counts yield different IDs.
pub(super) struct SeededRandom(u128);

impl RandomSource for SeededRandom {
    fn bytes(&mut self) -> [u8; 16] {
        self.0 += 1;
        let golden_ratio = 0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835;
        self.0.wrapping_mul(golden_ratio).to_be_bytes()
    }
}

pub(super) struct Leader {
    pub(super) state: State,
    pub(super) random: SeededRandom,
    pub(super) nodes: Vec<NodeId>,
    /// Nodes that report no status of their tasks.
    pub(super) silent_nodes: BTreeSet<NodeId>,
    /// The longest time that a planner has needed for one plan.
    pub(super) longest_plan: Duration,
    now: Timestamp,
    planners: Vec<Box<dyn Planner>>,
    /// Task statuses that the nodes report next.
    reports: Vec<Action>,
}

impl Leader {
    pub(super) fn new(node_count: usize) -> Result<Self> {
        let mut leader = Self {
            state: State::default(),
            random: SeededRandom(0),
            nodes: vec![],
            silent_nodes: BTreeSet::new(),
            longest_plan: Duration::ZERO,
            now: START_TIME,
            planners: vec![],
            reports: vec![],
        };
        leader.commit([Action::Create(types::testing::cluster().into())])?;
        (0..node_count).try_for_each(|_| leader.add_node())?;
        Ok(leader)
    }

    /// Starts the planners whose names `is_wanted` accepts, as a new leader does.
    pub(super) fn start_planners(&mut self, is_wanted: impl Fn(&str) -> bool) {
        let wanted = planners().filter(|(name, _)| is_wanted(name));
        self.planners = wanted.map(|(_, planner)| planner).collect();
        for planner in &mut self.planners {
            planner.resync(&self.state);
        }
        self.reports.clear();
    }

    /// Adds a node in one of ten zones. Every second one has the label `disk=ssd`.
    pub(super) fn add_node(&mut self) -> Result<()> {
        let number = self.nodes.len();
        let mut node =
            Node { id: NodeId::generate(&mut self.random), ..types::testing::node(number as u128) };
        let labels = [
            ("zone", format!("z{}", number % 10)),
            ("disk", ["ssd", "hdd"][number % 2].to_owned()),
        ];
        node.spec.labels = labels.map(|(key, value)| (key.to_owned(), value)).into();
        node.description.get_or_insert_default().resources = Resources {
            nano_cpus: 64_000_000_000, // 64 processors.
            memory_bytes: 512 << 30,   // 512 GiB.
            ..Resources::default()
        };
        self.nodes.push(node.id);
        self.commit([Action::Create(node.into())])
    }

    /// Adds a service and its tasks. `edit` gets each task, its number among the tasks of all
    /// services, from 1, and all nodes.
    pub(super) fn add_service(
        &mut self,
        task_spec: &TaskSpec,
        replicas: usize,
        edit: impl Fn(&mut Task, usize, &[NodeId]),
    ) -> Result<()> {
        let id = ServiceId::generate(&mut self.random);
        let spec = ServiceSpec {
            name: format!("s{id}"),
            task: Arc::new(task_spec.clone()),
            mode: ServiceMode::Replicated { replicas: replicas as u64 },
            ..ServiceSpec::default()
        };
        self.commit([Action::Create(Service::new(id, spec).into())])?;
        let service = self.state.service(id).expect("it was just created");
        let existing_tasks = self.state.tasks_count();
        let mut tasks = vec![];
        for slot in 1..=replicas {
            let mut task = Task::new(TaskId::generate(&mut self.random), service, slot as u64);
            edit(&mut task, existing_tasks + slot, &self.nodes);
            tasks.push(Action::Create(task.into()));
        }
        self.commit(tasks)
    }

    /// Commits as a manager does: encodes, decodes, applies, and notifies the planners.
    pub(super) fn commit(&mut self, actions: impl IntoIterator<Item = Action>) -> Result<()> {
        let mut actions = actions.into_iter().peekable();
        while actions.peek().is_some() {
            self.now = self.now.plus(Duration::from_millis(1));
            let bytes = codec::encode_transaction(&Transaction {
                now: self.now,
                actions: actions.by_ref().take(TRANSACTION_ACTIONS_MAX).collect(),
            });
            let index = self.state.version().index + 1;
            let transaction = codec::decode_transaction(&bytes)?;
            for change in self.state.apply(Version { index }, &transaction)? {
                self.planners.iter_mut().for_each(|planner| planner.observe(&change));
                self.reports.extend(report(&change, &self.silent_nodes));
            }
        }
        Ok(())
    }

    /// Runs each planner once, and commits its plan. Returns whether any has work left.
    pub(super) fn run_planners(&mut self) -> Result<bool> {
        let mut is_busy = false;
        for index in 0..self.planners.len() {
            let start = Instant::now();
            let mut context =
                PlanContext { state: &self.state, now: self.now, ids: &mut self.random };
            let plan = self.planners[index].plan(&mut context);
            self.longest_plan = self.longest_plan.max(start.elapsed());
            let wants_next_run = plan.wake_at == Some(self.now);
            is_busy |= !plan.transactions.is_empty() || wants_next_run;
            for actions in plan.transactions {
                self.commit(actions)?;
            }
        }
        Ok(is_busy)
    }

    /// Runs planners and nodes until nothing changes.
    pub(super) fn settle(&mut self) -> Result<()> {
        while self.run_planners()? || !self.reports.is_empty() {
            let reports = std::mem::take(&mut self.reports);
            self.commit(reports)?;
        }
        Ok(())
    }
}

/// The status that the node of a task reports after a change.
fn report(change: &Change, silent_nodes: &BTreeSet<NodeId>) -> Option<Action> {
    let task = change.new.as_ref()?.as_task()?;
    let state = task.desired_state.min(TaskState::Shutdown); // Nodes never report `Remove`.
    let is_behind = task.holds_resources() && task.status.state < state;
    if !is_behind || silent_nodes.contains(&task.node_id?) {
        return None;
    }
    Some(Action::TaskStatus { task: task.id, status: status(state) })
}

/// A status whose made-up container ID and PID give it a realistic size.
pub(super) fn status(state: TaskState) -> TaskStatus {
    let container = ContainerStatus {
        container_id: "web.1.0123456789abcdefghijklmno".into(),
        pid: 4242,
        ..ContainerStatus::default()
    };
    TaskStatus {
        state,
        timestamp: START_TIME,
        message: "started".into(),
        container_status: (state >= TaskState::Running).then_some(container),
        ..TaskStatus::default()
    }
}
