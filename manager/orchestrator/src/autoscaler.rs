//! The autoscaler: a control loop that sets the replicas of a service from its reported load.
//!
//! A *target* is the load that each task should have: with `cpu=0.5`, 2 CPUs in use need 4 tasks.
//! Tasks are added for the mean over [`WINDOW`], and only removed after a longer time (*cooldown*).

mod demand;
mod requests;

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use store::{Action, Change, Object, Plan, PlanContext, Planner, State, without_delaying_raft};
use types::autoscale::{Autoscale, REPORT_PERIOD, Scaling, TaskLoad};
use types::node::NodeState;
use types::route::RequestReport;
use types::trial::Side;
use types::{Node, NodeId, Service, ServiceId, Task, TaskId, TaskState, Timestamp};

use self::demand::{Demand, Load, Target, WINDOW};
use self::requests::RequestRates;

/// Time in which a new task counts with at most the CPU target, so that its start adds no replicas.
const WARM_UP: Duration = Duration::from_secs(30);

/// Sets the replicas of services with autoscaling. Only the result is stored, so a new leader
/// measures again.
#[derive(Debug, Default)]
pub struct Autoscaler {
    services: BTreeMap<ServiceId, Demands>,
    tasks: HashMap<TaskId, MeasuredTask>,
    planned_at: Timestamp,
}

/// The load history of a service for each possible target, and the `rates` that proxies report.
#[derive(Debug, Default)]
struct Demands {
    cpu: Demand,
    requests: Demand,
    rates: RequestRates,
}

#[derive(Debug)]
struct MeasuredTask {
    /// The time at which the task began to run. The task does not keep it, because later statuses,
    /// such as a failing health check, replace its time.
    running_since: Timestamp,
    last_load: TaskLoad,
}

impl Planner for Autoscaler {
    fn observe(&mut self, change: &Change) {
        match change.object() {
            Object::Service(service) if change.new.is_some() && service.scaling.is_some() => {
                self.services.entry(service.id).or_default();
            }
            Object::Service(service) => drop(self.services.remove(&service.id)),
            Object::Task(task) if change.new.is_none() => drop(self.tasks.remove(&task.id)),
            _ => {}
        }
    }

    fn resync(&mut self, state: &State) {
        let mut previous = std::mem::take(&mut self.services);
        for service in state.services().filter(|service| service.scaling.is_some()) {
            self.services.insert(service.id, previous.remove(&service.id).unwrap_or_default());
        }
        self.tasks.retain(|id, _| state.task(*id).is_some());
    }

    fn plan(&mut self, context: &mut PlanContext<'_>) -> Plan {
        let state = context.state;
        let now = context.now;
        let mut plan = Plan::default();
        if self.services.is_empty() {
            return plan;
        }
        if now < self.planned_at {
            // The clock was set back, so the age of all measurements is unknown.
            *self = Self::default();
            self.resync(state);
        }
        if now.since(self.planned_at) >= REPORT_PERIOD {
            self.planned_at = now;
            let proxies: Vec<&Node> = state
                .proxy_nodes()
                .filter(|node| node.status.state != NodeState::Down)
                .map(AsRef::as_ref)
                .collect();
            let actions = self.services.iter_mut().filter_map(|(id, demands)| {
                scale(state, state.service(*id)?, &self.tasks, &proxies, demands, now)
            });
            // With many tasks, the work leaves the async thread, which Raft also needs.
            plan.add_independent(without_delaying_raft(self.tasks.len(), || actions.collect()));
        }
        plan.wake_at_latest(self.planned_at.plus(REPORT_PERIOD));
        plan
    }
}

impl Autoscaler {
    /// Records the report of a proxy for the next plan.
    pub fn record_requests(
        &mut self,
        state: &State,
        node: NodeId,
        report: &RequestReport,
        now: Timestamp,
    ) {
        let Some(demands) = self.services.get_mut(&report.service) else { return };
        let Some(service) = state.service(report.service) else { return };
        // In a shadow step of a trial, the new tasks (candidates) only get copies of requests.
        let is_shadow_step = service.shadow_share() > 0;
        let candidate_count = if is_shadow_step { 0 } else { report.counts.candidate };
        let request_count = report.counts.stable.saturating_add(candidate_count);
        demands.rates.add(node, request_count, report.elapsed, now);
    }

    /// Records the CPU usage of tasks, as their nodes report it, for the next plan.
    pub fn record(&mut self, state: &State, loads: impl IntoIterator<Item = TaskLoad>) {
        for last_load in loads {
            if let Some(known) = self.tasks.get_mut(&last_load.task) {
                known.last_load = last_load;
            } else if let Some(task) =
                state.task(last_load.task).filter(|task| task.status.state == TaskState::Running)
            {
                let running_since = task.status.applied_at;
                self.tasks.insert(task.id, MeasuredTask { running_since, last_load });
            }
        }
    }
}

/// Adds the present load of a service to its measurements. Returns the action that stores another
/// number of replicas or another problem, if one is needed.
fn scale(
    state: &State,
    service: &Service,
    measured: &HashMap<TaskId, MeasuredTask>,
    proxies: &[&Node],
    demands: &mut Demands,
    now: Timestamp,
) -> Option<Action> {
    let settings = service.spec.autoscale().filter(|_| !service.is_turned_off)?;
    let stored_scaling = service.scaling.as_ref()?;
    let current = service.spec.mode.replicas()?;
    let (cpu, cpu_problem) = cpu_load(state, service, &settings, measured, now);
    // `nano_rps` is the target in billionths of a request per second; only it needs the proxies.
    let capacity = current.saturating_mul(settings.nano_rps);
    let (rate, proxy_problem) = demands.rates.sum(proxies, capacity, now);
    let problem = if settings.nano_rps > 0 { cpu_problem.or(proxy_problem) } else { cpu_problem };
    let may_shrink = !service.is_changing();
    let mut per_target = vec![];
    for (demand, load, nano_units, unit) in [
        (&mut demands.cpu, cpu, settings.nano_cpus, "CPUs in use"),
        (&mut demands.requests, rate, settings.nano_rps, "requests per second"),
    ] {
        // A target of 0 is not set.
        if nano_units == 0 {
            *demand = Demand::default();
            continue;
        }
        demand.add(load, settings.cooldown, now);
        let target = Target { nano_units, unit };
        per_target.push(demand.decide(&settings, target, current, may_shrink, now));
    }
    // There is no decision until the measurements of every target cover the window.
    let decisions = per_target.into_iter().collect::<Option<Vec<_>>>()?;
    let decision = decisions.into_iter().reduce(|cpu, rate| cpu.larger(rate, current))?;
    let limit_problem = decision
        .is_limited
        .then(|| format!("the load needs more tasks than the maximum of {}", settings.max));
    let problem = problem.or(limit_problem).unwrap_or_default();
    let (replicas, scaling) = match decision.change {
        Some((replicas, reason)) => (replicas, Scaling { reason, problem, ..Scaling::default() }),
        None if problem == stored_scaling.problem => return None,
        None => (current, Scaling { problem, ..stored_scaling.clone() }),
    };
    Some(Action::Scale { service: service.id, replicas, scaling })
}

/// The CPU usage of the tasks that receive connections, and a message about the first task that
/// finds no node or whose node reports no load.
fn cpu_load(
    state: &State,
    service: &Service,
    settings: &Autoscale,
    measured: &HashMap<TaskId, MeasuredTask>,
    now: Timestamp,
) -> (Load, Option<String>) {
    let mut load = Load::default();
    let mut problem = None;
    for task in state.tasks_of_service(service.id).filter(|task| task.is_runnable()) {
        if task.status.state < TaskState::Assigned && !task.status.err.is_empty() {
            problem.get_or_insert_with(|| task.status.err.clone());
        }
        if task.status.state != TaskState::Running || !has_share(service, task) {
            continue;
        }
        let recent =
            measured.get(&task.id).filter(|known| now.since(known.last_load.received_at) <= WINDOW);
        let Some(MeasuredTask { running_since, last_load }) = recent else {
            // Without a recent report, the task can be anywhere between idle and its target.
            load.add(Load { least: 0, most: settings.nano_cpus });
            let is_overdue = now.since(task.status.applied_at.unless_ahead(now)) > WINDOW;
            if is_overdue && let Some(node) = task.node_id.and_then(|id| state.node(id)) {
                problem.get_or_insert_with(|| format!("node {} reports no load", node.hostname()));
            }
            continue;
        };
        let used = if last_load.received_at.since(running_since.unless_ahead(now)) <= WARM_UP {
            last_load.nano_cpus.min(settings.nano_cpus)
        } else {
            last_load.nano_cpus
        };
        load.add(Load { least: used, most: used });
    }
    (load, problem)
}

/// Whether a task receives connections. In a trial, the candidates get 0 to 100 percent of them.
fn has_share(service: &Service, task: &Task) -> bool {
    match service.side(task) {
        Side::Stable => service.candidate_share() != Some(100),
        Side::Candidate => service.candidate_share() != Some(0),
        Side::Withdrawn => false,
    }
}
