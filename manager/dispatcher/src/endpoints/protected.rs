//! The list of all nodes with their addresses and open ports, with which a node keeps the containers
//! of deployers away from the others. Its peers are not enough, because they are only some nodes.

use store::{Change, Object, State};
use types::blocked::Blocked;
use types::endpoint_table::ProtectedNode;
use types::network::PublishedPort;
use types::node::ADDRESSES_MAX;
use types::{Cluster, Node, NodeId, Task};

use super::Recipients;
use super::derive::is_attached;

/// Whether a node needs the list.
pub(super) fn is_needed_on(state: &State, id: NodeId) -> bool {
    state.cluster().is_some_and(|cluster| has_blocked_builds(cluster))
        || state.tasks_on_node(id).any(|task| is_blocked(task))
}

/// Builds are not in the store, so any node may run one as long as such a deployer exists.
pub(super) fn has_blocked_builds(cluster: &Cluster) -> bool {
    let clients = cluster.access.clients.values();
    clients
        .filter_map(|client| client.confinement.as_ref())
        .any(|deployer| deployer.blocked().nodes)
}

fn is_blocked(task: &Task) -> bool {
    is_attached(task) && Blocked::of(&task.spec.container.labels).nodes
}

pub(super) fn nodes(state: &State) -> Vec<ProtectedNode> {
    let complete = |node: &Node| ProtectedNode {
        host_ports: state
            .tasks_on_node(node.id)
            .flat_map(|task| host_ports(task))
            .cloned()
            .collect(),
        ..without_tasks(state, node)
    };
    state.nodes().map(|node| complete(node)).collect()
}

fn without_tasks(state: &State, node: &Node) -> ProtectedNode {
    let mut protected = ProtectedNode { index: node.network_index, ..ProtectedNode::default() };
    protected.addresses.extend(node.advertised_ip().into_iter().chain(node.status.addr));
    protected.addresses.extend(node.other_manager_addrs().map(|addr| addr.ip()));
    let Some(description) = &node.description else { return protected };
    let network = &description.network;
    for reported in [&network.data_path, &network.public_addresses, &network.addresses] {
        protected.addresses.extend(reported.iter().take(ADDRESSES_MAX));
    }
    // If the proxy has a problem, another program of the node may listen on its ports.
    if state.has_proxy(node) && network.proxy_problem.is_empty() {
        protected.proxy = state.cluster().map(|cluster| cluster.proxy_settings());
    }
    protected
}

/// The ports that the node has bound for a task. One that is only requested may be another program's.
fn host_ports(task: &Task) -> &[PublishedPort] {
    let container = task.status.container_status.as_ref().filter(|_| is_attached(task));
    container.map_or(&[], |container| &container.ports)
}

/// The nodes whose list a change of a task or node may affect.
pub(super) fn affected_by(change: &Change, state: &State) -> Option<Recipients> {
    let versions = [change.old.as_ref(), change.new.as_ref()];
    let [old_node, new_node] =
        versions.map(|object| Some(without_tasks(state, object?.as_node()?)));
    let tasks = versions.map(|object| object.and_then(Object::as_task));
    let [old_ports, new_ports] = tasks.map(|task| task.map_or(&[][..], host_ports));
    if old_node != new_node || old_ports != new_ports {
        return Some(Recipients::All);
    }
    let [old_host, new_host] = tasks.map(|task| task.filter(|task| is_blocked(task))?.node_id);
    old_host.xor(new_host).map(Recipients::Node)
}
