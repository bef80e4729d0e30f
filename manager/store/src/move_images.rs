//! The images that the target of a volume move needs before the tasks with these volumes stop.

use std::collections::BTreeSet;

use types::container_spec::{Mount, MountKind};
use types::image::{ImageName, Reference};
use types::image_copies::has_same_platform;
use types::volume::can_name;
use types::volume_move::VolumeMove;
use types::{Node, Service};

use crate::State;

impl State {
    /// The images, with digests, of the services that mount the volumes of a move. Images that the
    /// source cannot provide are omitted: the tasks download them when they start.
    pub fn images_of_move(&self, volume_move: &VolumeMove) -> BTreeSet<Reference> {
        let Some(source) = self.node(volume_move.from) else { return BTreeSet::new() };
        let Some(target) = self.node(volume_move.to) else { return BTreeSet::new() };
        // The source only has the layers for its own platform.
        if !has_same_platform(source, target) {
            return BTreeSet::new();
        }
        // The volume name in a mount can be a template, such as `data-{{.Task.Slot}}`.
        let mounts_moved_volume = |mount: &Mount| {
            let mut names = volume_move.volumes.iter();
            mount.kind == MountKind::Volume && names.any(|name| can_name(&mount.source, name))
        };
        self.services()
            .filter(|service| service.spec.task.container.mounts.iter().any(mounts_moved_volume))
            .filter_map(|service| copy_name(service, source, target))
            .collect()
    }
}

/// The name under which the target receives the image of a service. `None` if the service names no
/// image by a valid reference, the source lacks it, or the target already has its tag.
fn copy_name(service: &Service, source: &Node, target: &Node) -> Option<Reference> {
    let Ok(ImageName::Reference(name)) = service.spec.task.container.image.value() else {
        return None;
    };
    if let Some(digest) = name.digest() {
        let mut source_digests = source.images().iter().flat_map(|image| &image.digests);
        let without_tag = name.clone().with_digest(digest).ok()?;
        return source_digests.any(|known| known.as_str() == digest).then_some(without_tag);
    }
    // The task looks its image up by tag, so the copy needs that tag. If the target already has an
    // image with the tag, the task uses that image, and nothing is copied.
    let tagged = name.clone().with_default_tag();
    let full_name = tagged.canonical();
    if target.images().iter().any(|image| image.names.contains(&full_name)) {
        return None;
    }
    let image = source.images().iter().find(|image| image.names.contains(&full_name))?;
    tagged.pinned_to(image.digests.first()?).ok()
}
