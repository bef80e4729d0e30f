//! The risks of writes: valid changes that can cost a user data or settings.
//!
//! The crate [`risks`] finds those for data, by comparing the state before a write with the state after
//! it. [`settings`], [`routes`] and [`by_hand`] do the same for the other kinds. [`endings`] has the
//! writes that end tasks without a new spec, as a drain does. [`consent`] refuses a write.

mod by_hand;
pub(crate) mod consent;
mod endings;
mod routes;
mod settings;

use std::collections::BTreeSet;

pub(crate) use risks::Ending;
use risks::{Inputs, Table, abbreviated, risk};
use store::{Action, ProposeError, State, Transaction};
use types::risk::{Risk, RiskKind};
use types::stack::STACK_LABEL;
use types::volume_view::SwarmVolumes;
use types::{Service, ServiceId, Version};

use crate::{ControlApi, Error};

/// A change of the state.
#[derive(Clone, Copy)]
pub(crate) struct Write<'a> {
    pub(crate) before: &'a State,
    pub(crate) after: &'a State,
    /// The services that it creates, updates or removes.
    pub(crate) services: &'a BTreeSet<ServiceId>,
    /// The services that stay in a deployed stack, although its files no longer have them.
    pub(crate) leftovers: &'a BTreeSet<ServiceId>,
    /// Whether it deploys the files of a stack.
    pub(crate) is_from_files: bool,
}

impl ControlApi {
    /// All volumes of the swarm, and the risks that last.
    #[must_use]
    pub fn list_volumes(&self) -> SwarmVolumes {
        let state = self.state();
        let risks = self
            .with_inputs(&BTreeSet::new(), |inputs| risks::lasting(&Table::new(&state, inputs)));
        let failed_returns = scheduler::failed_returns(&state);
        SwarmVolumes { volumes: volumes::Volumes::new(&state).views(), risks, failed_returns }
    }

    fn with_inputs(
        &self,
        leftovers: &BTreeSet<ServiceId>,
        find: impl FnOnce(Inputs<'_>) -> Vec<Risk>,
    ) -> Vec<Risk> {
        let known = self.declared_volumes.lock().clone();
        let declared = |digest: &str| known.get(digest).cloned();
        find(Inputs { declared: &declared, deployer: self.deployer.as_deref(), leftovers })
    }

    /// The risks that a write introduces, sorted by service. They name no service that the caller may
    /// not see.
    pub(crate) fn risks_of_write(&self, write: Write<'_>) -> Vec<Risk> {
        let mut found = self.with_inputs(write.leftovers, |inputs| {
            let [before, after] =
                [write.before, write.after].map(|state| Table::new(state, inputs));
            risks::introduced(&before, &after, write.services)
        });
        for id in write.services {
            let [old, new] = [write.before, write.after]
                .map(|state| state.service(*id).map(|service| &**service));
            // Outside of files, a setting only ends by an order, such as `--route-rm` or a rollback.
            let ended = old.into_iter().flat_map(|old| settings::ended(write.after, old));
            let ending = routes::opened(write, *id).into_iter().chain(ended);
            found.extend(ending.map(|risk| Risk { is_accepted: !write.is_from_files, ..risk }));
            let orphaned = old.map(|old| routes::orphaned(write.before, write.after, old));
            let uninherited = new.map(|new| routes::not_inherited(write, new));
            for open in orphaned.into_iter().chain(uninherited).flatten() {
                found.retain(|other| !other.is_same(&open));
                found.push(open);
            }
            let Some(new) = new else { continue };
            if write.after.saves_all() {
                found.extend(scheduler::backups::omission(write.after, old, new));
            }
            found.extend(routes::bypassed(write, old, new));
            if self.may_lack_port_addresses {
                found.extend(routes::database_ports(old, new));
                found.extend(routes::empty_passwords(old, new));
            }
            found.extend(settings::ineffective_labels(old, new));
            found.extend(settings::misplaced_labels(old, new));
            found.extend(settings::replaced_variables(write.before, old, new));
            found.extend(settings::same_addresses(write, old, new));
            let Some(old) = old else { continue };
            // If constraints exclude the node of a volume, that risk already explains the wait.
            if !found
                .iter()
                .any(|risk| risk.kind == RiskKind::LeftData && risk.service == old.spec.name)
            {
                found.extend(settings::without_node(write.after, old, new));
            }
            if write.is_from_files {
                found.extend(by_hand::undone(write.before, old, new));
            }
        }
        self.note_consent(write, &mut found);
        risks::sorted(found)
    }

    /// The paths of other services that open if these are removed. Fails unless the user accepts that.
    pub(crate) fn accept_removal(&self, removed: &[&Service]) -> Result<Vec<Risk>, Error> {
        if !removed.iter().any(|service| service.spec.has_routes()) {
            return Ok(vec![]);
        }
        let before = self.state();
        let mut after = State::clone(&before);
        removed.iter().for_each(|service| after.release_routes(service));
        let mut found = vec![];
        for service in removed {
            let stack = service.spec.labels.get(STACK_LABEL);
            let is_of_docker = stack.is_some() && service.spec.task.compose.is_none();
            for risk in routes::orphaned(&before, &after, service) {
                // Docker's clients remove a stack service by service, and cannot accept a risk.
                let heir = before.service_by_name(&risk.service);
                let may_follow =
                    heir.is_some_and(|heir| heir.spec.labels.get(STACK_LABEL) == stack);
                found.push(Risk { is_accepted: is_of_docker && may_follow, ..risk });
            }
        }
        self.accepted.accept(&mut found);
        consent::check(&found).map(|()| risks::sorted(found))
    }

    /// The risks of a transaction that is not written yet. Fails if the store would refuse it.
    pub(crate) fn risks_of_actions(&self, actions: &[Action]) -> Result<Vec<Risk>, Error> {
        self.risks_for(&self.store.state(), &crate::plan::changed_services(actions), actions)
    }

    /// Like [`Self::risks_of_actions`], but also fails if the user has not accepted one.
    pub(crate) fn accepted_risks(&self, actions: &[Action]) -> Result<Vec<Risk>, Error> {
        let risks = self.risks_of_actions(actions)?;
        consent::check(&risks).map(|()| risks)
    }

    fn risks_for(
        &self,
        before: &State,
        services: &BTreeSet<ServiceId>,
        actions: &[Action],
    ) -> Result<Vec<Risk>, Error> {
        // The copy shares all objects and indexes, so only the changed ones cost time.
        let mut after = before.clone();
        let transaction = Transaction { now: self.system.now(), actions: actions.to_vec() };
        after
            .apply(Version { index: before.version().index + 1 }, &transaction)
            .map_err(|refusal| Error::from_propose(ProposeError::Refused(refusal)))?;
        Ok(self.risks_of_write(Write {
            before,
            after: &after,
            services,
            leftovers: &BTreeSet::new(),
            is_from_files: false,
        }))
    }
}

#[cfg(test)]
mod tests;
