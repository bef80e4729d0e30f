//! Decides whether a deployment saves the data of its stack first, and what the copies record.

use std::collections::BTreeSet;

use store::Action;
use types::deployer::PENDING_BUILD_LABEL;
use types::deployment::Outcome;
use types::stack::saving::{SavePlan, Storage, WrittenData};
use types::stack::volumes::hash;
use types::volume_trash::SavedCopy;
use types::{Service, ServiceSpec};
use volumes::Volumes;

use super::draft::Draft;
use super::history::present_entry;
use crate::service::stack_services;

/// The plan has no data unless the draft changes an image or runs a migration. It covers the whole
/// stack, because a program that migrates at its start changes a database that is not deployed.
pub(super) fn plan(draft: &Draft<'_>) -> SavePlan {
    let Draft { before, state, stack, .. } = draft;
    let stored = |service: &Service| before.service(service.id).map(|old| &**old);
    // Only the actions have the places of the services in the sequence of the deployment.
    let mut written = draft.actions.iter().filter_map(|action| match action {
        Action::Create(object) | Action::Update(object) => object.as_service(),
        _ => None,
    });
    if !written.any(|new| has_new_image(stored(new), new) || migrates(stored(new), new)) {
        return SavePlan::default();
    }
    let mut data = BTreeSet::from_iter(Volumes::new(before).written_by_stack(stack));
    // New services can mount volumes that exist already, such as those of a removed stack.
    let mut planned = Volumes::new(state).written_by_stack(stack);
    planned.retain(|volume| {
        let is_of_member =
            |old: &WrittenData| old.storage == Storage::Member && old.name == volume.name;
        matches!(volume.storage, Storage::Node(_)) && !data.iter().any(is_of_member)
    });
    data.extend(planned);
    if data.is_empty() {
        return SavePlan::default();
    }
    let kept = stack_services(state, stack).filter(|new| !has_new_image(stored(new), new));
    SavePlan {
        saved: present_deployment(draft),
        data: Vec::from_iter(data),
        kept_images: kept.map(|service| service.spec.name.clone()).collect(),
    }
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
    let specs = Vec::from_iter(stack_services(before, stack).map(|service| &service.spec));
    let present = present_entry(before, state, stack);
    SavedCopy {
        deployment: if specs.is_empty() { 0 } else { present.deployment.number },
        deployed_at: present.deployment.created_at,
        images: images_hash(specs),
        is_retry: present.outcome != Outcome::Succeeded,
        is_rollback: present.deployment.restores.is_some(),
    }
}

/// Identifies the images of services. Their order and their other settings do not count.
pub(super) fn images_hash<'a>(specs: impl IntoIterator<Item = &'a ServiceSpec>) -> String {
    let line = |spec: &ServiceSpec| format!("{} {}\n", spec.name, spec.task.container.image);
    let lines: BTreeSet<String> = specs.into_iter().map(line).collect();
    hash(&String::from_iter(lines))
}
