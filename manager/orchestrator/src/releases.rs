//! A control loop that ends each [release](types::deployment::release). After a failure, one
//! transaction returns all its services that can return, and none of the others does so later.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use store::{Action, Change, Object, Plan, PlanContext, Planner, State};
use types::deployment::progress::Progress;
use types::deployment::release::culprit;
use types::deployment::{Outcome, Rollout, Working};
use types::stack::STACK_LABEL;
use types::task::TaskCause;
use types::update::UpdateCause;
use types::{Service, ServiceId, Task, Timestamp};

use crate::held::{has_started, may_have_changed_data};
use crate::progress::task_progress;
use crate::slot::{has_ended, has_ended_badly};
use crate::update;

/// A verdict also changes with time alone, as at the end of a monitor period.
const REVIEW_INTERVAL: Duration = Duration::from_secs(1);

/// Watches the stacks with a service that may return.
#[derive(Debug, Default)]
pub struct Releases {
    /// When to judge each of these stacks again. `None` waits for a change.
    stacks: BTreeMap<String, Option<Timestamp>>,
    /// The services whose stacks the next plan marks.
    with_changed_tasks: BTreeSet<ServiceId>,
}

impl Releases {
    fn mark(&mut self, service: &Service) {
        if let Some(stack) = service.spec.labels.get(STACK_LABEL)
            && (service.may_return() || self.stacks.contains_key(stack))
        {
            self.stacks.insert(stack.clone(), Some(Timestamp::default()));
        }
    }
}

impl Planner for Releases {
    fn observe(&mut self, change: &Change) {
        match change.object() {
            Object::Service(service) => self.mark(service),
            Object::Task(task) if !self.stacks.is_empty() => {
                self.with_changed_tasks.insert(task.service_id);
            }
            _ => {}
        }
    }

    fn resync(&mut self, state: &State) {
        self.stacks.clear();
        state.services().for_each(|service| self.mark(service));
    }

    fn plan(&mut self, context: &mut PlanContext<'_>) -> Plan {
        let state = context.state;
        let now = context.now;
        let changed = std::mem::take(&mut self.with_changed_tasks);
        changed.iter().filter_map(|id| state.service(*id)).for_each(|service| self.mark(service));
        let mut plan = Plan::default();
        self.stacks.retain(|stack, due| {
            if due.is_none_or(|at| at > now && at <= now.plus(REVIEW_INTERVAL)) {
                return true;
            }
            let services = Vec::from_iter(state.services_of_stack(stack));
            if !services.iter().any(|service| service.may_return()) {
                return false;
            }
            plan.transactions.extend(plan_stack(state, &services, now));
            // A release can wait for days, as for a promotion, but only failures need the clock.
            let has_failure = |service: &&Arc<Service>| {
                service.rollout().outcome == Outcome::Failed && !service.is_paused()
            };
            *due = services.iter().any(has_failure).then(|| now.plus(REVIEW_INTERVAL));
            true
        });
        plan.wake_at = self.stacks.values().flatten().min().copied();
        plan
    }
}

/// One transaction for each release of a stack that has news.
fn plan_stack(state: &State, services: &[&Arc<Service>], now: Timestamp) -> Vec<Vec<Action>> {
    let stopping_tasks = 0; // Those of removed slots say nothing about a version.
    let summaries = Vec::from_iter(services.iter().map(|service| {
        Progress::new(Arc::clone(service), &task_progress(state, service), stopping_tasks)
    }));
    let stack = Vec::from_iter(&summaries);
    let mut seen = BTreeSet::new();
    let mut transactions = vec![];
    for first in services.iter().filter(|service| service.may_return()) {
        if seen.contains(&first.id) {
            continue;
        }
        let all = services.iter().copied().map(Arc::as_ref);
        let members = all.filter(|other| other.id == first.id || other.is_in_release_of(first));
        let release = Release { state, members: members.collect(), now };
        seen.extend(release.members.iter().map(|member| member.id));
        let failed = culprit(first, &stack, now).map(|progress| &*progress.service);
        transactions.push(match failed.or_else(|| release.unhealthy_member()) {
            Some(failed) => release.after_failure(failed),
            None => release.progress(),
        });
    }
    transactions.retain(|actions| !actions.is_empty());
    transactions
}

struct Release<'s> {
    state: &'s State,
    members: Vec<&'s Service>,
    now: Timestamp,
}

impl<'s> Release<'s> {
    fn candidates(&self) -> impl Iterator<Item = &'s Service> {
        self.members.iter().copied().filter(|member| member.may_return())
    }

    /// The tasks of a member that have its new version.
    fn new_tasks(&self, member: &Service) -> impl Iterator<Item = &'s Task> {
        let tasks = self.state.tasks_of_service(member.id).map(Arc::as_ref);
        tasks.filter(|task| task.spec.is_same_work(&member.spec.task))
    }

    fn last_failure(&self, member: &Service) -> Option<&'s Task> {
        let queued_at = member.rollout().queued_at;
        let failed = self.new_tasks(member).filter(|task| has_ended_badly(task));
        failed
            .filter(|task| task.meta.created_at >= queued_at)
            .max_by_key(|task| task.meta.creation())
    }

    /// A member whose new version has not become healthy in time. Its next attempt could take a
    /// quarter of an hour, which is only right if it cannot return.
    fn unhealthy_member(&self) -> Option<&'s Service> {
        self.candidates().find(|member| {
            let cause = self.last_failure(member).and_then(|task| task.status.cause);
            cause == Some(TaskCause::Unhealthy)
                && member.fallback().is_some()
                && member.spec.update_config.max_failure_ratio == 0.0
                && self.keeps_data_usable(member)
        })
    }

    /// Whether the working version of a member finds its data as it has left it.
    fn keeps_data_usable(&self, member: &Service) -> bool {
        if !member.spec.task.writes_data() {
            return true;
        }
        let has_migrated = |other: &&Service| {
            let mut tasks = self.new_tasks(other);
            other.is_migration()
                && tasks
                    .any(|task| task.job_iteration == other.job_iteration() && has_started(task))
        };
        let is_suspect = |task: &Task| {
            may_have_changed_data(task)
                || (has_started(task) && self.members.iter().any(has_migrated))
        };
        !member.rollout().has_touched_data && !self.new_tasks(member).any(is_suspect)
    }

    fn after_failure(&self, failed: &Service) -> Vec<Action> {
        let own_cause = failed.update_status.as_ref().and_then(|status| status.cause);
        let task_cause = self.last_failure(failed).map(|task| UpdateCause::TaskFailed(task.id));
        let cause_of_others = match own_cause {
            Some(cause @ UpdateCause::DependencyFailed(_)) => cause,
            Some(_) | None => UpdateCause::DependencyFailed(failed.id),
        };
        let actions = self.candidates().map(|member| {
            let cause = own_cause.or(task_cause).filter(|_| member.id == failed.id);
            let returned = self.returned(member, cause.unwrap_or(cause_of_others));
            let stays = || {
                let rollout = Rollout { may_return: false, ..self.rollout_with_data(member) };
                Service { rollout: Some(rollout), ..member.clone() }
            };
            Action::Update(returned.unwrap_or_else(stays).into())
        });
        actions.collect()
    }

    /// The member with its working version. `None` if it must keep the new one.
    fn returned(&self, member: &Service, cause: UpdateCause) -> Option<Service> {
        // A change of the scale after a success has replaced the previous spec.
        let has_earlier_version =
            member.previous_spec.as_ref().is_some_and(|old| old.needs_other_tasks(&member.spec));
        if !has_earlier_version || member.is_migration() || !self.keeps_data_usable(member) {
            return None;
        }
        // Its own success no longer counts, so that the previous version is the one that works.
        let working = if member.spec.mode.is_job() { Working::Neither } else { Working::Previous };
        let rollout = Rollout { working, ..member.rollout() };
        let failed = Service { rollout: Some(rollout), ..member.clone() };
        update::returned(self.state, &failed, cause, self.now).ok()
    }

    /// Notes changes of data, whose tasks may leave the history, and ends a release that has worked.
    fn progress(&self) -> Vec<Action> {
        let is_done = |member: &&Service| {
            member.rollout().outcome == Outcome::Succeeded || member.is_meant_to_rest()
        };
        // A release into a stopped stack only begins with its start.
        let has_ended = self.members.iter().all(is_done)
            && !self.members.iter().all(|member| member.is_turned_off);
        let changes = self.candidates().filter_map(|member| {
            let rollout = Rollout { may_return: !has_ended, ..self.rollout_with_data(member) };
            let version = member.meta.version;
            (rollout != member.rollout()).then_some(Action::Rollout {
                service: member.id,
                version,
                rollout,
            })
        });
        changes.collect()
    }

    fn rollout_with_data(&self, member: &Service) -> Rollout {
        let mut rollout = member.rollout();
        let mut ended = self.new_tasks(member).filter(|task| has_ended(task));
        rollout.has_touched_data |= rollout.working == Working::Previous
            && member.spec.task.writes_data()
            && ended.any(may_have_changed_data);
        rollout
    }
}
