//! Decides which images a node can remove when its disk fills up.
//!
//! A service needs the image of its spec and, for a rollback, those of its history. Each node with
//! a task of the service keeps these images. One node keeps each of them even without a task,
//! because it may exist in no registry.

use std::collections::BTreeMap;

use oci::Digest;
use store::State;
use types::container_spec::MountKind;
use types::image::{ImageName, Reference};
use types::image_copies::{CopyNeed, ImageCopy};
use types::node::{NodeImage, NodeState};
use types::{NodeId, TaskSpec, Text};

/// Positions of the `images` that the node can remove. `copies` are those that it must keep.
pub(crate) fn removable(
    state: &State,
    node: NodeId,
    images: &[NodeImage],
    copies: &[ImageCopy],
) -> Vec<u32> {
    let mut positions = BTreeMap::new();
    for (position, image) in images.iter().enumerate() {
        for identifier in image.digests.iter().chain(&image.names).chain([&image.id]) {
            positions.insert(identifier.as_str(), position);
        }
    }
    let position_of = |name: &Text<ImageName>| positions.get(identifier_of(name).as_str()).copied();
    let mut is_needed = vec![false; images.len()];
    let required = copies.iter().filter(|copy| copy.need == CopyNeed::Required);
    for digest in required.filter_map(|copy| copy.name.digest()) {
        if let Some(&position) = positions.get(digest) {
            is_needed[position] = true;
        }
    }
    let live = state.tasks_on_node(node).filter(|task| !task.status.state.is_terminal());
    let of_tasks =
        live.flat_map(|task| mounted_images(&task.spec).chain([task.spec.container.image.clone()]));
    // Any node may have to restore a backup, also while the registry of restic is unreachable.
    let of_backups = state.backups().map(|backups| backups.image.as_str().into());
    // The same holds for lego, which a leader only runs every few months.
    let dns = state.cluster().and_then(|cluster| cluster.spec.acme_dns());
    let of_lego = dns.map(|dns| dns.image.as_str().into());
    for position in of_tasks.chain(of_backups).chain(of_lego).filter_map(|name| position_of(&name))
    {
        is_needed[position] = true;
    }
    for service in state.services() {
        let specs = std::iter::once(&service.spec).chain(&service.previous_spec);
        let mounted: Vec<_> = specs.flat_map(|spec| mounted_images(&spec.task)).collect();
        for position in state.images_of_service(service).chain(&mounted).filter_map(position_of) {
            let mut tasks = state.tasks_of_service(service.id);
            is_needed[position] = is_needed[position]
                || tasks.any(|task| task.node_id == Some(node))
                || keeps_last_copy(state, node, &images[position]);
        }
    }
    let of_stacks = state.stacks().flat_map(|stack| state.images_of_stack(stack));
    for position in of_stacks.filter_map(position_of) {
        is_needed[position] =
            is_needed[position] || keeps_last_copy(state, node, &images[position]);
    }
    let unneeded = (0..).zip(is_needed).filter(|(_, is_needed)| !is_needed);
    unneeded.map(|(position, _)| position).collect()
}

/// Those of the `removable` positions whose images have a successor: a service runs an image from
/// each of their repositories. The image of a removed service has none, so it can be deployed again.
pub(crate) fn superseded(state: &State, images: &[NodeImage], removable: &[u32]) -> Vec<u32> {
    let deployed: Vec<&Reference> = state
        .services()
        .filter_map(|service| service.spec.task.container.image.reference())
        .collect();
    let has_successor = |name: &String| {
        let parsed = name.parse::<Reference>();
        parsed.is_ok_and(|old| deployed.iter().any(|new| new.is_same_repository(&old)))
    };
    let is_superseded = |position: &u32| images[*position as usize].names.iter().all(has_successor);
    removable.iter().copied().filter(is_superseded).collect()
}

fn mounted_images(spec: &TaskSpec) -> impl Iterator<Item = Text<ImageName>> {
    let mounts = spec.container.mounts.iter().filter(|mount| mount.kind == MountKind::Image);
    mounts.map(|mount| mount.source.as_str().into())
}

/// The digest or complete name that identifies an image.
fn identifier_of(image: &Text<ImageName>) -> String {
    match image.value() {
        Ok(ImageName::Id(id)) => id.clone(),
        Ok(ImageName::Reference(name)) => match name.digest() {
            Some(digest) => digest.to_owned(),
            None => name.clone().with_default_tag().canonical(),
        },
        Err(_) => image.to_string(),
    }
}

/// Whether `node` must keep an image because no other node does. Of all nodes that have it, the
/// first in an order that differs for each image keeps it.
fn keeps_last_copy(state: &State, node: NodeId, image: &NodeImage) -> bool {
    let rank = |id: NodeId| Digest::of(format!("{id} {}", image.id).as_bytes());
    let own_rank = rank(node);
    let has_image = |images: &[NodeImage]| {
        let mut digests = images.iter().flat_map(|other| &other.digests);
        digests.any(|digest| image.digests.contains(digest))
    };
    !state.nodes().any(|other| {
        other.status.state == NodeState::Ready
            && other.id != node
            && other.description.as_ref().is_some_and(|description| has_image(&description.images))
            && rank(other.id) < own_rank
    })
}

#[cfg(test)]
mod tests;
