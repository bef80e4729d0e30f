//! Decides which nodes keep the images that no registry has.
//!
//! Every manager keeps them, so that each can make a backup. Workers are added until [`COPIES`] nodes
//! have a copy; drained nodes count last. The plan follows from the specs and the descriptions of the
//! nodes, so a new leader needs nothing from the previous one.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::net::IpAddr;

use store::State;
use types::feature_level::{IMAGE_COPIES_LEVEL, supports};
use types::image::Reference;
use types::image_copies::{COPIES, Holders, ImageCopy, has_same_platform, is_available};
use types::node::{Availability, NodeState};
use types::{Node, NodeId, NodeRole};

/// Maximum number of sources of a copy.
const SOURCES_MAX: usize = 3;
/// Maximum number of hostnames that are remembered for an image.
const HOSTNAMES_MAX: usize = 8;

/// A node and the digest of an image.
pub(crate) type CopyKey = (NodeId, String);

#[derive(Clone, Debug, Default)]
pub(crate) struct CopyPlan {
    /// The images that each node must keep, starting with those of current specs.
    pub(crate) copies: BTreeMap<NodeId, Vec<ImageCopy>>,
    /// Nodes that have or had an image, by its digest. Removed nodes are in no other place.
    pub(crate) hostnames: BTreeMap<String, BTreeSet<String>>,
}

impl CopyPlan {
    /// Plans all copies. The `overdue` ones have not arrived for long, and no longer count.
    pub(crate) fn new(state: &State, previous: &Self, overdue: &BTreeSet<CopyKey>) -> Self {
        let mut plan = Self::default();
        let mut all_holders = holders(state);
        for name in state.images_without_registry() {
            // An image is only planned for its first spec.
            let Some((digest, holders)) =
                name.digest().and_then(|key| all_holders.remove_entry(key))
            else {
                continue;
            };
            let Ok(name) = name.clone().with_digest(digest) else {
                continue;
            };
            let is_overdue = |node: &Node| overdue.contains(&(node.id, digest.to_owned()));
            for node in keepers(state, digest, &holders, is_overdue).into_values() {
                let copy = ImageCopy {
                    name: name.clone(),
                    sources: sources(&holders, node),
                };
                plan.copies.entry(node.id).or_default().push(copy);
            }
            let earlier = previous.hostnames.get(digest).into_iter().flatten();
            let hostnames = holders.nodes().map(Node::hostname).chain(earlier.cloned());
            let mut known = BTreeSet::new();
            for hostname in hostnames {
                if known.len() < HOSTNAMES_MAX {
                    known.insert(hostname);
                }
            }
            plan.hostnames.insert(digest.to_owned(), known);
        }
        plan
    }

    /// The images that a node must keep.
    pub(crate) fn of(&self, node: NodeId) -> &[ImageCopy] {
        self.copies.get(&node).map_or(&[], Vec::as_slice)
    }

    /// The copies that nodes must download, with their sources.
    pub(crate) fn downloads(&self) -> impl Iterator<Item = (CopyKey, &ImageCopy)> {
        self.copies.iter().flat_map(|(node, copies)| {
            let missing = copies.iter().filter(|copy| !copy.sources.is_empty());
            missing.filter_map(move |copy| Some(((*node, copy.name.digest()?.to_owned()), copy)))
        })
    }
}

/// The holders of all images without a registry, by digest.
fn holders(state: &State) -> BTreeMap<&str, Holders<'_>> {
    let digests = state
        .images_without_registry()
        .filter_map(Reference::digest);
    let mut all: BTreeMap<&str, Holders<'_>> =
        digests.map(|digest| (digest, Holders::default())).collect();
    if all.is_empty() {
        return all;
    }
    for node in state.nodes() {
        for image in node.description.iter().flat_map(|own| &own.images) {
            for digest in &image.digests {
                if let Some(holders) = all.get_mut(digest.as_str()) {
                    holders.0.insert(node.id, (&**node, image));
                }
            }
        }
    }
    all
}

/// The nodes that must keep an image.
fn keepers<'a>(
    state: &'a State,
    digest: &str,
    holders: &Holders<'a>,
    is_overdue: impl Fn(&Node) -> bool,
) -> BTreeMap<NodeId, &'a Node> {
    let is_drained = |node: &Node| node.spec.availability == Availability::Drain;
    let is_worker = |node: &Node| node.spec.role == NodeRole::Worker;
    let mut candidates: Vec<&Node> = state.nodes().map(|node| &**node).collect();
    candidates
        .retain(|node| is_available(node) && holders.contains(node) || holders.can_supply(node));
    candidates.sort_by_cached_key(|node| {
        let lacks_it = !holders.contains(node);
        (
            is_drained(node),
            is_worker(node),
            lacks_it,
            rank(node, digest),
        )
    });
    let mut keepers = BTreeMap::new();
    let (mut expected, mut complete) = (0, 0);
    for node in candidates {
        if expected < COPIES || !is_worker(node) {
            keepers.insert(node.id, node);
            expected += usize::from(holders.contains(node) || !is_overdue(node));
            complete += usize::from(holders.contains(node) && !is_drained(node));
        }
    }
    // No copy may be removed before those that replace it have arrived.
    if complete < COPIES {
        keepers.extend(holders.nodes().map(|node| (node.id, node)));
    }
    keepers
}

/// The nodes from which `node` can get the image, or signatures that it lacks.
fn sources(holders: &Holders<'_>, node: &Node) -> Vec<(NodeId, IpAddr)> {
    if !is_available(node) || !supports(node, IMAGE_COPIES_LEVEL) {
        return vec![];
    }
    let own = holders.0.get(&node.id).map(|(_, image)| image.signatures);
    let mut others: Vec<_> = holders.0.values().copied().collect();
    others.retain(|(other, image)| {
        let has_more = match own {
            Some(signatures) => image.signatures > signatures,
            None => has_same_platform(other, node),
        };
        has_more && other.status.state == NodeState::Ready
    });
    others.sort_by_cached_key(|(other, image)| (Reverse(image.signatures), rank(other, node.id)));
    let sources = others
        .iter()
        .filter_map(|(other, _)| Some((other.id, other.status.addr?)));
    sources.take(SOURCES_MAX).collect()
}

/// The position of a node in an order that differs for each subject, which spreads the load.
fn rank(node: &Node, subject: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    (node.id, subject).hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests;
