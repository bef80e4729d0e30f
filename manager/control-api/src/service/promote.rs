//! Promotes the trials of services and stacks. A trial is a canary or blue-green deployment, which
//! shifts traffic to the new tasks in steps. A promotion advances it to its next step.

use std::sync::Arc;

use store::{Action, State};
use types::Service;
use types::deployment::Outcome;
use types::stack::STACK_LABEL;
use types::trial::TrialState;

use crate::{ControlApi, Error, key};

impl ControlApi {
    /// Ends the present step of a trial, or with `skips_all` all steps. Resumes a paused trial.
    pub async fn promote_service(
        &self,
        key: &str,
        skips_all: bool,
    ) -> Result<Vec<Arc<Service>>, Error> {
        let service = key::service(&self.state(), key)?.clone();
        self.promote(vec![service], skips_all).await
    }

    /// Promotes, in one transaction, the trials of a stack that wait for a promotion. With
    /// `skips_all`, ends all of its trials that are not paused.
    pub async fn promote_stack(
        &self,
        name: &str,
        skips_all: bool,
    ) -> Result<Vec<Arc<Service>>, Error> {
        let is_selected = |service: &&Arc<Service>| {
            service.open_trial().is_some_and(|trial| {
                trial.state == TrialState::Waiting || skips_all && trial.state != TrialState::Paused
            })
        };
        let state = self.state();
        let services: Vec<_> = stack_services(&state, name).filter(is_selected).cloned().collect();
        if services.is_empty() {
            return Err(Error::Precondition(match stack_services(&state, name).next() {
                Some(_) => format!("no service of stack {name} waits for a promotion"),
                None => format!("nothing found in stack: {name}"),
            }));
        }
        if self
            .stack_history(name)?
            .last()
            .is_some_and(|deployment| deployment.outcome == Outcome::Failed)
        {
            return Err(Error::Precondition(format!(
                "the deployment of stack {name} has failed: see `swarmctl stack ps {name}`, then roll it back, or \
                 promote single services with `swarmctl service promote`"
            )));
        }
        self.promote(services, skips_all).await
    }

    async fn promote(
        &self,
        selected: Vec<Arc<Service>>,
        skips_all: bool,
    ) -> Result<Vec<Arc<Service>>, Error> {
        self.propose_with_retries(|| {
            let state = self.state();
            let actions = selected.iter().map(|service| self.promotion(&state, service, skips_all));
            Ok((actions.collect::<Result<Vec<_>, Error>>()?, ()))
        })
        .await?;
        selected.iter().map(|service| self.stored_service(service.id)).collect()
    }

    /// The action that promotes a service. `seen` is the service as the request first read it.
    fn promotion(&self, state: &State, seen: &Service, skips_all: bool) -> Result<Action, Error> {
        let service = key::service(state, seen.id.as_str())?;
        let refused = |reason: &str| {
            Error::Precondition(format!("cannot promote service {}: {reason}", seen.spec.name))
        };
        // A retry must not promote a later step, another spec, or tasks that have failed since.
        if service.trial != seen.trial {
            return Err(refused("its trial has just changed"));
        }
        match service.promoted(skips_all, self.system.now()) {
            Some(promoted) => Ok(Action::Update(promoted.into())),
            None if service.open_trial().is_none() => {
                Err(refused("it has no update with steps in progress"))
            }
            None => Err(refused(
                "the new tasks of its step do not run yet: wait for them, or skip all steps with --all",
            )),
        }
    }
}

/// The services of a stack.
pub(crate) fn stack_services<'s>(
    state: &'s State,
    name: &str,
) -> impl Iterator<Item = &'s Arc<Service>> {
    state.services().filter(move |service| {
        service.spec.labels.get(STACK_LABEL).is_some_and(|stack| stack == name)
    })
}
