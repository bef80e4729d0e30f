//! Endpoint table of a node: derived from the store and sent incrementally.
//!
//! A node uses the networks of its tasks, and the ingress network as soon as a service publishes a
//! port there. It receives these networks, the tasks and services on them, and the nodes of those
//! tasks. Managers also receive all other nodes, and these the managers, for gossip. Each record is a function of the state; dirty marks only tell which records to derive
//! again.

mod audit;
mod derive;
mod dirty;

use std::collections::{BTreeMap, BTreeSet};

use proto::dispatcher::AssignmentChange;
use proto::dispatcher::assignment_change::Change;
use proto::fingerprint;
use store::State;
use types::{NetworkId, NodeId, ServiceId, TaskId};

pub(crate) use audit::Stale;
pub(crate) use derive::{interest, is_peer};
pub(crate) use dirty::{DirtyRecord, concerns};

/// Records to derive again.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct DirtyEndpoints {
    /// The networks of the node may have changed.
    pub(crate) interest: bool,
    /// The settings or the node's index may have changed.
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
    /// Networks of the node at that time.
    on: BTreeSet<NetworkId>,
}

impl SentEndpoints {
    /// Networks of the node at the last update.
    pub(crate) fn on(&self) -> &BTreeSet<NetworkId> {
        &self.on
    }

    /// Returns the complete table.
    pub(crate) fn complete(
        &mut self,
        state: &State,
        node: NodeId,
        on: BTreeSet<NetworkId>,
    ) -> Vec<AssignmentChange> {
        *self = Self::default();
        let dirty = DirtyEndpoints {
            settings: true,
            ..DirtyEndpoints::default()
        };
        self.incremental(state, node, on, dirty)
    }

    /// Returns the changes for a node on the networks `on`.
    pub(crate) fn incremental(
        &mut self,
        state: &State,
        node: NodeId,
        on: BTreeSet<NetworkId>,
        mut dirty: DirtyEndpoints,
    ) -> Vec<AssignmentChange> {
        self.follow_interest(state, &on, &mut dirty);
        if dirty.settings {
            // The node may have become a manager, or a worker.
            dirty.nodes.extend(self.nodes.keys());
            match state
                .node(node)
                .is_some_and(|it| it.manager_status.is_some())
            {
                true => dirty.nodes.extend(state.nodes().map(|other| other.id)),
                false => dirty.nodes.extend(state.managers().map(|other| other.id)),
            }
        }
        let on = &on;
        let mut changes = vec![];
        if dirty.settings {
            let settings = Change::NetworkSettings((&derive::settings(state, node)).into());
            let print = fingerprint(&settings);
            if self.settings.replace(print) != Some(print) {
                changes.push(settings);
            }
        }
        let out = &mut changes;
        let update = |id| derive::network(state, id, on).map(Change::UpdateNetwork);
        let remove = |id: NetworkId| Change::RemoveNetwork(id.to_string());
        append_changes(&mut self.networks, dirty.networks, out, update, remove);
        let update = |id| {
            Some(Change::UpdatePeer(
                (&derive::peer(state, id, node, on)?).into(),
            ))
        };
        let remove = |id: NodeId| Change::RemovePeer(id.to_string());
        append_changes(&mut self.nodes, dirty.nodes, out, update, remove);
        let update = |id| {
            Some(Change::UpdateEndpoint(
                (&derive::endpoint(state, id, on)?).into(),
            ))
        };
        let remove = |id: TaskId| Change::RemoveEndpoint(id.to_string());
        append_changes(&mut self.tasks, dirty.tasks, out, update, remove);
        let update = |id| {
            Some(Change::UpdateService(
                (&derive::service(state, id, on)?).into(),
            ))
        };
        let remove = |id: ServiceId| Change::RemoveService(id.to_string());
        append_changes(&mut self.services, dirty.services, out, update, remove);
        changes
            .into_iter()
            .map(|change| AssignmentChange {
                change: Some(change),
            })
            .collect()
    }

    /// Marks the records that joining and leaving networks affects.
    fn follow_interest(
        &mut self,
        state: &State,
        on: &BTreeSet<NetworkId>,
        dirty: &mut DirtyEndpoints,
    ) {
        for joined in on.difference(&self.on) {
            dirty.networks.insert(*joined);
            let tasks = state.tasks_on_network(*joined);
            for task in tasks {
                dirty.tasks.insert(task.id);
                dirty.nodes.extend(task.node_id);
            }
            let services = state.services_on_network(*joined);
            dirty.services.extend(services.map(|service| service.id));
            if derive::is_ingress(state, *joined) {
                dirty.nodes.extend(state.nodes().map(|node| node.id));
            }
        }
        if self.on.difference(on).next().is_some() {
            // All sent records may belong to a network that the node has left.
            dirty.networks.extend(self.networks.keys());
            dirty.tasks.extend(self.tasks.keys());
            dirty.services.extend(self.services.keys());
            dirty.nodes.extend(self.nodes.keys());
        }
        self.on.clone_from(on);
    }
}

/// Appends the changes for the dirty records: `update` returns the current record, if it exists,
/// and `remove` creates its removal.
fn append_changes<I: Ord + Copy>(
    sent: &mut BTreeMap<I, u64>,
    dirty: BTreeSet<I>,
    changes: &mut Vec<Change>,
    update: impl Fn(I) -> Option<Change>,
    remove: impl Fn(I) -> Change,
) {
    for id in dirty {
        if let Some(record) = update(id) {
            let print = fingerprint(&record);
            if sent.insert(id, print) != Some(print) {
                changes.push(record);
            }
        } else if sent.remove(&id).is_some() {
            changes.push(remove(id));
        }
    }
}

#[cfg(test)]
mod tests;
