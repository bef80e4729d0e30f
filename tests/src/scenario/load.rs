//! Simulated processor use and requests, which the nodes of a scenario report to the leader.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use orchestrator::{Autoscaler, ErrorRates};
use parking_lot::Mutex;
use store::{Change, Plan, PlanContext, Planner, State};
use types::autoscale::TaskLoad;
use types::node::NodeState;
use types::route::{RequestCounts, RequestReport};
use types::trial::Side;
use types::{ServiceId, ServiceSpec, Task, TaskState, Timestamp};

use super::workers::Behavior;

/// An image such as `web+busy@3s` makes a container use this much CPU for 3 s after its start.
const BUSY_NANO_CPUS: u64 = 2_000_000_000;
/// Number of requests that the stable and the candidate version each receive per report.
const REQUESTS_PER_REPORT: u64 = 50;

/// The total CPU usage of each service, in billionths of a CPU. Clones share it.
#[derive(Clone, Default)]
pub(super) struct Demands(Arc<Mutex<BTreeMap<ServiceId, u64>>>);

impl Demands {
    pub(super) fn set(&self, service: ServiceId, nano_cpus: u64) {
        self.0.lock().insert(service, nano_cpus);
    }

    /// The planners that depend on reports of nodes, with their names, as a new leader starts them.
    pub(super) fn planners(&self) -> [(&'static str, Box<dyn Planner>); 2] {
        let load = LoadReporter { autoscaler: Autoscaler::default(), demands: self.clone() };
        [("autoscaler", Box::new(load)), ("error rates", Box::new(RequestReporter::default()))]
    }
}

/// Wraps the planner of error rates. Before a plan, it reports requests to each service, if time
/// has passed since the last report. All requests to a version whose containers hang fail.
#[derive(Default)]
struct RequestReporter {
    rates: ErrorRates,
    reported_at: Timestamp,
}

impl Planner for RequestReporter {
    fn observe(&mut self, change: &Change) {
        self.rates.observe(change);
    }

    fn resync(&mut self, state: &State) {
        self.rates.resync(state);
    }

    fn plan(&mut self, context: &mut PlanContext<'_>) -> Plan {
        let has_time_passed = self.reported_at < context.now;
        self.reported_at = context.now;
        if !has_time_passed {
            return self.rates.plan(context);
        }
        let error_count = |spec: &ServiceSpec| {
            if Behavior::of(&spec.task).hangs { REQUESTS_PER_REPORT } else { 0 }
        };
        for service in context.state.services() {
            self.rates.record(&RequestReport {
                service: service.id,
                // A report only counts if it names the start of the trial's present step.
                counted_since: service.counted_since().unwrap_or_default(),
                elapsed: Duration::from_secs(1), // Error rates do not depend on it.
                counts: RequestCounts {
                    stable: REQUESTS_PER_REPORT,
                    stable_errors: error_count(service.stable_spec()),
                    candidate: REQUESTS_PER_REPORT,
                    candidate_errors: error_count(&service.spec),
                },
            });
        }
        self.rates.plan(context)
    }
}

/// Reports the load of the running tasks before each plan of the autoscaler.
struct LoadReporter {
    autoscaler: Autoscaler,
    demands: Demands,
}

impl Planner for LoadReporter {
    fn observe(&mut self, change: &Change) {
        self.autoscaler.observe(change);
    }

    fn resync(&mut self, state: &State) {
        self.autoscaler.resync(state);
    }

    fn plan(&mut self, context: &mut PlanContext<'_>) -> Plan {
        let Self { autoscaler, demands } = self;
        let state = context.state;
        let now = context.now;
        let has_ready_node = |task: &Task| {
            task.node_id
                .and_then(|id| state.node(id))
                .is_some_and(|node| node.status.state == NodeState::Ready)
        };
        let autoscaled = state.services().filter(|service| service.scaling.is_some());
        for service in autoscaled {
            let total_nano_cpus = demands.0.lock().get(&service.id).copied().unwrap_or(0);
            // During a canary deployment, the new version gets this percentage of the load.
            let share = u64::from(service.candidate_share().unwrap_or(0));
            for (side, percent) in [(Side::Stable, 100 - share), (Side::Candidate, share)] {
                let tasks: Vec<_> = state
                    .tasks_of_service(service.id)
                    .filter(|task| service.side(task) == side)
                    .filter(|task| task.is_runnable() && task.status.state == TaskState::Running)
                    .collect();
                // Tasks on nodes that are not ready take their share, but report nothing.
                let loads = tasks.iter().filter(|task| has_ready_node(task)).map(|task| {
                    let own_share = total_nano_cpus * percent / 100 / tasks.len() as u64;
                    let uptime = now.since(task.status.applied_at);
                    let is_busy = uptime < Behavior::of(&task.spec).busy_time;
                    let nano_cpus = if is_busy { BUSY_NANO_CPUS } else { own_share };
                    TaskLoad { task: task.id, nano_cpus, received_at: now }
                });
                autoscaler.record(state, loads);
            }
        }
        autoscaler.plan(context)
    }
}
