//! Endpoint table of a node: its records of networks, services, tasks and other nodes (peers).
//!
//! A node uses the networks of its tasks, and the ingress network as soon as a service publishes a
//! port there. It receives these networks, the tasks and services on them, and the nodes of those
//! tasks. For gossip, managers also receive all other nodes, and all nodes receive the managers.
//! Each record is a function of the state; a commit only marks which to derive again (dirty).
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
mod records;

use std::collections::{BTreeMap, BTreeSet};

use proto::dispatcher::assignment_change::Change;
use store::State;
use types::{NetworkId, NodeId, ServiceId, TaskId};

pub(crate) use audit::Stale;
pub(crate) use derive::{is_peer, networks_of_node};
pub(crate) use dirty::{DirtyRecord, dirty_records};
pub(crate) use records::SharedRecords;

use self::records::Record;
use crate::outgoing::EncodedChange;

/// Records to derive again.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct DirtyEndpoints {
    /// Whether the node may have joined or left a network.
    pub(crate) network_set: bool,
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
    settings: Option<u64>,
    networks: BTreeMap<NetworkId, u64>,
    services: BTreeMap<ServiceId, u64>,
    tasks: BTreeMap<TaskId, u64>,
    nodes: BTreeMap<NodeId, u64>,
    /// Networks of the node when these records were sent.
    own_networks: BTreeSet<NetworkId>,
}

impl SentEndpoints {
    pub(crate) fn own_networks(&self) -> &BTreeSet<NetworkId> {
        &self.own_networks
    }

    /// Returns the complete table.
    pub(crate) fn complete(
        &mut self,
        state: &State,
        node: NodeId,
        own_networks: BTreeSet<NetworkId>,
        shared: &mut SharedRecords,
    ) -> Vec<EncodedChange> {
        *self = Self::default();
        let dirty = DirtyEndpoints { settings: true, ..DirtyEndpoints::default() };
        self.incremental(state, node, own_networks, dirty, shared)
    }

    /// Returns the changes for a node on the networks `own_networks`.
    pub(crate) fn incremental(
        &mut self,
        state: &State,
        node: NodeId,
        own_networks: BTreeSet<NetworkId>,
        mut dirty: DirtyEndpoints,
        shared: &mut SharedRecords,
    ) -> Vec<EncodedChange> {
        shared.reset_if_outdated(state);
        self.mark_joined_and_left(state, &own_networks, &mut dirty, shared);
        let mut changes = vec![];
        if dirty.settings {
            // A change of the node's role also marks the settings, and gives the node other peers.
            dirty.nodes.extend(self.nodes.keys());
            if derive::is_manager(state, node) {
                dirty.nodes.extend(state.nodes().map(|other| other.id))
            } else {
                dirty.nodes.extend(state.managers().map(|other| other.id))
            }
            let settings = Change::NetworkSettings((&derive::settings(state, node)).into());
            let Record { fingerprint, encoded } = Record::new(settings);
            if self.settings.replace(fingerprint) != Some(fingerprint) {
                changes.push(encoded);
            }
        }
        let own_networks = &own_networks;
        let update = |id| {
            derive::network(state, id, own_networks)
                .map(|network| Record::new(Change::UpdateNetwork(network)))
        };
        let remove = |id: NetworkId| Change::RemoveNetwork(id.to_string());
        append_changes(&mut self.networks, dirty.networks, &mut changes, update, remove);
        let update = shared.peers(state, node, own_networks);
        let remove = |id: NodeId| Change::RemovePeer(id.to_string());
        append_changes(&mut self.nodes, dirty.nodes, &mut changes, update, remove);
        let update = |id| shared.task(state, id, own_networks);
        let remove = |id: TaskId| Change::RemoveEndpoint(id.to_string());
        append_changes(&mut self.tasks, dirty.tasks, &mut changes, update, remove);
        let update = |id| {
            let service = derive::service(state, id, own_networks)?;
            Some(Record::new(Change::UpdateService((&service).into())))
        };
        let remove = |id: ServiceId| Change::RemoveService(id.to_string());
        append_changes(&mut self.services, dirty.services, &mut changes, update, remove);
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
            let (mut tasks, mut nodes) = shared.attached(state, *joined).clone();
            dirty.tasks.append(&mut tasks);
            dirty.nodes.append(&mut nodes);
            let services = state.services_on_network(*joined);
            dirty.services.extend(services.map(|service| service.id));
            if derive::is_ingress(state, *joined) {
                dirty.nodes.extend(state.nodes().map(|node| node.id));
            }
        }
        if self.own_networks.difference(own_networks).next().is_some() {
            // All sent records may belong to a network that the node has left.
            dirty.networks.extend(self.networks.keys());
            dirty.tasks.extend(self.tasks.keys());
            dirty.services.extend(self.services.keys());
            dirty.nodes.extend(self.nodes.keys());
        }
        self.own_networks.clone_from(own_networks);
    }
}

/// Appends the changes for the dirty records: `update` returns the current record, if it exists,
/// and `remove` creates its removal.
fn append_changes<I: Ord + Copy>(
    sent: &mut BTreeMap<I, u64>,
    dirty: BTreeSet<I>,
    changes: &mut Vec<EncodedChange>,
    mut update: impl FnMut(I) -> Option<Record>,
    remove: impl Fn(I) -> Change,
) {
    let mut updated = Vec::with_capacity(dirty.len());
    for id in dirty {
        if let Some(record) = update(id) {
            if sent.get(&id) != Some(&record.fingerprint) {
                updated.push((id, record.fingerprint));
                changes.push(record.encoded);
            }
        } else if sent.remove(&id).is_some() {
            changes.push(remove(id).into());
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
