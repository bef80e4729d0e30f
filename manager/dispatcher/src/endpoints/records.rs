//! Encoded records of endpoint tables, which sessions share: on a network of 1,000 nodes, each one
//! is sent 1,000 times but encoded once.

use std::collections::{BTreeSet, HashMap};

use proto::dispatcher::assignment_change::Change;
use store::State;
use types::endpoint_table::ProtectedNode;
use types::{NetworkId, NodeId, TaskId, Version};

use super::{derive, protected};
use crate::outgoing::EncodedChange;

/// One entry of an endpoint table. Sessions compare its hash (`fingerprint`) to detect changes.
#[derive(Clone)]
pub(super) struct Record {
    pub(super) fingerprint: u64,
    pub(super) encoded: EncodedChange,
}

impl Record {
    pub(super) fn new(change: Change) -> Self {
        Self { fingerprint: proto::fingerprint(&change), encoded: change.into() }
    }
}

/// The records that sessions have derived from one version of the state.
#[derive(Default)]
pub(crate) struct SharedRecords {
    version: Version,
    attached: HashMap<NetworkId, Attached>,
    tasks: HashMap<TaskId, Vec<TaskRecord>>,
    /// `None` for a node that does not exist.
    peers: HashMap<NodeId, Option<PeerRecord>>,
    protected_nodes: Option<Vec<ProtectedNode>>,
}

/// The tasks on a network, and their nodes.
#[derive(Clone)]
pub(super) struct Attached {
    pub(super) tasks: BTreeSet<TaskId>,
    pub(super) nodes: BTreeSet<NodeId>,
}

/// A node only receives the addresses on its own networks, so a task can have several records.
struct TaskRecord {
    /// Each network of the task, and whether the recipients are on it.
    audience: Vec<(NetworkId, bool)>,
    /// `None` if these recipients get no record of the task.
    record: Option<Record>,
}

/// The record of a node, with the facts that decide which other nodes have it as a peer.
struct PeerRecord {
    is_manager: bool,
    networks: BTreeSet<NetworkId>,
    record: Record,
}

impl SharedRecords {
    /// Empties the cache if it is from another version of the state. Must precede the other calls.
    pub(super) fn reset_if_outdated(&mut self, state: &State) {
        let version = state.version();
        if self.version != version {
            *self = Self { version, ..Self::default() };
        }
    }

    /// The nodes that `recipient` protects from its containers.
    pub(super) fn protected_nodes(
        &mut self,
        state: &State,
        recipient: NodeId,
    ) -> Vec<ProtectedNode> {
        if !protected::is_needed_on(state, recipient) {
            return vec![];
        }
        self.protected_nodes.get_or_insert_with(|| protected::nodes(state)).clone()
    }

    pub(super) fn attached(&mut self, state: &State, network: NetworkId) -> &Attached {
        self.attached.entry(network).or_insert_with(|| {
            let tasks = || state.tasks_on_network(network);
            let nodes = tasks().filter_map(|task| task.node_id);
            Attached { tasks: tasks().map(|task| task.id).collect(), nodes: nodes.collect() }
        })
    }

    /// The record of a task for a node on the networks `own_networks`.
    pub(super) fn task(
        &mut self,
        state: &State,
        id: TaskId,
        own_networks: &BTreeSet<NetworkId>,
    ) -> Option<Record> {
        let cached = self.tasks.entry(id).or_default();
        let is_match =
            |(network, is_on): &(NetworkId, bool)| own_networks.contains(network) == *is_on;
        if let Some(entry) = cached.iter().find(|entry| entry.audience.iter().all(is_match)) {
            return entry.record.clone();
        }
        let networks = state.task(id)?.attachments.iter().map(|attachment| attachment.network);
        let endpoint = derive::task_endpoint(state, id, own_networks);
        let record =
            endpoint.map(|endpoint| Record::new(Change::UpdateEndpoint((&endpoint).into())));
        cached.push(TaskRecord {
            audience: networks.map(|network| (network, own_networks.contains(&network))).collect(),
            record: record.clone(),
        });
        record
    }

    /// Returns a function that gives the record of a node if it is a peer of `recipient`.
    pub(super) fn peer_lookup(
        &mut self,
        state: &State,
        recipient: NodeId,
        recipient_networks: &BTreeSet<NetworkId>,
    ) -> impl FnMut(NodeId) -> Option<Record> {
        let rule = derive::PeerRule::new(state, recipient, recipient_networks);
        move |id| {
            let cached = self.peers.entry(id).or_insert_with(|| {
                let peer = derive::peer(state, id)?;
                Some(PeerRecord {
                    record: Record::new(Change::UpdatePeer((&peer).into())),
                    is_manager: derive::is_manager(state, id),
                    networks: derive::addressed_networks(state, id).collect(),
                })
            });
            let peer = cached.as_ref()?;
            let is_peer = rule.includes(id, peer.is_manager, peer.networks.iter().copied());
            is_peer.then(|| peer.record.clone())
        }
    }
}
