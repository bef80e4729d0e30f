//! A control loop that stores the success of a deployment once [`judge`] finds it, in the `Rollout`
//! of its service. Until then, a crash keeps the deployment from being the target of a rollback.
//!
//! The loop covers the deployments that no rolling update monitors: new services, jobs, updates that
//! replace no task, and those with the failure action `continue`. [`Working`] says whether the
//! current spec (`Spec`), the `Previous` one or `Neither` is proven to work.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use store::{Action, Change, Object, Plan, PlanContext, Planner, State, TASKS_PER_PLAN};
use types::deployment::progress::Progress;
use types::deployment::verdict::{Goal, Judgment, Verdict, judge};
use types::deployment::{Outcome, Rollout, Stage, Working};
use types::task::RestartCondition;
use types::{Service, ServiceId, TaskState, Timestamp};

use crate::job::{active_runs, has_failed};
use crate::progress::task_progress;
use crate::revision::is_up_to_date;
use crate::slot::has_ended_badly;

/// Each task of a service adds this time to the interval between its checks, so that the start of
/// thousands of tasks does not cause thousands of checks.
const DELAY_PER_TASK: Duration = Duration::from_micros(100);

/// Watches the tasks of services whose deployment has no result yet.
#[derive(Debug, Default)]
pub struct Results {
    /// The services without a result, and when to check them next.
    unfinished: BTreeMap<ServiceId, Check>,
    /// The same services by the time of their next check, so that a plan only reads those that are due.
    queue: BTreeSet<(Timestamp, ServiceId)>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Check {
    /// Whether the service or one of its tasks has changed since the last check.
    has_changed: bool,
    /// A change causes no check before this time, see [`DELAY_PER_TASK`].
    earliest: Timestamp,
    /// The time at which the result can change although no task does, as when monitoring ends.
    due: Option<Timestamp>,
}

impl Check {
    fn next_at(&self) -> Option<Timestamp> {
        if self.has_changed { Some(self.earliest) } else { self.due }
    }
}

impl Results {
    /// Replaces the check of a service; `None` ends its checks.
    fn set(&mut self, id: ServiceId, check: Option<Check>) {
        if let Some(at) = self.unfinished.remove(&id).and_then(|old| old.next_at()) {
            self.queue.remove(&(at, id));
        }
        self.queue.extend(check.and_then(|check| check.next_at()).map(|at| (at, id)));
        self.unfinished.extend(check.map(|check| (id, check)));
    }

    /// The services that are due, as far as one plan has time for them and their tasks.
    fn due(&self, context: &PlanContext<'_>) -> Vec<ServiceId> {
        let mut due = vec![];
        let mut work = 0;
        for &(at, id) in &self.queue {
            if at > context.now || work >= TASKS_PER_PLAN {
                break;
            }
            work += 1 + context.state.tasks_count_of(id);
            due.push(id);
        }
        due
    }

    fn track(&mut self, service: &Service) {
        let rollout = service.rollout();
        // Except for jobs, a result also needs the proof that the current spec works.
        let has_result = rollout.outcome == Outcome::Succeeded
            && (rollout.working == Working::Spec || service.job_status.is_some());
        // While a service changes, its rolling update or trial determines the result.
        let needs_checks = !has_result
            && !service.is_changing()
            && !service.is_stopped
            && !service.is_turned_off
            && !rollout.stage.is_held();
        let check = self.unfinished.get(&service.id).copied().unwrap_or_default();
        self.set(service.id, needs_checks.then_some(Check { has_changed: true, ..check }));
    }
}

impl Planner for Results {
    fn observe(&mut self, change: &Change) {
        match change.object() {
            Object::Service(service) if change.new.is_none() => self.set(service.id, None),
            Object::Service(service) => self.track(service),
            Object::Task(task) => {
                if let Some(check) = self.unfinished.get(&task.service_id) {
                    self.set(task.service_id, Some(Check { has_changed: true, ..*check }));
                }
            }
            _ => {}
        }
    }

    fn resync(&mut self, state: &State) {
        *self = Self::default();
        state.services().for_each(|service| self.track(service));
    }

    fn plan(&mut self, context: &mut PlanContext<'_>) -> Plan {
        let mut plan = Plan::default();
        let mut actions = vec![];
        for id in self.due(context) {
            let Some(service) = context.state.service(id) else {
                self.set(id, None);
                continue;
            };
            let (rollout, due) = result(context.state, service, context.now);
            let count = u32::try_from(context.state.tasks_count_of(id)).unwrap_or(u32::MAX);
            let earliest = context.now.plus(DELAY_PER_TASK * count);
            self.set(id, Some(Check { has_changed: false, earliest, due }));
            if rollout != service.rollout() {
                let version = service.meta.version;
                actions.push(Action::Rollout { service: id, version, rollout });
            }
        }
        if let Some((at, _)) = self.queue.first() {
            plan.wake_at_latest(context.now.max(*at));
        }
        plan.add_independent(actions);
        plan
    }
}

/// The state of the deployment, and the time at which it may change although no task does.
fn result(state: &State, service: &Arc<Service>, now: Timestamp) -> (Rollout, Option<Timestamp>) {
    let rollout = service.rollout();
    // `has_taken_over` only matters until the deployment has a result.
    let with_outcome = |outcome| Rollout { outcome, has_taken_over: false, ..rollout };
    match rollout.stage {
        Stage::Waiting | Stage::Blocked => return (rollout, None),
        Stage::Skipped => {
            return (Service::clone(service).skipped(service.job_status).rollout(), None);
        }
        Stage::Free => {}
    }
    if service.job_status.is_some() {
        return (with_outcome(outcome_of_job(state, service, now)), None);
    }
    let stopping_tasks = 0; // Those of removed slots say nothing about the spec.
    let progress = Progress::new(service.clone(), &task_progress(state, service), stopping_tasks);
    let Judgment { verdict, review_at } =
        judge(&progress, &[], Goal::OtherChange, Timestamp::default(), now);
    let has_failures = state.tasks_of_service(service.id).any(|task| {
        task.desired_state < TaskState::Remove
            && has_ended_badly(task)
            && is_up_to_date(state, service, task)
    });
    // A program that must keep running has not worked if it has used up its restarts.
    let has_given_up =
        progress.ended() > 0 && service.spec.task.restart_policy.condition == RestartCondition::Any;
    match verdict {
        Verdict::Succeeded if progress.desired > 0 && !has_given_up => {
            let recovered_at = if has_failures { now } else { rollout.recovered_at };
            (Rollout { recovered_at, ..rollout.succeeded() }, None)
        }
        _ if has_failures && rollout.outcome == Outcome::Unfinished => {
            (with_outcome(Outcome::Failed), review_at)
        }
        // A service without tasks has succeeded, but its spec is not proven to work.
        Verdict::Succeeded if !has_failures && rollout.working != Working::Previous => {
            (with_outcome(Outcome::Succeeded), None)
        }
        // All tasks run and are only being monitored, so the next deployment may treat this spec as
        // working (`has_taken_over`). No update has recorded that, because no task was replaced.
        Verdict::Monitored
            if rollout.working == Working::Previous && !has_failures && progress.running() > 0 =>
        {
            let end = progress.monitor_ends_at(now);
            let has_passed_monitor = end <= now;
            let due = if has_passed_monitor { review_at } else { Some(end) };
            // Tasks that have only passed an early health check prove too little for that.
            let has_taken_over = review_at.is_none_or(|at| at <= end);
            (Rollout { has_taken_over, has_passed_monitor, ..rollout }, due)
        }
        _ => (rollout, review_at),
    }
}

fn outcome_of_job(state: &State, service: &Service, now: Timestamp) -> Outcome {
    if service.spec.schedule.is_some() {
        // The deployment of a scheduled job does not wait for a run.
        Outcome::Succeeded
    } else if has_failed(state, service) || state.keeps_failing(service) {
        Outcome::Failed
    } else if active_runs(state, service, now) > 0 {
        Outcome::Unfinished
    } else {
        Outcome::Succeeded
    }
}

#[cfg(test)]
mod tests {
    use types::service::ServiceMode;

    use super::*;
    use crate::fixture::{Fixture, at};

    #[test]
    fn services_per_plan_are_limited() {
        for (count, expected) in [(TASKS_PER_PLAN, None), (TASKS_PER_PLAN + 1, Some(0))] {
            // Services without replicas succeed at once. The fixture has the first of them.
            let mut fixture = Fixture::replicated(0, 1);
            let others = (1..count as u128).map(|number| {
                let mut service = types::testing::service(number);
                service.spec.name = format!("s{number}");
                service.spec.mode = ServiceMode::Replicated { replicas: 0 };
                Action::Create(service.into())
            });
            fixture.apply(at(0), others.collect());
            let (actions, wake_at) = fixture.plan(Results::default());
            assert_eq!((actions.len(), wake_at), (TASKS_PER_PLAN, expected), "{count} services");
        }
    }
}
