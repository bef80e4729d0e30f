//! Decides whether a deployment saves the data of its stack first, and what the copies record.

use std::collections::BTreeSet;
use std::time::Duration;

use store::Action;
use types::deployer::PENDING_BUILD_LABEL;
use types::deployment::{Deployment, Outcome};
use types::stack::saving::{SavePlan, Storage, WrittenData};
use types::volume_trash::SavedCopy;
use types::{Service, Timestamp};
use volumes::Volumes;

use super::draft::Draft;
use super::history::present_entry;
use crate::service::stack_services;

/// A release that comes later than this after a rollback is a first attempt again, because the data
/// has gained writes that are worth a lasting copy.
const RETRY_TIME_MAX: Duration = Duration::from_hours(1);

/// There is no plan unless the draft changes an image or runs a migration. It covers the whole
/// stack, because a program that migrates at its start changes a database that is not deployed.
pub(super) fn plan(draft: &Draft<'_>) -> Option<SavePlan> {
    let Draft { before, state, stack, .. } = draft;
    let stored = |service: &Service| before.service(service.id).map(|old| &**old);
    // Only the actions have the places of the services in the sequence of the deployment.
    let mut written = draft.actions.iter().filter_map(|action| match action {
        Action::Create(object) | Action::Update(object) => object.as_service(),
        _ => None,
    });
    if !written.any(|new| has_new_image(stored(new), new) || migrates(stored(new), new)) {
        return None;
    }
    let mut data = BTreeSet::from_iter(Volumes::new(before).written_by_stack(stack));
    // New services can mount volumes that exist already, such as those of a removed stack.
    let mut planned = Volumes::new(state).written_by_stack(stack);
    planned.retain(|volume| {
        let is_of_member =
            |old: &WrittenData| old.storage == Storage::Member && old.name == volume.name;
        matches!(volume.storage, Storage::Node { .. }) && !data.iter().any(is_of_member)
    });
    data.extend(planned);
    if data.is_empty() {
        return None;
    }
    let kept = stack_services(state, stack).filter(|new| !has_new_image(stored(new), new));
    Some(SavePlan {
        saved: present_deployment(draft),
        data: Vec::from_iter(data),
        kept_images: kept.map(|service| service.spec.name.clone()).collect(),
    })
}

fn has_new_image(stored: Option<&Service>, new: &Service) -> bool {
    let container = &new.spec.task.container;
    container.labels.contains_key(PENDING_BUILD_LABEL)
        || stored.is_none_or(|old| old.spec.task.container.image != container.image)
}

/// Whether the service is a migration that joins the sequence of this deployment, and so runs.
fn migrates(stored: Option<&Service>, new: &Service) -> bool {
    new.is_migration() && stored.is_none_or(|old| old.rollout().queued() != new.rollout().queued())
}

fn present_deployment(draft: &Draft<'_>) -> SavedCopy {
    let Draft { before, state, stack, .. } = draft;
    let is_first = stack_services(before, stack).next().is_none();
    let present = present_entry(before, state, stack);
    SavedCopy {
        deployment: if is_first { 0 } else { present.deployment.number },
        deployed_at: present.deployment.created_at,
        is_retry: is_retry(&present.deployment, present.outcome, draft.api.system.now()),
        is_rollback: present.deployment.restores.is_some(),
    }
}

/// Whether a release that follows the `present` deployment repeats a failed attempt. Users often roll
/// back between their attempts, and such a rollback keeps the damaged data.
fn is_retry(present: &Deployment, outcome: Outcome, now: Timestamp) -> bool {
    let is_between_attempts = present.restores.is_some()
        && present.data.is_none()
        && present.replaced != Outcome::Succeeded
        && now.since(present.created_at) < RETRY_TIME_MAX;
    outcome != Outcome::Succeeded || is_between_attempts
}

#[cfg(test)]
mod tests {
    use Outcome::{Failed, Succeeded};

    use super::*;

    #[test]
    fn rollback_between_attempts_begins_no_first_attempt() {
        for (restores, replaced, outcome, minutes, expected) in [
            (None, Failed, Succeeded, 1, false),
            (None, Succeeded, Failed, 1, true),
            (Some(1), Succeeded, Succeeded, 1, false),
            (Some(1), Failed, Succeeded, 1, true),
            (Some(1), Failed, Succeeded, 61, false),
        ] {
            let present = Deployment { restores, replaced, ..Deployment::default() };
            let now = Timestamp::from_secs(minutes * 60);
            assert_eq!(is_retry(&present, outcome, now), expected, "{present:?} at {minutes}");
        }
    }
}
