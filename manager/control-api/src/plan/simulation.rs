//! Runs the planners, which are the control loops of the leader, on a copy of the state. On the
//! simulated nodes every task starts and stops at once, and migrations succeed.

use std::collections::BTreeSet;
use std::sync::Arc;

use allocator::Allocator;
use orchestrator::{Enforcer, Orchestrator, Results};
use scheduler::Scheduler;
use store::{Action, Change, Object, PlanContext, Planner, Refusal, State, Transaction};
use types::deployment::Rollout;
use types::id::RandomSource;
use types::node::NodeState;
use types::trial::TrialState;
use types::{Service, ServiceId, Task, TaskState, TaskStatus, Timestamp, Version};

/// Maximum number of steps of a simulated update. Each step plans the complete service, so a
/// service with more replicas is simulated with a higher parallelism than its spec has.
const UPDATE_STEPS_MAX: u64 = 32;
/// Protects the manager from planners that never settle.
const ROUNDS_MAX: usize = 5_000;

pub(super) struct Simulation<'a> {
    state: State,
    now: Timestamp,
    ids: &'a mut dyn RandomSource,
    planners: [Box<dyn Planner>; 5],
    /// Services that have changed so far. Only the tasks of these services start and stop.
    services: BTreeSet<ServiceId>,
    /// Services that the user changes. Only their trials (canary deployments) are promoted to the
    /// next step without a user; other trials keep waiting.
    changed_by_user: BTreeSet<ServiceId>,
    /// Services for whose completion those of the user wait.
    awaited: BTreeSet<ServiceId>,
}

impl<'a> Simulation<'a> {
    pub(super) fn new(state: &State, now: Timestamp, ids: &'a mut dyn RandomSource) -> Self {
        let mut scheduler = Scheduler::default();
        // The scheduler needs the load of each node. The other planners only need the changes.
        scheduler.resync(state);
        Self {
            state: state.clone(),
            now,
            ids,
            planners: [
                Box::new(Enforcer::default()),
                Box::new(Orchestrator::default()),
                Box::new(Allocator::default()),
                Box::new(scheduler),
                Box::new(Results::default()),
            ],
            services: BTreeSet::new(),
            changed_by_user: BTreeSet::new(),
            awaited: BTreeSet::new(),
        }
    }

    /// Applies the change of the user, and returns the state after it.
    pub(super) fn begin(&mut self, actions: &[Action]) -> Result<State, Refusal> {
        // The result shows the specs as requested, whereas the simulation gets faster updates.
        let mut as_requested = self.state.clone();
        as_requested.apply(next_version(&as_requested), &self.transaction(actions.to_vec()))?;
        self.apply(actions.iter().cloned().map(with_few_steps).collect())?;
        self.changed_by_user = self.services.clone();
        self.include_dependencies();
        Ok(as_requested)
    }

    /// Adds the direct and indirect dependencies of the services that wait for their turn.
    fn include_dependencies(&mut self) {
        let state = self.state.clone();
        let changed = self.changed_by_user.iter().filter_map(|id| state.service(*id));
        let mut to_visit: Vec<_> = changed.filter(|service| service.stage().is_held()).collect();
        while let Some(service) = to_visit.pop() {
            self.awaited.extend(crate::migration::awaited(&state, std::iter::once(service)));
            let dependencies = service.spec.depends_on.iter();
            for needed in dependencies.filter_map(|other| state.service_by_name(&other.service)) {
                if !self.services.contains(&needed.id) {
                    self.include(needed);
                    to_visit.push(needed);
                }
            }
        }
    }

    /// Plans a service even if no change concerns it.
    pub(super) fn include(&mut self, service: &Arc<Service>) {
        let unchanged = || Some(Object::Service(service.clone()));
        self.observe(&Change { old: unchanged(), new: unchanged() });
    }

    /// Lets the migrations end that are running now.
    pub(super) fn end_migrations(&mut self) {
        let state = self.state.clone();
        for service in state.services().filter(|other| !state.migrating_tasks(other).is_empty()) {
            self.awaited.insert(service.id);
            self.include(service);
        }
    }

    pub(super) fn state(&self) -> &State {
        &self.state
    }

    /// Runs until nothing changes, and returns the last state.
    pub(super) fn run(mut self) -> State {
        self.settle();
        self.state
    }

    /// Runs until nothing changes.
    pub(super) fn settle(&mut self) {
        for _ in 0..ROUNDS_MAX {
            let mut is_settled = true;
            let mut wake_at = None::<Timestamp>;
            for index in 0..self.planners.len() {
                let plan = self.planners[index].plan(&mut PlanContext {
                    state: &self.state,
                    now: self.now,
                    ids: self.ids,
                });
                wake_at = wake_at.into_iter().chain(plan.wake_at).min();
                for actions in plan.transactions {
                    is_settled = false;
                    // As on the leader, a planner reads the state again after a refusal.
                    if self.apply(actions).is_err() {
                        self.planners[index].resync(&self.state);
                    }
                }
            }
            let reports = self.reports();
            if !reports.is_empty() {
                is_settled = false;
                self.apply(reports).expect("reports are never rejected");
            }
            let has_promoted = self.promote_waiting_trials();
            if has_promoted || !is_settled {
                continue;
            }
            // The clock jumps to the next time for which a planner waits.
            match wake_at {
                Some(at) if at > self.now => self.now = at,
                Some(_) | None => break,
            }
        }
    }

    /// Advances the waiting trials of the user's services by one step. Returns whether any did.
    fn promote_waiting_trials(&mut self) -> bool {
        let services = self.changed_by_user.iter().filter_map(|id| self.state.service(*id));
        let waiting = services.filter(|service| {
            service.trial.is_some_and(|trial| trial.state == TrialState::Waiting)
        });
        let skips_all = false;
        let promoted = waiting.filter_map(|service| service.promoted(skips_all, self.now));
        let actions: Vec<_> = promoted.map(|service| Action::Update(service.into())).collect();
        !actions.is_empty() && self.apply(actions).is_ok()
    }

    fn transaction(&self, actions: Vec<Action>) -> Transaction {
        Transaction { now: self.now, actions }
    }

    pub(super) fn apply(&mut self, actions: Vec<Action>) -> Result<(), Refusal> {
        let transaction = self.transaction(actions);
        let changes = self.state.apply(next_version(&self.state), &transaction)?;
        for change in &changes {
            self.observe(change);
        }
        Ok(())
    }

    fn observe(&mut self, change: &Change) {
        self.services.extend(match change.object() {
            Object::Service(service) => Some(service.id),
            Object::Task(task) => Some(task.service_id),
            _ => None,
        });
        self.planners.iter_mut().for_each(|planner| planner.observe(change));
    }

    /// The status reports of nodes on which each task reaches its desired state at once.
    fn reports(&self) -> Vec<Action> {
        let tasks = self.services.iter().flat_map(|id| self.state.tasks_of_service(*id));
        let report = |task: &Arc<Task>| {
            let state = self.next_state(task)?;
            let status = TaskStatus { state, timestamp: self.now, ..task.status.clone() };
            Some(Action::TaskStatus { task: task.id, status })
        };
        tasks.filter_map(report).collect()
    }

    /// Whether another service, or the next run of its own one, waits for the end of a task.
    fn is_awaited(&self, task: &Task) -> bool {
        let service = self.state.service(task.service_id);
        self.awaited.contains(&task.service_id)
            || service.is_some_and(|service| service.is_migration() && service.stage().is_held())
    }

    /// The state that the node of a task reaches, if it is a different one.
    fn next_state(&self, task: &Task) -> Option<TaskState> {
        let node = self.state.node(task.node_id?)?;
        let state = task.status.state;
        if !task.holds_resources() || node.status.state != NodeState::Ready {
            return None;
        }
        let next = match task.desired_state {
            TaskState::Ready => TaskState::Ready,
            TaskState::Running if self.is_awaited(task) => TaskState::Complete,
            // States are ordered by progress. Up to `Complete`, a desired state lets a task run.
            desired if desired <= TaskState::Complete => TaskState::Running,
            _ => TaskState::Shutdown,
        };
        (state < next).then_some(next)
    }
}

fn next_version(state: &State) -> Version {
    let index = state.version().index + 1;
    Version { index }
}

/// The same action, with a parallelism that limits the steps of updates. These do not wait for
/// objections, which the plan lists instead.
fn with_few_steps(action: Action) -> Action {
    let Action::Update(Object::Service(service)) = &action else { return action };
    let at_once = service.spec.mode.replicas().unwrap_or(0).div_ceil(UPDATE_STEPS_MAX);
    let mut service = Service::clone(service);
    service.rollout = Some(Rollout { stops_anyway_until: u64::MAX, ..service.rollout() });
    for config in [&mut service.spec.update_config, &mut service.spec.rollback_config] {
        // A parallelism of 0 already updates all tasks at once.
        if config.parallelism > 0 {
            config.parallelism = config.parallelism.max(at_once);
        }
    }
    Action::Update(service.into())
}
