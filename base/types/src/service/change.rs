//! The effects of a new spec on a service: its previous spec, its trial and its number of replicas.

use super::{Service, ServiceMode, ServiceSpec};
use crate::autoscale::Scaling;
use crate::trial::{Trial, TrialState};
use crate::update::{UpdateState, UpdateStatus};
use crate::{TaskSpec, Timestamp};

impl Service {
    /// The service with a new spec. Clears the update status, which resumes a paused rolling update.
    ///
    /// The previous spec is the one before the last update, so that a rollback reverts only this
    /// update. An update without changes keeps it, and so does every update during a trial.
    #[must_use]
    pub fn with_spec(&self, spec: ServiceSpec) -> Self {
        let mut changed = self.scaled_like(spec);
        match self.trial {
            Some(trial) if changed.spec.task == self.spec.task => {
                let trial = with_steps(trial, &self.spec, &changed.spec);
                // A rollback after the trial does not revert this scaling either.
                if let Some(previous) = &mut changed.previous_spec {
                    previous.mode = changed.spec.mode;
                }
                return changed.continued(trial);
            }
            None if changed.spec == self.spec => {}
            Some(_) | None => {
                let is_tried = needs_trial(self.stable_spec(), &changed.spec);
                self.withdraw(&mut changed, is_tried);
            }
        }
        changed.update_status = None;
        changed
    }

    /// The service with an earlier spec, which needs no trial.
    #[must_use]
    pub fn rolled_back(&self, mut earlier: ServiceSpec, now: Timestamp) -> Self {
        if self.trial.is_some() {
            earlier.mode = self.spec.mode;
        }
        // An earlier deployment of the same trial, for example with other steps.
        if self.open_trial().is_some()
            && earlier.task == self.spec.task
            && !earlier.update_steps().is_empty()
        {
            return self.with_spec(earlier);
        }
        let mut changed = self.scaled_like(earlier);
        self.withdraw(&mut changed, false);
        changed.job_status = self.updated_job(&changed.spec, now);
        // A job starts again instead.
        changed.update_status = self.job_status.is_none().then(|| UpdateStatus {
            state: UpdateState::RollbackStarted,
            started_at: now,
            completed_at: Timestamp::default(),
            message: "manually requested rollback".to_owned(),
        });
        changed
    }

    /// The service after a promotion, which repeats a paused step. `None` if no step can end now.
    #[must_use]
    pub fn promoted(&self, skips_all: bool, now: Timestamp) -> Option<Self> {
        let trial = self.open_trial()?;
        let next = match trial.state {
            _ if skips_all => Trial {
                state: TrialState::Passed,
                ..trial
            },
            TrialState::Running | TrialState::Waiting => trial.advanced(),
            TrialState::Paused => Trial {
                state: TrialState::Starting,
                resumed_at: now,
                ..trial
            },
            _ => return None,
        };
        Some(self.clone().continued(next))
    }

    /// Clients that wait must not see the status of the trial's earlier state.
    fn continued(mut self, trial: Trial) -> Self {
        if let Some(status) = &mut self.update_status
            && self.trial != Some(trial)
        {
            status.state = UpdateState::Updating;
            status.message = "update in progress".to_owned();
        }
        Self {
            trial: Some(trial),
            ..self
        }
    }

    /// The spec of the tasks that have passed their trial, or needed none.
    #[must_use]
    pub fn stable_spec(&self) -> &ServiceSpec {
        match (self.trial, &self.previous_spec) {
            (Some(trial), Some(previous))
                if trial.is_open() || trial.state == TrialState::Replaced =>
            {
                previous
            }
            _ => &self.spec,
        }
    }

    /// Takes the number of replicas from `present`, within the limits, if the autoscaler owns it.
    pub fn keep_scale(&mut self, present: ServiceMode, scaling: Option<&Scaling>) {
        let Some((autoscale, before)) = self.spec.autoscale().zip(present.replicas()) else {
            self.scaling = None;
            return;
        };
        let replicas = autoscale.limit(before);
        self.spec.mode = ServiceMode::Replicated { replicas };
        let new = |reason: &str| Scaling {
            reason: reason.to_owned(),
            ..Scaling::default()
        };
        self.scaling = Some(match scaling {
            _ if replicas > before => new("the minimum"),
            _ if replicas < before => new("the maximum"),
            Some(scaling) => scaling.clone(),
            None => new("the number at the start of autoscaling"),
        });
    }

    fn scaled_like(&self, spec: ServiceSpec) -> Self {
        let mut changed = Self {
            spec,
            ..self.clone()
        };
        changed.keep_scale(self.spec.mode, self.scaling.as_ref());
        changed
    }

    /// Withdraws the present candidates, and sets the previous spec and the trial of `changed`.
    fn withdraw(&self, changed: &mut Self, is_tried: bool) {
        let stable = self.stable_spec();
        let (state, previous) = match changed.spec.task == stable.task {
            true => (TrialState::RolledBack, &self.spec),
            false if is_tried => (TrialState::Starting, stable),
            false => (TrialState::Replaced, stable),
        };
        let present = self.trial.filter(|trial| trial.state != TrialState::Passed);
        changed.previous_spec = Some(previous.clone());
        changed.trial = (is_tried || present.is_some()).then(|| Trial {
            state,
            stable_version: present.map_or(self.spec_version, |trial| trial.stable_version),
            withdrawn_version: self.spec_version,
            ..Trial::default()
        });
    }
}

fn needs_trial(stable: &ServiceSpec, new: &ServiceSpec) -> bool {
    let has_tasks = |spec: &ServiceSpec| spec.mode.replicas().is_some_and(|count| count > 0);
    let unforced = || TaskSpec {
        force_update: stable.task.force_update,
        ..TaskSpec::clone(&new.task)
    };
    !new.update_steps().is_empty()
        && has_tasks(stable)
        && has_tasks(new)
        && !unforced().is_same_work(&stable.task)
}

/// Changed steps apply at the present position.
fn with_steps(trial: Trial, old: &ServiceSpec, new: &ServiceSpec) -> Trial {
    let steps = new.update_steps();
    let share = steps
        .get(usize::from(trial.passed_steps))
        .map(|step| step.share);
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
