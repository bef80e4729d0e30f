//! The sequence of a stack's deployment: what keeps a waiting service from its turn.
//!
//! ```text
//! db         migrate    web
//! updating   Waiting    Waiting    the deployment has changed all three
//! monitored  runs       Waiting
//!            failed     Blocked    or rolled back, as the failure action of web says
//!            runs       Waiting    the same files were deployed again
//!            completed  updating
//! ```

use std::collections::BTreeSet;

use types::dependency::DependencyCondition;
use types::deployment::{Moment, Outcome, Stage, Working};
use types::update::{UpdateCause, UpdateState};
use types::{Service, Timestamp};

use crate::State;

/// The reason why a service does not have its turn.
#[derive(Clone, Debug, derive_more::Display)]
pub enum Obstacle<'s> {
    /// Work that is still in progress, such as `waiting for db to be healthy`.
    Pending(String),
    /// The deployment of this dependency has failed.
    #[display("waiting for {}, which has failed", _0.spec.name)]
    Failed(&'s Service),
}

impl State {
    /// The moment of a change that is planned on this state.
    pub fn moment(&self, now: Timestamp) -> Moment {
        Moment { version: self.version(), time: now }
    }

    /// The obstacle of a service that is [held](Stage::is_held). A failure precedes all others.
    pub fn obstacle<'s>(&'s self, service: &'s Service) -> Option<Obstacle<'s>> {
        let rollout = service.rollout();
        // The health check of a dependency may need a service that does not run yet.
        let is_first_server = rollout.working == Working::Neither && !service.is_migration();
        // The version that works also suits the earlier version of a dependency.
        let only_restarts = rollout.working == Working::Spec && !service.is_migration();
        let mut pending = None;
        let mut seen = BTreeSet::new();
        // A service is only required if each dependency on the way to it is.
        let mut edges =
            Vec::from_iter(service.spec.depends_on.iter().map(|next| (next, next.required)));
        while let Some((dependency, is_required)) = edges.pop() {
            let Some(needed) = self.service_by_name(&dependency.service) else { continue };
            if !is_required && self.has_missed(needed, dependency.condition) {
                continue;
            }
            let must_complete = dependency.condition == DependencyCondition::Completed;
            let has_failed = is_halted(needed)
                || (!only_restarts && was_rolled_back_since(needed, rollout.queued()))
                || (must_complete && self.has_failed_run(needed))
                // A first deployment keeps waiting, because a new database can take long to start.
                || (must_complete && rollout.working != Working::Neither && self.keeps_failing(needed));
            if has_failed && is_required {
                return Some(Obstacle::Failed(self.first_to_fail(needed)));
            }
            let is_pending = match needed.stage() {
                Stage::Waiting | Stage::Blocked => true,
                Stage::Skipped => false,
                Stage::Free if must_complete => !self.has_completed(needed),
                Stage::Free
                    if is_first_server && dependency.condition == DependencyCondition::Started =>
                {
                    false
                }
                Stage::Free => self.is_being_deployed(needed),
            };
            if is_pending {
                pending.get_or_insert(&needed.spec.name);
            }
            // A dependency that waits examines its own dependencies.
            if !needed.stage().is_held() && seen.insert((needed.id, is_required)) {
                let further = needed.spec.depends_on.iter();
                edges.extend(further.map(|next| (next, is_required && next.required)));
            }
        }
        if self.has_earlier_run(service) {
            return Some(Obstacle::Pending("waiting for its previous run".to_owned()));
        }
        self.unmet_condition(service, |_, _| true)
            .or_else(|| pending.map(|name| format!("waiting for the update of {name}")))
            .map(Obstacle::Pending)
    }

    /// The service whose failure has made this one fail, or else this one.
    fn first_to_fail<'s>(&'s self, service: &'s Service) -> &'s Service {
        match service.update_status.as_ref().and_then(|status| status.cause) {
            Some(UpdateCause::DependencyFailed(id)) => {
                self.service(id).map_or(service, |first| &**first)
            }
            Some(_) | None => service,
        }
    }

    /// Whether an update has replaced all tasks of the service, and their monitor period lasts.
    pub fn is_monitored(&self, service: &Service) -> bool {
        service.update_status.is_some()
            && !service.stage().is_held()
            && self.is_being_deployed(service)
            && !self.is_being_updated(service)
    }

    /// Whether an update of the service is due, runs or is monitored. A trial does not count: it can
    /// last for days, and the stable tasks serve meanwhile. Neither does a longer watch.
    fn is_being_deployed(&self, service: &Service) -> bool {
        if service.spec.mode.is_job()
            || service.is_turned_off
            || self.trial_before(service).is_some()
        {
            return false;
        }
        if service.rollout().has_passed_monitor {
            return self.is_being_updated(service);
        }
        let is_unproven = service.fallback().is_some()
            && service.rollout().outcome == Outcome::Unfinished
            && self.tasks_of_service(service.id).any(|task| task.is_runnable());
        match service.update_state() {
            // The orchestrator may not have seen the new spec yet.
            None => is_unproven || self.is_being_updated(service),
            // With the failure action `continue`, monitoring follows the end of the update.
            Some(UpdateState::Completed) => is_unproven,
            Some(state) => matches!(state, UpdateState::Updating | UpdateState::RollbackStarted),
        }
    }
}

pub(crate) fn is_halted(service: &Service) -> bool {
    service.stage() == Stage::Blocked || (service.is_paused() && service.trial.is_none())
}

fn was_rolled_back_since(service: &Service, start: Moment) -> bool {
    service.deployment.as_ref().is_some_and(|deployment| {
        (deployment.is_automatic || deployment.restores.is_some())
            && deployment.moment().is_after(start)
    })
}
