//! Records and lists the deployments of a stack.

use store::{ObjectId, State};
use types::Timestamp;
use types::change_plan::{ChangePlan, FieldChange, ObjectEffect};
use types::deployment::{Deployment, DeploymentView, Outcome};

use super::draft::{Draft, KINDS, stack_objects};
use super::stopped::is_stopped;
use crate::history::HistoryEntry;
use crate::plan::fields;
use crate::service::{PresentOutcomes, stack_services};
use crate::{ControlApi, Error, history};

/// Maximum size of the fields that a deployment records.
const FIELDS_BYTES_MAX: usize = 16 << 10;

/// Maximum number of objects that a deployment records.
const OBJECTS_MAX: usize = 200;

impl ControlApi {
    /// Returns the retained deployments of a stack, oldest first.
    pub fn stack_history(&self, name: &str) -> Result<Vec<DeploymentView>, Error> {
        self.check_readable_stack(name)?;
        let state = self.state();
        if !has_objects(&state, name) {
            return Err(Error::NoStack(name.to_owned()));
        }
        let stack = state.stack_by_name(name);
        let earlier =
            stack.map(|stack| state.history(ObjectId::Stack(stack.id))).unwrap_or_default();
        let mut views = vec![];
        let outcomes = PresentOutcomes::new(&state, self.system.now());
        let present = entry_with(&state, &state, name, Some(&outcomes));
        for entry in history::entries(earlier, present) {
            let changes = store::decode_changes(&entry.deployment);
            views.push(self.deployment_view(Some(name), &entry, changes));
        }
        let trials = stack_services(&state, name).filter_map(|service| {
            Some(format!("{} {}", service.spec.name, service.trial_position()?))
        });
        if let Some(present) = views.last_mut() {
            present.trial = trials.collect::<Vec<_>>().join(", ");
        }
        Ok(views)
    }

    /// Whether the present deployment of a stack has failed before it could succeed. Unlike the
    /// history, this ignores a service that has worked and only fails now.
    pub(crate) fn has_failed_deployment(&self, state: &State, name: &str) -> bool {
        let outcomes = PresentOutcomes::new(state, self.system.now());
        [None, Some(&outcomes)]
            .into_iter()
            .all(|judged| entry_with(state, state, name, judged).outcome == Outcome::Failed)
    }
}

impl Draft<'_> {
    /// The entry for this change in the history of the stack. Deployments are numbered from 1.
    pub(super) fn deployment(&self) -> Deployment {
        let as_first = Deployment {
            restores: self.restored_deployment,
            data: self.data_return.clone(),
            saving: self.saving.clone(),
            changes: store::encode_changes(&self.changed_fields()),
            ..self.api.new_deployment(1, self.before.moment(self.now))
        };
        let is_recorded = self.stored().is_some_and(|old| old.deployment.is_some());
        if !is_recorded && !has_objects(&self.before, &self.stack) {
            return as_first;
        }
        let present = present_entry(&self.before, &self.state, &self.stack);
        Deployment {
            number: present.deployment.number + 1,
            replaced: present.outcome,
            rejects: present.is_rejected,
            ..as_first
        }
    }

    /// The changed objects, with as many fields as fit. They cannot be derived from the settings in
    /// the history later, because an automatic rollback removes the change that failed.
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
            if let Some(new) = self.state.object(*id)
                && is_complete
                && object.effect != ObjectEffect::Remove
            {
                let changed =
                    fields::field_changes(self.before.object(*id).as_ref(), &new, &self.state);
                bytes += changed.iter().map(text_bytes).sum::<usize>();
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

fn text_bytes(change: &FieldChange) -> usize {
    let values = change.old.iter().chain(&change.new);
    change.field.len() + values.map(String::len).sum::<usize>()
}

/// The present deployment of a stack. Its result is the worst result among the deployments that its
/// services had at that time. Docker's CLI records no deployment of the stack;
/// the present deployments of the services count then.
///
/// `next` is the state after the change being planned, which can end deployments of services. It
/// equals `state` if there is no such change.
pub(super) fn present_entry(state: &State, next: &State, name: &str) -> HistoryEntry {
    entry_with(state, next, name, None)
}

/// Like [`present_entry`]. `judged` replaces the stored results of deployments that still go on.
fn entry_with(
    state: &State,
    next: &State,
    name: &str,
    judged: Option<&PresentOutcomes<'_>>,
) -> HistoryEntry {
    let stack = state.stack_by_name(name);
    let recorded = stack.and_then(|stack| stack.deployment.clone());
    let results = stack_services(state, name).filter_map(|service| {
        // A paused service is read from `state`, so it counts as failed even if `next` resumes it.
        let entries = match next.service(service.id) {
            Some(changed) if !service.is_paused() => history::service_entries(next, changed),
            _ => history::service_entries(state, service),
        };
        let is_in_time = |deployment: &Deployment| {
            recorded.as_ref().is_none_or(|of_stack| !deployment.is_after(of_stack))
        };
        let present_number = service.present_deployment().number;
        let entry = entries.into_iter().rfind(|entry| {
            entry.deployment.number <= present_number && is_in_time(&entry.deployment)
        })?;
        let outcomes = judged.filter(|_| entry.deployment.number == present_number);
        Some((outcomes.map_or(entry.outcome, |present| present.of(service)), entry.is_rejected))
    });
    // Among equal outcomes, a real failure takes priority over a rollback by a user.
    let worst = results.max_by_key(|(outcome, is_rejected)| (*outcome, !is_rejected));
    let (outcome, is_rejected) = if is_stopped(state, name) {
        (Outcome::Unfinished, false)
    } else {
        worst.unwrap_or((Outcome::Succeeded, false))
    };
    HistoryEntry {
        deployment: recorded.unwrap_or_else(|| Deployment::unrecorded(Timestamp::default())),
        outcome,
        is_rejected,
    }
}

/// Whether the stack has objects other than networks that wait for their removal.
fn has_objects(state: &State, name: &str) -> bool {
    let leaving = state.stack_by_name(name).map(|stack| &stack.leaving[..]).unwrap_or_default();
    let mut objects = KINDS.into_iter().flat_map(|kind| stack_objects(state, name, kind));
    objects.any(|object| !matches!(object.id(), ObjectId::Network(id) if leaving.contains(&id)))
}
