//! Decides whether a deployment saves the data of its stack first, and records the copies.

use std::collections::BTreeSet;

use store::{Action, State};
use types::deployer::PENDING_BUILD_LABEL;
use types::deployment::{Deployment, Outcome, Saving};
use types::service::labels::BACKUP_COMMAND;
use types::stack::saving::{SaveCommand, SavePlan, SavedData, WrittenData};
use types::volume_trash::SavedCopy;
use types::{Service, TaskState};
use volumes::Volumes;

use super::data::check_copies;
use super::draft::Draft;
use super::history::present_entry;
use crate::service::stack_services;
use crate::{Error, Invalid};

/// The part of a deployment that concerns the copies of its stack's data.
#[derive(Clone, Debug, Default)]
pub struct SavingRequest {
    /// Change nothing if the plan has data to save, which the client does first.
    pub stops: bool,
    /// `None` if the client does not name its copies.
    pub saved: Option<SavedData>,
    /// Whether sent files replace what containers have written.
    pub overwrites_data: bool,
}

impl SavingRequest {
    /// Gives a complete draft the record of its copies, or else the plan for which it must wait.
    pub(super) fn apply(&self, draft: &mut Draft<'_>, dry_run: bool) -> Result<(), Error> {
        if !(is_release(draft) || (self.overwrites_data && !draft.actions.is_empty())) {
            return Ok(());
        }
        draft.saving = Some(Saving { is_release: true, copies: vec![] });
        let is_masked = draft.environment.unmasked.is_none();
        let Some(plan) = plan(draft).filter(|_| is_masked) else { return Ok(()) };
        let earlier = self.saved.as_ref().and_then(|saved| saved.plan.as_ref());
        if dry_run || earlier.map_or(self.stops, |earlier| !plan.is_met_by(earlier)) {
            draft.changes.saving = Some(plan);
            return Ok(());
        }
        let copies = self.saved.as_ref().map(|saved| saved.copies.clone());
        for copy in copies.iter().flatten() {
            let is_planned =
                |data: &WrittenData| data.name == copy.name && data.node() == copy.node;
            if copy.is_from_backup() || !plan.data.iter().any(is_planned) {
                let problem = format!("{:.70?} is no volume or path of the plan", copy.name);
                return Err(Invalid::new("Saved", problem).into());
            }
        }
        copies.as_deref().map(check_copies).transpose()?;
        draft.saving = copies.map(|copies| Saving { is_release: true, copies });
        Ok(())
    }
}

/// Whether the draft changes an image or a command, or runs a migration.
fn is_release(draft: &Draft<'_>) -> bool {
    // Only the actions have the places of the services in the sequence of the deployment.
    let mut written = draft.actions.iter().filter_map(|action| match action {
        Action::Create(object) | Action::Update(object) => object.as_service(),
        _ => None,
    });
    written.any(|new| {
        let Some(old) = draft.before.service(new.id) else { return true };
        let [before, after] = [&**old, new].map(|service| &service.spec.task.container);
        has_new_image(&draft.before, new)
            || (&before.command, &before.args) != (&after.command, &after.args)
            || (new.is_migration() && old.rollout().queued() != new.rollout().queued())
    })
}

/// A plan covers the whole stack, because a program that migrates at its start changes a database
/// that is not deployed.
fn plan(draft: &Draft<'_>) -> Option<SavePlan> {
    let Draft { before, state, stack, .. } = draft;
    let mut data = BTreeSet::from_iter(Volumes::new(before).written_by_stack(stack));
    // New services can mount volumes that exist already, such as those of a removed stack.
    let model = Volumes::new(state);
    data.extend(model.written_by_stack(stack).into_iter().filter(|data| data.node().is_some()));
    data.retain(|data| !model.needs_no_copy(stack, &data.name));
    if data.is_empty() {
        return None;
    }
    let kept = stack_services(state, stack).filter(|new| !has_new_image(before, new));
    Some(SavePlan {
        saved: present_deployment(draft),
        data: Vec::from_iter(data),
        commands: commands(before, stack),
        kept_images: kept.map(|service| service.spec.name.clone()).collect(),
    })
}

fn has_new_image(before: &State, new: &Service) -> bool {
    let container = &new.spec.task.container;
    container.labels.contains_key(PENDING_BUILD_LABEL)
        || before.service(new.id).is_none_or(|old| old.spec.task.container.image != container.image)
}

pub(super) fn commands(state: &State, stack: &str) -> Vec<SaveCommand> {
    let mut commands = vec![];
    for service in stack_services(state, stack) {
        let label = service.spec.labels.get(BACKUP_COMMAND);
        let Some(command) = label.filter(|command| !command.trim().is_empty()) else { continue };
        let tasks = state.tasks_of_service(service.id);
        let running = tasks.filter(|task| task.status.state == TaskState::Running);
        commands.extend(running.filter_map(|task| {
            Some(SaveCommand { node: task.node_id?, task: task.id, command: command.clone() })
        }));
    }
    commands
}

fn present_deployment(draft: &Draft<'_>) -> SavedCopy {
    let Draft { before, state, stack, .. } = draft;
    let is_first = stack_services(before, stack).next().is_none();
    let present = present_entry(before, state, stack);
    SavedCopy {
        deployment: if is_first { 0 } else { present.deployment.number },
        deployed_at: present.deployment.created_at,
        is_retry: is_retry(&present.deployment, present.outcome),
        is_rollback: present.deployment.restores.is_some(),
        shares_files: before.cluster().is_some_and(|own| own.is_settled),
    }
}

/// Whether a release that follows the `present` deployment repeats a failed attempt. Users often roll
/// back between their attempts, and such a rollback keeps the damaged data.
fn is_retry(present: &Deployment, outcome: Outcome) -> bool {
    let is_between_attempts = present.restores.is_some()
        && present.data.is_none()
        && present.replaced != Outcome::Succeeded;
    outcome != Outcome::Succeeded || is_between_attempts
}

#[cfg(test)]
mod tests {
    use Outcome::{Failed, Succeeded};

    use super::*;

    #[test]
    fn rollback_between_attempts_begins_no_first_attempt() {
        for (restores, replaced, outcome, expected) in [
            (None, Failed, Succeeded, false),
            (None, Succeeded, Failed, true),
            (Some(1), Succeeded, Succeeded, false),
            (Some(1), Failed, Succeeded, true),
        ] {
            let present = Deployment { restores, replaced, ..Deployment::default() };
            assert_eq!(is_retry(&present, outcome), expected, "{present:?}");
        }
    }
}
