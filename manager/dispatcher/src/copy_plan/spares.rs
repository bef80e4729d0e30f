//! Spare copies of images that need a login. The login of a deployment often expires within hours.
//! A service still survives its node if a second node that could run it has the image.

use std::collections::BTreeSet;

use store::State;
use types::image::Reference;
use types::image_copies::{CopyNeed, Holders, ImageCopy, NODE_COPIES_MAX};
use types::image_tag::Visibility;
use types::{Node, Service, TaskSpec};

use super::{Candidates, CopyKey, CopyPlan, hash, sources_for};

/// Number of nodes that could run a service and have its image, including those that run it.
const KEEPERS: usize = 2;

impl CopyPlan {
    pub(super) fn add_spares(
        &mut self,
        state: &State,
        candidates: &Candidates<'_>,
        overdue: &BTreeSet<CopyKey>,
    ) {
        let names = running_images(state).map(|(_, _, name)| name);
        let all_holders = Holders::of_all(names, state.nodes().map(AsRef::as_ref));
        for (service, spec, name) in running_images(state) {
            let Some(digest) = name.digest() else { continue };
            let Ok(untagged) = name.clone().with_digest(digest) else { continue };
            let holders = &all_holders[digest];
            if !needs_login(state, service, name, holders) {
                continue;
            }
            // The nodes of its tasks download the image anyway, so they come before other nodes.
            let tasks = state.tasks_of_service(service.id).filter(|task| task.is_runnable());
            let with_task = tasks.filter_map(|task| state.node(task.node_id?)).map(AsRef::as_ref);
            let start = hash(digest);
            let others = [&candidates.workers, &candidates.managers]
                .into_iter()
                .flat_map(|ring| ring.range(start..).chain(ring.range(..start)))
                .map(|(_, node)| *node);
            let can_receive = |node: &&Node| holders.can_supply(node);
            let mut counted = BTreeSet::new();
            for node in holders.available().chain(with_task.chain(others).filter(can_receive)) {
                if !scheduler::is_eligible(&spec.placement, node) {
                    continue;
                }
                let is_planned = self.add_spare(state, node, &untagged, holders);
                let is_expected = is_planned && !overdue.contains(&(node.id, digest.to_owned()));
                if holders.contains(node) || is_expected {
                    counted.insert(node.id);
                }
                if counted.len() == KEEPERS {
                    break;
                }
            }
        }
    }

    /// Protects the image of restic from prunes. No container uses it between two backups, and a
    /// restore must not depend on its registry: a node without it reads it from these nodes.
    pub(super) fn add_restic(&mut self, state: &State) {
        let Some(Ok(name)) = state.backups().map(|backups| backups.image.parse::<Reference>())
        else {
            return;
        };
        let identifier = name
            .digest()
            .map_or_else(|| name.clone().with_default_tag().canonical(), str::to_owned);
        for node in state.nodes() {
            let mut images = node.description.iter().flat_map(|description| &description.images);
            let found = images.find(|image| {
                image.digests.contains(&identifier) || image.names.contains(&identifier)
            });
            let digest = found.and_then(|image| image.digests.first());
            if let Some(Ok(pinned)) = digest.map(|digest| name.clone().with_digest(digest)) {
                self.add_spare(state, node, &pinned, &Holders::of(&pinned, [&**node]));
            }
        }
    }

    /// Returns whether the node keeps the image, which it cannot if it has too many copies.
    fn add_spare(
        &mut self,
        state: &State,
        node: &Node,
        name: &Reference,
        holders: &Holders<'_>,
    ) -> bool {
        let copies = self.copies.entry(node.id).or_default();
        if copies.iter().any(|copy| copy.name.digest() == name.digest()) {
            return true;
        }
        let has_room = copies.len() < NODE_COPIES_MAX;
        if has_room {
            let sources = sources_for(state, holders, node);
            copies.push(ImageCopy { name: name.clone(), sources, need: CopyNeed::Spare });
        }
        has_room
    }
}

/// The images from registries that new tasks can need: during a deployment, also the working one.
fn running_images(state: &State) -> impl Iterator<Item = (&Service, &TaskSpec, &Reference)> {
    state.services().flat_map(|service| {
        let specs = std::iter::once(&service.spec).chain(service.fallback());
        specs.filter_map(|spec| Some((&**service, &*spec.task, spec.task.image_of_registry()?)))
    })
}

/// Only the node that has downloaded an image from its registry knows whether that took a login.
/// Without such a node, the existence of a login decides.
fn needs_login(state: &State, service: &Service, name: &Reference, holders: &Holders<'_>) -> bool {
    let is_reported = |wanted| holders.0.values().any(|(_, image)| image.visibility == wanted);
    is_reported(Visibility::Private)
        || (!is_reported(Visibility::Public) && state.has_login(service, name))
}
