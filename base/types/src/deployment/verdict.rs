//! The one judge of deployments. [`judge`] says whether that of a service has worked, and a [`Wait`]
//! combines the services of a stack. The leader stores results by it, histories show it, and the
//! managers send it to the commands that wait.
//!
//! ```text
//! 1 of 2 tasks run     Progressing
//! 2 of 2 tasks run     Monitored           the monitor period starts
//! a task has failed    Progressing         or Failed(Crashing), after too many in a row
//! 2 of 2 tasks run     Monitored           the period starts again
//! the period is over   Succeeded
//! ```

use std::collections::BTreeSet;
use std::time::Duration;

use super::progress::{Progress, Slot, SlotStage};
use super::{Outcome, Stage, Working, release};
use crate::trial::TrialState;
use crate::update::{MONITOR_DEFAULT, UpdateCause, UpdateState};
use crate::{Service, Timestamp, Version};

/// Number of failures in a row in one slot at which a deployment fails. A few are normal, because
/// programs often exit until their database responds.
const FAILURES_MAX: u32 = 5;
/// The same where the rules expect early crashes: a minute of restarts.
const EARLY_FAILURES_MAX: u32 = 12;
/// The same for a version that can return, whose service may be down until it does.
const RETURNING_FAILURES_MAX: u32 = 3;
/// The longest time for which a [`Wait`] holds back a success that the leader has not stored yet.
const STORING_TIME: Duration = Duration::from_secs(1);

/// The state of the deployment of a service or stack.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Verdict {
    /// Tasks are starting or stopping, or an update is in progress.
    #[default]
    Progressing,
    /// All tasks run or have ended, and must now stay so for the monitor period.
    Monitored,
    /// A trial only continues after a request of a user.
    AwaitsPromotion,
    Succeeded,
    Failed(Cause),
}

/// The reason why a deployment has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The update, trial or rollback is paused. Its status says why.
    Paused,
    /// The previous version runs again.
    RolledBack,
    /// A task has failed, and will not be restarted.
    Ended,
    /// Too many tasks have failed in a row. The swarm keeps trying, so success can still follow.
    Crashing,
    Removed,
}

impl Verdict {
    /// The result that a history shows.
    #[must_use]
    pub fn outcome(self) -> Outcome {
        match self {
            Self::Progressing | Self::Monitored | Self::AwaitsPromotion => Outcome::Unfinished,
            Self::Succeeded => Outcome::Succeeded,
            Self::Failed(_) => Outcome::Failed,
        }
    }

    /// Whether a command has taken the service as far as it can.
    #[must_use]
    pub fn is_reached(self) -> bool {
        matches!(self, Self::Succeeded | Self::AwaitsPromotion)
    }
}

/// The expectation of a command, which follows from its change of a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Goal {
    /// It has deployed settings, so a rollback is a failure.
    Update,
    /// It has changed the service in another way, such as by a scale or a rollback.
    OtherChange,
    /// It has changed nothing, so tasks that work need no monitoring.
    Unchanged,
}

impl Goal {
    /// The goal of a command that finds a service as it wants it. While an earlier update is still
    /// being deployed, its rollback also fails this command.
    #[must_use]
    pub fn without_change(service: &Service) -> Self {
        let is_deploying = service.fallback().is_some()
            && matches!(service.update_state(), None | Some(UpdateState::Updating));
        if is_deploying { Self::Update } else { Self::Unchanged }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Judgment {
    pub verdict: Verdict,
    /// The time at which the verdict changes although the service and its tasks do not.
    pub review_at: Option<Timestamp>,
}

impl From<Verdict> for Judgment {
    fn from(verdict: Verdict) -> Self {
        Self { verdict, review_at: None }
    }
}

/// Judges a service, which is deployed with those in `stack`. Crashes up to `since` end nothing, so
/// that a command which follows a repair gives the tasks another attempt.
#[must_use]
pub fn judge(
    progress: &Progress,
    stack: &[&Progress],
    goal: Goal,
    since: Timestamp,
    now: Timestamp,
) -> Judgment {
    if progress.service.is_turned_off {
        let has_ended = progress.ended() == progress.slots.len() && progress.stopping_tasks == 0;
        return if has_ended { Verdict::Succeeded } else { Verdict::Progressing }.into();
    }
    let judgment = match settled(progress, goal, since, now) {
        None => Verdict::Progressing.into(),
        Some((_, at)) if at > now => Judgment { verdict: Verdict::Monitored, review_at: Some(at) },
        Some((verdict, _)) => return verdict.into(),
    };
    if keeps_crashing(progress, stack, since) {
        Judgment { verdict: Verdict::Failed(Cause::Crashing), ..judgment }
    } else {
        judgment
    }
}

/// The verdict that follows unless a task changes, and the time from which it holds.
fn settled(
    progress: &Progress,
    goal: Goal,
    since: Timestamp,
    now: Timestamp,
) -> Option<(Verdict, Timestamp)> {
    let service = &*progress.service;
    let state = service.update_state();
    let is_job = service.spec.mode.is_job();
    let is_waiting = |state| state == TrialState::Waiting || progress.desired == 0;
    if service.open_trial().is_some_and(|trial| is_waiting(trial.state)) {
        return Some((Verdict::AwaitsPromotion, now));
    } else if matches!(state, Some(UpdateState::Paused | UpdateState::RollbackPaused)) {
        return Some((Verdict::Failed(Cause::Paused), now));
    } else if service.stage() == Stage::Skipped {
        return Some((Verdict::Succeeded, now));
    }
    let is_at_work = (is_job || service.is_migration()) && progress.running() > 0;
    let are_slots_settled = progress.running() + progress.ended() == progress.desired
        && progress.slots.len() == progress.desired
        // The tasks of removed slots may still write to volumes.
        && progress.stopping_tasks == 0;
    let is_changing = service.stage().is_held() || (service.is_changing() && !is_job);
    if is_changing || is_at_work || !are_slots_settled {
        return None;
    }
    let monitor = if is_job { Duration::ZERO } else { service.spec.update_config.monitor };
    let changed_at = progress.changed_at.unless_ahead(now);
    let start = |slot: &Slot| slot.changed_at.unless_ahead(now);
    if progress.has_ended_badly() {
        // A failed spec that was written again gets another update, which has not begun yet.
        let is_retried = state.is_none() && service.fallback().is_some() && !is_job;
        let last_change = progress.slots.iter().map(start).fold(changed_at, Ord::max);
        return (!is_retried).then(|| (Verdict::Failed(Cause::Ended), last_change.plus(monitor)));
    } else if state == Some(UpdateState::RollbackCompleted) && goal == Goal::Update && !is_job {
        return Some((Verdict::Failed(Cause::RolledBack), now));
    } else if progress.desired == 0 && service.spec.mode.is_global() {
        // Its tasks may not have been created yet.
        return Some((Verdict::Succeeded, changed_at.plus(MONITOR_DEFAULT)));
    }
    let rollout = service.rollout();
    let is_proven = rollout.outcome == Outcome::Succeeded && rollout.working == Working::Spec;
    let is_new = |slot: &Slot| match goal {
        Goal::Unchanged => start(slot) > since,
        // A restart for a dependency leaves the spec proven, and its update may ignore failures.
        Goal::Update if start(slot) > since => true,
        // An update that has ended has monitored its tasks.
        Goal::Update | Goal::OtherChange => state.is_none() && start(slot) >= changed_at,
    };
    // A program that keeps failing also runs for a moment, so a task must run for some time.
    let monitored = progress
        .slots_at(SlotStage::Running)
        .filter(|slot| !is_proven || slot.failures.is_some() || is_new(slot));
    let ends = monitored.map(|slot| start(slot).plus(monitor.max(slot.longer_watch)));
    Some((Verdict::Succeeded, ends.max().unwrap_or(now)))
}

/// Whether a slot has had too many failures that no other service explains.
fn keeps_crashing(progress: &Progress, stack: &[&Progress], since: Timestamp) -> bool {
    let task = &progress.service.spec.task;
    let is_early = task.rules().expects_early_crashes() && stack.len() > 1;
    let limit = if is_early { EARLY_FAILURES_MAX } else { FAILURES_MAX };
    let rollout = progress.service.rollout();
    let can_return = rollout.may_return && !rollout.has_touched_data;
    let count_min = if can_return { RETURNING_FAILURES_MAX } else { limit };
    let mut fatal = progress
        .failures()
        .filter(|failures| failures.count >= count_min && failures.last_at > since);
    fatal.any(|failures| {
        // The count starts again once the others run. That grace ends, because some restart forever.
        let restarts = if failures.count < 2 * limit { limit - 1 } else { 0 };
        let grace = task.restart_policy.delay.saturating_mul(restarts);
        let explains = |other: &Progress| {
            let mut running = other.slots_at(SlotStage::Running);
            other.failures().next().is_none()
                && (other.starting_state().is_some()
                    || running.any(|slot| failures.last_at < slot.changed_at.plus(grace)))
        };
        !is_early || !possibly_needed(&progress.service, stack).into_iter().any(explains)
    })
}

/// The other services, without those that depend on this one, and may only be waiting for it.
fn possibly_needed<'p>(service: &Service, stack: &[&'p Progress]) -> Vec<&'p Progress> {
    let mut excluded = BTreeSet::from([service.spec.name.as_str()]);
    let mut others = stack.to_vec();
    loop {
        let count = others.len();
        others.retain(|other| {
            let spec = &other.service.spec;
            let mut needs = spec.depends_on.iter();
            if needs.any(|needed| excluded.contains(needed.service.as_str())) {
                excluded.insert(spec.name.as_str());
            }
            !excluded.contains(spec.name.as_str())
        });
        if others.len() == count {
            return others;
        }
    }
}

/// The wait of a command for some services. It remembers which of them have succeeded, because they
/// need not all be stable at the same moment.
#[derive(Clone, Debug)]
pub struct Wait {
    since: Timestamp,
    members: Vec<Member>,
}

#[derive(Clone, Copy, Debug)]
struct Member {
    goal: Goal,
    /// The version of the service that has succeeded, and when that was first seen.
    success: Option<(Version, Timestamp)>,
    is_done: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StackJudgment {
    pub verdict: Verdict,
    /// The verdict of each service.
    pub services: Vec<Verdict>,
    /// After a failure, the position of the service that has caused it.
    pub culprit: Option<usize>,
    /// See [`Judgment::review_at`].
    pub review_at: Option<Timestamp>,
}

impl Wait {
    #[must_use]
    pub fn new(goals: impl IntoIterator<Item = Goal>, now: Timestamp) -> Self {
        let member = |goal| Member { goal, success: None, is_done: false };
        Self { since: now, members: goals.into_iter().map(member).collect() }
    }

    /// Judges the services, which have the order of the goals. `None` stands for a removed one.
    pub fn judge(&mut self, services: &[Option<&Progress>], now: Timestamp) -> StackJudgment {
        // The clock may have been set back.
        self.since = self.since.min(now);
        let stack = Vec::from_iter(services.iter().flatten().copied());
        let mut result = StackJudgment::default();
        for (member, progress) in self.members.iter_mut().zip(services) {
            let judgment = match progress {
                Some(progress) => member.judge(progress, &stack, self.since, now),
                None => Verdict::Failed(Cause::Removed).into(),
            };
            result.services.push(judgment.verdict);
            result.review_at = result.review_at.into_iter().chain(judgment.review_at).min();
        }
        // The first failure ends the wait, because dependent services would wait forever.
        let is_in_progress =
            |verdict| matches!(verdict, &Verdict::Progressing | &Verdict::Monitored);
        let can_continue = result.services.iter().any(is_in_progress);
        let failure = (0..services.len())
            .filter(|at| {
                !(can_continue && services[*at].is_some_and(|own| is_optional(own, &stack)))
            })
            .find_map(|at| origin(at, services, &result.services));
        if failure.is_some() && is_returning(&stack, now) {
            return result;
        }
        if let Some((culprit, cause)) = failure {
            result.services[culprit] = Verdict::Failed(cause);
            result.verdict = Verdict::Failed(cause);
            result.culprit = Some(culprit);
        } else if result.services.iter().all(|verdict| *verdict == Verdict::Succeeded) {
            result.verdict = Verdict::Succeeded;
        } else if only_awaits_promotion(services, &result.services) {
            result.verdict = Verdict::AwaitsPromotion;
        }
        result
    }
}

impl Member {
    fn judge(
        &mut self,
        progress: &Progress,
        stack: &[&Progress],
        since: Timestamp,
        now: Timestamp,
    ) -> Judgment {
        let service = &progress.service;
        let version = service.meta.version;
        self.success.take_if(|(judged, at)| *judged != version || *at > now);
        if let Some((_, at)) = self.success.filter(|_| self.is_done) {
            // What looked like a server can be a migration, whose failure leaves others waiting.
            let has_failed =
                progress.has_ended_badly() || progress.failures().any(|last| last.last_at > at);
            if !(has_failed && service.spec.task.rules().completes_without_job()) {
                return Verdict::Succeeded.into();
            }
            self.success = None;
        }
        self.is_done = false;
        let judgment = judge(progress, stack, self.goal, since, now);
        if judgment.verdict != Verdict::Succeeded {
            self.success = None;
            return judgment;
        }
        // The next command must find the result, for example as the target of its rollback.
        let limit = self.success.get_or_insert((version, now)).1.plus(STORING_TIME);
        let is_stored = service.rollout.is_none_or(|stored| stored.outcome == Outcome::Succeeded);
        self.is_done = is_stored || now >= limit;
        if self.is_done {
            judgment
        } else {
            Judgment { verdict: Verdict::Monitored, review_at: Some(limit) }
        }
    }
}

/// Whether the services of a failed [release] are about to return, or are returning. A command only
/// ends afterward, so that its message and the next command find the result.
fn is_returning(stack: &[&Progress], now: Timestamp) -> bool {
    stack.iter().any(|progress| {
        let service = &progress.service;
        let has_begun = service.spec.task.rules().returns_together()
            && service.update_state() == Some(UpdateState::RollbackStarted)
            && service.present_deployment().is_automatic
            && !service.is_turned_off
            && !keeps_crashing(progress, stack, Timestamp::default());
        has_begun || (service.may_return() && release::culprit(service, stack, now).is_some())
    })
}

/// Whether other services depend on this one, but all of them go ahead after its failure.
pub(super) fn is_optional(progress: &Progress, stack: &[&Progress]) -> bool {
    let all = stack.iter().flat_map(|other| &other.service.spec.depends_on);
    let on_it = all.filter(|dependency| dependency.service == progress.service.spec.name);
    on_it.map(|dependency| dependency.required).max() == Some(false)
}

/// If the service at this position has failed, the one that has caused that. `None` also while the
/// result of a failed dependency is about to follow.
fn origin(
    position: usize,
    services: &[Option<&Progress>],
    verdicts: &[Verdict],
) -> Option<(usize, Cause)> {
    let Verdict::Failed(own_cause) = *verdicts.get(position)? else { return None };
    let status = services[position].and_then(|own| own.service.update_status.as_ref());
    let dependency =
        services.iter().zip(verdicts).enumerate().find_map(|(at, (other, verdict))| {
            let other = (*other)?;
            let is_cause = status?.cause == Some(UpdateCause::DependencyFailed(other.service.id));
            is_cause.then_some((at, other, *verdict))
        });
    let Some((at, other, verdict)) = dependency else { return Some((position, own_cause)) };
    match verdict {
        Verdict::Failed(cause) => Some((at, cause)),
        Verdict::Monitored => None,
        _ if other.service.update_state() == Some(UpdateState::RollbackStarted) => None,
        // A rollback does not await a task of the working version that has begun to start before it.
        Verdict::Progressing
            if other.service.update_state() == Some(UpdateState::RollbackCompleted)
                && other.service.spec.task.rules().returns_together() =>
        {
            None
        }
        // The sequence has given up on a migration that is still being restarted.
        Verdict::Progressing if other.failures().next().is_some() => Some((at, Cause::Crashing)),
        _ => Some((position, own_cause)),
    }
}

/// Whether no remaining service can finish before a promotion: the rolling update of each waits for
/// an unfinished service, through `depends_on` with `restart`.
fn only_awaits_promotion(services: &[Option<&Progress>], verdicts: &[Verdict]) -> bool {
    let unfinished = || {
        let all = services.iter().flatten().zip(verdicts);
        all.filter(|(_, verdict)| **verdict != Verdict::Succeeded)
    };
    let is_unfinished =
        |name: &str| unfinished().any(|(progress, _)| progress.service.spec.name == name);
    verdicts.contains(&Verdict::AwaitsPromotion)
        && unfinished().all(|(progress, verdict)| {
            let service = &progress.service;
            let mut needs = service.spec.depends_on.iter();
            *verdict == Verdict::AwaitsPromotion
                || (service.update_state() == Some(UpdateState::Updating)
                    && service.trial.is_none()
                    && needs.any(|needed| needed.restart && is_unfinished(&needed.service)))
        })
}

#[cfg(test)]
mod tests;
