//! Tracks the addresses of ended tasks. The packet filter resets the connections of their clients,
//! which would otherwise wait for a timeout.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;

use types::{NetworkId, TaskId};

use crate::inputs::NetworkInputs;

/// Maximum number of ended addresses to which new connections are refused, for clients that still
/// use the result of an old DNS query. Beyond it, the oldest addresses are forgotten.
const REFUSED_MAX: usize = 256;

/// An address of a task on a network.
pub(crate) type Endpoint = (NetworkId, IpAddr);

/// Finds ended endpoints by comparing successive inputs, and remembers the most recent ones.
#[derive(Debug, Default)]
pub(crate) struct EndedEndpoints {
    /// The task that had each endpoint in the last inputs.
    existing: BTreeMap<Endpoint, TaskId>,
    /// Ended endpoints whose address no other task has taken since, the most recent last.
    refused: VecDeque<Endpoint>,
}

impl EndedEndpoints {
    /// Applies new inputs, and returns the endpoints that have ended: the managers have removed
    /// them, or marked their node as down. Draining tasks and tasks on unreachable nodes still
    /// exist. If another task already has the address, the endpoint is returned, but not refused.
    pub(crate) fn update(&mut self, inputs: &NetworkInputs) -> BTreeSet<Endpoint> {
        let existing = existing_endpoints(inputs);
        let previous = std::mem::take(&mut self.existing).into_iter();
        let gone = previous.filter(|(endpoint, task)| existing.get(endpoint) != Some(task));
        let ended: BTreeSet<Endpoint> = gone.map(|(endpoint, _)| endpoint).collect();
        self.refused.extend(&ended);
        self.refused.retain(|endpoint| !existing.contains_key(endpoint));
        let excess = self.refused.len().saturating_sub(REFUSED_MAX);
        self.refused.drain(..excess);
        self.existing = existing;
        ended
    }

    /// Ended endpoints, to which the packet filter of each container refuses connections.
    pub(crate) fn refused(&self) -> impl Iterator<Item = &Endpoint> {
        self.refused.iter()
    }

    /// Whether a task has this address on this network.
    pub(crate) fn exists(&self, endpoint: &Endpoint) -> bool {
        self.existing.contains_key(endpoint)
    }

    /// Whether a task has this address on any network.
    pub(crate) fn has_address(&self, address: IpAddr) -> bool {
        self.existing.keys().any(|(_, known)| *known == address)
    }
}

fn existing_endpoints(inputs: &NetworkInputs) -> BTreeMap<Endpoint, TaskId> {
    // A node only counts as down if the managers have marked it so.
    let is_up = |node| inputs.endpoints.peers.get(node).is_none_or(|peer| peer.alive);
    let mut existing = BTreeMap::new();
    for endpoint in inputs.endpoints.tasks.values().filter(|task| is_up(&task.node)) {
        for attachment in &endpoint.attachments {
            for address in &attachment.addresses {
                existing.insert((attachment.network, address.addr()), endpoint.task);
            }
        }
    }
    existing
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use types::endpoint_table::{EndpointTable, Peer, TaskEndpoint};
    use types::{NodeId, TaskId};

    use super::*;
    use crate::desired::tests::task;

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
        for &number in nodes {
            let node = NodeId::from_number(number);
            let serving = state == State::Serving;
            let endpoint = TaskEndpoint {
                serving,
                ..task(number, number, &format!("{}/24", address(number)))
            };
            let peer = Peer {
                is_relay: false,
                seen_address: None,
                node,
                index: 1,
                data_path: vec![],
                wireguard_keys: vec![],
                alive: state != State::NodeDown,
            };
            endpoints.tasks.insert(endpoint.task, Arc::new(endpoint));
            endpoints.peers.insert(node, Arc::new(peer));
        }
        let node_without_tasks = NodeId::from_number(99);
        NetworkInputs::new(node_without_tasks, vec![], Arc::new(endpoints))
    }

    fn endpoints(numbers: &[u128]) -> BTreeSet<Endpoint> {
        numbers.iter().map(|number| (NetworkId::from_number(1), address(*number))).collect()
    }

    #[test]
    fn endpoints_end_when_removed_or_when_their_node_is_down() {
        let unreachable = Arc::new(BTreeSet::from([NodeId::from_number(2)]));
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
        assert!(tracked.exists(&(NetworkId::from_number(1), address(1))));
    }

    /// In a full subnet, an address is reused at once. The next task then has it before this node
    /// learns that the previous one has ended.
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
        let tasks: BTreeMap<_, _> = (0..2 * REFUSED_MAX as u128)
            .map(|number| {
                let [.., high, low] = number.to_be_bytes();
                let endpoint = task(number, 1, &format!("10.1.{high}.{low}/16"));
                (endpoint.task, Arc::new(endpoint))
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
