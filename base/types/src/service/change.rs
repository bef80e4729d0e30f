//! The effects of commands on a service, as [`TABLE`](crate::deployment::TABLE) lists them.
//!
//! The working version is the last spec whose tasks have run successfully; `fallback` returns it
//! while another one is being deployed. A new version has *taken over* once it serves all clients,
//! even if it is still monitored. In a trial, its tasks (candidates) run beside the stable ones. A
//! trial with a result is *closed*. Tasks that it no longer needs are *withdrawn*, and must stop.

use std::cmp::Ordering;
use std::sync::Arc;

use super::{Service, ServiceMode, ServiceSpec};
use crate::autoscale::Scaling;
use crate::dependency::DependencyCondition;
use crate::deployment::{Deployment, Effect, Event, Outcome, Rollout, Stage, Working};
use crate::trial::{Trial, TrialState};
use crate::update::{UpdateState, UpdateStatus};
use crate::{Timestamp, Version};

impl Service {
    /// The service after a user has written this spec.
    #[must_use]
    pub fn with_spec(&self, spec: ServiceSpec) -> Self {
        let changed = self.with_spec_at_present_scale(spec);
        self.after_write(self.event_of(&changed.spec), changed)
    }

    /// The service after a deployment of its stack has written this spec. A new secret may only
    /// become valid through the migration, so the version that works must not get it.
    #[must_use]
    pub fn with_deployed_spec(&self, spec: ServiceSpec) -> Self {
        let follows_migration = self.is_migration()
            || self.stage().is_held()
            || spec
                .depends_on
                .iter()
                .any(|other| other.condition == DependencyCondition::Completed);
        let has_new_secret = self.spec.task.later_secrets(&spec.task).next().is_some();
        if follows_migration && has_new_secret && self.trial.is_none() {
            self.after_write(Event::NewVersion, self.with_spec_at_present_scale(spec))
        } else {
            self.with_spec(spec)
        }
    }

    fn after_write(&self, event: Event, mut changed: Self) -> Self {
        match self.phase().effect(event) {
            // The present version has taken over, so the new one is deployed on top of it.
            Effect::TakeOver if !self.is_working_version(&changed.spec) => {
                self.taken_over().begin_deployment(changed, TrialPolicy::Start)
            }
            // The write interrupts a rollback to a version that has worked. That version becomes
            // the target of the next rollback, instead of the previous spec.
            Effect::Begin
                if self.rollout().has_taken_over && !self.is_working_version(&changed.spec) =>
            {
                let mut base = self.clone();
                base.rollout = Some(Rollout { working: Working::Spec, ..self.rollout() });
                base.begin_deployment(changed, TrialPolicy::Start)
            }
            Effect::Begin | Effect::Replace | Effect::TakeOver => {
                self.begin_deployment(changed, TrialPolicy::Start)
            }
            // The write needs no new version, so the present deployment continues.
            Effect::Share | Effect::Adjust => self.continued_with(changed),
            // A paused deployment is tried again: with a trial if the write has added steps.
            Effect::Retry if self.gains_trial(&changed.spec) => {
                self.begin_deployment(changed, TrialPolicy::Start)
            }
            Effect::Retry => self.continued_with(changed).with_status(None),
            // Only `Nothing` remains, because no write has one of the other effects.
            _ => {
                if !self.is_changing() {
                    // The write changes nothing. A client that now waits for its result must not
                    // see the status of an earlier update.
                    changed.update_status = None;
                }
                changed
            }
        }
    }

    /// The service after an update of a service in `depends_on` with `restart: true`. A restart is
    /// not a deployment, so both specs get a `force_update` above that of every existing task.
    #[must_use]
    pub fn restarted(&self) -> Self {
        let mut changed = self.with_spec_at_present_scale(self.spec.clone());
        let previous = self.previous_spec.as_ref().unwrap_or(&self.spec);
        let highest_counter = previous.task.force_update.max(self.spec.task.force_update);
        for spec in std::iter::once(&mut changed.spec).chain(&mut changed.previous_spec) {
            Arc::make_mut(&mut spec.task).force_update = highest_counter.saturating_add(1);
        }
        if !self.is_changing() {
            changed.update_status = None;
        }
        changed
    }

    /// The service after a rollback to the spec `earlier`, which starts no trial.
    #[must_use]
    pub fn rolled_back(&self, mut earlier: ServiceSpec, now: Timestamp) -> Self {
        earlier.keep_backup_of(&self.spec);
        // Scaling applies to both versions of a trial, so a rollback does not undo it.
        if self.trial.is_some() {
            earlier.mode = self.spec.mode;
        }
        // If the earlier spec has the tasks of the open trial, and steps too, the trial continues.
        if self.open_trial().is_some()
            && !self.spec.needs_other_tasks(&earlier)
            && !earlier.update_steps().is_empty()
        {
            return self.with_spec(earlier);
        }
        let mut changed = self.with_spec_at_present_scale(earlier);
        if changed.spec != self.spec {
            changed = self.begin_deployment(changed, TrialPolicy::Skip);
        }
        // The rollback gives up a deployment that is still in progress.
        if self.phase().effect(Event::Rollback) == Effect::Reject {
            self.record_rejection(&mut changed);
        }
        if changed.is_migration() {
            return changed.skipped(self.job_status);
        }
        changed = changed.with_stage(Stage::Free);
        changed.job_status = self.updated_job(&changed.spec, now);
        // A job gets no update status, because it starts again instead.
        if self.job_status.is_some() {
            return changed.with_status(None);
        }
        changed.with_status(Some(UpdateStatus::begin(UpdateState::RollbackStarted, now)))
    }

    /// The service after a promotion, which ends the present step of its trial, repeats a paused
    /// step, or with `skips_all` passes the whole trial. `None` if no promotion is possible now.
    #[must_use]
    pub fn promoted(&self, skips_all: bool, now: Timestamp) -> Option<Self> {
        let trial = self.open_trial()?;
        if skips_all {
            return Some(self.clone().with_trial(Trial { state: TrialState::Passed, ..trial }));
        }
        let next = match self.phase().effect(Event::Promotion) {
            Effect::Advance if trial.has_reached_step() => trial.advanced(),
            Effect::Retry => Trial { state: TrialState::Starting, resumed_at: now, ..trial },
            _ => return None,
        };
        Some(self.clone().with_trial(next))
    }

    /// The service with another update status. Unless the deployment has already succeeded, a pause
    /// marks it as failed, and any other status as unfinished.
    #[must_use]
    pub fn with_status(mut self, status: Option<UpdateStatus>) -> Self {
        let mut rollout = self.rollout();
        self.update_status = status;
        if rollout.outcome != Outcome::Succeeded {
            let has_failed = self.is_paused() || rollout.stage == Stage::Blocked;
            rollout.outcome = if has_failed { Outcome::Failed } else { Outcome::Unfinished };
        }
        // A version that has taken over loses that status when its update pauses or ends.
        rollout.has_taken_over &= self.is_changing() && !self.is_paused();
        rollout.has_passed_monitor = false;
        self.rollout = Some(rollout);
        self
    }

    /// The service with another state of its trial. The status message is reset, because a client
    /// that waits must not see the message of the earlier state.
    fn with_trial(mut self, trial: Trial) -> Self {
        if self.trial == Some(trial) {
            return self;
        }
        self.trial = Some(trial);
        let status = self.update_status.clone().map(|status| match trial.state {
            TrialState::Paused => status,
            _ => status.with_state(UpdateState::Updating, None),
        });
        self.with_status(status)
    }

    /// If the autoscaler owns the number of replicas, replaces the number in the spec with the one
    /// in `present_mode`, clamped to the limits. `scaling` is the reason for the present number.
    pub fn keep_scale(&mut self, present_mode: ServiceMode, scaling: Option<&Scaling>) {
        let Some((autoscale, present_replicas)) =
            self.spec.autoscale().zip(present_mode.replicas())
        else {
            self.scaling = None;
            return;
        };
        let replicas = autoscale.limit(present_replicas);
        self.spec.mode = ServiceMode::Replicated { replicas };
        let because_of = |reason: &str| Scaling { reason: reason.to_owned(), ..Scaling::default() };
        self.scaling = Some(match (replicas.cmp(&present_replicas), scaling) {
            (Ordering::Greater, _) => because_of("the minimum"),
            (Ordering::Less, _) => because_of("the maximum"),
            (Ordering::Equal, Some(scaling)) => scaling.clone(),
            (Ordering::Equal, None) => because_of("the number at the start of autoscaling"),
        });
    }

    fn with_spec_at_present_scale(&self, spec: ServiceSpec) -> Self {
        let mut changed = Self { spec, rollout: Some(self.rollout()), ..self.clone() };
        changed.keep_scale(self.spec.mode, self.scaling.as_ref());
        changed
    }

    /// Whether `new` adds the steps of a trial to a deployment that had none.
    fn gains_trial(&self, new: &ServiceSpec) -> bool {
        self.spec.update_steps().is_empty()
            && self.fallback().is_some_and(|stable| needs_trial(stable, new))
    }

    /// Keeps the present deployment. The previous spec also gets changes such as a new scale.
    fn continued_with(&self, mut changed: Self) -> Self {
        if let Some(previous) = &mut changed.previous_spec {
            previous.copy_shared_changes(&self.spec, &changed.spec);
        }
        if self.spec.mode.replicas() == Some(0) && !self.is_changing() {
            // The update has ended without tasks, so the next ones must be monitored.
            changed.update_status = None;
        }
        match self.trial {
            Some(trial) => {
                let trial = with_changed_steps(trial, &self.spec, &changed.spec);
                changed.with_trial(trial)
            }
            None => changed,
        }
    }

    /// The service whose candidates, the versions after `withdrawn_version`, have become stable. A
    /// closed trial remains, so that the former stable tasks count as withdrawn. Its state is
    /// `RolledBack`, which just means that the spec is that of the stable tasks.
    fn taken_over(&self) -> Self {
        let trial = self.trial.map(|trial| Trial {
            state: TrialState::RolledBack,
            first_stable_version: Version { index: trial.withdrawn_version.index + 1 },
            stable_version: self.spec_version,
            ..Trial::default()
        });
        Self { trial, rollout: Some(self.rollout().succeeded()), ..self.clone() }
    }

    /// Begins the deployment of `changed`, and withdraws the present candidates. The new spec is
    /// compared with `base`, the version that works.
    fn begin_deployment(&self, mut changed: Self, trial_policy: TrialPolicy) -> Self {
        let old_rollout = self.rollout();
        let base = self.fallback().unwrap_or(&self.spec);
        let needs_new_tasks = base.needs_other_tasks(&changed.spec);
        let starts_trial = trial_policy == TrialPolicy::Start && needs_trial(base, &changed.spec);
        let previous = if needs_new_tasks { base } else { &self.spec };
        changed.previous_spec = Some(previous.clone());
        let closed_state =
            if needs_new_tasks { TrialState::Replaced } else { TrialState::RolledBack };
        changed.trial =
            self.next_trial(if starts_trial { TrialState::Starting } else { closed_state });
        changed.update_status = None;
        // Mere scaling adds no deployment to the history.
        if changed.spec.is_same_deployment(&self.spec) {
            return changed;
        }
        let old_deployment = self.present_deployment();
        // If the same tasks continue to run, the result of their deployment stays valid.
        let keeps_tasks =
            !needs_new_tasks && self.fallback().is_none() && self.job_status.is_none();
        let (stage, queued) = self.position_for(&changed.spec);
        changed.rollout = Some(Rollout {
            outcome: if keeps_tasks { old_rollout.outcome } else { Outcome::Unfinished },
            working: match old_rollout.working {
                Working::Neither if !starts_trial => Working::Neither,
                Working::Spec | Working::Previous if !starts_trial && !needs_new_tasks => {
                    Working::Spec
                }
                _ => Working::Previous,
            },
            previous_number: match self.fallback() {
                Some(_) if needs_new_tasks => old_rollout.previous_number,
                Some(_) | None => old_deployment.origin(),
            },
            has_taken_over: false,
            has_touched_data: old_rollout.has_touched_data && needs_new_tasks,
            stage,
            queued_at: queued.time,
            queued_index: queued.version.index,
            is_migration: old_rollout.is_migration,
            has_passed_monitor: false,
            recovered_at: old_rollout.recovered_at,
            stops_anyway_until: 0,
            returns_with_release: old_rollout.returns_with_release,
            may_return: false,
        });
        changed.deployment = Some(Deployment {
            number: old_deployment.number + 1,
            replaced: old_rollout.outcome,
            ..Deployment::default()
        });
        if self.is_working_version(&changed.spec) {
            self.record_rejection(&mut changed);
        }
        changed
    }

    /// The trial of the next deployment. If that deployment needs none, a closed trial is still
    /// stored while present candidates have to be stopped.
    fn next_trial(&self, state: TrialState) -> Option<Trial> {
        let old_trial = self.trial.filter(|trial| trial.state != TrialState::Passed);
        if state != TrialState::Starting && old_trial.is_none() {
            return None;
        }
        Some(Trial {
            state,
            first_stable_version: old_trial.unwrap_or_default().first_stable_version,
            stable_version: old_trial.map_or(self.spec_version, |trial| trial.stable_version),
            withdrawn_version: self.spec_version,
            ..Trial::default()
        })
    }

    /// Marks in the history, through `changed`, that the unfinished deployment was rolled back.
    fn record_rejection(&self, changed: &mut Self) {
        let number = self.present_deployment().number;
        if let Some(next) = &mut changed.deployment
            && next.number > number
            && next.replaced == Outcome::Unfinished
        {
            next.replaced = Outcome::Failed;
            next.rejects = true;
        }
    }
}

/// Whether a deployment starts a trial if its spec has steps for one.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TrialPolicy {
    Start,
    Skip,
}

/// A trial needs steps, tasks in both specs, and a change that clients can notice.
fn needs_trial(stable: &ServiceSpec, new: &ServiceSpec) -> bool {
    let has_tasks = |spec: &ServiceSpec| spec.mode.replicas().is_some_and(|count| count > 0);
    !new.update_steps().is_empty()
        && has_tasks(stable)
        && has_tasks(new)
        && !stable.is_same_release(new)
}

/// The trial after the spec has changed to `new`. Changed steps apply at the present position.
fn with_changed_steps(trial: Trial, old: &ServiceSpec, new: &ServiceSpec) -> Trial {
    let steps = new.update_steps();
    let share = steps.get(usize::from(trial.passed_steps)).map(|step| step.share);
    let state = match trial.state {
        state if !trial.is_open() || steps == old.update_steps() => state,
        _ if steps.is_empty() => TrialState::Passed,
        TrialState::Running | TrialState::Waiting if share == Some(trial.share) => {
            TrialState::Running
        }
        TrialState::Paused => TrialState::Paused,
        _ => TrialState::Starting,
    };
    Trial { state, ..trial }
}
