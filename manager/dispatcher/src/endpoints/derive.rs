//! Derives the records of a node's endpoint table. `own_networks` are the networks of that node; a
//! function returns `None` if the node must not have the record.

use std::collections::BTreeSet;

use proto::objects;
use store::State;
use template::task::TaskNode;
use types::endpoint_table::{NetworkSettings, Peer, Routing, ServiceEndpoint, TaskEndpoint};
use types::network::{NetworkAttachment, PublishMode};
use types::node::{NodeDescription, NodeState};
use types::trial::{Side, TrialState};
use types::{Meta, Network, NetworkId, Node, NodeId, Service, ServiceId, Task, TaskId, TaskState};

/// Returns the networks of a node: those of its tasks with the networks from which these copy their
/// configuration, and the ingress network while it is in use.
pub(crate) fn networks_of_node(state: &State, node: NodeId) -> BTreeSet<NetworkId> {
    let tasks = state.tasks_on_node(node).filter(|task| is_attached(task));
    let attached = tasks.flat_map(|task| &task.attachments);
    let mut networks: BTreeSet<NetworkId> = attached.map(|attachment| attachment.network).collect();
    let config_networks: Vec<NetworkId> = networks
        .iter()
        .filter_map(|id| state.network(*id)?.spec.config_from.as_deref())
        .filter_map(|name| Some(state.network_by_name(name)?.id))
        .collect();
    networks.extend(config_networks);
    let ingress = state.ingress().map(|network| network.id);
    networks.extend(ingress.filter(|id| is_ingress_used(state, *id)));
    networks
}

/// Whether the ingress network is in use: a service publishes a port there, or a task of such a
/// service is still stopping, and its open connections still pass through all nodes.
pub(super) fn is_ingress_used(state: &State, ingress: NetworkId) -> bool {
    state.allocations().addresses(ingress).next().is_some()
}

pub(super) fn is_ingress(state: &State, network: NetworkId) -> bool {
    let network = state.network(network);
    network.is_some_and(|network| network.spec.ingress)
}

/// Whether a task is attached to its networks: from its assignment, so that other nodes can reach
/// it when it starts, until it has ended.
pub(super) fn is_attached(task: &Task) -> bool {
    task.node_id.is_some()
        && task.status.state >= TaskState::Assigned
        && !task.status.state.is_terminal()
}

/// Whether a task receives new connections: it is running, should continue, and its node is not
/// down. After a change of leader, a node in an unknown state still has its containers.
pub(super) fn is_serving(task: &Task, node: Option<&Node>) -> bool {
    task.status.state == TaskState::Running
        && task.is_runnable()
        && node.is_some_and(|node| node.status.state != NodeState::Down)
}

pub(super) fn settings(state: &State, node: NodeId) -> NetworkSettings {
    let cluster = state.cluster();
    NetworkSettings {
        index: state.node(node).map_or(0, |node| node.network_index),
        data_path_port: cluster.map_or(types::network::DATA_PATH_PORT_DEFAULT, |cluster| {
            cluster.spec.network.data_path_port
        }),
        proxy: cluster
            .filter(|cluster| state.node(node).is_some_and(|node| cluster.has_proxy(node)))
            .map(|cluster| cluster.proxy_settings()),
        gossip_keys: cluster.map_or_else(Vec::new, |cluster| cluster.gossip_keys.clone()),
    }
}

pub(super) fn network(
    state: &State,
    id: NetworkId,
    own_networks: &BTreeSet<NetworkId>,
) -> Option<objects::Network> {
    if !own_networks.contains(&id) {
        return None;
    }
    let network = state.network(id)?;
    // Without the metadata, a new version of an otherwise unchanged network is not sent again.
    let network = Network { meta: Meta::default(), ..Network::clone(network) };
    Some((&network).into())
}

pub(super) fn endpoint(
    state: &State,
    id: TaskId,
    own_networks: &BTreeSet<NetworkId>,
) -> Option<TaskEndpoint> {
    let task = state.task(id).filter(|task| is_attached(task))?;
    let node = task.node_id?;
    let attachments: Vec<NetworkAttachment> = task
        .attachments
        .iter()
        .filter(|attachment| {
            own_networks.contains(&attachment.network) && !attachment.addresses.is_empty()
        })
        .cloned()
        .collect();
    if attachments.is_empty() {
        return None;
    }
    let service = state.service(task.service_id);
    let side = service.map_or(Side::Stable, |service| service.side(task));
    Some(TaskEndpoint {
        task: id,
        service: task.service_id,
        slot: task.slot,
        node,
        name: task.name(),
        hostname: hostname(task, state.node(node).map(|node| &**node)),
        attachments,
        // A withdrawn task is a candidate of a spec that is no longer tried.
        serving: side != Side::Withdrawn && is_serving(task, state.node(node).map(|node| &**node)),
        // During a trial, nodes compute other weights from the share of the candidates.
        weight: 1,
        is_candidate: side == Side::Candidate
            && service.is_some_and(|service| service.candidate_share().is_some()),
        other_routes: service.map_or_else(Vec::new, |service| service.other_routes(task)),
    })
}

/// The hostname as the node expands it. Empty if the template is invalid, in which case the node
/// rejects the task.
fn hostname(task: &Task, node: Option<&Node>) -> String {
    let unknown = NodeDescription::default();
    let description = node.and_then(|node| node.description.as_ref()).unwrap_or(&unknown);
    let task_node = TaskNode { hostname: &description.hostname, platform: &description.platform };
    template::task::hostname(task, task_node).unwrap_or_default()
}

pub(super) fn service(
    state: &State,
    id: ServiceId,
    own_networks: &BTreeSet<NetworkId>,
) -> Option<ServiceEndpoint> {
    let service = state.service(id)?;
    let endpoint = &service.endpoint;
    let all_ips = endpoint.virtual_ips.iter().copied();
    let virtual_ips: Vec<_> = all_ips.filter(|vip| own_networks.contains(&vip.network)).collect();
    let requested: Vec<_> =
        requested_networks(service).filter(|(id, _)| own_networks.contains(id)).collect();
    if virtual_ips.is_empty() && requested.is_empty() {
        return None;
    }
    let is_on_ingress = virtual_ips.iter().any(|vip| is_ingress(state, vip.network));
    let ports = endpoint.ports.iter();
    Some(ServiceEndpoint {
        service: id,
        name: service.spec.name.clone(),
        mode: service.spec.endpoint.mode,
        affinity: service.spec.endpoint.affinity,
        routing: if is_on_ingress { routing(service) } else { Routing::default() },
        candidate_share: service.candidate_share().unwrap_or_default(),
        ports: ports
            .filter(|port| is_on_ingress && port.mode == PublishMode::Ingress)
            .cloned()
            .collect(),
        virtual_ips,
        aliases: requested
            .into_iter()
            .flat_map(|(id, aliases)| aliases.iter().map(move |alias| (id, alias.clone())))
            .collect(),
    })
}

pub(super) fn routing(service: &Service) -> Routing {
    let is_trying = service.open_trial().is_some_and(|trial| trial.state != TrialState::Paused);
    Routing {
        routes: service.spec.routes(),
        shadow_share: service.shadow_share(),
        matches: if is_trying { service.spec.update_matches() } else { vec![] },
        counted_since: service.counted_since(),
    }
}

/// Networks that a service requests, with its aliases.
pub(super) fn requested_networks(
    service: &Service,
) -> impl Iterator<Item = (NetworkId, &Vec<String>)> {
    let networks = service.spec.task.networks.iter();
    networks.filter_map(|attachment| Some((attachment.target.id()?, &attachment.aliases)))
}

/// Whether the node is a manager. Managers are gossip peers of all nodes, so that they know whether
/// a machine answers even if its daemon does not.
pub(super) fn is_manager(state: &State, id: NodeId) -> bool {
    state.node(id).is_some_and(|node| node.manager_status.is_some())
}

/// Networks on which the tasks of a node have addresses.
pub(super) fn addressed_networks(state: &State, id: NodeId) -> impl Iterator<Item = NetworkId> {
    let tasks = state.tasks_on_node(id).filter(|task| is_attached(task));
    let attached = tasks.flat_map(|task| &task.attachments);
    attached
        .filter(|attachment| !attachment.addresses.is_empty())
        .map(|attachment| attachment.network)
}

/// Decides which other nodes are peers of the node `own`.
pub(super) struct PeerRule<'a> {
    own: NodeId,
    own_networks: &'a BTreeSet<NetworkId>,
    /// Managers, and nodes on the ingress network, have all other nodes as peers.
    knows_all_nodes: bool,
}

impl<'a> PeerRule<'a> {
    /// The rule for a node on the networks `own_networks`.
    pub(super) fn new(state: &State, own: NodeId, own_networks: &'a BTreeSet<NetworkId>) -> Self {
        let knows_all_nodes =
            is_manager(state, own) || own_networks.iter().any(|id| is_ingress(state, *id));
        Self { own, own_networks, knows_all_nodes }
    }

    /// Whether another node is a peer. `networks` are its [`addressed_networks`].
    pub(super) fn includes(
        &self,
        id: NodeId,
        is_manager: bool,
        mut networks: impl Iterator<Item = NetworkId>,
    ) -> bool {
        id != self.own
            && (self.knows_all_nodes
                || is_manager
                || networks.any(|network| self.own_networks.contains(&network)))
    }
}

/// Whether the node `id` is a peer of the node `own`, which is on the networks `own_networks`.
pub(crate) fn is_peer(
    state: &State,
    id: NodeId,
    own: NodeId,
    own_networks: &BTreeSet<NetworkId>,
) -> bool {
    let rule = PeerRule::new(state, own, own_networks);
    rule.includes(id, is_manager(state, id), addressed_networks(state, id))
}

pub(super) fn peer(state: &State, id: NodeId) -> Option<Peer> {
    let node = state.node(id)?;
    let description = node.description.as_ref();
    let reported = description.map(|description| description.network.clone()).unwrap_or_default();
    Some(Peer {
        node: id,
        index: node.network_index,
        data_path: reported.data_path,
        wireguard_keys: reported.wireguard_keys,
        alive: node.status.state != NodeState::Down,
    })
}
