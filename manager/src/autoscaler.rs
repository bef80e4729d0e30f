//! Runs the two planners that use the reports of nodes about load and routed HTTP requests. One
//! scales services, and the other judges canary updates by their error rates.

use dispatcher::Dispatcher;
use orchestrator::{Autoscaler, ErrorRates};
use store::{Change, Plan, PlanContext, Planner, State};

use crate::leader_loop;
use crate::loop_context::LoopContext;

/// The name of the loop, which covers both planners.
pub(crate) const NAME: &str = "autoscaler";

pub(crate) async fn run(context: LoopContext) {
    let planner = ReportPlanners {
        autoscaler: Autoscaler::default(),
        error_rates: ErrorRates::default(),
        dispatcher: context.leader.dispatcher.clone(),
    };
    leader_loop::drive(NAME, Box::new(planner), context).await;
}

/// Combines both planners, because each report can be taken from the dispatcher only once.
struct ReportPlanners {
    autoscaler: Autoscaler,
    error_rates: ErrorRates,
    dispatcher: Dispatcher,
}

impl Planner for ReportPlanners {
    fn observe(&mut self, change: &Change) {
        self.autoscaler.observe(change);
        self.error_rates.observe(change);
    }

    fn resync(&mut self, state: &State) {
        self.autoscaler.resync(state);
        self.error_rates.resync(state);
    }

    fn plan(&mut self, context: &mut PlanContext<'_>) -> Plan {
        let loads = self.dispatcher.take_loads();
        self.autoscaler.record(context.state, loads);
        for (node, requests) in self.dispatcher.take_requests() {
            self.autoscaler.record_requests(context.state, node, &requests, context.now);
            self.error_rates.record(&requests);
        }
        let mut plan = self.autoscaler.plan(context);
        let error_rate_plan = self.error_rates.plan(context);
        plan.transactions.extend(error_rate_plan.transactions);
        if let Some(time) = error_rate_plan.wake_at {
            plan.wake_at_latest(time);
        }
        plan
    }
}
