//! Previews changes for dry runs: what the leader would do after a transaction that is not written.
//!
//! The transaction is applied to a copy of the state, on which the control loops of the leader then
//! run until nothing changes (`simulation`). The plan is the difference to the original state.

pub(crate) mod fields;
pub(crate) mod moves;
pub(crate) mod node;
mod simulation;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use scheduler::Stops;
use store::{Action, Kind, Object, ObjectId, ProposeError, State};
use types::change_plan::{ChangePlan, FieldChange, ObjectEffect, ObjectPlan, TaskEffect, TaskPlan};
use types::trial::{self, Step};
use types::{Service, ServiceId, ServiceSpec, Task, TaskId, TaskState};

use crate::{ControlApi, Error, ImageOptions, UpdateService};
use simulation::Simulation;

impl ControlApi {
    /// Returns what the creation of a service would do.
    ///
    /// # Errors
    /// Fails like the creation.
    pub async fn plan_creation(
        &self,
        mut spec: ServiceSpec,
        image: ImageOptions,
    ) -> Result<ChangePlan, Error> {
        self.generate_missing_name(&mut spec);
        let warnings = self.check_new(&mut spec, &image).await?;
        let service = self.new_service(&self.state(), spec)?;
        let actions = vec![Action::Create(service.into())];
        let risks = self.risks_of_actions(&actions)?;
        Ok(ChangePlan { warnings, risks, ..self.plan(actions).await? })
    }

    /// Returns what the update or rollback of a service would do.
    ///
    /// # Errors
    /// Fails like the update.
    pub async fn plan_update(&self, update: UpdateService) -> Result<ChangePlan, Error> {
        let (service, warnings) = self.changed_service(&update).await?;
        let actions = self.update_actions(service);
        let risks = self.risks_of_actions(&actions)?;
        Ok(ChangePlan { warnings, risks, ..self.plan(actions).await? })
    }

    /// Returns what the leader would do after this transaction. The actions must be valid, as those
    /// for [`Self::propose`], and can exceed the size of a transaction. Nothing is written.
    ///
    /// # Errors
    /// Fails if the store would reject the transaction.
    pub async fn plan(&self, actions: Vec<Action>) -> Result<ChangePlan, Error> {
        let state = self.store.state();
        let system = self.system.clone();
        background::blocking(move || {
            let mut ids = system.random();
            let mut simulation = Simulation::new(&state, system.now(), &mut ids);
            let changed = simulation
                .begin(&actions)
                .map_err(|refusal| Error::from_propose(ProposeError::Refused(refusal)))?;
            let objects = object_plans(&state, &changed, &actions);
            let after = simulation.run();
            let services = changed_services(&actions);
            let mut plan = plan_with_tasks(&state, &after, &services, objects);
            let stops = Stops::new(&state, system.now());
            // A slot that the change removes waits for nothing.
            let has_successor = |task: &&Task| {
                after.tasks_in_slot(task.service_id, task.slot).any(|next| next.is_runnable())
            };
            let stopped = services.iter().flat_map(|id| stopped_tasks(&state, &after, *id));
            // The next run of a migration has a warning of its own.
            let is_migration = |task: &Task| {
                state.service(task.service_id).is_some_and(|service| service.is_migration())
            };
            let replaced = stopped.filter(has_successor).filter(|task| !is_migration(task));
            plan.objections = replaced.flat_map(|task| stops.objections(task, None)).collect();
            Ok(plan)
        })
        .await
    }
}

/// The services whose tasks an action can affect directly.
pub(crate) fn changed_services(actions: &[Action]) -> BTreeSet<ServiceId> {
    let service_id = |id| if let ObjectId::Service(id) = id { Some(id) } else { None };
    actions.iter().filter_map(object_id).filter_map(service_id).collect()
}

/// The object that this action changes, unless plans do not list objects of its kind.
fn object_id(action: &Action) -> Option<ObjectId> {
    let id = match action {
        Action::Create(object) | Action::Update(object) => object.id(),
        Action::Remove { id, .. } => *id,
        _ => return None,
    };
    let is_hidden =
        matches!(id.kind(), Kind::Cluster | Kind::Task | Kind::Stack | Kind::Certificate);
    (!is_hidden).then_some(id)
}

/// The effect of the actions on each object that they name, with the changed fields.
fn object_plans(before: &State, after: &State, actions: &[Action]) -> Vec<ObjectPlan> {
    let mut seen = vec![];
    let mut plans = vec![];
    for id in actions.iter().filter_map(object_id) {
        if seen.contains(&id) {
            continue;
        }
        seen.push(id);
        let old = before.object(id);
        let new = after.object(id);
        let Some(object) = new.as_ref().or(old.as_ref()) else { continue };
        let fields = match &new {
            Some(new) => {
                let mut fields = fields::field_changes(old.as_ref(), new, after);
                fields.extend(trial_steps(old.as_ref(), new));
                fields
            }
            None => vec![],
        };
        let effect = match (&old, &new) {
            (None, _) => ObjectEffect::Create,
            (_, None) => ObjectEffect::Remove,
            _ if fields.is_empty() => ObjectEffect::Keep,
            _ => ObjectEffect::Update,
        };
        plans.push(ObjectPlan {
            kind: id.kind().to_string(),
            name: object_name(object),
            effect,
            fields,
        });
    }
    plans
}

/// The steps of the trial, a canary or blue-green deployment, that a change starts.
fn trial_steps(old: Option<&Object>, new: &Object) -> Vec<FieldChange> {
    // `withdrawn_version` is the spec version after which the candidates begin. It differs for each
    // trial, and thus identifies it.
    let trial_identity =
        |object: &Object| Some(object.as_service()?.open_trial()?.withdrawn_version);
    let starts_trial =
        trial_identity(new).is_some() && trial_identity(new) != old.and_then(trial_identity);
    if !starts_trial {
        return vec![];
    }
    let Some(Service { spec, .. }) = new.as_service() else { return vec![] };
    let replicas = spec.mode.replicas().unwrap_or_default();
    let describe = |(number, step): (usize, Step)| {
        let end = step.duration.map_or("until promoted".to_owned(), |time| format!("for {time:?}"));
        let share = step.share;
        let count = trial::candidates(replicas, step.share);
        FieldChange {
            field: format!("Trial.Step{number}"),
            old: None,
            new: Some(format!("{share}% to {count} new beside {replicas} stable tasks, {end}")),
        }
    };
    (1..).zip(spec.update_steps()).map(describe).collect()
}

/// The name under which users know an object.
pub(crate) fn object_name(object: &Object) -> String {
    match object {
        Object::Node(node) => node.hostname(),
        Object::Service(service) => service.spec.name.clone(),
        Object::Secret(secret) => secret.spec.name.clone(),
        Object::Config(config) => config.spec.name.clone(),
        Object::Network(network) => network.spec.name.clone(),
        Object::Stack(stack) => stack.name.clone(),
        Object::Certificate(certificate) => certificate.host.clone(),
        Object::Task(_) | Object::Cluster(_) => object.id().text().to_owned(),
    }
}

/// A plan with these objects, and with the differences between the active tasks of these services.
fn plan_with_tasks(
    before: &State,
    after: &State,
    services: &BTreeSet<ServiceId>,
    objects: Vec<ObjectPlan>,
) -> ChangePlan {
    let mut plan = ChangePlan { objects, ..ChangePlan::default() };
    for service in services {
        let [old, mut new] = [before, after].map(|state| active_tasks(state, *service));
        // A migration that the simulation has completed is listed like a task that still runs.
        let is_complete = |task: &Task| task.status.state == TaskState::Complete;
        let completed = after.tasks_of_service(*service).filter(|task| {
            is_complete(task) && before.task(task.id).is_none_or(|earlier| !is_complete(earlier))
        });
        new.extend(completed.map(|task| (task.id, task)));
        let stopped = old
            .iter()
            .filter(|(id, _)| !new.contains_key(id))
            .map(|(_, task)| task_plan(before, task, TaskEffect::Stop));
        plan.tasks.extend(stopped);
        for (id, task) in &new {
            if !task.holds_resources() && !is_complete(task) {
                plan.tasks.push(task_plan(after, task, TaskEffect::Wait));
            } else if old.get(id).is_some_and(|old_task| old_task.holds_resources()) {
                plan.kept_tasks += 1;
            } else {
                plan.tasks.push(task_plan(after, task, TaskEffect::Start));
            }
        }
    }
    // Slots are numbers: web.2 comes before web.10.
    plan.tasks.sort_by_cached_key(|task| {
        let (name, slot) = task.name.rsplit_once('.').unwrap_or((&task.name, ""));
        let number = slot.parse::<u64>().unwrap_or_default();
        (name.to_owned(), number, slot.to_owned(), task.effect)
    });
    plan
}

/// The active tasks of a service that are no longer active `after` a change.
fn stopped_tasks<'s>(before: &'s State, after: &State, service: ServiceId) -> Vec<&'s Task> {
    let remaining = active_tasks(after, service);
    let stopped = active_tasks(before, service).into_values();
    stopped.filter(|task| !remaining.contains_key(&task.id)).map(|task| &**task).collect()
}

/// The tasks of a service that are meant to run and have not ended.
fn active_tasks(state: &State, service: ServiceId) -> BTreeMap<TaskId, &Arc<Task>> {
    let tasks = state.tasks_of_service(service);
    let active = tasks.filter(|task| task.is_runnable() && !task.status.state.is_terminal());
    active.map(|task| (task.id, task)).collect()
}

fn task_plan(state: &State, task: &Task, effect: TaskEffect) -> TaskPlan {
    let node = task.node_id.and_then(|id| state.node(id));
    TaskPlan {
        name: task.name(),
        effect,
        node: node.map(|node| node.hostname()).unwrap_or_default(),
        reason: match effect {
            TaskEffect::Wait => task.status.err.clone(),
            TaskEffect::Stop | TaskEffect::Start => String::new(),
        },
    }
}

#[cfg(test)]
mod tests;
