//! Copies of images that no registry has. Several nodes keep such an image, so that it survives the
//! loss of one. Each node lists its images in its description, which it reports to managers.

use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::image::Reference;
use crate::node::{NODE_IMAGES_MAX, NodeImage, NodeState};
use crate::{Node, NodeId, TaskSpec};

/// Number of nodes that keep an image without a registry.
pub const COPIES: usize = 3;

/// Maximum number of copies on a node. Its description must list them all, so the limit leaves room
/// for 64 images that users add.
pub const NODE_COPIES_MAX: usize = NODE_IMAGES_MAX - 64;

/// An image that a node must keep.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ImageCopy {
    /// `REPOSITORY@DIGEST`, usually without a tag, which may already name a newer image. It has a
    /// tag if the image is copied along with a moving volume, for tasks that look it up by tag.
    pub name: Reference,
    /// Nodes from which to download the image; empty if this node has it with all signatures.
    pub sources: Vec<(NodeId, IpAddr)>,
    pub need: CopyNeed,
}

/// How much the swarm depends on a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CopyNeed {
    /// No registry has the image, or the move of a volume waits for it.
    Required,
    /// A registry has the image, but only for a login, which can expire. The node skips this copy
    /// while its disk is filled to [`SPARE_DISK_PERCENT_MAX`].
    Spare,
}

/// See [`CopyNeed::Spare`].
pub const SPARE_DISK_PERCENT_MAX: u64 = 80;

impl TaskSpec {
    /// The image, if a registry has provided the digest to which it is pinned.
    #[must_use]
    pub fn image_of_registry(&self) -> Option<&Reference> {
        let name = self.container.image.reference()?;
        (name.digest().is_some() && !self.placement.platforms.is_empty()).then_some(name)
    }

    /// The image, if it is pinned to a digest and no registry has it. Such a spec has no platforms,
    /// because only a registry provides them.
    #[must_use]
    pub fn image_without_registry(&self) -> Option<&Reference> {
        let name = self.container.image.reference()?;
        (name.digest().is_some() && self.placement.platforms.is_empty()).then_some(name)
    }
}

/// Whether the copies on a node count as available. After a leader election all nodes are `Unknown`
/// for a moment, so that state counts unless the node is unreachable.
#[must_use]
pub fn is_available(node: &Node) -> bool {
    match node.status.state {
        NodeState::Ready => true,
        NodeState::Unknown => !node.status.is_unreachable,
        NodeState::Disconnected | NodeState::Down => false,
    }
}

/// The nodes that have reported an image, in any state, each with its description of the image.
#[derive(Clone, Debug, Default)]
pub struct Holders<'a>(pub BTreeMap<NodeId, (&'a Node, &'a NodeImage)>);

impl<'a> Holders<'a> {
    /// The holders of a pinned image.
    #[must_use]
    pub fn of(name: &Reference, nodes: impl IntoIterator<Item = &'a Node>) -> Self {
        let is_wanted = |digest: &String| name.digest() == Some(digest.as_str());
        let holders = nodes.into_iter().filter_map(|node| {
            let mut images = node.description.as_ref()?.images.iter();
            let image = images.find(|image| image.digests.iter().any(is_wanted))?;
            Some((node.id, (node, image)))
        });
        Self(holders.collect())
    }

    /// The holders of many pinned images by digest, in one pass over the nodes.
    #[must_use]
    pub fn of_all(
        names: impl IntoIterator<Item = &'a Reference>,
        nodes: impl IntoIterator<Item = &'a Node>,
    ) -> BTreeMap<&'a str, Self> {
        let digests = names.into_iter().filter_map(Reference::digest);
        let mut by_digest: BTreeMap<&str, Self> =
            digests.map(|digest| (digest, Self::default())).collect();
        if by_digest.is_empty() {
            return by_digest; // This only saves the pass over all nodes.
        }
        for node in nodes {
            for image in node.description.iter().flat_map(|description| &description.images) {
                for digest in &image.digests {
                    if let Some(holders) = by_digest.get_mut(digest.as_str()) {
                        holders.0.insert(node.id, (node, image));
                    }
                }
            }
        }
        by_digest
    }

    #[must_use]
    pub fn contains(&self, node: &Node) -> bool {
        self.0.contains_key(&node.id)
    }

    pub fn nodes(&self) -> impl Iterator<Item = &'a Node> {
        self.0.values().map(|(node, _)| *node)
    }

    /// The holders that are connected, or probably so: see [`is_available`].
    pub fn available(&self) -> impl Iterator<Item = &'a Node> {
        self.nodes().filter(|node| is_available(node))
    }

    /// Whether `receiver` lacks the image, and can get a copy from an available holder.
    #[must_use]
    pub fn can_supply(&self, receiver: &Node) -> bool {
        is_available(receiver)
            && !self.contains(receiver)
            && self.available().any(|holder| has_same_platform(holder, receiver))
    }
}

/// Whether two nodes can use each other's images: each stores only the layers for its platform.
#[must_use]
pub fn has_same_platform(node: &Node, other: &Node) -> bool {
    let descriptions = node.description.as_ref().zip(other.description.as_ref());
    descriptions.is_some_and(|(left, right)| left.platform == right.platform)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Platform;

    #[test]
    fn pinned_images_without_platforms_have_no_registry() {
        let digest = format!("sha256:{}", "a".repeat(64));
        let pinned = format!("web:1@{digest}");
        for (image, platforms, expected) in [
            (pinned.as_str(), vec![], true),
            (pinned.as_str(), vec![Platform::new("linux", "amd64")], false),
            ("web:1", vec![], false),
            (digest.as_str(), vec![], false),
        ] {
            let mut task = TaskSpec::default();
            task.container.image = image.into();
            task.placement.platforms = platforms;
            assert_eq!(task.image_without_registry().is_some(), expected, "{image}");
        }
    }
}
