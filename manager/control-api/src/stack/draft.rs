//! Changes of a stack that are not written yet.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use store::{Action, Kind, Object, ObjectId, ProposeError, State, Transaction};
use types::change_plan::{ChangePlan, ObjectEffect, ObjectPlan};
use types::deployment::{DataReturn, Phase, Saving};
use types::risk::{Risk, RiskKind};
use types::secret::ContentId;
use types::stack::builds::BuildRecord;
use types::stack::saving::SavePlan;
use types::stack::{Environment, FileNotes, STACK_LABEL, Stack};
use types::update::FailureAction;
use types::{Labels, NetworkId, NodeId, Service, ServiceSpec, StackId, Timestamp, Version};

use super::inputs::{UNKNOWN_FIELD, problem_of};
use crate::deployer::Stage;
use crate::plan::{changed_services, fields, object_name};
use crate::risks::Write;
use crate::service::stack_services;
use crate::{ControlApi, Error, ObjectProblem};

/// The kinds of objects in a stack. Services must be removed first, because they use the others.
pub(super) const KINDS: [Kind; 4] = [Kind::Service, Kind::Secret, Kind::Config, Kind::Network];

/// The position in the compose files of each object of a stack, by kind and lowercase name.
pub(super) type Positions = BTreeMap<(Kind, String), usize>;

pub(super) fn positions_of<'n>(names: impl Iterator<Item = (Kind, &'n String)>) -> Positions {
    names.map(|(kind, name)| (kind, name.to_lowercase())).zip(0..).collect()
}

/// The effects on the objects of a stack.
#[derive(Debug, Default)]
pub(super) struct Changes {
    pub(super) objects: Vec<(ObjectId, ObjectPlan)>,
    /// Warnings about valid but unusual settings.
    pub(super) warnings: Vec<String>,
    pub(super) risks: Vec<Risk>,
    /// See [`ChangePlan::new_sets`].
    pub(super) new_sets: Vec<String>,
    /// See [`ChangePlan::placement`].
    pub(super) placement: Vec<String>,
    /// The node that a first deployment has selected.
    pub(super) home: Option<NodeId>,
    /// New entries for [`types::stack::home::Home::readers`].
    pub(super) readers: BTreeMap<String, NodeId>,
    /// See [`ChangePlan::target`].
    pub(super) target: Option<String>,
    /// The nodes that a deployment has selected for paths and bind mounts, by their sources.
    pub(super) source_nodes: BTreeMap<String, NodeId>,
    /// While there is data to save, the changes are not written.
    pub(super) saving: Option<SavePlan>,
}

impl Changes {
    /// Adds the removals that the `earlier` draft completed before a later transaction was refused.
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
        // A service that is planned again in the next round repeats its warning.
        warnings.dedup();
        let mut volume_nodes = self.source_nodes;
        volume_nodes.retain(|source, _| types::volume::is_valid_volume_name(source));
        let plan = ChangePlan {
            objects,
            warnings,
            risks: self.risks,
            volume_nodes,
            new_sets: self.new_sets,
            placement: self.placement,
            target: self.target,
            saving: self.saving,
            ..ChangePlan::default()
        };
        (plan, ids)
    }
}

/// The changes of a stack so far, applied to a copy of the state.
pub(super) struct Draft<'a> {
    pub(super) api: &'a ControlApi,
    pub(super) now: Timestamp,
    /// The name of the stack.
    pub(super) stack: String,
    /// The risks that the user has accepted in an answer to a question.
    pub(super) accepted_risks: Vec<Risk>,
    /// The notes for the stack's record.
    pub(super) notes: FileNotes,
    pub(super) environment: Environment,
    /// The builds that the request has recorded.
    pub(super) new_builds: Vec<BuildRecord>,
    /// The state on which the draft is based.
    pub(super) before: Arc<State>,
    /// The state after the changes so far.
    pub(super) state: State,
    /// The transaction that leads from `before` to `state`.
    pub(super) actions: Vec<Action>,
    /// The effects of the actions, for the user.
    pub(super) changes: Changes,
    pub(super) problems: Vec<ObjectProblem>,
    /// Versions of the stack's secrets and configs that its services use.
    pub(super) content_versions: BTreeMap<ContentId, u64>,
    /// Names of services whose tasks are replaced.
    pub(super) replaced_services: BTreeSet<String>,
    /// Networks that the stack no longer has, and that are removed when their last task has ended.
    pub(super) leaving_networks: Vec<NetworkId>,
    /// The number of the deployment to which this change returns.
    pub(super) restored_deployment: Option<u64>,
    /// Present if this change is a rollback that stops the services, so that their data can return.
    pub(super) data_return: Option<DataReturn>,
    /// For the record of the deployment.
    pub(super) saving: Option<Saving>,
    /// Whether the stack's record keeps what a rollback needs. False if the stack is removed.
    pub(super) keeps_rollback_data: bool,
    /// The stage at which the grants of a deployer are compared with the result.
    pub(super) stage: Stage<'static>,
}

impl<'a> Draft<'a> {
    pub(super) fn new(api: &'a ControlApi, stack: &str) -> Self {
        let before = api.store.state();
        let stored = before.stack_by_name(stack);
        Self {
            api,
            now: api.system.now(),
            stack: stack.to_owned(),
            state: State::clone(&before),
            actions: vec![],
            changes: Changes::default(),
            problems: vec![],
            content_versions: BTreeMap::new(),
            replaced_services: BTreeSet::new(),
            leaving_networks: stored.map_or_else(Vec::new, |stored| stored.leaving.clone()),
            restored_deployment: None,
            data_return: None,
            saving: Some(Saving::default()),
            keeps_rollback_data: true,
            stage: Stage::Planned,
            accepted_risks: vec![],
            new_builds: vec![],
            notes: stored.map(|stored| stored.notes.clone()).unwrap_or_default(),
            environment: stored.map(|stored| stored.environment.clone()).unwrap_or_default(),
            before,
        }
    }

    /// The stack's own record in the store, before this change.
    pub(super) fn stored(&self) -> Option<&Arc<Stack>> {
        self.before.stack_by_name(&self.stack)
    }

    /// Completes the risks of the changes, and marks those that the user has accepted.
    pub(super) fn add_risks(&mut self) {
        let listed: BTreeSet<_> = self.changes.objects.iter().map(|(id, _)| *id).collect();
        let ids = stack_services(&self.state, &self.stack).map(|service| service.id);
        let write = Write {
            before: &self.before,
            after: &self.state,
            services: &changed_services(&self.actions),
            is_from_files: !matches!(self.stage, Stage::Restored),
            leftovers: &ids.filter(|id| !listed.contains(&ObjectId::Service(*id))).collect(),
        };
        self.api.note_consent(write, &mut self.changes.risks);
        self.changes.risks.extend(self.api.risks_of_write(write));
        for risk in &mut self.changes.risks {
            // A client returns a kind that it does not know as `Other`.
            let unknown = Risk { kind: RiskKind::Other, ..risk.clone() };
            let mut seen = self.accepted_risks.iter();
            risk.is_accepted |= seen.any(|seen| seen.is_same(risk) || seen.is_same(&unknown));
        }
    }

    /// Whether the cluster has no object of the stack.
    pub(super) fn is_empty(&self) -> bool {
        KINDS.iter().all(|kind| stack_objects(&self.state, &self.stack, *kind).is_empty())
    }

    /// Removes all objects of the stack, and the data for a rollback.
    pub(super) fn remove_whole_stack(&mut self) {
        self.keeps_rollback_data = false;
        self.notes = FileNotes::default();
        self.environment.lifetime = None;
        // One-off jobs are no members of the stack, but use its networks and secrets.
        let before = self.before.clone();
        for job in before.services().filter(|service| service.spec.task.is_one_off()) {
            if types::one_off::owning_stack(&job.spec.labels) == Some(&self.stack)
                && let Err(error) = self.remove(&Object::Service(job.clone()))
            {
                self.changes.warnings.push(format!("job {} remains: {error}", job.spec.name));
            }
        }
        self.remove_all_except(&Positions::new());
    }

    /// Fails if the object with these labels is not the stack's. The caller names the object.
    pub(super) fn check_ownership(&self, labels: &Labels) -> Result<(), Error> {
        let owner = match labels.get(STACK_LABEL) {
            Some(stack) if *stack == self.stack => return Ok(()),
            Some(other) if self.api.deployer.is_none() => format!("belongs to stack {other}"),
            Some(_) | None => format!("does not belong to stack {}", self.stack),
        };
        Err(Error::Precondition(format!(
            "it already exists and {owner}: remove it, declare it as external, or use another name"
        )))
    }

    pub(super) fn create(&mut self, object: Object) -> Result<(), Error> {
        self.apply(Action::Create(object.clone()))?;
        self.record_effect(&object, ObjectEffect::Create);
        Ok(())
    }

    pub(super) fn update(&mut self, object: Object) -> Result<(), Error> {
        self.apply(Action::Update(object.clone()))?;
        self.record_effect(&object, ObjectEffect::Update);
        Ok(())
    }

    pub(super) fn keep(&mut self, object: &Object) {
        self.record_effect(object, ObjectEffect::Keep);
    }

    pub(super) fn remove(&mut self, object: &Object) -> Result<(), Error> {
        self.apply(Action::Remove { id: object.id(), version: None })?;
        self.record_effect(object, ObjectEffect::Remove);
        Ok(())
    }

    /// Adds an action that the user does not see among the changes.
    pub(super) fn apply(&mut self, action: Action) -> Result<(), Error> {
        let index = self.state.version().index + 1;
        let transaction = Transaction { now: self.now, actions: vec![action] };
        let applied = self.state.apply(Version { index }, &transaction);
        applied.map_err(|refusal| Error::from_propose(ProposeError::Refused(refusal)))?;
        self.actions.extend(transaction.actions);
        Ok(())
    }

    fn record_effect(&mut self, object: &Object, effect: ObjectEffect) {
        let id = object.id();
        let kind = id.kind().to_string();
        let plan = ObjectPlan { kind, name: object_name(object), effect, fields: vec![] };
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
            self.add_problem(kind, name, &error);
        }
    }

    pub(super) fn add_problem(&mut self, kind: Kind, name: &str, error: &Error) {
        let field = if let Error::Invalid(invalid) = error {
            invalid.field.as_str()
        } else {
            UNKNOWN_FIELD
        };
        self.problems.push(problem_of(kind, name, field, &error.to_string()));
    }

    /// Calls `plan` for each service, in an order that works, and returns those that are invalid.
    pub(super) fn plan_services<'s, S>(
        &mut self,
        services: &'s [S],
        spec_of: impl Fn(&S) -> &ServiceSpec,
        plan: impl Fn(&mut Self, &S) -> Result<(), Error>,
    ) -> Vec<(&'s S, Error)> {
        let failed = self.plan_in_rounds(services.iter().collect(), &plan);
        // Two or more services that exchange their routes block each other. They are tried again
        // without their old routes, which needs no action, because their updates replace those.
        let current = |(service, _): &(&S, Error)| {
            self.state.service_by_name(&spec_of(service).name).cloned()
        };
        let routed: Vec<_> =
            failed.iter().filter_map(current).filter(|service| service.spec.has_routes()).collect();
        if routed.len() < 2 {
            return failed;
        }
        for service in routed {
            self.state.release_routes(&service);
        }
        let pending = failed.iter().map(|(service, _)| *service).collect();
        self.plan_in_rounds(pending, &plan)
    }

    /// Plans services in rounds until a round makes no progress, and returns those that still fail.
    /// A service may need a port that another one only releases later in the same round.
    fn plan_in_rounds<'s, S>(
        &mut self,
        mut pending: Vec<&'s S>,
        plan: &impl Fn(&mut Self, &S) -> Result<(), Error>,
    ) -> Vec<(&'s S, Error)> {
        loop {
            let mut failed = vec![];
            for &service in &pending {
                if let Err(error) = plan(self, service) {
                    failed.push((service, error));
                }
            }
            if failed.len() == pending.len() {
                return failed;
            }
            pending = failed.into_iter().map(|(service, _)| service).collect();
        }
    }

    /// Removes the services of the stack that are not in `remaining`.
    pub(super) fn remove_services_except(&mut self, remaining: &Positions) {
        self.remove_kind_except(Kind::Service, remaining);
    }

    /// Removes the objects of the stack that are not in `remaining`.
    pub(super) fn remove_all_except(&mut self, remaining: &Positions) {
        for kind in KINDS {
            self.remove_kind_except(kind, remaining);
        }
    }

    fn remove_kind_except(&mut self, kind: Kind, remaining: &Positions) {
        let mut objects = stack_objects(&self.state, &self.stack, kind);
        objects.sort_by_cached_key(object_name);
        for object in objects {
            let name = object_name(&object);
            if remaining.contains_key(&(kind, name.to_lowercase())) {
                continue;
            }
            // A network on which tasks still stop is only marked, and removed after their end.
            if let Object::Network(network) = &object
                && self.is_used_but_not_requested(network.id)
            {
                if !self.leaving_networks.contains(&network.id) {
                    self.leaving_networks.push(network.id);
                    self.record_effect(&object, ObjectEffect::Remove);
                }
                continue;
            }
            if let Some(service) = self.service_needing_for_rollback(object.id()) {
                self.changes.warnings.push(format!(
                    "{kind} {name} remains until the next deployment: an automatic rollback of \
                     service {service} needs it"
                ));
            } else if let Err(error) = self.remove(&object) {
                self.changes.warnings.push(format!("{kind} {name} remains: {error}"));
            }
        }
    }

    /// The name of a service whose update could be rolled back to tasks with this secret or config.
    /// `None` if this change is itself a rollback.
    fn service_needing_for_rollback(&self, id: ObjectId) -> Option<String> {
        if self.restored_deployment.is_some() {
            return None;
        }
        let content_id = match id {
            ObjectId::Secret(secret) => ContentId::Secret(secret),
            ObjectId::Config(config) => ContentId::Config(config),
            _ => return None,
        };
        let uses = |spec: &ServiceSpec| {
            spec.task.container.contents().any(|used| used.id == content_id)
                || spec.routes().iter().any(|route| self.state.is_file_of(content_id, route))
        };
        let service = stack_services(&self.state, &self.stack).find(|service| {
            (service.spec.update_config.failure_action == FailureAction::Rollback
                || service.may_return())
                && matches!(service.phase(), Phase::Waiting | Phase::Rolling)
                && service.fallback().is_some_and(uses)
        })?;
        Some(service.spec.name.clone())
    }

    /// Whether no service requests the network, but tasks or addresses on it remain.
    fn is_used_but_not_requested(&self, id: NetworkId) -> bool {
        let requests = |service: &Service| {
            service.spec.task.networks.iter().any(|network| network.target.id() == Some(id))
        };
        let is_requested = self.state.services().any(|service| requests(service));
        !is_requested && self.state.check_network_removal(id).is_err()
    }

    /// Sorts the reported objects into the order of the compose files, with removed ones last.
    pub(super) fn sort_changes(&mut self, positions: &Positions) {
        self.changes.objects.sort_by_key(|(id, plan)| {
            let position = positions.get(&(id.kind(), plan.name.to_lowercase()));
            position.copied().unwrap_or(usize::MAX)
        });
    }

    /// Tells the user what changes in each updated object. The history has its own, limited copy.
    fn add_updated_fields(&mut self) {
        for (id, plan) in &mut self.changes.objects {
            if let (ObjectEffect::Update, Some(new)) = (plan.effect, self.state.object(*id)) {
                let old = self.before.object(*id);
                plan.fields = fields::field_changes(old.as_ref(), &new, &self.state);
            }
        }
    }

    /// The stack's record after this change, still without an identity and a deployment.
    pub(super) fn record(&self) -> Stack {
        Stack {
            id: StackId::MAX,
            meta: types::Meta::default(),
            name: self.stack.clone(),
            previous: None,
            leaving: self.leaving_networks.clone(),
            deployment: None,
            is_firewalled: true,
            sources: self.sources(),
            home: self.home(),
            builds: self.api.builds_to_store(&self.state, &self.stack, &self.new_builds),
            notes: self.notes.clone(),
            environment: self.environment.clone(),
        }
    }

    /// Returns the changes and their actions, if all objects are valid. The last action writes or
    /// removes the stack's own record, with its deployment and what a rollback needs.
    pub(super) fn finish(mut self) -> Result<(Changes, Vec<Action>), Error> {
        if !self.problems.is_empty() {
            return Err(Error::Objects(self.problems));
        }
        let stored = self.stored().cloned();
        let still_exists = |id: &NetworkId| self.state.network(*id).is_some();
        let leaving: Vec<_> = self.leaving_networks.iter().copied().filter(still_exists).collect();
        let stored_leaving = stored.as_ref().map(|stack| stack.leaving.clone()).unwrap_or_default();
        let is_unchanged = self.actions.is_empty() && leaving == stored_leaving;
        let mut record = Stack { leaving, ..self.record() };
        if is_unchanged && self.keeps_rollback_data {
            // Another node for a volume is no new deployment, and neither are other notes or builds.
            let outdated = stored.filter(|stored| {
                (&stored.sources, &stored.notes, &stored.builds, &stored.environment)
                    != (&record.sources, &record.notes, &record.builds, &record.environment)
            });
            let Stack { sources, notes, builds, environment, .. } = record;
            let changed = outdated.map(|stored| Stack {
                sources,
                notes,
                builds,
                environment,
                ..Stack::clone(&stored)
            });
            let actions = changed.map(|record| Action::Update(record.into()));
            return Ok((self.changes, Vec::from_iter(actions)));
        }
        // The services get the time of the stack's deployment, which shows that they belong to it.
        self.api.record_deployments(&self.before, &mut self.actions, self.now);
        if self.keeps_rollback_data {
            (record.deployment, record.previous) = self.deployment_and_previous();
        }
        self.add_updated_fields();
        let is_needed = record.deployment.is_some()
            || record.previous.is_some()
            || !record.leaving.is_empty()
            || !record.sources.is_empty();
        let record_action = match stored {
            None if !is_needed => return Ok((self.changes, self.actions)),
            None => {
                let id = StackId::generate(&mut self.api.system.random());
                Action::Create(Stack { id, ..record }.into())
            }
            Some(stored) if !is_needed => {
                Action::Remove { id: ObjectId::Stack(stored.id), version: None }
            }
            Some(stored) => {
                let name = stored.name.clone();
                Action::Update(Stack { id: stored.id, meta: stored.meta, name, ..record }.into())
            }
        };
        self.apply(record_action)?;
        Ok((self.changes, self.actions))
    }
}

/// The objects of this kind that belong to a stack.
pub(super) fn stack_objects(state: &State, stack: &str, kind: Kind) -> Vec<Object> {
    let is_owned = |labels: &Labels| labels.get(STACK_LABEL).is_some_and(|value| value == stack);
    match kind {
        Kind::Service => stack_services(state, stack).cloned().map(Object::Service).collect(),
        Kind::Network => {
            let owned = state.networks().filter(|network| is_owned(&network.spec.labels));
            owned.cloned().map(Object::Network).collect()
        }
        Kind::Secret => {
            let owned = state.secrets().filter(|secret| is_owned(&secret.spec.labels));
            owned.cloned().map(Object::Secret).collect()
        }
        Kind::Config => {
            let owned = state.configs().filter(|config| is_owned(&config.spec.labels));
            owned.cloned().map(Object::Config).collect()
        }
        Kind::Node | Kind::Task | Kind::Cluster | Kind::Stack | Kind::Certificate => vec![],
    }
}
