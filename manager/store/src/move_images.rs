//! The images that the target of a volume move needs before the tasks with these volumes stop.

use std::collections::BTreeSet;

use types::container_spec::{Mount, MountKind};
use types::image::{ImageName, Reference};
use types::image_copies::has_same_platform;
use types::node::NodeImage;
use types::volume::can_name;
use types::volume_move::VolumeMove;
use types::{Node, Service};

use crate::State;

impl State {
    /// The images, with digests, of the services that mount the volumes of a move. Images that the
    /// source cannot provide are omitted: the tasks download them when they start.
    pub fn images_of_move(&self, moving: &VolumeMove) -> BTreeSet<Reference> {
        let (Some(source), Some(target)) = (self.node(moving.from), self.node(moving.to)) else {
            return BTreeSet::new();
        };
        if !has_same_platform(source, target) {
            return BTreeSet::new();
        }
        // `can_name` also accepts a source whose placeholders can expand to the name.
        let is_moving = |mount: &Mount| {
            let mut names = moving.volumes.iter();
            mount.kind == MountKind::Volume && names.any(|name| can_name(&mount.source, name))
        };
        self.services()
            .filter(|service| service.spec.task.container.mounts.iter().any(is_moving))
            .filter_map(|service| copy_name(service, source, target))
            .collect()
    }
}

/// The name under which the target receives the image of a service from the source.
fn copy_name(service: &Service, source: &Node, target: &Node) -> Option<Reference> {
    let Ok(ImageName::Reference(name)) = service.spec.task.container.image.value() else {
        return None;
    };
    if let Some(digest) = name.digest() {
        let mut digests = images(source).flat_map(|image| &image.digests);
        let copy = name.clone().with_digest(digest).ok()?;
        return digests.any(|own| own.as_str() == digest).then_some(copy);
    }
    // The task looks its image up by tag, so the copy needs that tag. If the target already has an
    // image with the tag, the task uses that image, and nothing is copied.
    let name = name.clone().with_default_tag();
    let tag = name.canonical();
    if images(target).any(|image| image.names.contains(&tag)) {
        return None;
    }
    let image = images(source).find(|image| image.names.contains(&tag))?;
    name.pinned_to(image.digests.first()?).ok()
}

fn images(node: &Node) -> impl Iterator<Item = &NodeImage> {
    node.description.iter().flat_map(|description| &description.images)
}
