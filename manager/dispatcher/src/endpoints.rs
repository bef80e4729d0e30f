//! Endpoint table of a node: its records of networks, services, tasks and other nodes (peers).
//!
//! A node uses the networks of its tasks, and the ingress network as soon as a service publishes a
//! port there. It receives these networks, the tasks and services on them, and the nodes of those
//! tasks. On the ingress network, the tasks that have only routes go to the nodes with a proxy. For
//! gossip, managers also receive all other nodes, and all nodes receive the managers. In a mesh, all
//! nodes receive each other.
//!
//! Each record is a function of the state; a commit only marks which to derive again (dirty).
//! [`SharedRecords`] caches the derived records for all sessions.
//!
//! ```text
//! commit                task web.2 on the network "front" becomes running
//! dirty::dirty_records  marks the record of web.2 in all sessions on "front"
//! SentEndpoints         derives the record, and compares its fingerprint with the sent one
//! session -> agent      UpdateEndpoint(web.2, serving), only if the fingerprints differ
//! ```

mod audit;
mod derive;
mod dirty;
mod protected;
mod records;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proto::dispatcher::assignment_change::Change;
use store::State;
use types::{NetworkId, NodeId, ServiceId, TaskId};

pub(crate) use audit::Stale;
pub(crate) use derive::{is_peer, networks_of_node};
pub(crate) use dirty::{DirtyRecord, Recipients, dirty_records, networks_of};
pub(crate) use records::SharedRecords;

use self::records::Record;
use crate::outgoing::EncodedChange;

const TASKS_WITHOUT_PAUSE: u32 = 200;
const PAUSE_PER_TASK: Duration = Duration::from_micros(1500);
const PAUSE_MAX: Duration = Duration::from_secs(3);

/// A hash of an encoded record.
type Fingerprint = u64;

/// Records to derive again.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct DirtyEndpoints {
    /// Whether the node may have joined or left a network.
    pub(crate) has_joined_or_left: bool,
    /// Whether the network settings may have changed, such as the gossip keys or the node's proxy.
    pub(crate) settings: bool,
    pub(crate) networks: BTreeSet<NetworkId>,
    pub(crate) services: BTreeSet<ServiceId>,
    pub(crate) tasks: BTreeSet<TaskId>,
    pub(crate) nodes: BTreeSet<NodeId>,
}

/// Fingerprints of the records that were sent in a session. Keeping the records would need a copy
/// of the ingress network per session.
#[derive(Debug, Default)]
pub(crate) struct SentEndpoints {
    settings: Option<Fingerprint>,
    networks: BTreeMap<NetworkId, Fingerprint>,
    services: BTreeMap<ServiceId, Fingerprint>,
    tasks: BTreeMap<TaskId, Fingerprint>,
    nodes: BTreeMap<NodeId, Fingerprint>,
    /// Networks of the node when these records were sent.
    own_networks: BTreeSet<NetworkId>,
    /// Whether the node had a proxy when these records were sent.
    has_proxy: bool,
}

impl SentEndpoints {
    pub(crate) fn own_networks(&self) -> &BTreeSet<NetworkId> {
        &self.own_networks
    }

    /// The time after a change of the table in which further ones are collected. A node derives each
    /// changed network as a whole, so single changes would cost it the square of their number.
    pub(crate) fn pause(&self) -> Duration {
        let count = u32::try_from(self.tasks.len()).unwrap_or(u32::MAX);
        PAUSE_PER_TASK.saturating_mul(count.saturating_sub(TASKS_WITHOUT_PAUSE)).min(PAUSE_MAX)
    }

    /// Forgets what was sent, and returns the complete table.
    pub(crate) fn complete(
        &mut self,
        state: &State,
        node: NodeId,
        own_networks: &BTreeSet<NetworkId>,
        shared: &mut SharedRecords,
    ) -> Vec<EncodedChange> {
        *self = Self::default();
        // All networks now count as joined, which marks every record except the settings.
        let dirty = DirtyEndpoints { settings: true, ..DirtyEndpoints::default() };
        self.incremental(state, node, own_networks, dirty, shared)
    }

    pub(crate) fn incremental(
        &mut self,
        state: &State,
        node: NodeId,
        own_networks: &BTreeSet<NetworkId>,
        mut dirty: DirtyEndpoints,
        shared: &mut SharedRecords,
    ) -> Vec<EncodedChange> {
        shared.reset_if_outdated(state);
        self.mark_joined_and_left(state, own_networks, &mut dirty, shared);
        let mut changes = vec![];
        if dirty.settings {
            // A change of the node's role also marks the settings, and gives the node other peers.
            dirty.nodes.extend(self.nodes.keys());
            if derive::is_manager(state, node) || state.is_mesh() {
                dirty.nodes.extend(state.nodes().map(|other| other.id));
            } else {
                dirty.nodes.extend(state.managers().map(|other| other.id));
            }
            let derived = derive::settings(state, node, shared.protected_nodes(state, node));
            if self.has_proxy != derived.proxy.is_some() {
                self.has_proxy = derived.proxy.is_some();
                let routed = state
                    .ingress()
                    .into_iter()
                    .flat_map(|ingress| state.tasks_on_network(ingress.id).map(|task| task.id));
                dirty.tasks.extend(routed);
            }
            let settings = Change::NetworkSettings((&derived).into());
            let Record { fingerprint, encoded } = Record::new(settings);
            if self.settings.replace(fingerprint) != Some(fingerprint) {
                changes.push(encoded);
            }
        }
        let network_record = |id| {
            Some(Record::new(Change::UpdateNetwork(derive::network(state, id, own_networks)?)))
        };
        let removal = |id: NetworkId| Change::RemoveNetwork(id.to_string());
        append_changes(&mut self.networks, dirty.networks, &mut changes, network_record, removal);
        let peer_record = shared.peer_lookup(state, node, own_networks);
        let removal = |id: NodeId| Change::RemovePeer(id.to_string());
        append_changes(&mut self.nodes, dirty.nodes, &mut changes, peer_record, removal);
        let rule = derive::TaskRule::new(state, own_networks, self.has_proxy);
        let task_record = |id| shared.task(state, id, rule.networks_for(state, id));
        let removal = |id: TaskId| Change::RemoveEndpoint(id.to_string());
        append_changes(&mut self.tasks, dirty.tasks, &mut changes, task_record, removal);
        let service_record = |id| {
            let service = derive::service_endpoint(state, id, own_networks)?;
            Some(Record::new(Change::UpdateService((&service).into())))
        };
        let removal = |id: ServiceId| Change::RemoveService(id.to_string());
        append_changes(&mut self.services, dirty.services, &mut changes, service_record, removal);
        changes
    }

    /// Marks the records that joining and leaving networks affects.
    fn mark_joined_and_left(
        &mut self,
        state: &State,
        own_networks: &BTreeSet<NetworkId>,
        dirty: &mut DirtyEndpoints,
        shared: &mut SharedRecords,
    ) {
        for joined in own_networks.difference(&self.own_networks) {
            dirty.networks.insert(*joined);
            let mut attached = shared.attached(state, *joined).clone();
            dirty.tasks.append(&mut attached.tasks);
            dirty.nodes.append(&mut attached.nodes);
            let services = state.services_on_network(*joined);
            dirty.services.extend(services.map(|service| service.id));
            if derive::is_ingress(state, *joined) {
                dirty.nodes.extend(state.nodes().map(|node| node.id));
            }
        }
        let has_left = !self.own_networks.is_subset(own_networks);
        if has_left {
            // All sent records may belong to a network that the node has left.
            dirty.networks.extend(self.networks.keys());
            dirty.tasks.extend(self.tasks.keys());
            dirty.services.extend(self.services.keys());
            dirty.nodes.extend(self.nodes.keys());
        }
        self.own_networks.clone_from(own_networks);
    }
}

/// Appends the changes for the dirty records: `record_of` returns the current record, if it exists,
/// and `removal` creates its removal.
fn append_changes<I: Ord + Copy>(
    sent: &mut BTreeMap<I, Fingerprint>,
    dirty: BTreeSet<I>,
    changes: &mut Vec<EncodedChange>,
    mut record_of: impl FnMut(I) -> Option<Record>,
    removal: impl Fn(I) -> Change,
) {
    let mut updated = Vec::with_capacity(dirty.len());
    for id in dirty {
        if let Some(record) = record_of(id) {
            if sent.get(&id) != Some(&record.fingerprint) {
                updated.push((id, record.fingerprint));
                changes.push(record.encoded);
            }
        } else if sent.remove(&id).is_some() {
            changes.push(removal(id).into());
        }
    }
    if updated.len() > sent.len() {
        // For many new records, merging two maps is faster than inserting each key, and the
        // resulting map needs half of the memory.
        sent.append(&mut updated.into_iter().collect());
    } else {
        sent.extend(updated);
    }
}

#[cfg(test)]
mod tests;
