//! A cluster without network, disk and clock: the store, all leader loops, and simulated workers.

use std::time::Duration;

use manager::loops::planners;
use store::{
    Action, Change, Object, ObjectId, PlanContext, Planner, Refusal, State,
    TRANSACTION_ACTIONS_MAX, Transaction,
};
use types::cluster::LostVolume;
use types::id::RandomSource;
use types::node::{ManagerStatus, NodeDescription, NodeState, NodeStatus};
use types::resources::Resources;
use types::service::JobStatus;
use types::{
    Cluster, Node, NodeId, NodeSpec, Platform, Service, ServiceId, ServiceSpec, TaskId, TaskState,
    TaskStatus, Timestamp, Version,
};

use super::audit;
use super::load::Demands;
use super::workers::Workers;

/// Limit of planning rounds at one point in time, to detect endless loops.
const ROUNDS_MAX: usize = 20_000;

/// The start of virtual time. It is not zero, because a zero timestamp means "never".
pub(crate) const EPOCH: Timestamp = Timestamp(1_000_000_000_000_000_000);

/// Generates consecutive IDs, so that runs are reproducible.
#[derive(Debug, Default)]
pub(crate) struct CountedIds(u128);

impl RandomSource for CountedIds {
    fn bytes(&mut self) -> [u8; 16] {
        self.0 += 1;
        self.0.to_be_bytes()
    }
}

/// The whole control plane in virtual time. Changes to a missing node or service are ignored,
/// except for its removal, which panics.
pub struct World {
    state: State,
    now: Timestamp,
    ids: CountedIds,
    /// The leader loops, which implement [`Planner`], with their names.
    planners: Vec<(&'static str, Box<dyn Planner>)>,
    /// The earliest future time for which the last plans have asked.
    wake_at: Option<Timestamp>,
    workers: Workers,
    /// The simulated CPU load of each service.
    demands: Demands,
    nodes_added: u128,
    pub transaction_count: usize,
    /// Real time used by leader loops, without store and workers.
    pub planning_time: Duration,
}

/// Properties of a new node.
#[derive(Clone, Debug)]
pub struct Machine {
    pub spec: NodeSpec,
    pub resources: Resources,
}

impl Default for Machine {
    fn default() -> Self {
        let resources =
            Resources { nano_cpus: 4_000_000_000, memory_bytes: 8 << 30, ..Resources::default() };
        Self { spec: NodeSpec::default(), resources }
    }
}

impl Default for World {
    fn default() -> Self {
        let demands = Demands::default();
        Self {
            state: State::default(),
            now: EPOCH,
            ids: CountedIds::default(),
            planners: planners().chain(demands.planners()).collect(),
            wake_at: None,
            demands,
            workers: Workers::default(),
            nodes_added: 0,
            transaction_count: 0,
            planning_time: Duration::ZERO,
        }
    }
}

impl World {
    pub fn state(&self) -> &State {
        &self.state
    }

    pub fn workers(&self) -> &Workers {
        &self.workers
    }

    pub fn workers_mut(&mut self) -> &mut Workers {
        &mut self.workers
    }

    pub fn now(&self) -> Timestamp {
        self.now
    }

    /// Virtual time since the start.
    pub fn elapsed(&self) -> Duration {
        self.now.since(EPOCH)
    }

    /// Runs leader loops and workers until nothing changes.
    ///
    /// # Panics
    /// If they do not converge or violate a rule.
    pub fn settle(&mut self) {
        self.settle_with(&mut |_| {});
    }

    fn settle_with(&mut self, observer: &mut dyn FnMut(&mut Self)) {
        for _ in 0..ROUNDS_MAX {
            let has_changed = self.plan_once();
            let version = self.state.version();
            observer(self);
            let reports = self.workers.step(&self.state, self.now);
            for part in reports.chunks(TRANSACTION_ACTIONS_MAX) {
                self.commit(part.to_vec()).expect("reports are never refused");
            }
            observer(self);
            if !has_changed && self.state.version() == version {
                return;
            }
        }
        panic!("no convergence after {ROUNDS_MAX} rounds at {:?}", self.elapsed());
    }

    /// Advances the clock and processes all events until then.
    pub fn advance(&mut self, by: Duration) {
        self.advance_with(by, &mut |_| {});
    }

    /// Like [`Self::advance`]. Calls `observer` after each round of the leader loops, and of the
    /// workers.
    pub fn advance_with(&mut self, by: Duration, observer: &mut dyn FnMut(&mut Self)) {
        let end = self.now.plus(by);
        loop {
            self.settle_with(observer);
            match self.next_event().filter(|at| *at <= end) {
                Some(at) => self.now = at,
                None if self.now < end => self.now = end,
                None => return,
            }
        }
    }

    fn next_event(&self) -> Option<Timestamp> {
        self.wake_at.into_iter().chain(self.workers.next_event(self.now)).min()
    }

    fn plan(&mut self, index: usize) -> store::Plan {
        let mut context = PlanContext { state: &self.state, now: self.now, ids: &mut self.ids };
        let start = std::time::Instant::now();
        let (_, planner) = &mut self.planners[index];
        let plan = planner.plan(&mut context);
        self.planning_time += start.elapsed();
        plan
    }

    /// Runs each leader loop once. Returns false if nothing changed.
    fn plan_once(&mut self) -> bool {
        let mut has_changed = false;
        self.wake_at = None;
        for index in 0..self.planners.len() {
            let plan = self.plan(index);
            let (name, _) = self.planners[index];
            let mut is_refused = false;
            // A planner that wants to run again at once has only done a part of its work.
            has_changed |= plan.wake_at == Some(self.now);
            let later = plan.wake_at.filter(|at| *at > self.now);
            self.wake_at = self.wake_at.into_iter().chain(later).min();
            for actions in plan.transactions {
                has_changed = true;
                self.transaction_count += 1;
                audit::check_plan(name, &actions, &self.state);
                is_refused |= self.commit(actions).is_err();
            }
            // After a refusal, a planner examines the objects of its last plan again. If it does
            // not know them, `mark_last_plan` returns false, and it examines the whole state.
            let (_, planner) = &mut self.planners[index];
            if is_refused && !planner.mark_last_plan() {
                planner.resync(&self.state);
            }
        }
        has_changed
    }

    /// Applies a transaction and notifies all leader loops.
    pub fn commit(&mut self, actions: Vec<Action>) -> Result<(), Refusal> {
        let version = Version { index: self.state.version().index + 1 };
        let transaction = Transaction { now: self.now, actions };
        let changes = self.state.apply(version, &transaction)?;
        for change in &changes {
            audit::check_change(change, &self.state);
            self.observe(change);
        }
        Ok(())
    }

    fn observe(&mut self, change: &Change) {
        let start = std::time::Instant::now();
        for (_, planner) in &mut self.planners {
            planner.observe(change);
        }
        self.planning_time += start.elapsed();
    }

    /// Elects a new leader: all state in memory is lost.
    pub fn change_leader(&mut self) {
        self.planners = planners().chain(self.demands.planners()).collect();
        for (_, planner) in &mut self.planners {
            planner.resync(&self.state);
        }
    }

    /// Returns the managers to an earlier state, as `swarmctl restore` on the node `manager` does.
    pub fn restore(&mut self, backup: State, manager: NodeId) {
        let version = Version { index: self.state.version().index + 1 };
        let recover = Action::Recover { node: manager, member: ManagerStatus::default() };
        let transaction = Transaction { now: self.now, actions: vec![recover] };
        self.state = backup;
        self.state.apply(version, &transaction).expect("the backup has the cluster and the node");
        self.change_leader();
    }

    /// Advances the clock without running the leader loops or the workers.
    pub fn skip(&mut self, time: Duration) {
        self.now = self.now.plus(time);
    }

    /// Leaves the cluster without a leader for some time.
    pub fn lose_leader(&mut self, time: Duration) {
        self.skip(time);
        self.change_leader();
    }

    /// Simulates two leaders at the same time, and commits the decisions of both. The second one
    /// has no reports from nodes, so it neither scales services nor judges error rates.
    pub fn split_leadership(&mut self) {
        let mut decisions = Vec::new();
        for (_, mut planner) in planners() {
            planner.resync(&self.state);
            let mut context = PlanContext { state: &self.state, now: self.now, ids: &mut self.ids };
            decisions.append(&mut planner.plan(&mut context).transactions);
        }
        self.plan_once();
        for actions in decisions {
            // A refusal is expected here if the other leader has changed the same objects.
            drop(self.commit(actions));
        }
    }

    fn must_commit(&mut self, actions: Vec<Action>) {
        self.commit(actions).expect("scenarios use current versions");
    }

    /// Adds a node in state READY.
    pub fn add_node(&mut self, machine: &Machine) -> NodeId {
        self.nodes_added += 1;
        let id = NodeId::from_number(self.nodes_added);
        let octet = u8::try_from(self.nodes_added).unwrap_or(u8::MAX); // Later nodes share it.
        let node = Node {
            spec: machine.spec.clone(),
            description: Some(NodeDescription {
                hostname: format!("n{}", self.nodes_added),
                platform: Platform::new("linux", "x86_64"),
                resources: machine.resources.clone(),
                feature_level: types::FEATURE_LEVEL,
                ..NodeDescription::default()
            }),
            status: NodeStatus {
                state: NodeState::Ready,
                addr: Some([10, 0, 0, octet].into()),
                ..NodeStatus::default()
            },
            ..Node::new(id)
        };
        self.must_commit(vec![Action::Create(node.into())]);
        self.workers.add(id);
        id
    }

    /// Sets the state of a node. Its worker only reaches the managers in state READY.
    pub fn set_node_state(&mut self, id: NodeId, state: NodeState) {
        let Some(node) = self.state.node(id) else { return };
        let status = NodeStatus { state, ..node.status.clone() };
        self.workers.set_reachable(id, state == NodeState::Ready);
        let actions = vec![Action::NodeStatus { node: id, status, description: None }];
        if state == NodeState::Ready {
            self.reinstate_tasks(id, &actions);
        }
        self.must_commit(actions);
    }

    /// Lets a node that was down keep its tasks, as the dispatcher does when the node registers.
    pub fn reinstate_tasks(&mut self, id: NodeId, registration: &[Action]) {
        let Some(node) = self.state.node(id) else { return };
        let running = self
            .workers
            .live_tasks(id)
            .filter(|(task, state)| *state == TaskState::Running && task.is_runnable())
            .map(|(task, _)| task.id)
            .collect();
        for transaction in orchestrator::reinstate(&self.state, node, &running, registration) {
            self.must_commit(transaction);
        }
    }

    /// Restarts a machine so quickly that its node stays ready.
    pub fn reboot(&mut self, id: NodeId) {
        self.workers.reboot(id, self.now);
    }

    pub fn edit_node(&mut self, id: NodeId, edit: impl FnOnce(&mut Node)) {
        let Some(node) = self.state.node(id) else { return };
        let mut node = Node::clone(node);
        edit(&mut node);
        self.must_commit(vec![Action::Update(node.into())]);
    }

    /// Removes a node. Its tasks become ORPHANED, and its volumes are recorded as lost.
    pub fn remove_node(&mut self, id: NodeId) {
        let node = self.state.node(id).expect("only existing nodes are removed");
        let names = volumes::Volumes::new(&self.state).needed_on(node).into_iter();
        let lost: Vec<_> =
            names.map(|name| LostVolume { name, node: id, hostname: node.hostname() }).collect();
        if !lost.is_empty() {
            self.edit_cluster(|cluster| cluster.lost_volumes.extend(lost));
        }
        let live = self.state.tasks_on_node(id).filter(|task| !task.status.state.is_terminal());
        let mut actions: Vec<_> = live
            .map(|task| Action::TaskStatus {
                task: task.id,
                status: TaskStatus { state: TaskState::Orphaned, ..task.status.clone() },
            })
            .collect();
        actions.push(Action::Remove { id: ObjectId::Node(id), version: None });
        self.workers.remove(id);
        self.must_commit(actions);
    }

    pub fn create_service(&mut self, spec: ServiceSpec) -> Result<ServiceId, Refusal> {
        let id = ServiceId::generate(&mut self.ids);
        let mut service = Service::new(id, spec);
        if service.job_status.is_some() {
            service.job_status = Some(JobStatus::new(service.spec.schedule.as_ref(), self.now));
        }
        self.commit(vec![Action::Create(service.into())])?;
        Ok(id)
    }

    /// Updates the spec of a service like a user.
    pub fn update_service(&mut self, id: ServiceId, edit: impl FnOnce(&mut ServiceSpec)) {
        self.change_service(id, |service, now| {
            let mut spec = service.spec.clone();
            edit(&mut spec);
            let changed = service.with_spec(spec);
            let job_status = service.updated_job(&changed.spec, now);
            Some(changed.with_run(job_status))
        });
    }

    /// Restores the previous spec of a service. Returns false if there is none.
    pub fn roll_back_service(&mut self, id: ServiceId) -> bool {
        let state = self.state.clone();
        self.change_service(id, |service, now| {
            let previous = service.previous_spec.as_ref()?;
            let ports = previous.endpoint.ports.clone();
            let exposure =
                store::Exposure { routes: previous.routes(), ports, ..Default::default() };
            Some(state.rolled_back(service, previous, &exposure, now))
        })
    }

    /// Ends the current step of a canary deployment, or all steps. Returns false if none can end.
    pub fn promote_service(&mut self, id: ServiceId, skips_all: bool) -> bool {
        self.change_service(id, |service, now| service.promoted(skips_all, now))
    }

    /// Requests an even spread of the tasks, like `swarmctl service rebalance NAME`.
    pub fn rebalance_service(&mut self, id: ServiceId) {
        self.change_service(id, |service, _| {
            Some(Service { rebalancing: service.rebalancing.requested(), ..service.clone() })
        });
    }

    /// Stores the result of `change`. Returns false if there is none, or no such service.
    fn change_service(
        &mut self,
        id: ServiceId,
        change: impl FnOnce(&Service, Timestamp) -> Option<Service>,
    ) -> bool {
        let changed = self.state.service(id).and_then(|service| change(service, self.now));
        let Some(changed) = changed else { return false };
        self.must_commit(vec![Action::Update(changed.into())]);
        true
    }

    /// Sets the total CPU usage of a service, which is divided among its running tasks.
    pub fn set_load(&mut self, id: ServiceId, nano_cpus: u64) {
        self.demands.set(id, nano_cpus);
    }

    pub fn remove_service(&mut self, id: ServiceId) {
        self.must_commit(vec![Action::Remove { id: ObjectId::Service(id), version: None }]);
    }

    pub fn set_history_limit(&mut self, limit: i64) {
        self.edit_cluster(|cluster| cluster.spec.task_history_limit = limit);
    }

    /// Changes the cluster object. The first call creates it.
    pub fn edit_cluster(&mut self, edit: impl FnOnce(&mut Cluster)) {
        let stored = self.state.cluster();
        let mut cluster =
            stored.map_or_else(types::testing::cluster, |stored| Cluster::clone(stored));
        edit(&mut cluster);
        let action = match stored {
            Some(_) => Action::Update(Object::from(cluster)),
            None => Action::Create(Object::from(cluster)),
        };
        self.must_commit(vec![action]);
    }

    /// Ends a running container. Returns false if it is not running.
    pub fn end_task(&mut self, task: TaskId, state: TaskState, error: &str) -> bool {
        self.workers.end(task, state, error, self.now)
    }
}
