//! Audit of a node's endpoint table: derives its records of networks, services, tasks and nodes
//! again, and compares their fingerprints (hashes) with those that were sent.

use std::collections::{BTreeMap, BTreeSet};

use store::State;
use types::{NetworkId, NodeId, ServiceId, TaskId};

use super::{DirtyEndpoints, Fingerprint, SentEndpoints, SharedRecords, networks_of_node};

/// The fingerprint that a record should have; `None` if the node should not have the record.
type Expected = Option<Fingerprint>;

/// Records that differ from the store, with their correct fingerprints.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Stale {
    /// Whether the session has an outdated set of networks for its node.
    has_joined_or_left: bool,
    /// The correct fingerprint of the network settings, if the sent one differs.
    settings: Option<Expected>,
    networks: BTreeMap<NetworkId, Expected>,
    services: BTreeMap<ServiceId, Expected>,
    tasks: BTreeMap<TaskId, Expected>,
    nodes: BTreeMap<NodeId, Expected>,
}

impl Stale {
    /// Returns the current differences. They include changes that are *in transit*: committed, but
    /// not yet processed by the session. [`Stale::persisting`] removes those.
    pub(crate) fn find(sent: &SentEndpoints, state: &State, node: NodeId) -> Self {
        let mut fresh = SentEndpoints::default();
        // An empty cache makes the audit independent of the records that sessions have derived.
        let unshared = &mut SharedRecords::default();
        // Deriving the complete table fills `fresh` with the fingerprints; the records are unused.
        drop(fresh.complete(state, node, &networks_of_node(state, node), unshared));
        Self {
            has_joined_or_left: sent.own_networks != fresh.own_networks,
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
            has_joined_or_left: self.has_joined_or_left && earlier.has_joined_or_left,
            settings: if self.settings == earlier.settings { self.settings } else { None },
            networks: entries_in_both(&self.networks, &earlier.networks),
            services: entries_in_both(&self.services, &earlier.services),
            tasks: entries_in_both(&self.tasks, &earlier.tasks),
            nodes: entries_in_both(&self.nodes, &earlier.nodes),
        }
    }

    pub(crate) fn mark(&self, dirty: &mut DirtyEndpoints) {
        dirty.has_joined_or_left |= self.has_joined_or_left;
        dirty.settings |= self.settings.is_some();
        dirty.networks.extend(self.networks.keys());
        dirty.services.extend(self.services.keys());
        dirty.tasks.extend(self.tasks.keys());
        dirty.nodes.extend(self.nodes.keys());
    }

    pub(crate) fn descriptions(&self) -> Vec<String> {
        let mut descriptions = Vec::new();
        if self.has_joined_or_left {
            descriptions.push("the networks of the node".to_owned());
        }
        if self.settings.is_some() {
            descriptions.push("settings".to_owned());
        }
        descriptions.extend(self.networks.keys().map(|id| format!("network {id}")));
        descriptions.extend(self.services.keys().map(|id| format!("service {id}")));
        descriptions.extend(self.tasks.keys().map(|id| format!("task {id}")));
        descriptions.extend(self.nodes.keys().map(|id| format!("node {id}")));
        descriptions
    }
}

impl SentEndpoints {
    /// The number of sent records and the sum of their fingerprints, for a network check.
    pub(crate) fn count_and_fingerprint(&self) -> (u64, u64) {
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
    sent: &BTreeMap<I, Fingerprint>,
    fresh: &BTreeMap<I, Fingerprint>,
) -> BTreeMap<I, Expected> {
    let ids: BTreeSet<&I> = sent.keys().chain(fresh.keys()).collect();
    let changed_ids = ids.into_iter().filter(|id| sent.get(id) != fresh.get(id));
    changed_ids.map(|id| (*id, fresh.get(id).copied())).collect()
}

fn entries_in_both<I: Ord + Copy>(
    current: &BTreeMap<I, Expected>,
    earlier: &BTreeMap<I, Expected>,
) -> BTreeMap<I, Expected> {
    let common = current.iter().filter(|(id, fingerprint)| earlier.get(id) == Some(fingerprint));
    common.map(|(id, fingerprint)| (*id, *fingerprint)).collect()
}
