//! Promotes the trials of services and stacks. A trial is a canary or blue-green deployment, which
//! shifts traffic to the new tasks in steps, and is open until it has a result. A promotion
//! advances it to its next step, or with `skips_all` past all remaining steps.

use std::sync::Arc;

use store::{Action, State};
use types::Service;
use types::stack::STACK_LABEL;
use types::trial::TrialState;

use crate::{ControlApi, Error, key};

impl ControlApi {
    /// Promotes the trial of a service. Resumes a paused trial.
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
                trial.state == TrialState::Waiting
                    || (skips_all && trial.state != TrialState::Paused)
            })
        };
        let state = self.state();
        let services: Vec<_> = stack_services(&state, name).filter(is_selected).cloned().collect();
        if services.is_empty() {
            return Err(match stack_services(&state, name).next() {
                Some(_) => {
                    Error::Precondition(format!("no service of stack {name} waits for a promotion"))
                }
                None => Error::NoStack(name.to_owned()),
            });
        }
        if self.has_failed_deployment(&state, name) {
            return Err(Error::Precondition(format!(
                "the deployment of stack {name} has failed: see `swarmctl stack ps {name}`, then \
                 roll it back, or promote single services with `swarmctl service promote`"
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
            let promotions =
                selected.iter().map(|service| self.promotion(&state, service, skips_all));
            let actions = promotions.collect::<Result<Vec<_>, Error>>()?;
            Ok((actions, ()))
        })
        .await?;
        selected.iter().map(|service| self.stored_service(service.id)).collect()
    }

    /// The action that promotes a service, unless its trial has changed since `first_read`.
    fn promotion(
        &self,
        state: &State,
        first_read: &Service,
        skips_all: bool,
    ) -> Result<Action, Error> {
        let service = key::service(state, first_read.id.as_str())?;
        if let Some(stack) = service.spec.labels.get(STACK_LABEL) {
            self.check_open_stack(&self.store.state(), stack)?;
        }
        let refused = |reason: &str| {
            Error::Precondition(format!(
                "cannot promote service {}: {reason}",
                first_read.spec.name
            ))
        };
        // A retry must not promote a later step, another spec, or tasks that have failed since.
        if service.trial != first_read.trial {
            return Err(refused("its trial has just changed"));
        }
        match service.promoted(skips_all, self.system.now()) {
            Some(promoted) => Ok(Action::Update(promoted.into())),
            None if service.open_trial().is_none() => {
                Err(refused("it has no update with steps in progress"))
            }
            None => Err(refused(
                "the new tasks of its step do not run yet: wait for them, or skip all steps with \
                 --all",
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
