//! The rebalancer: a control loop that starts moves of running tasks, and ends them. The
//! orchestrator executes them.
//!
//! A move is an entry in the service, and its result follows from the tasks of its slot:
//!
//! ```text
//! rebalancer     stores the move of web.3 to node n4
//! orchestrator   creates a task for web.3 on n4, and stops the old task when the new one is up
//! rebalancer     removes the move after `--update-monitor`, or gives up all moves on a failure
//! ```

mod outcome;
mod selection;

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use store::{Action, Change, Object, Plan, PlanContext, Planner, State, without_delaying_raft};
use types::node::NodeState;
use types::rebalance::{Rebalancing, TaskMove};
use types::update::UpdateOrder;
use types::{Node, NodeId, Service, ServiceId, Timestamp};

use self::outcome::{Outcome, outcome};
use self::selection::{Movable, Projection};
pub use self::selection::{expected_moves, rebalancing_obstacle};
use crate::filter::is_ready;

/// Time for which a node must be ready before tasks move to it without `service rebalance`.
const READY_MIN: Duration = Duration::from_mins(5);
/// Time without automatic moves after one has failed.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_mins(30);
/// Maximum number of tasks that move to a node at the same time.
const ARRIVALS_MAX: usize = 2;
/// Planning a service looks at all nodes, so changes are collected this long while its tasks move.
const MOVING_DELAY: Duration = Duration::from_millis(200);
/// Like [`MOVING_DELAY`], for the other services.
const IDLE_DELAY: Duration = Duration::from_secs(10);
/// Lengthens `MOVING_DELAY` in a large swarm, because each plan counts all tasks.
const DELAY_PER_TASK: Duration = Duration::from_micros(10);

/// Moves tasks to nodes with fewer tasks.
#[derive(Debug, Default)]
pub struct Rebalancer {
    /// Services with a request, with moves, or with automatic rebalancing.
    services: BTreeSet<ServiceId>,
    /// The nodes that accept tasks, and when this leader first saw them do so.
    ready_since: HashMap<NodeId, Timestamp>,
    /// Nodes that were seen ready since the last plan, which adds them to `ready_since`.
    newly_ready: BTreeSet<NodeId>,
    /// For each waiting service, its best target, to which `ARRIVALS_MAX` tasks are already moving.
    awaited_targets: HashMap<ServiceId, NodeId>,
    /// Whether a service, node or task has changed since the last plan.
    has_changed: bool,
    /// The next plan of the services whose tasks are moving.
    plan_moving_at: Option<Timestamp>,
    /// The next plan of all services.
    plan_all_at: Option<Timestamp>,
}

impl Planner for Rebalancer {
    fn observe(&mut self, change: &Change) {
        let exists = change.new.is_some();
        match change.object() {
            Object::Service(service) if exists && needs_planning(service) => {
                self.services.insert(service.id);
            }
            Object::Service(service) => {
                self.services.remove(&service.id);
                self.awaited_targets.remove(&service.id);
            }
            Object::Node(node) if exists && is_ready(node) => {
                self.newly_ready.insert(node.id);
            }
            Object::Node(node) => {
                self.newly_ready.remove(&node.id);
                self.ready_since.remove(&node.id);
            }
            Object::Task(_) => {}
            _ => return,
        }
        self.has_changed = true;
    }

    fn resync(&mut self, state: &State) {
        self.services = state
            .services()
            .filter(|service| needs_planning(service))
            .map(|service| service.id)
            .collect();
        self.newly_ready =
            state.nodes().filter(|node| is_ready(node)).map(|node| node.id).collect();
        self.ready_since.retain(|id, _| self.newly_ready.contains(id));
        self.has_changed = true;
    }

    fn plan(&mut self, context: &mut PlanContext<'_>) -> Plan {
        let state = context.state;
        let now = context.now;
        for node in std::mem::take(&mut self.newly_ready) {
            let since = self.ready_since.entry(node).or_insert(now);
            *since = now.min(*since);
        }
        let mut plan = Plan::default();
        if self.services.is_empty() {
            return plan;
        }
        if std::mem::take(&mut self.has_changed) {
            let task_count = u32::try_from(state.tasks_count()).unwrap_or(u32::MAX);
            let moving_delay = MOVING_DELAY.max(DELAY_PER_TASK * task_count);
            schedule_at_latest(&mut self.plan_moving_at, now.plus(moving_delay));
            schedule_at_latest(&mut self.plan_all_at, now.plus(IDLE_DELAY));
        }
        let are_all_due = self.plan_all_at.take_if(|time| *time <= now).is_some();
        let are_moving_due = self.plan_moving_at.take_if(|time| *time <= now).is_some();
        if are_moving_due || are_all_due {
            let services = self.services.iter().filter_map(|id| state.service(*id));
            let due: Vec<&Service> = services
                .filter(|service| are_all_due || service.rebalancing.is_active())
                .map(|service| &**service)
                .collect();
            if !due.is_empty() {
                // Much work must not block the runtime's thread, which also sends heartbeats.
                let work = state.tasks_count() + due.len() * self.ready_since.len();
                plan.transactions =
                    without_delaying_raft(work, || self.plan_services(state, &due, now));
            }
        }
        plan.wake_at = self.plan_moving_at.into_iter().chain(self.plan_all_at).min();
        plan
    }
}

impl Rebalancer {
    fn plan_services(
        &mut self,
        state: &State,
        services: &[&Service],
        now: Timestamp,
    ) -> Vec<Vec<Action>> {
        let mut projection = Projection::new(state);
        let mut transactions = vec![];
        for service in services {
            let rebalancing = self.plan_service(state, service, &mut projection, now);
            if rebalancing != service.rebalancing {
                let changed = Service { rebalancing, ..Service::clone(service) };
                transactions.push(vec![Action::Update(changed.into())]);
            }
        }
        let ready_long_enough = self.ready_since.values().map(|since| since.plus(READY_MIN));
        let pause_ends = services.iter().map(|service| service.rebalancing.rests_until);
        if let Some(next) = ready_long_enough.chain(pause_ends).filter(|time| *time > now).min() {
            schedule_at_latest(&mut self.plan_all_at, next);
        }
        transactions
    }

    fn plan_service(
        &mut self,
        state: &State,
        service: &Service,
        projection: &mut Projection<'_>,
        now: Timestamp,
    ) -> Rebalancing {
        let stored = &service.rebalancing;
        let given_up =
            |error, rests_until| Rebalancing { error, rests_until, ..Rebalancing::default() };
        let no_pause = Timestamp::default();
        let is_resting = now < stored.rests_until
            && !stored.rests_until.is_ahead_of(now.plus(PAUSE_AFTER_FAILURE));
        match rebalancing_obstacle(state, service) {
            Some(obstacle) if stored.is_active() => return given_up(obstacle, no_pause),
            Some(_) => return stored.clone(),
            None if is_resting => return stored.clone(),
            None => {}
        }
        let mut moves = vec![];
        // A move counts toward the parallelism of updates until its new task has run for the delay.
        let mut busy_moves = 0;
        for task_move in &stored.moves {
            match outcome(state, service, task_move, now) {
                Outcome::Failed(error) => return given_up(error, now.plus(PAUSE_AFTER_FAILURE)),
                Outcome::Done => {}
                Outcome::InProgress { is_busy, until } => {
                    schedule_at_latest(&mut self.plan_moving_at, until);
                    busy_moves += u64::from(is_busy);
                    moves.push(*task_move);
                }
            }
        }
        let has_more = self.start_moves(state, service, &mut moves, busy_moves, projection, now);
        // After an election, the nodes that need tasks may not have registered yet.
        let may_register =
            |node: &Node| node.status.state == NodeState::Unknown && !node.status.is_unreachable;
        let awaits_nodes = || state.nodes().map(AsRef::as_ref).any(may_register);
        if !stored.is_active() && moves.is_empty() {
            // This keeps the error of the last failure.
            return stored.clone();
        }
        Rebalancing {
            is_requested: stored.is_requested && (has_more || !moves.is_empty() || awaits_nodes()),
            moves,
            ..Rebalancing::default()
        }
    }

    /// Adds as many moves as the limits allow. Returns true if further ones may be waiting.
    fn start_moves(
        &mut self,
        state: &State,
        service: &Service,
        moves: &mut Vec<TaskMove>,
        mut busy_moves: u64,
        projection: &mut Projection<'_>,
        now: Timestamp,
    ) -> bool {
        let awaited = self.awaited_targets.get(&service.id);
        if awaited.is_some_and(|node| projection.arrivals(*node) >= ARRIVALS_MAX) {
            return true;
        }
        self.awaited_targets.remove(&service.id);
        let is_target = |node: &Node| {
            let is_settled = |since: &Timestamp| now.since(*since) >= READY_MIN;
            service.rebalancing.is_requested
                || (is_automatic(service) && self.ready_since.get(&node.id).is_some_and(is_settled))
        };
        let mut movable = Movable::new(state, service, moves);
        let parallelism = service.spec.update_config.parallelism;
        let is_unlimited = parallelism == 0;
        while is_unlimited || busy_moves < parallelism {
            let Some((task, to)) = movable.take_next(projection, &is_target) else { return false };
            // The move waits for the best node: a move to the second best would cause another one
            // later.
            if projection.arrivals(to) >= ARRIVALS_MAX {
                self.awaited_targets.insert(service.id, to);
                break;
            }
            projection.add_move(task, to);
            moves.push(TaskMove { task: task.id, slot: task.slot, to, started_at: now });
            busy_moves += 1;
        }
        true
    }
}

/// Whether tasks move without a request. That needs the label, and the order `start-first`.
fn is_automatic(service: &Service) -> bool {
    service.spec.update_config.order == UpdateOrder::StartFirst && service.spec.rebalances()
}

fn needs_planning(service: &Service) -> bool {
    service.rebalancing.is_active() || is_automatic(service)
}

fn schedule_at_latest(scheduled: &mut Option<Timestamp>, deadline: Timestamp) {
    *scheduled = Some(scheduled.map_or(deadline, |time| time.min(deadline)));
}
