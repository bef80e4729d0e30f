//! Asks the managers which unused images this node may remove.

use std::sync::atomic::Ordering;

use executor::RemovableImage;
use image::ImageUsage;
use types::TaskId;
use types::id::OsRandom;
use types::image::Reference;
use types::node::{NODE_IMAGES_MAX, NodeImage};

use super::{ImagePuller, node_image};

impl ImagePuller {
    /// Notes that the machine is in no swarm, until [`Self::set_sources`].
    pub fn set_standalone(&self) {
        self.shared.is_standalone.store(true, Ordering::Relaxed);
    }

    /// Those of `images` that no service needs here. In a swarm, only the leader knows that, so a
    /// node that does not reach it must keep all of them.
    #[boxed::future]
    pub async fn removable(&self, images: &[ImageUsage]) -> Vec<RemovableImage> {
        if self.shared.is_standalone.load(Ordering::Relaxed) {
            let unneeded = |position| RemovableImage { position, is_superseded: false };
            return (0..images.len()).map(unneeded).collect();
        }
        let Some(sources) = self.shared.sources.borrow().clone() else { return vec![] };
        let mut removable = vec![];
        for (number, part) in images.chunks(NODE_IMAGES_MAX).enumerate() {
            let described: Vec<_> = part.iter().map(with_repositories).collect();
            let request = TaskId::generate(&mut OsRandom);
            for mut image in sources.removable(request, &described).await {
                image.position += number * NODE_IMAGES_MAX;
                removable.push(image);
            }
        }
        removable
    }
}

/// A copy from another node has no tag, so only its repo digests say of what it is a version.
fn with_repositories(usage: &ImageUsage) -> NodeImage {
    let mut described = node_image(&usage.image);
    described.names.extend(usage.image.repo_digests.iter().map(Reference::canonical));
    described
}
