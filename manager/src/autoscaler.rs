//! Runs the autoscaler with the load that nodes report to the dispatcher.

use dispatcher::Dispatcher;
use orchestrator::Autoscaler;
use store::{Change, Plan, PlanContext, Planner, State};

use crate::leader_loop;
use crate::loop_context::LoopContext;

pub(crate) const NAME: &str = "autoscaler";

/// Runs until this manager loses leadership.
pub(crate) async fn run(context: LoopContext) {
    let planner = WithReports {
        autoscaler: Autoscaler::default(),
        dispatcher: context.leader.dispatcher.clone(),
    };
    leader_loop::drive(NAME, Box::new(planner), context).await;
}

struct WithReports {
    autoscaler: Autoscaler,
    dispatcher: Dispatcher,
}

impl Planner for WithReports {
    fn observe(&mut self, change: &Change) {
        self.autoscaler.observe(change);
    }

    fn resync(&mut self, state: &State) {
        self.autoscaler.resync(state);
    }

    fn plan(&mut self, context: &mut PlanContext<'_>) -> Plan {
        self.autoscaler
            .record(context.state, self.dispatcher.take_loads());
        self.autoscaler.plan(context)
    }
}
