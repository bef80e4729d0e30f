//! Records and lists the deployments of a stack.

use store::{Kind, ObjectId, State};
use types::change_plan::{ChangePlan, FieldChange, ObjectEffect};
use types::deployment::{Deployment, DeploymentView, Outcome};
use types::stack::STACK_LABEL;
use types::{Service, Timestamp};

use super::draft::{Draft, members};
use crate::plan::fields;
use crate::service::of_stack;
use crate::{ControlApi, Error, history};

/// Maximum size of the fields that a deployment records.
const FIELDS_BYTES_MAX: usize = 16 << 10;

/// Maximum number of objects that a deployment records.
const OBJECTS_MAX: usize = 200;

impl ControlApi {
    /// Returns the last deployments of a stack, oldest first.
    pub fn stack_history(&self, name: &str) -> Result<Vec<DeploymentView>, Error> {
        let state = self.state();
        if !has_members(&state, name) {
            return Err(Error::Precondition(format!(
                "nothing found in stack: {name}"
            )));
        }
        let view = |deployment: &Deployment, outcome: Outcome| {
            self.deployment_view(deployment, outcome, store::decode_changes(deployment))
        };
        let mut views = vec![];
        if let Some(stack) = state.stack_by_name(name) {
            for earlier in state.history(ObjectId::Stack(stack.id)) {
                views.push(view(&earlier.deployment, earlier.outcome));
            }
        }
        let present = present(&state, name);
        let outcome = outcome(&state, name, &present, self.system.now());
        let trials = of_stack(&state, name)
            .filter_map(|it| Some(format!("{} {}", it.spec.name, it.trial_position()?)));
        let trial = trials.collect::<Vec<_>>().join(", ");
        views.push(DeploymentView {
            trial,
            ..view(&present, outcome)
        });
        Ok(views)
    }
}

impl Draft<'_> {
    /// The record of this change.
    pub(super) fn deployment(&self) -> Deployment {
        let first = Deployment {
            restores: self.restores,
            changes: store::encode_changes(&self.changed_fields()),
            ..self.api.deployment(1, self.now)
        };
        let is_recorded = self.stored().is_some_and(|old| old.deployment.is_some());
        if !is_recorded && !has_members(&self.before, &self.stack) {
            return first;
        }
        let present = present(&self.before, &self.stack);
        Deployment {
            number: present.number + 1,
            replaced: outcome(&self.before, &self.stack, &present, self.now),
            ..first
        }
    }

    /// The changed objects, with as many fields as fit. The settings in the history cannot replace them: an
    /// automatic rollback has removed the very change that failed.
    fn changed_fields(&self) -> ChangePlan {
        let mut plan = ChangePlan::default();
        let mut bytes = 0;
        let mut is_complete = true;
        for (id, object) in &self.changes.objects {
            if object.effect == ObjectEffect::Keep {
                continue;
            }
            if plan.objects.len() == OBJECTS_MAX {
                is_complete = false;
                break;
            }
            let mut object = object.clone();
            let new = self.state.object(*id);
            if let Some(new) = new.filter(|_| is_complete && object.effect != ObjectEffect::Remove)
            {
                let changed = fields::changes(self.before.object(*id).as_ref(), &new, &self.state);
                bytes += changed.iter().map(size).sum::<usize>();
                is_complete = bytes <= FIELDS_BYTES_MAX;
                if is_complete {
                    object.fields = changed;
                }
            }
            plan.objects.push(object);
        }
        if !is_complete {
            let warning = "the list of changes is incomplete, because it was too large to keep";
            plan.warnings.push(warning.to_owned());
        }
        plan
    }
}

fn size(change: &FieldChange) -> usize {
    let values = change.old.iter().chain(&change.new);
    change.field.len() + values.map(String::len).sum::<usize>()
}

/// The present deployment of a stack. Docker's CLI and earlier versions record none.
fn present(state: &State, name: &str) -> Deployment {
    let stack = state.stack_by_name(name);
    let recorded = stack.and_then(|stack| stack.deployment.clone());
    recorded.unwrap_or_else(|| Deployment::unrecorded(Timestamp::default()))
}

/// Whether the stack has objects other than networks that wait for their removal.
fn has_members(state: &State, name: &str) -> bool {
    let stack = state.stack_by_name(name);
    let leaving = stack.map_or(&[][..], |stack| &stack.leaving);
    let kinds = [Kind::Service, Kind::Secret, Kind::Config, Kind::Network];
    let mut all = kinds
        .into_iter()
        .flat_map(|kind| members(state, name, kind));
    all.any(|member| !matches!(member.id(), ObjectId::Network(id) if leaving.contains(&id)))
}

/// The result of the present deployment of a stack.
fn outcome(state: &State, name: &str, present: &Deployment, now: Timestamp) -> Outcome {
    let of_service = |service: &Service| {
        // After an automatic rollback, the service runs again, but not as it was deployed.
        let mut entries = state.history(ObjectId::Service(service.id)).iter();
        let own = entries.find(|earlier| earlier.deployment.created_at == present.created_at);
        if own.is_some_and(|earlier| earlier.outcome == Outcome::Failed) {
            return Outcome::Failed;
        }
        history::outcome(state, service, now)
    };
    let mut outcome = Outcome::Succeeded;
    for service in state.services() {
        let stack = service.spec.labels.get(STACK_LABEL);
        if stack.is_some_and(|stack| stack == name) {
            outcome = outcome.max(of_service(service));
        }
    }
    outcome
}
