//! The effects of commands on the [`Stage`] of a service in the deployment of its stack.

use super::{JobStatus, Service, ServiceSpec};
use crate::Timestamp;
use crate::deployment::{Moment, Outcome, Rollout, Stage, Working};

impl Service {
    #[must_use]
    pub fn stage(&self) -> Stage {
        self.rollout.map_or(Stage::Free, |rollout| rollout.stage)
    }

    /// Whether a deployment of its stack has found it to be a [migration](Rollout::is_migration).
    #[must_use]
    pub fn is_migration(&self) -> bool {
        self.rollout.is_some_and(|rollout| rollout.is_migration) && self.spec.schedule.is_none()
    }

    /// Whether a user has let the present update continue against the objections to its stops.
    #[must_use]
    pub fn stops_anyway(&self) -> bool {
        let until = self.rollout().stops_anyway_until;
        until > 0 && self.spec_version.index <= until
    }

    /// The service at another stage. If it is no longer blocked, its pause ends too.
    #[must_use]
    pub fn with_stage(mut self, stage: Stage) -> Self {
        let resumes = self.stage() == Stage::Blocked && stage != Stage::Blocked;
        self.rollout = Some(Rollout { stage, ..self.rollout() });
        if !resumes {
            return self;
        }
        let status =
            self.update_status.clone().filter(|_| self.trial.is_some() || !self.is_paused());
        self.with_status(status)
    }

    /// The service with this status of its job. A new run starts regardless of a sequence.
    #[must_use]
    pub fn with_run(self, job_status: Option<JobStatus>) -> Self {
        let is_new = job_status.map(|status| status.job_iteration) != self.job_iteration();
        let service = Self { job_status, ..self };
        if is_new && service.stage() != Stage::Free {
            service.with_stage(Stage::Free)
        } else {
            service
        }
    }

    /// The migration with a new run, which starts regardless of a sequence.
    #[must_use]
    pub fn repeated(&self, now: Timestamp) -> Self {
        let service = match self.job_status {
            Some(status) => Self { job_status: Some(status.next(now)), ..self.clone() },
            None => self.restarted().with_status(None),
        };
        service.with_stage(Stage::Free)
    }

    /// The service at this stage of a sequence that begins `now`.
    #[must_use]
    pub fn queued(mut self, stage: Stage, now: Moment) -> Self {
        self.rollout = Some(Rollout {
            queued_at: now.time,
            queued_index: now.version.index,
            ..self.rollout()
        });
        self.with_stage(stage)
    }

    /// The migration after a rollback has restored its spec. An earlier version would refuse the
    /// present schema, so a job keeps `last_run`, which no release of the daemon repeats.
    #[must_use]
    pub fn skipped(self, last_run: Option<JobStatus>) -> Self {
        let rollout = Rollout {
            outcome: Outcome::Succeeded,
            working: if last_run.is_some() { Working::Neither } else { Working::Spec },
            stage: Stage::Skipped,
            is_migration: true,
            previous_number: self.rollout().previous_number,
            ..Rollout::default()
        };
        Self {
            job_status: last_run,
            update_status: None,
            trial: None,
            rollout: Some(rollout),
            ..self
        }
    }

    /// The stage and the time of its sequence with which the deployment of `new` begins.
    pub(super) fn position_for(&self, new: &ServiceSpec) -> (Stage, Moment) {
        let rollout = self.rollout();
        let task = &self.spec.task;
        let stays = if rollout.is_migration {
            // A new version of a secret is no request to migrate.
            task.force_update == new.task.force_update
                && (task.is_same_work(&new.task) || task.is_only_behind(&new.task))
                && new.schedule.is_none()
        } else {
            // A change of the version that waits needs the same dependencies.
            rollout.working != Working::Spec && !self.is_working_version(new)
        };
        match rollout.stage {
            _ if !stays => (Stage::Free, Moment::default()),
            Stage::Blocked => (Stage::Waiting, rollout.queued()),
            stage => (stage, rollout.queued()),
        }
    }
}
