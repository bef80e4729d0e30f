//! Audit of a node's endpoint table: derives its records of networks, services, tasks and nodes
//! again, and compares their fingerprints with those that were sent.

use std::collections::{BTreeMap, BTreeSet};

use store::State;
use types::NodeId;

use super::{DirtyEndpoints, SentEndpoints, SharedRecords, networks_of_node};

/// The fingerprint of a record; `None` if the node should not have the record.
type Fingerprint = Option<u64>;

/// Records that differ from the store, with their correct fingerprints.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Stale {
    /// Whether the session has an outdated set of networks for its node.
    network_set: bool,
    /// The correct fingerprint of the network settings, if the sent one differs.
    settings: Option<Fingerprint>,
    networks: BTreeMap<types::NetworkId, Fingerprint>,
    services: BTreeMap<types::ServiceId, Fingerprint>,
    tasks: BTreeMap<types::TaskId, Fingerprint>,
    nodes: BTreeMap<NodeId, Fingerprint>,
}

impl Stale {
    /// Returns the current differences. A recent commit may still be in transit; see
    /// [`Stale::persisting`].
    pub(crate) fn find(sent: &SentEndpoints, state: &State, node: NodeId) -> Self {
        let mut fresh = SentEndpoints::default();
        let unshared = &mut SharedRecords::default();
        // This fills `fresh` with the fingerprints; the encoded records are not needed.
        drop(fresh.complete(state, node, networks_of_node(state, node), unshared));
        Self {
            network_set: sent.own_networks != fresh.own_networks,
            settings: (sent.settings != fresh.settings).then_some(fresh.settings),
            networks: differing(&sent.networks, &fresh.networks),
            services: differing(&sent.services, &fresh.services),
            tasks: differing(&sent.tasks, &fresh.tasks),
            nodes: differing(&sent.nodes, &fresh.nodes),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the differences that an earlier audit also found, which are therefore not in
    /// transit.
    pub(crate) fn persisting(&self, earlier: &Self) -> Self {
        Self {
            network_set: self.network_set && earlier.network_set,
            settings: if self.settings == earlier.settings { self.settings } else { None },
            networks: entries_in_both(&self.networks, &earlier.networks),
            services: entries_in_both(&self.services, &earlier.services),
            tasks: entries_in_both(&self.tasks, &earlier.tasks),
            nodes: entries_in_both(&self.nodes, &earlier.nodes),
        }
    }

    /// Marks the records as dirty.
    pub(crate) fn mark(&self, dirty: &mut DirtyEndpoints) {
        dirty.network_set |= self.network_set;
        dirty.settings |= self.settings.is_some();
        dirty.networks.extend(self.networks.keys());
        dirty.services.extend(self.services.keys());
        dirty.tasks.extend(self.tasks.keys());
        dirty.nodes.extend(self.nodes.keys());
    }

    /// Descriptions of the records.
    pub(crate) fn texts(&self) -> Vec<String> {
        let mut texts = Vec::new();
        if self.network_set {
            texts.push("the networks of the node".to_owned());
        }
        if self.settings.is_some() {
            texts.push("settings".to_owned());
        }
        texts.extend(self.networks.keys().map(|id| format!("network {id}")));
        texts.extend(self.services.keys().map(|id| format!("service {id}")));
        texts.extend(self.tasks.keys().map(|id| format!("task {id}")));
        texts.extend(self.nodes.keys().map(|id| format!("node {id}")));
        texts
    }
}

impl SentEndpoints {
    /// Number of sent records, and the sum of their fingerprints.
    pub(crate) fn count_and_checksum(&self) -> (u64, u64) {
        let fingerprints = self
            .settings
            .iter()
            .chain(self.networks.values())
            .chain(self.services.values())
            .chain(self.tasks.values())
            .chain(self.nodes.values());
        fingerprints
            .fold((0, 0), |(count, sum), fingerprint| (count + 1, sum.wrapping_add(*fingerprint)))
    }
}

fn differing<I: Ord + Copy>(
    sent: &BTreeMap<I, u64>,
    fresh: &BTreeMap<I, u64>,
) -> BTreeMap<I, Fingerprint> {
    let ids: BTreeSet<&I> = sent.keys().chain(fresh.keys()).collect();
    let differing = ids.into_iter().filter(|id| sent.get(id) != fresh.get(id));
    differing.map(|id| (*id, fresh.get(id).copied())).collect()
}

fn entries_in_both<I: Ord + Copy>(
    current: &BTreeMap<I, Fingerprint>,
    earlier: &BTreeMap<I, Fingerprint>,
) -> BTreeMap<I, Fingerprint> {
    let both = current.iter().filter(|(id, fingerprint)| earlier.get(id) == Some(fingerprint));
    both.map(|(id, fingerprint)| (*id, *fingerprint)).collect()
}
