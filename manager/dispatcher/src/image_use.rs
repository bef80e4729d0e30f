//! Decides which images a node can remove when its disk is full.
//!
//! A service needs the image of its spec and, for a rollback, those of its history. Each node with
//! a task of the service keeps these images. One node keeps each of them even without a task,
//! because it may exist in no registry.

use std::collections::BTreeMap;

use oci::Digest;
use store::State;
use types::image::ImageName;
use types::image_copies::{CopyNeed, ImageCopy};
use types::node::{NodeImage, NodeState};
use types::{NodeId, Text};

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
    for task in state.tasks_on_node(node) {
        if let Some(position) = position_of(&task.spec.container.image)
            && !task.status.state.is_terminal()
        {
            is_needed[position] = true;
        }
    }
    for service in state.services() {
        for position in state.images_of_service(service).filter_map(position_of) {
            let mut tasks = state.tasks_of_service(service.id);
            is_needed[position] = is_needed[position]
                || tasks.any(|task| task.node_id == Some(node))
                || keeps_last_copy(state, node, &images[position]);
        }
    }
    let unneeded = (0..).zip(is_needed).filter(|(_, is_needed)| !is_needed);
    unneeded.map(|(position, _)| position).collect()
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
