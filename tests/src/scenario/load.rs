//! Simulated processor use, which the nodes of a scenario report to the autoscaler.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use orchestrator::Autoscaler;
use store::{Change, Plan, PlanContext, Planner, State};
use types::autoscale::TaskLoad;
use types::node::NodeState;
use types::trial::Side;
use types::{ServiceId, Task, TaskState};

use super::workers::busy_time;

/// The use of a container that is busy with its start.
const BUSY_NANO_CPUS: u64 = 2_000_000_000;

/// The work of each service, in billionths of a CPU. Clones share it.
#[derive(Clone, Default)]
pub(super) struct Demands(Arc<Mutex<BTreeMap<ServiceId, u64>>>);

impl Demands {
    pub(super) fn set(&self, service: ServiceId, nano_cpus: u64) {
        self.0.lock().expect("no panic").insert(service, nano_cpus);
    }

    /// The loop of a new leader.
    pub(super) fn autoscaler(&self) -> (&'static str, Box<dyn Planner>) {
        (
            "autoscaler",
            Box::new(WithReports(Autoscaler::default(), self.clone())),
        )
    }
}

struct WithReports(Autoscaler, Demands);

impl Planner for WithReports {
    fn observe(&mut self, change: &Change) {
        self.0.observe(change);
    }

    fn resync(&mut self, state: &State) {
        self.0.resync(state);
    }

    fn plan(&mut self, context: &mut PlanContext<'_>) -> Plan {
        let (Self(autoscaler, demands), state, now) = (self, context.state, context.now);
        let reports = |task: &Task| {
            task.node_id
                .and_then(|id| state.node(id))
                .is_some_and(|it| it.status.state == NodeState::Ready)
        };
        for service in state.services().filter(|it| it.scaling.is_some()) {
            let total = demands
                .0
                .lock()
                .expect("no panic")
                .get(&service.id)
                .copied()
                .unwrap_or(0);
            let share = u64::from(service.candidate_share().unwrap_or(0));
            for (side, percent) in [(Side::Stable, 100 - share), (Side::Candidate, share)] {
                let tasks = state
                    .tasks_of_service(service.id)
                    .filter(|it| service.side(it) == side);
                let tasks: Vec<_> = tasks
                    .filter(|it| it.is_runnable() && it.status.state == TaskState::Running)
                    .collect();
                let loads = tasks.iter().filter(|it| reports(it)).map(|task| TaskLoad {
                    task: task.id,
                    nano_cpus: match now.since(task.status.applied_at) < busy_time(task) {
                        true => BUSY_NANO_CPUS,
                        false => total * percent / 100 / tasks.len() as u64,
                    },
                    received_at: now,
                });
                autoscaler.record(state, loads);
            }
        }
        autoscaler.plan(context)
    }
}
