//! Waits as `swarmctl deploy` and `swarmctl rollback` do, and compares their result with the history.

use std::time::Duration;

use manager::control_api::{ControlApi, StackWatch};
use tokio::runtime::Runtime;
use types::ChangePlan;
use types::change_plan::ObjectEffect;
use types::deployment::verdict::{self, Goal};
use types::deployment::{Outcome, Stage};

use super::files::STACK;
use crate::convergence::cluster::Manager;
use crate::convergence::search::{Verdict, ensure};

const AGREES: &str = "the result of a command agrees with the history";

/// A command that waits, or has ended.
pub(super) struct Waiting {
    /// Its clock is simulated, so that the pauses between reports take no time.
    runtime: Runtime,
    watch: StackWatch,
    pub(super) result: Option<verdict::Verdict>,
}

impl Waiting {
    /// `goal` is that of the services that the plan updates.
    pub(super) fn start(
        manager: &Manager,
        api: &ControlApi,
        plan: &ChangePlan,
        goal: Goal,
    ) -> Self {
        let state = manager.publish();
        let services = plan.objects.iter().filter_map(|object| {
            let service = state.service_by_name(&object.name)?;
            let own_goal = match object.effect {
                ObjectEffect::Keep => Goal::without_change(service),
                _ => goal,
            };
            (service.stage() != Stage::Skipped).then(|| (object.name.clone(), own_goal))
        });
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_time().start_paused(true).build().unwrap();
        let watch = runtime.block_on(async { api.watch_stack(&Vec::from_iter(services)).unwrap() });
        Self { runtime, watch, result: None }
    }

    /// Reads the next report. If that ends the command, the history must have the same result.
    pub(super) fn check(&mut self, manager: &Manager, api: &ControlApi) -> Verdict {
        if self.result.is_some() {
            return Ok(());
        }
        manager.publish();
        let next = async { tokio::time::timeout(Duration::from_secs(1), self.watch.next()).await };
        let verdict = self.runtime.block_on(next).unwrap().unwrap().verdict;
        if verdict.outcome() == Outcome::Unfinished {
            return Ok(());
        }
        self.result = Some(verdict);
        let shown = api.stack_history(STACK).unwrap().pop().unwrap().outcome;
        ensure(shown == verdict.outcome(), AGREES, || format!("{verdict:?}, but it is {shown:?}"))
    }
}
