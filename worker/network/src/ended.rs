//! Addresses of ended tasks, whose connections are reset.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;

use types::{NetworkId, TaskId};

use crate::inputs::NetworkInputs;

/// Maximum number of ended addresses that reject new connections. Some clients resolve a name only
/// once and keep using its address. The oldest entries are dropped first.
const REFUSED_MAX: usize = 256;

/// An address of a task on a network.
pub(crate) type Endpoint = (NetworkId, IpAddr);

/// Finds ended endpoints by comparing successive inputs, and remembers the most recent ones.
#[derive(Debug, Default)]
pub(crate) struct EndedEndpoints {
    existing: BTreeMap<Endpoint, TaskId>,
    /// Ended endpoints whose address no other task has taken since, the most recent last.
    refused: VecDeque<Endpoint>,
}

impl EndedEndpoints {
    /// Applies new inputs, and returns the endpoints that have ended. An endpoint ends when the
    /// managers remove it after its task has stopped, or when its node is marked as down. Draining
    /// tasks and tasks on unreachable nodes still exist. Another task may already have the address.
    pub(crate) fn update(&mut self, inputs: &NetworkInputs) -> BTreeSet<Endpoint> {
        let existing: BTreeMap<Endpoint, TaskId> = existing_endpoints(inputs).collect();
        let previous = std::mem::take(&mut self.existing).into_iter();
        let ended: BTreeSet<Endpoint> = previous
            .filter(|(endpoint, task)| existing.get(endpoint) != Some(task))
            .map(|(endpoint, _)| endpoint)
            .collect();
        self.refused.extend(&ended);
        self.refused.retain(|endpoint| !existing.contains_key(endpoint));
        let excess = self.refused.len().saturating_sub(REFUSED_MAX);
        self.refused.drain(..excess);
        self.existing = existing;
        ended
    }

    /// Ended endpoints, to which the packet filter of each container rejects connections.
    pub(crate) fn refused(&self) -> impl Iterator<Item = &Endpoint> {
        self.refused.iter()
    }

    /// Whether a task has this address.
    pub(crate) fn exists(&self, endpoint: &Endpoint) -> bool {
        self.existing.contains_key(endpoint)
    }

    /// Whether a task has this address on any network.
    pub(crate) fn has_address(&self, address: IpAddr) -> bool {
        self.existing.keys().any(|(_, known)| *known == address)
    }
}

fn existing_endpoints(inputs: &NetworkInputs) -> impl Iterator<Item = (Endpoint, TaskId)> {
    let is_up = |node| inputs.endpoints.peers.get(node).is_none_or(|peer| peer.alive);
    let tasks = inputs.endpoints.tasks.values().filter(move |task| is_up(&task.node));
    let attachments =
        tasks.flat_map(|task| task.attachments.iter().map(|attachment| (task.task, attachment)));
    attachments.flat_map(|(task, attachment)| {
        let addresses = attachment.addresses.iter();
        addresses.map(move |address| ((attachment.network, address.addr()), task))
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use types::endpoint_table::{EndpointTable, Peer, TaskEndpoint};
    use types::network::NetworkAttachment;
    use types::{NodeId, ServiceId, TaskId};

    use super::*;

    const NETWORK: NetworkId = NetworkId::MIN;

    fn address(number: u128) -> IpAddr {
        IpAddr::from([10, 0, 1, u8::try_from(number).unwrap()])
    }

    #[derive(Clone, Copy, PartialEq)]
    enum State {
        Serving,
        Draining,
        NodeDown,
    }

    /// Inputs with a task on each of these nodes, at an address with the node's number.
    fn tasks_on(nodes: &[u128], state: State) -> NetworkInputs {
        let mut endpoints = EndpointTable::default();
        for number in nodes {
            let node = NodeId::from_number(*number);
            let task = TaskEndpoint {
                task: TaskId::from_number(*number),
                service: ServiceId::from_number(1),
                slot: 1,
                node,
                name: "web.1".to_owned(),
                hostname: String::new(),
                attachments: vec![NetworkAttachment {
                    network: NETWORK,
                    addresses: vec![ipnet::IpNet::new(address(*number), 24).unwrap()],
                    aliases: vec![],
                }],
                serving: state == State::Serving,
                weight: 1,
                other_routes: vec![],
                is_candidate: false,
            };
            let peer = Peer {
                node,
                index: 1,
                data_path: vec![],
                wireguard_keys: vec![],
                alive: state != State::NodeDown,
            };
            endpoints.tasks.insert(task.task, Arc::new(task));
            endpoints.peers.insert(node, Arc::new(peer));
        }
        NetworkInputs::new(NodeId::from_number(99), vec![], Arc::new(endpoints))
    }

    fn endpoints(numbers: &[u128]) -> BTreeSet<Endpoint> {
        let numbers = numbers.iter();
        numbers.map(|number| (NETWORK, address(*number))).collect()
    }

    #[test]
    fn connections_are_reset_after_final_exit() {
        let unreachable = Arc::new([NodeId::from_number(2)].into());
        for (case, next_inputs, expected) in [
            ("unchanged", tasks_on(&[1, 2], State::Serving), &[][..]),
            ("draining", tasks_on(&[1, 2], State::Draining), &[]),
            (
                "unreachable node",
                tasks_on(&[1, 2], State::Serving).with_dead_nodes(unreachable),
                &[],
            ),
            ("removed", tasks_on(&[1], State::Serving), &[2]),
            ("node down", tasks_on(&[1, 2], State::NodeDown), &[1, 2]),
        ] {
            let mut tracked = EndedEndpoints::default();
            assert_eq!(tracked.update(&tasks_on(&[1, 2], State::Serving)), endpoints(&[]));
            let expected = endpoints(expected);
            assert_eq!(tracked.update(&next_inputs), expected, "{case}");
            let refused: BTreeSet<Endpoint> = tracked.refused().copied().collect();
            assert_eq!(refused, expected, "{case}");
            assert_eq!(tracked.update(&next_inputs), endpoints(&[]), "{case}: once");
        }
    }

    #[test]
    fn reused_address_accepts_connections() {
        let mut tracked = EndedEndpoints::default();
        tracked.update(&tasks_on(&[1], State::Serving));
        tracked.update(&tasks_on(&[], State::Serving));
        assert_eq!(tracked.update(&tasks_on(&[1], State::Serving)), endpoints(&[]));
        assert_eq!(tracked.refused().count(), 0);
        assert!(tracked.exists(&(NETWORK, address(1))));
    }

    /// In a full subnet, the next task has the address before this node learns that the previous
    /// one has ended.
    #[test]
    fn connections_to_the_previous_task_of_an_address_are_reset() {
        let mut tracked = EndedEndpoints::default();
        let mut inputs = tasks_on(&[1], State::Serving);
        tracked.update(&inputs);
        let endpoint = inputs.endpoints.tasks.values().next().unwrap();
        let next = TaskEndpoint { task: TaskId::from_number(9), ..TaskEndpoint::clone(endpoint) };
        let table = Arc::make_mut(&mut inputs.endpoints);
        table.tasks = [(next.task, Arc::new(next))].into();
        assert_eq!(tracked.update(&inputs), endpoints(&[1]));
        assert_eq!(tracked.refused().count(), 0);
    }

    #[test]
    fn all_connections_are_reset_if_many_tasks_end_together() {
        let mut inputs = tasks_on(&[1], State::Serving);
        let endpoint = inputs.endpoints.tasks.values().next().unwrap();
        let tasks: BTreeMap<_, _> = (0..2 * REFUSED_MAX as u128)
            .map(|number| {
                let mut task = TaskEndpoint::clone(endpoint);
                task.task = TaskId::from_number(number);
                let address = IpAddr::from([10, 1, (number >> 8) as u8, number as u8]);
                task.attachments[0].addresses = vec![ipnet::IpNet::new(address, 16).unwrap()];
                (task.task, Arc::new(task))
            })
            .collect();
        Arc::make_mut(&mut inputs.endpoints).tasks = tasks;
        let mut tracked = EndedEndpoints::default();
        tracked.update(&inputs);
        let ended = tracked.update(&tasks_on(&[], State::Serving));
        assert_eq!(ended.len(), 2 * REFUSED_MAX);
        assert_eq!(tracked.refused().count(), REFUSED_MAX);
    }
}
