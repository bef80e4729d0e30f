//! Changes of a stack that are not written yet.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use store::{Action, Kind, Object, ObjectId, ProposeError, State, Transaction};
use types::change_plan::{ChangePlan, ObjectEffect, ObjectPlan};
use types::deployment::Phase;
use types::feature_level::ROUTE_EXCHANGE_LEVEL;
use types::secret::ContentId;
use types::stack::{STACK_LABEL, Stack};
use types::update::FailureAction;
use types::{Cluster, Labels, NetworkId, Service, ServiceSpec, StackId, Timestamp, Version};

use crate::plan::name as name_of;
use crate::service::stack_services;
use crate::{ControlApi, Error, ObjectProblem};

/// The position in the compose files of each object of a stack, by kind and lowercase name.
pub(super) type Names = BTreeMap<(Kind, String), usize>;

/// Builds [`Names`] with the positions that the names have in this iterator.
pub(super) fn numbered<'n>(names: impl Iterator<Item = (Kind, &'n String)>) -> Names {
    let names = names.enumerate();
    names.map(|(index, (kind, name))| ((kind, name.to_lowercase()), index)).collect()
}

/// The effects on the objects of a stack.
#[derive(Debug, Default)]
pub(super) struct Changes {
    pub(super) objects: Vec<(ObjectId, ObjectPlan)>,
    /// Warnings about valid but unusual settings.
    pub(super) warnings: Vec<String>,
}

impl Changes {
    /// Adds the objects that an earlier attempt has removed before it was rejected.
    pub(super) fn add_completed_removals(&mut self, earlier: Self, state: &State) {
        let removed = earlier.objects.into_iter().filter(|(id, plan)| {
            plan.effect == ObjectEffect::Remove && state.object(*id).is_none()
        });
        self.objects.extend(removed);
    }

    /// The effects, and the IDs of the objects.
    pub(super) fn into_plan(self) -> (ChangePlan, Vec<ObjectId>) {
        let (ids, objects) = self.objects.into_iter().unzip();
        let mut warnings = self.warnings;
        // A service that is planned twice repeats its warnings.
        warnings.dedup();
        let plan = ChangePlan { objects, warnings, ..ChangePlan::default() };
        (plan, ids)
    }
}

/// The changes of a stack so far, applied to a copy of the state.
pub(super) struct Draft<'a> {
    pub(super) api: &'a ControlApi,
    pub(super) now: Timestamp,
    /// The name of the stack.
    pub(super) stack: String,
    /// The state on which the draft is based.
    pub(super) before: Arc<State>,
    /// The state after the changes so far.
    pub(super) state: State,
    pub(super) actions: Vec<Action>,
    pub(super) changes: Changes,
    pub(super) problems: Vec<ObjectProblem>,
    /// Versions of the stack's secrets and configs that its services use.
    pub(super) versions: BTreeMap<ContentId, u64>,
    /// Names of services whose tasks are replaced.
    pub(super) replaced: BTreeSet<String>,
    /// Networks that the stack no longer has, and that are removed when their last task has ended.
    pub(super) leaving: Vec<NetworkId>,
    /// The number of the deployment to which this change returns.
    pub(super) restores: Option<u64>,
    /// Whether the stack's record keeps what a rollback needs. False if the stack is removed.
    keeps_previous: bool,
}

impl<'a> Draft<'a> {
    pub(super) fn new(api: &'a ControlApi, stack: &str) -> Self {
        let before = api.state();
        let stored = before.stack_by_name(stack);
        Self {
            api,
            now: api.system.now(),
            stack: stack.to_owned(),
            state: State::clone(&before),
            actions: vec![],
            changes: Changes::default(),
            problems: vec![],
            versions: BTreeMap::new(),
            replaced: BTreeSet::new(),
            leaving: stored.map_or_else(Vec::new, |stored| stored.leaving.clone()),
            restores: None,
            keeps_previous: true,
            before,
        }
    }

    /// The stack's own record in the store, before this change.
    pub(super) fn stored(&self) -> Option<&Arc<Stack>> {
        self.before.stack_by_name(&self.stack)
    }

    /// Whether the cluster has no object of the stack.
    pub(super) fn is_empty(&self) -> bool {
        let kinds = [Kind::Service, Kind::Secret, Kind::Config, Kind::Network];
        kinds.iter().all(|kind| self.members(*kind).is_empty())
    }

    /// Makes a rollback impossible, because the stack is removed.
    pub(super) fn forget_previous(&mut self) {
        self.keeps_previous = false;
    }

    /// Checks that the existing object with these labels belongs to the stack.
    pub(super) fn check_member(&self, labels: &Labels) -> Result<(), Error> {
        if labels.get(STACK_LABEL) == Some(&self.stack) {
            return Ok(());
        }
        let owner = match labels.get(STACK_LABEL) {
            Some(other) => format!("belongs to stack {other}"),
            None => format!("does not belong to stack {}", self.stack),
        };
        Err(Error::Precondition(format!(
            "it already exists and {owner}: remove it, declare it as external, or use another name"
        )))
    }

    pub(super) fn create(&mut self, object: Object) -> Result<(), Error> {
        self.apply(Action::Create(object.clone()))?;
        self.report(&object, ObjectEffect::Create);
        Ok(())
    }

    pub(super) fn update(&mut self, object: Object) -> Result<(), Error> {
        self.apply(Action::Update(object.clone()))?;
        self.report(&object, ObjectEffect::Update);
        Ok(())
    }

    pub(super) fn keep(&mut self, object: &Object) {
        self.report(object, ObjectEffect::Keep);
    }

    pub(super) fn remove(&mut self, object: &Object) -> Result<(), Error> {
        self.apply(Action::Remove { id: object.id(), version: None })?;
        self.report(object, ObjectEffect::Remove);
        Ok(())
    }

    fn apply(&mut self, action: Action) -> Result<(), Error> {
        let index = self.state.version().index + 1;
        let transaction = Transaction { now: self.now, actions: vec![action] };
        let applied = self.state.apply(Version { index }, &transaction);
        applied.map_err(|refusal| Error::from_propose(ProposeError::Refused(refusal)))?;
        self.actions.extend(transaction.actions);
        Ok(())
    }

    fn report(&mut self, object: &Object, effect: ObjectEffect) {
        let id = object.id();
        let plan = ObjectPlan {
            kind: id.kind().to_string(),
            name: name_of(object),
            effect,
            fields: vec![],
        };
        self.changes.objects.push((id, plan));
    }

    /// Plans the change of an object, and records the problem if it is invalid.
    pub(super) fn attempt(
        &mut self,
        kind: Kind,
        name: &str,
        plan: impl FnOnce(&mut Self) -> Result<(), Error>,
    ) {
        if let Err(error) = plan(self) {
            let field = match &error {
                Error::Invalid(invalid) => invalid.field.clone(),
                _ => String::new(),
            };
            self.problems.push(ObjectProblem {
                kind,
                name: name.to_owned(),
                field,
                value: String::new(),
                problem: error.to_string(),
            });
        }
    }

    /// Calls `plan` for each service, in an order that works, and returns those that are invalid.
    pub(super) fn attempt_all<'s, S>(
        &mut self,
        services: &'s [S],
        spec_of: impl Fn(&S) -> &ServiceSpec,
        plan: impl Fn(&mut Self, &S) -> Result<(), Error>,
    ) -> Vec<(&'s S, Error)> {
        let mut failed = self.attempt_in_any_order(services.iter().collect(), &plan);
        // Services that exchange their routes block each other. They are tried again after all of
        // them have released their routes.
        let stored = failed
            .iter()
            .filter_map(|(service, _)| self.state.service_by_name(&spec_of(service).name));
        let routed: Vec<_> = stored.filter(|service| service.spec.has_routes()).cloned().collect();
        if routed.len() < 2 {
            return failed;
        }
        for service in routed {
            self.state.release_routes(&service);
        }
        let pending = failed.iter().map(|(service, _)| *service).collect();
        let remaining = self.attempt_in_any_order(pending, &plan);
        if !remaining.is_empty() {
            return remaining;
        }
        match self.raise_level(ROUTE_EXCHANGE_LEVEL) {
            Ok(()) => vec![],
            Err(error) => {
                // Older managers cannot apply an exchange. One service is enough to report that.
                let (first_service, _) = failed.remove(0);
                vec![(first_service, error)]
            }
        }
    }

    /// Raises the feature level of the cluster before all other changes, in the same transaction.
    fn raise_level(&mut self, feature_level: u32) -> Result<(), Error> {
        if self.api.check_feature_level(feature_level)? {
            let cluster = self.before.cluster().ok_or(Error::NotReady)?;
            let cluster = Cluster { feature_level, ..Cluster::clone(cluster) };
            self.actions.insert(0, Action::Update(cluster.into()));
        }
        Ok(())
    }

    /// Plans services in rounds until a round makes no progress, and returns those that still fail.
    /// A service may need a port that another one only releases later in the same round.
    fn attempt_in_any_order<'s, S>(
        &mut self,
        mut pending: Vec<&'s S>,
        plan: &impl Fn(&mut Self, &S) -> Result<(), Error>,
    ) -> Vec<(&'s S, Error)> {
        loop {
            let attempts = pending.iter().map(|service| (*service, plan(self, service)));
            let failed: Vec<_> =
                attempts.filter_map(|(service, result)| Some((service, result.err()?))).collect();
            if failed.len() == pending.len() {
                return failed;
            }
            pending = failed.into_iter().map(|(service, _)| service).collect();
        }
    }

    /// Removes the services of the stack that are not in `remaining`.
    pub(super) fn remove_services_except(&mut self, remaining: &Names) {
        self.remove_members(Kind::Service, remaining);
    }

    /// Removes the objects of the stack that are not in `remaining`.
    pub(super) fn remove_all_except(&mut self, remaining: &Names) {
        for kind in [Kind::Service, Kind::Secret, Kind::Config, Kind::Network] {
            self.remove_members(kind, remaining);
        }
    }

    fn remove_members(&mut self, kind: Kind, remaining: &Names) {
        for object in self.members(kind) {
            let name = name_of(&object);
            if remaining.contains_key(&(kind, name.to_lowercase())) {
                continue;
            }
            if let Object::Network(network) = &object
                && self.is_only_used_by_leftovers(network.id)
            {
                if !self.leaving.contains(&network.id) {
                    self.leaving.push(network.id);
                    self.report(&object, ObjectEffect::Remove);
                }
                continue;
            }
            if let Some(service) = self.service_needing_for_rollback(object.id()) {
                self.changes.warnings.push(format!(
                    "{kind} {name} remains until the next deployment: an automatic rollback of service {service} needs it"
                ));
            } else if let Err(error) = self.remove(&object) {
                let warning = format!("{kind} {name} remains: {error}");
                self.changes.warnings.push(warning);
            }
        }
    }

    /// The name of a service whose update could be rolled back to tasks with this secret or config.
    fn service_needing_for_rollback(&self, id: ObjectId) -> Option<String> {
        let id = match id {
            ObjectId::Secret(id) => ContentId::Secret(id),
            ObjectId::Config(id) => ContentId::Config(id),
            _ => return None,
        };
        let uses =
            |spec: &ServiceSpec| spec.task.container.contents().any(|content| content.id == id);
        let service = stack_services(&self.state, &self.stack).find(|service| {
            service.spec.update_config.failure_action == FailureAction::Rollback
                && service.phase() == Phase::Rolling
                && self.restores.is_none()
                && service.fallback().is_some_and(uses)
        })?;
        Some(service.spec.name.clone())
    }

    /// Whether no service requests the network, but tasks or addresses on it remain.
    fn is_only_used_by_leftovers(&self, id: NetworkId) -> bool {
        let requests = |service: &Service| {
            let mut networks = service.spec.task.networks.iter();
            networks.any(|network| network.target.id() == Some(id))
        };
        let is_requested = self.state.services().any(|service| requests(service));
        !is_requested && self.state.check_network_removal(id).is_err()
    }

    /// The current objects of the stack, by name.
    fn members(&self, kind: Kind) -> Vec<Object> {
        let mut members = members(&self.state, &self.stack, kind);
        members.sort_by_cached_key(name_of);
        members
    }

    /// Sorts the reported objects into the order of the compose files, with removed ones last.
    pub(super) fn sort(&mut self, names: &Names) {
        self.changes.objects.sort_by_key(|(id, plan)| {
            let position = names.get(&(id.kind(), plan.name.to_lowercase()));
            position.copied().unwrap_or(usize::MAX)
        });
    }

    /// Returns the changes and their actions, if all objects are valid. The last action writes or
    /// removes the stack's own record, with its deployment and what a rollback needs.
    pub(super) fn finish(mut self) -> Result<(Changes, Vec<Action>), Error> {
        if !self.problems.is_empty() {
            return Err(Error::Objects(self.problems));
        }
        let stored = self.stored().cloned();
        let still_exists = |id: &NetworkId| self.state.network(*id).is_some();
        let leaving: Vec<_> = self.leaving.iter().copied().filter(still_exists).collect();
        let stored_leaving = stored.as_ref().map_or(&[][..], |stack| &stack.leaving);
        if self.actions.is_empty() && leaving == stored_leaving && self.keeps_previous {
            return Ok((self.changes, vec![]));
        }
        self.api.record_deployments(&self.before, &mut self.actions, self.now);
        let (deployment, previous) =
            if self.keeps_previous { self.deployment_and_previous() } else { (None, None) };
        let is_needed = deployment.is_some() || previous.is_some() || !leaving.is_empty();
        match stored {
            Some(stored) if !is_needed => {
                let id = ObjectId::Stack(stored.id);
                self.apply(Action::Remove { id, version: None })?;
            }
            Some(stored) => self.apply(Action::Update(Object::from(Stack {
                previous,
                leaving,
                deployment,
                ..Stack::clone(&stored)
            })))?,
            None if is_needed => {
                self.apply(Action::Create(Object::from(Stack {
                    id: StackId::generate(&mut self.api.system.random()),
                    meta: types::Meta::default(),
                    name: self.stack.clone(),
                    previous,
                    leaving,
                    deployment,
                })))?;
            }
            None => {}
        }
        Ok((self.changes, self.actions))
    }
}

/// The objects of this kind that belong to a stack.
pub(super) fn members(state: &State, stack: &str, kind: Kind) -> Vec<Object> {
    let is_member = |labels: &Labels| labels.get(STACK_LABEL).is_some_and(|value| value == stack);
    match kind {
        Kind::Service => stack_services(state, stack).cloned().map(Object::Service).collect(),
        Kind::Network => {
            let members = state.networks().filter(|network| is_member(&network.spec.labels));
            members.cloned().map(Object::Network).collect()
        }
        Kind::Secret => {
            let members = state.secrets().filter(|secret| is_member(&secret.spec.labels));
            members.cloned().map(Object::Secret).collect()
        }
        Kind::Config => {
            let members = state.configs().filter(|config| is_member(&config.spec.labels));
            members.cloned().map(Object::Config).collect()
        }
        Kind::Node | Kind::Task | Kind::Cluster | Kind::Stack | Kind::Certificate => vec![],
    }
}
