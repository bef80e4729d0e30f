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
use types::{ServiceId, Task, TaskState, Timestamp};

use super::workers::{Behavior, busy_time};

/// The use of a container that is busy with its start.
const BUSY_NANO_CPUS: u64 = 2_000_000_000;

/// The work of each service, in billionths of a CPU. Clones share it.
#[derive(Clone, Default)]
pub(super) struct Demands(Arc<Mutex<BTreeMap<ServiceId, u64>>>);

impl Demands {
    pub(super) fn set(&self, service: ServiceId, nano_cpus: u64) {
        self.0.lock().insert(service, nano_cpus);
    }

    /// The loops of a new leader.
    pub(super) fn planners(&self) -> [(&'static str, Box<dyn Planner>); 2] {
        [
            (
                "autoscaler",
                Box::new(WithReports { autoscaler: Autoscaler::default(), demands: self.clone() }),
            ),
            ("error rates", Box::new(WithRequests::default())),
        ]
    }
}

/// Sends 50 requests to each side of a trial whenever time has passed.
#[derive(Default)]
struct WithRequests {
    rates: ErrorRates,
    reported_at: Timestamp,
}

impl Planner for WithRequests {
    fn observe(&mut self, change: &Change) {
        self.rates.observe(change);
    }

    fn resync(&mut self, state: &State) {
        self.rates.resync(state);
    }

    fn plan(&mut self, context: &mut PlanContext<'_>) -> Plan {
        let is_due = std::mem::replace(&mut self.reported_at, context.now) < context.now;
        for service in context.state.services().filter(|_| is_due) {
            let errors = |spec: &types::ServiceSpec| 50 * u64::from(Behavior::of(&spec.task).hangs);
            self.rates.record(&RequestReport {
                service: service.id,
                counted_since: service.counted_since().unwrap_or_default(),
                elapsed: Duration::from_secs(1),
                counts: RequestCounts {
                    stable: 50,
                    stable_errors: errors(service.stable_spec()),
                    candidate: 50,
                    candidate_errors: errors(&service.spec),
                },
            });
        }
        self.rates.plan(context)
    }
}

/// Reports the load of the running tasks before each plan of the autoscaler.
struct WithReports {
    autoscaler: Autoscaler,
    demands: Demands,
}

impl Planner for WithReports {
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
        let reports = |task: &Task| {
            task.node_id
                .and_then(|id| state.node(id))
                .is_some_and(|node| node.status.state == NodeState::Ready)
        };
        for service in state.services().filter(|service| service.scaling.is_some()) {
            let total = demands.0.lock().get(&service.id).copied().unwrap_or(0);
            let share = u64::from(service.candidate_share().unwrap_or(0));
            for (side, percent) in [(Side::Stable, 100 - share), (Side::Candidate, share)] {
                let tasks: Vec<_> = state
                    .tasks_of_service(service.id)
                    .filter(|task| service.side(task) == side)
                    .filter(|task| task.is_runnable() && task.status.state == TaskState::Running)
                    .collect();
                let loads = tasks.iter().filter(|task| reports(task)).map(|task| TaskLoad {
                    task: task.id,
                    nano_cpus: if now.since(task.status.applied_at) < busy_time(task) {
                        BUSY_NANO_CPUS
                    } else {
                        total * percent / 100 / tasks.len() as u64
                    },
                    received_at: now,
                });
                autoscaler.record(state, loads);
            }
        }
        autoscaler.plan(context)
    }
}
