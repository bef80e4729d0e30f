//! Decides from where nodes download images, so that the cluster downloads each image once.
//!
//! The first node downloads from the registry. Each further node reads from a node that has the
//! image or is downloading it, and receives what has already arrived there. The nodes form a tree,
//! so that no node serves many others.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;
use types::NodeId;

/// A node that already serves this many nodes is selected only if all other sources do, too.
const CHILDREN_MAX: usize = 2;
/// Time after which a node that has neither finished nor failed is no longer used as a source.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(1800);

/// Downloads in progress, by image digest.
#[derive(Debug, Default)]
pub(crate) struct ImageSources {
    downloads: BTreeMap<String, BTreeMap<NodeId, Download>>,
}

#[derive(Clone, Copy, Debug)]
struct Download {
    /// `None` for a download from the registry.
    parent: Option<NodeId>,
    started_at: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    Registry,
    Node(NodeId),
}

impl ImageSources {
    /// Selects a source for `node`. The `holders` have the complete image. The `failed_sources`
    /// could not provide it, and are skipped.
    pub(crate) fn select(
        &mut self,
        digest: &str,
        node: NodeId,
        failed_sources: &BTreeSet<NodeId>,
        holders: &BTreeSet<NodeId>,
        now: Instant,
    ) -> Source {
        let downloads = self.downloads.entry(digest.to_owned()).or_default();
        // Forgets finished and expired downloads, and the earlier attempt of this node.
        downloads.retain(|id, download| {
            !holders.contains(id) && now.duration_since(download.started_at) < DOWNLOAD_TIMEOUT
        });
        downloads.remove(&node);
        let child_count = |parent: NodeId| {
            downloads.values().filter(|download| download.parent == Some(parent)).count()
        };
        let candidates = holders
            .iter()
            .chain(downloads.keys())
            .copied()
            .filter(|id| *id != node && !failed_sources.contains(id));
        // Prefers nodes with room for a child, then those near the root, then the least busy ones.
        let rank = |id: NodeId| {
            let children = child_count(id);
            Some((children >= CHILDREN_MAX, depth(downloads, id, node)?, children, id))
        };
        let parent = candidates.filter_map(rank).min().map(|(.., id)| id);
        downloads.insert(node, Download { parent, started_at: now });
        parent.map_or(Source::Registry, Source::Node)
    }

    /// Forgets the download of `node`, which has failed.
    pub(crate) fn forget_download(&mut self, digest: &str, node: NodeId) {
        if let Some(downloads) = self.downloads.get_mut(digest) {
            downloads.remove(&node);
            if downloads.is_empty() {
                self.downloads.remove(digest);
            }
        }
    }
}

/// Number of hops from `candidate` to a node that reads from no other node. `None` if `candidate`
/// reads from `node`, which therefore cannot read from `candidate`.
fn depth(downloads: &BTreeMap<NodeId, Download>, candidate: NodeId, node: NodeId) -> Option<usize> {
    let mut next = candidate;
    // Parents are selected before their children, so there is no cycle. The limit only protects
    // against mistakes.
    for depth in 0..=downloads.len() {
        match downloads.get(&next).and_then(|download| download.parent) {
            Some(parent) if parent == node => return None,
            Some(parent) => next = parent,
            None => return Some(depth),
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(number: u128) -> NodeId {
        NodeId::from_number(number)
    }

    fn nodes(numbers: &[u128]) -> BTreeSet<NodeId> {
        numbers.iter().copied().map(node).collect()
    }

    #[test]
    fn one_node_uses_the_registry_and_the_others_form_a_tree() {
        let mut sources = ImageSources::default();
        let now = Instant::now();
        let none = nodes(&[]);
        let select = |number| sources.select("web", node(number), &none, &none, now);
        let selected: Vec<Source> = (1..=7).map(select).collect();
        let from = |number| Source::Node(node(number));
        assert_eq!(
            selected,
            [Source::Registry, from(1), from(1), from(2), from(3), from(2), from(3)]
        );
    }

    #[test]
    fn nodes_with_the_image_are_preferred_to_the_registry() {
        let mut sources = ImageSources::default();
        let now = Instant::now();
        let holders = nodes(&[8, 9]);
        let source = sources.select("web", node(1), &nodes(&[]), &holders, now);
        assert_eq!(source, Source::Node(node(8)));
        let source = sources.select("web", node(1), &nodes(&[8]), &holders, now);
        assert_eq!(source, Source::Node(node(9)));
        let source = sources.select("web", node(1), &holders, &holders, now);
        assert_eq!(source, Source::Registry);
    }

    #[test]
    fn sources_have_no_cycles_and_skip_failed_nodes() {
        let mut sources = ImageSources::default();
        let now = Instant::now();
        let none = nodes(&[]);
        for number in 1..=3 {
            sources.select("web", node(number), &none, &none, now);
        }
        // Node 1 requests a source again, but all others read from it, directly or not.
        let source = sources.select("web", node(1), &none, &none, now);
        assert_eq!(source, Source::Registry);
        sources.forget_download("web", node(1));
        let source = sources.select("web", node(2), &nodes(&[1]), &none, now);
        assert_eq!(source, Source::Node(node(3)), "node 3 still downloads, and has not failed");
    }

    #[test]
    fn downloads_without_result_expire() {
        let mut sources = ImageSources::default();
        let now = Instant::now();
        let none = nodes(&[]);
        sources.select("web", node(1), &none, &none, now);
        let later = now + DOWNLOAD_TIMEOUT;
        let source = sources.select("web", node(2), &none, &none, later);
        assert_eq!(source, Source::Registry);
    }
}
