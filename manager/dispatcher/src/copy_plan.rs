//! Decides which nodes keep the images that no registry has.
//!
//! Every manager keeps them, so that each can make a backup. Workers are added until [`COPIES`]
//! nodes have a copy; drained nodes are selected last, and a node with [`NODE_COPIES_MAX`] copies
//! gets no more. The copies follow from the specs and the descriptions of the nodes, so a new
//! leader selects the same nodes. A *holder* has an image now; a *keeper* must have it.
//!
//! The target of a volume move also gets the images of the tasks that follow the volumes, even if a
//! registry has these images. So does one further node if an image needs a login: see [`spares`].
//! The image of restic stays on each node that has it.

mod spares;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::net::IpAddr;

use store::State;
use types::image_copies::{
    COPIES, CopyNeed, Holders, ImageCopy, NODE_COPIES_MAX, has_same_platform, is_available,
};
use types::node::{Availability, NodeState};
use types::volume_move::MovePhase;
use types::{Node, NodeId, NodeRole};

/// Maximum number of sources of a copy.
const SOURCES_MAX: usize = 3;
/// Maximum number of hostnames that are remembered for an image.
const HOSTNAMES_MAX: usize = 8;

/// The node that must keep a copy, and the digest of the image.
pub(crate) type CopyKey = (NodeId, String);

#[derive(Clone, Debug, Default)]
pub(crate) struct CopyPlan {
    /// The images that each node must keep, starting with those of current specs.
    pub(crate) copies: BTreeMap<NodeId, Vec<ImageCopy>>,
    /// Hostnames of the nodes that have or had an image, by its digest. A node that finds no source
    /// names them in its error message; the store only knows the nodes that still have the image.
    pub(crate) hostnames: BTreeMap<String, BTreeSet<String>>,
}

impl CopyPlan {
    /// Plans all copies; `previous` only supplies the hostnames of former holders. The download of
    /// the `overdue` copies has taken too long, so further nodes get these images.
    pub(crate) fn new(state: &State, previous: &Self, overdue: &BTreeSet<CopyKey>) -> Self {
        let mut plan = Self::default();
        let bases = state.base_images();
        let names = Vec::from_iter(state.images_without_registry().chain(&bases));
        let nodes = state.nodes().map(|node| &**node);
        let mut all_holders = Holders::of_all(names.iter().copied(), nodes);
        let mut candidates = Candidates::new(state);
        for name in names {
            // Several specs can name one image. Removing its holders skips the repetitions.
            let Some((digest, holders)) =
                name.digest().and_then(|digest| all_holders.remove_entry(digest))
            else {
                continue;
            };
            // The digest comes from a parsed name, so it is valid.
            let Ok(pinned) = name.clone().with_digest(digest) else { continue };
            let is_overdue = |node: &Node| overdue.contains(&(node.id, digest.to_owned()));
            let mut keepers = candidates.keepers(digest, &holders, is_overdue);
            if holders.0.is_empty() {
                // A node with too many images to report lists those that it must keep first.
                let crowded = state.nodes().filter(|node| {
                    node.may_have_unlisted_images() && !candidates.full.contains(&node.id)
                });
                keepers.extend(crowded.map(|node| (node.id, &**node)));
            }
            for node in keepers.into_values() {
                let copy = ImageCopy {
                    name: pinned.clone(),
                    sources: sources_for(state, &holders, node),
                    need: CopyNeed::Required,
                };
                let copies = plan.copies.entry(node.id).or_default();
                copies.push(copy);
                if copies.len() == NODE_COPIES_MAX {
                    candidates.mark_full(node);
                }
            }
            let earlier = previous.hostnames.get(digest).into_iter().flatten();
            let hostnames = holders.nodes().map(Node::hostname).chain(earlier.cloned());
            let mut remembered = BTreeSet::new();
            for hostname in hostnames {
                if remembered.len() < HOSTNAMES_MAX {
                    remembered.insert(hostname);
                }
            }
            plan.hostnames.insert(digest.to_owned(), remembered);
        }
        plan.add_spares(state, &candidates, overdue);
        plan.add_restic(state);
        plan.add_moves(state);
        plan
    }

    /// Puts the images for moves of volumes first, because the moves wait for them.
    fn add_moves(&mut self, state: &State) {
        for moving in state.volume_moves() {
            let has_target_confirmed_end = !moving.pending.contains(&moving.to);
            if moving.phase == MovePhase::Canceled || has_target_confirmed_end {
                continue;
            }
            let Some(target) = state.node(moving.to) else { continue };
            for name in state.images_of_move(moving) {
                let holders = Holders::of(&name, state.nodes().map(|node| &**node));
                let sources = sources_for(state, &holders, target);
                let copies = self.copies.entry(moving.to).or_default();
                copies.retain(|copy| copy.name.digest() != name.digest());
                copies.insert(0, ImageCopy { name, sources, need: CopyNeed::Required });
            }
        }
    }

    pub(crate) fn copies_of(&self, node: NodeId) -> &[ImageCopy] {
        self.copies.get(&node).map_or(&[], Vec::as_slice)
    }

    /// The copies that nodes must download, with their sources.
    pub(crate) fn downloads(&self) -> impl Iterator<Item = (CopyKey, &ImageCopy)> {
        self.copies.iter().flat_map(|(node, copies)| {
            // Only a node that lacks the image or its signatures is given sources.
            let missing = copies.iter().filter(|copy| !copy.sources.is_empty());
            missing.filter_map(move |copy| Some(((*node, copy.name.digest()?.to_owned()), copy)))
        })
    }
}

/// Nodes by the hash of their ID. Each image starts at another position, which spreads the copies
/// without visiting all nodes.
type Ring<'a> = BTreeMap<u64, &'a Node>;

/// The nodes that have room for further copies.
#[derive(Default)]
struct Candidates<'a> {
    managers: Ring<'a>,
    workers: Ring<'a>,
    drained_workers: Ring<'a>,
    full: BTreeSet<NodeId>,
}

impl<'a> Candidates<'a> {
    fn new(state: &'a State) -> Self {
        let mut candidates = Self::default();
        for node in state.nodes().map(|node| &**node) {
            if is_available(node) && node.has_registered() {
                candidates.ring_of(node).insert(hash(node.id), node);
            }
        }
        candidates
    }

    fn ring_of(&mut self, node: &Node) -> &mut Ring<'a> {
        match (is_worker(node), is_drained(node)) {
            (false, _) => &mut self.managers,
            (true, false) => &mut self.workers,
            (true, true) => &mut self.drained_workers,
        }
    }

    fn mark_full(&mut self, node: &Node) {
        self.ring_of(node).remove(&hash(node.id));
        self.full.insert(node.id);
    }

    /// The nodes that must keep an image.
    fn keepers(
        &self,
        digest: &str,
        holders: &Holders<'a>,
        is_overdue: impl Fn(&Node) -> bool,
    ) -> BTreeMap<NodeId, &'a Node> {
        let mut ranked: Vec<&'a Node> = holders.available().collect();
        // Each image has its own order of holders, which spreads the copies.
        ranked.sort_by_cached_key(|node| hash((node.id, digest)));
        // Without an available holder, no other node can get the image.
        if !ranked.is_empty() {
            let managers = self.managers.values().copied();
            ranked.extend(managers.filter(|node| holders.can_supply(node)));
            for ring in [&self.workers, &self.drained_workers] {
                ranked.extend(next_workers(ring, digest, holders, &is_overdue));
            }
        }
        ranked.retain(|node| !self.full.contains(&node.id));
        // The sort is stable, so among equally suitable nodes those that have the image stay first.
        ranked.sort_by_key(|node| (is_drained(node), is_worker(node)));
        let mut keepers = BTreeMap::new();
        // `expected` counts the copies that exist or are still awaited. `existing` only counts
        // those that exist on nodes that are not drained.
        let mut expected = 0;
        let mut existing = 0;
        for node in ranked {
            if expected < COPIES || !is_worker(node) {
                keepers.insert(node.id, node);
                expected += usize::from(holders.contains(node) || !is_overdue(node));
                existing += usize::from(holders.contains(node) && !is_drained(node));
            }
        }
        // No copy may be removed before those that replace it have arrived.
        if existing < COPIES {
            let with_room = holders.nodes().filter(|node| !self.full.contains(&node.id));
            keepers.extend(with_room.map(|node| (node.id, node)));
        }
        keepers
    }
}

/// The next workers in the ring that can get the image. Ends when they alone could keep all copies.
fn next_workers<'a>(
    ring: &Ring<'a>,
    digest: &str,
    holders: &Holders<'_>,
    is_overdue: &impl Fn(&Node) -> bool,
) -> Vec<&'a Node> {
    let start = hash(digest);
    let mut workers = vec![];
    let mut expected = 0;
    for (_, &node) in ring.range(start..).chain(ring.range(..start)) {
        if expected == COPIES {
            break;
        }
        if holders.can_supply(node) {
            workers.push(node);
            expected += usize::from(!is_overdue(node));
        }
    }
    workers
}

fn is_worker(node: &Node) -> bool {
    node.spec.role == NodeRole::Worker
}

fn is_drained(node: &Node) -> bool {
    node.spec.availability == Availability::Drain
}

/// The nodes from which `node` can get the image or, if it has the image, more signatures of it.
fn sources_for(state: &State, holders: &Holders<'_>, node: &Node) -> Vec<(NodeId, IpAddr)> {
    if !is_available(node) || !node.has_registered() {
        return vec![];
    }
    let Holders(images_by_node) = holders;
    let own_signature_count = images_by_node.get(&node.id).map(|(_, image)| image.signatures);
    let mut others: Vec<_> = images_by_node.values().copied().collect();
    others.retain(|(other, image)| {
        let is_useful = match own_signature_count {
            Some(own_count) => image.signatures > own_count,
            None => has_same_platform(other, node),
        };
        is_useful && other.status.state == NodeState::Ready
    });
    others.sort_by_cached_key(|(other, image)| {
        (Reverse(image.signatures), hash((other.id, node.id)))
    });
    let sources =
        others.iter().filter_map(|(other, _)| Some((other.id, state.peer_address(other)?)));
    sources.take(SOURCES_MAX).collect()
}

/// A position in an arbitrary but fixed order, so that the next leader makes the same plan.
fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests;
