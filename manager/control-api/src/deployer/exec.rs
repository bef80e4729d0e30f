//! The grant `exec`: entering containers, one-off commands and restarts. It only covers specs that
//! the deployer could have deployed itself.

use std::sync::Arc;

use store::{Action, State, Transaction};
use types::deployer::Confinement;
use types::one_off::{RUN_LABEL, RUN_STACK_LABEL, owning_stack};
use types::{Service, ServiceSpec, TaskSpec, Version};

use super::allow_list::{AllowList, Stage};
use super::{Unlimited, additions, check_totals, firewall};
use crate::{ContainerTarget, ControlApi, Error, UpdateService, UpdateTo, key};

impl ControlApi {
    pub(crate) fn check_exec_grant(&self) -> Result<(), Error> {
        if self.deployer.as_ref().is_none_or(|deployer| deployer.has("exec")) {
            return Ok(());
        }
        Err(Error::Precondition("this deployer lacks the grant exec".to_owned()))
    }

    /// The container that a deployer may enter.
    pub fn find_own_container(&self, key: &str) -> Result<ContainerTarget, Error> {
        self.check_exec_grant()?;
        let missing = || key::not_found(store::Kind::Task, key);
        let deployer = self.deployer.as_ref().ok_or_else(missing)?;
        let target = self.find_container(key)?;
        let state = self.store.state();
        let task = target.task.and_then(|id| state.task(id)).ok_or_else(missing)?;
        let service = state.service(task.service_id).ok_or_else(missing)?;
        // The task can have an earlier spec than its service.
        let spec = ServiceSpec { task: task.spec.clone(), ..service.spec.clone() };
        check_spec(deployer, &state, spec).map(|()| target)
    }

    /// Confines the one-off job of a deployer, whose service can lack the additions after a rollback.
    pub(crate) fn limit_one_off(&self, spec: &mut ServiceSpec) {
        if let Some((deployer, stack)) = self.deployer.as_ref().zip(owning_stack(&spec.labels)) {
            additions::add(deployer, stack, Arc::make_mut(&mut spec.task));
        }
    }

    pub(crate) fn check_one_off(&self, job: &Service) -> Result<(), Error> {
        let Some(deployer) = &self.deployer else { return Ok(()) };
        let mut state = State::clone(&self.store.state());
        check_spec(deployer, &state, job.spec.clone())?;
        let version = Version { index: state.version().index + 1 };
        let actions = vec![Action::Create(job.clone().into())];
        state
            .apply(version, &Transaction { now: self.system.now(), actions })
            .map_err(|refusal| Error::from_propose(store::ProposeError::Refused(refusal)))?;
        check_totals(deployer, &state, Unlimited::Stays)
    }

    /// A deployer only removes single services if they are one-off jobs.
    pub(crate) fn check_service_removal(&self, service: &Service) -> Result<(), Error> {
        let Some(deployer) = &self.deployer else { return Ok(()) };
        if !service.spec.task.is_one_off() {
            let problem = "a deployer removes a service with `swarmctl deploy --prune`";
            return Err(Error::Precondition(problem.to_owned()));
        }
        self.check_exec_grant()?;
        let state = self.store.state();
        // A finished job has released its networks, but its task still has the whole spec.
        let first = state.tasks_of_service(service.id).next();
        let task = first.map_or(&service.spec.task, |task| &task.spec).clone();
        check_spec(deployer, &state, ServiceSpec { task, ..service.spec.clone() })
    }

    /// A deployer only updates a single service to restart its tasks.
    pub(crate) fn check_service_update(&self, update: &UpdateService) -> Result<(), Error> {
        if self.deployer.is_none() {
            return Ok(());
        }
        let state = self.state();
        let service = key::service(&state, update.id.as_str())?;
        let stored = &service.spec;
        if service.meta.version != update.version {
            return Err(Error::Stale { object: format!("service {}", stored.name) });
        }
        let is_restart = matches!(&update.to, UpdateTo::Spec(spec) if only_restarts(stored, spec))
            && !update.image.store_credentials
            && !stored.task.is_one_off();
        let Some(stack) = owning_stack(&stored.labels).filter(|_| is_restart) else {
            let problem = "a deployer changes services with `swarmctl deploy`: only `swarmctl \
                           service update --force` is allowed, with the grant exec";
            return Err(Error::Precondition(problem.to_owned()));
        };
        self.check_exec_grant()?;
        // A restart also reaches the services that depend on this one.
        self.check_open_stack(&self.store.state(), stack)
    }
}

fn only_restarts(stored: &ServiceSpec, new: &ServiceSpec) -> bool {
    let task = TaskSpec { force_update: new.task.force_update, ..TaskSpec::clone(&stored.task) };
    // All spellings compare as equal, but Docker's clients would write a forged one back.
    let keeps_spelling = new.spelling.0.is_empty() || new.spelling.0 == stored.spelling.0;
    keeps_spelling && *new == ServiceSpec { task: Arc::new(task), ..stored.clone() }
}

/// Checks the spec of a container. A one-off job counts as the service that it has copied.
fn check_spec(deployer: &Confinement, state: &State, mut spec: ServiceSpec) -> Result<(), Error> {
    let missing = || key::not_found(store::Kind::Service, &spec.name);
    let stack = owning_stack(&spec.labels).ok_or_else(missing)?.clone();
    if spec.labels.remove(RUN_STACK_LABEL).is_some()
        && let Some(original) = Arc::make_mut(&mut spec.task).container.labels.remove(RUN_LABEL)
    {
        spec.name = original;
    }
    let mut list = AllowList::new(deployer, state, &stack, Stage::Stored);
    list.check_service(&spec);
    list.finish()?;
    firewall::check(deployer, &spec.name, &spec.task)
}
