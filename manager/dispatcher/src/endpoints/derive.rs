//! Derives the records of a node's endpoint table, and decides which nodes are its peers.
//! `own_networks` are the networks of that node; `None` means that it must not have the record.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use proto::objects;
use store::State;
use template::task::TaskNode;
use types::endpoint_table::{
    EarlyClients, NetworkSettings, Peer, ProtectedNode, Routing, ServiceEndpoint, TaskEndpoint,
};
use types::network::{
    Affinity, DATA_PATH_PORT_DEFAULT, EndpointMode, NetworkAttachment, PublishMode,
};
use types::node::NodeDescription;
use types::stack::STACK_LABEL;
use types::trial::{Side, TrialState};
use types::{Meta, Network, NetworkId, Node, NodeId, Service, ServiceId, Task, TaskId, TaskState};

/// Returns the networks of a node: those of its tasks with the networks from which these copy their
/// configuration, and the ingress network while it is in use.
pub(crate) fn networks_of_node(state: &State, node: NodeId) -> BTreeSet<NetworkId> {
    let attachments = attachments_on(state, node);
    let mut networks: BTreeSet<_> = attachments.map(|attachment| attachment.network).collect();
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

fn attachments_on(state: &State, node: NodeId) -> impl Iterator<Item = &NetworkAttachment> {
    state.tasks_on_node(node).filter(|task| is_attached(task)).flat_map(|task| &task.attachments)
}

/// Whether the ingress network is in use: a service publishes a port there, or a task of such a
/// service is still stopping, and its open connections still pass through all nodes.
pub(super) fn is_ingress_used(state: &State, ingress: NetworkId) -> bool {
    state.allocations().addresses(ingress).next().is_some()
}

pub(super) fn is_ingress(state: &State, id: NetworkId) -> bool {
    state.network(id).is_some_and(|network| network.spec.ingress)
}

/// Whether a task is attached to its networks: from its assignment, so that other nodes can reach
/// it when it starts, until it has ended.
pub(super) fn is_attached(task: &Task) -> bool {
    task.node_id.is_some()
        && task.status.state >= TaskState::Assigned
        && !task.status.state.is_terminal()
}

/// Whether a task receives new connections: it is healthy, should continue, and its node is not
/// absent. A node in an unknown state, as after a change of leader, keeps serving.
pub(super) fn is_serving(task: &Task, node: Option<&Node>) -> bool {
    task.is_healthy() && task.is_runnable() && is_up(node)
}

fn is_up(node: Option<&Node>) -> bool {
    node.is_some_and(|node| !node.status.is_absent())
}

/// The clients that may reach a task that is not healthy, regardless of its node and of a trial.
/// The task itself may do so from its assignment, so that its program need not wait for a record.
pub(super) fn early_clients(task: &Task) -> EarlyClients {
    if task.is_runnable() && task.status.is_unhealthy() {
        EarlyClients::All
    } else if task.status.state >= TaskState::Running || !task.is_runnable() {
        EarlyClients::None
    } else if task.status.state == TaskState::Starting
        && task.spec.rules().is_reachable_while_starting()
    {
        EarlyClients::All
    } else {
        EarlyClients::Itself
    }
}

/// The settings that apply to all networks of a node. Its index is 0 until one is allocated.
pub(super) fn settings(
    state: &State,
    id: NodeId,
    protected_nodes: Vec<ProtectedNode>,
) -> NetworkSettings {
    let cluster = state.cluster();
    let node = state.node(id);
    let with_proxy = cluster.filter(|cluster| node.is_some_and(|node| cluster.has_proxy(node)));
    NetworkSettings {
        index: node.map_or(0, |node| node.network_index),
        data_path_port: cluster
            .map_or(DATA_PATH_PORT_DEFAULT, |cluster| cluster.spec.network.data_path_port),
        proxy: with_proxy.map(|cluster| cluster.proxy_settings()),
        gossip_keys: cluster.map_or_else(Vec::new, |cluster| cluster.gossip_keys.clone()),
        wireguard_port: cluster.and_then(|cluster| cluster.spec.network.wireguard_port),
        is_mesh: state.is_mesh(),
        obeys_firewall: cluster.is_some_and(|cluster| cluster.is_settled),
        protected_nodes,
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
    let stored = state.network(id)?;
    // Without the metadata, a new version of an otherwise unchanged network is not sent again.
    let network = Network { meta: Meta::default(), ..Network::clone(stored) };
    Some((&network).into())
}

/// Whether every node may forward connections to the tasks of a service. The ports of the previous
/// spec count too, so that their connections stay open until the next update.
pub(super) fn has_ingress_ports(service: &Service) -> bool {
    let previous = service.previous_spec.iter().flat_map(|spec| &spec.endpoint.ports);
    service.endpoint.ports.iter().chain(previous).any(|port| port.mode == PublishMode::Ingress)
}

/// Decides on which of its networks a node needs the addresses of a task.
pub(super) struct TaskRule<'a> {
    own_networks: &'a BTreeSet<NetworkId>,
    /// The networks for tasks that have only routes, if they differ: without a proxy, a node sends
    /// nothing to these tasks on the ingress network.
    without_ingress: Option<BTreeSet<NetworkId>>,
}

impl<'a> TaskRule<'a> {
    pub(super) fn new(
        state: &State,
        own_networks: &'a BTreeSet<NetworkId>,
        has_proxy: bool,
    ) -> Self {
        let ingress = state.ingress().map(|network| network.id);
        let unneeded = ingress.filter(|id| !has_proxy && own_networks.contains(id));
        let without_ingress = unneeded.map(|id| own_networks - &BTreeSet::from([id]));
        Self { own_networks, without_ingress }
    }

    pub(super) fn networks_for(&self, state: &State, task: TaskId) -> &BTreeSet<NetworkId> {
        // The ports of a removed service are unknown, so all nodes know its tasks until they end.
        let has_only_routes = |_: &&BTreeSet<NetworkId>| {
            let service = state.task(task).and_then(|task| state.service(task.service_id));
            service.is_some_and(|service| !has_ingress_ports(service))
        };
        self.without_ingress.as_ref().filter(has_only_routes).unwrap_or(self.own_networks)
    }
}

/// The record of a task, with only its addresses on the `own_networks`.
pub(super) fn task_endpoint(
    state: &State,
    id: TaskId,
    own_networks: &BTreeSet<NetworkId>,
) -> Option<TaskEndpoint> {
    let task = state.task(id).filter(|task| is_attached(task))?;
    let node_id = task.node_id?;
    let node = state.node(node_id).map(Arc::as_ref);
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
    let shared_address = shared_address(state, task, node);
    let has_address = shared_address.is_some() || task.spec.sidecar().is_none();
    let early_clients = match early_clients(task) {
        EarlyClients::All if side == Side::Withdrawn || !is_up(node) => EarlyClients::Itself,
        clients => clients,
    };
    Some(TaskEndpoint {
        task: id,
        service: task.service_id,
        slot: task.slot,
        node: node_id,
        name: task.name(),
        hostname: hostname(task, node),
        attachments,
        // A withdrawn task was a candidate of a spec that a later deployment has replaced.
        serving: side != Side::Withdrawn && has_address && is_serving(task, node),
        early_clients,
        is_listed_early: early_clients == EarlyClients::All
            && service.is_some_and(|service| !state.spread_set_of(service).is_empty()),
        // All tasks are equal, except in a trial: nodes then compute weights from the shares.
        weight: 1,
        // Without a share, as after a trial has passed, nodes treat all tasks alike.
        is_candidate: side == Side::Candidate
            && service.is_some_and(|service| service.candidate_share().is_some()),
        // The routes for which a task of an earlier spec has another port or protocol.
        other_routes: service.map_or_else(Vec::new, |service| service.other_routes(task)),
        may_have_rival: task.spec.may_keep_addresses(),
        shared_address,
    })
}

/// The IPv4 address at which proxies reach a task that has no network namespace of its own. A task
/// ends with its sidecar, so that address does not change while it serves.
fn shared_address(state: &State, task: &Task, node: Option<&Node>) -> Option<IpAddr> {
    if task.spec.is_on_host_network() {
        let mut addresses = node?.description.as_ref()?.network.data_path.iter().copied();
        return addresses.find(IpAddr::is_ipv4);
    }
    let service = state.service_by_name(task.spec.sidecar()?)?;
    let sidecar = state.tasks_of_service(service.id).find(|other| {
        other.node_id == task.node_id
            && other.desired_state == TaskState::Running
            && is_attached(other)
            && other.spec.sidecar().is_none()
    })?;
    shared_address(state, sidecar, node).or_else(|| {
        let ingress = sidecar.attachments.iter().find(|own| is_ingress(state, own.network))?;
        ingress.addresses.iter().map(|address| address.addr()).find(IpAddr::is_ipv4)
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

pub(super) fn service_endpoint(
    state: &State,
    id: ServiceId,
    own_networks: &BTreeSet<NetworkId>,
) -> Option<ServiceEndpoint> {
    let Some(service) = state.service(id) else {
        return removed_service_endpoint(state, id, own_networks);
    };
    let endpoint = &service.endpoint;
    let all_ips = endpoint.virtual_ips.iter().copied();
    let virtual_ips: Vec<_> = all_ips.filter(|vip| own_networks.contains(&vip.network)).collect();
    let aliases_by_network: Vec<_> =
        requested_networks(service).filter(|(network, _)| own_networks.contains(network)).collect();
    if virtual_ips.is_empty() && aliases_by_network.is_empty() {
        return None;
    }
    // Routes and published ports lead through the ingress network, and are useless without it.
    let is_on_ingress = virtual_ips.iter().any(|vip| is_ingress(state, vip.network))
        && !state.is_unmasked(&service.spec);
    let mesh_ports = endpoint.ports.iter().filter(|port| port.mode == PublishMode::Ingress);
    Some(ServiceEndpoint {
        service: id,
        name: service.spec.name.clone(),
        mode: service.spec.endpoint.mode,
        affinity: service.spec.endpoint.affinity,
        routing: if is_on_ingress { effective_routing(state, service) } else { Routing::default() },
        candidate_share: service.candidate_share().unwrap_or_default(),
        ports: if is_on_ingress { mesh_ports.cloned().collect() } else { vec![] },
        virtual_ips,
        own_addresses: endpoint
            .kept_addresses
            .iter()
            .filter(|kept| kept.is_named && own_networks.contains(&kept.network))
            .flat_map(|kept| kept.addresses.iter().map(|address| (kept.network, address.addr())))
            .collect(),
        aliases: aliases_by_network
            .into_iter()
            .flat_map(|(network, names)| names.iter().map(move |name| (network, name.clone())))
            .collect(),
    })
}

/// Whether a task still serves although its service may be removed: that of a stack waits until the
/// tasks that depend on it have ended.
pub(super) fn may_outlast_service(task: &Task) -> bool {
    task.is_healthy()
        && task.is_runnable()
        && !task.is_local()
        && task.spec.container.labels.contains_key(STACK_LABEL)
}

/// The names of a removed service keep leading to the tasks that outlast it.
fn removed_service_endpoint(
    state: &State,
    id: ServiceId,
    own_networks: &BTreeSet<NetworkId>,
) -> Option<ServiceEndpoint> {
    let task = state.tasks_of_service(id).find(|task| may_outlast_service(task))?;
    let networks = Vec::from_iter(task.spec.networks.iter().filter_map(|attachment| {
        let network = attachment.target.id().filter(|id| own_networks.contains(id))?;
        Some((network, &attachment.aliases))
    }));
    (!networks.is_empty()).then(|| ServiceEndpoint {
        service: id,
        name: task.service_name.clone(),
        mode: EndpointMode::Dnsrr,
        affinity: Affinity::default(),
        routing: Routing::default(),
        candidate_share: 0,
        ports: vec![],
        virtual_ips: vec![],
        own_addresses: vec![],
        aliases: networks
            .into_iter()
            .flat_map(|(network, names)| names.iter().map(move |name| (network, name.clone())))
            .collect(),
    })
}

/// The settings with which proxies serve the routes of a service.
fn effective_routing(state: &State, service: &Service) -> Routing {
    let own = routing(service);
    let routes = own.routes.iter().map(|route| state.effective_route(route)).collect();
    Routing { routes, ..own }
}

/// The part of [`effective_routing`] that only depends on the service itself.
pub(super) fn routing(service: &Service) -> Routing {
    let is_active = service.open_trial().is_some_and(|trial| trial.state != TrialState::Paused);
    Routing {
        routes: service.spec.routes(),
        shadow_share: service.shadow_share(),
        // Cookies and headers that select the candidates do not apply while a trial is paused.
        matches: if is_active { service.spec.update_matches() } else { vec![] },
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
    attachments_on(state, id)
        .filter(|attachment| !attachment.addresses.is_empty())
        .map(|attachment| attachment.network)
}

/// Decides which other nodes are peers of the node `owner`.
pub(super) struct PeerRule<'a> {
    owner: NodeId,
    own_networks: &'a BTreeSet<NetworkId>,
    /// Managers, and nodes in a mesh or on the ingress network, have all other nodes as peers.
    knows_all_nodes: bool,
}

impl<'a> PeerRule<'a> {
    pub(super) fn new(state: &State, owner: NodeId, own_networks: &'a BTreeSet<NetworkId>) -> Self {
        let knows_all_nodes = state.is_mesh()
            || is_manager(state, owner)
            || own_networks.iter().any(|id| is_ingress(state, *id));
        Self { owner, own_networks, knows_all_nodes }
    }

    /// Whether another node is a peer. `networks` are its [`addressed_networks`].
    pub(super) fn includes(
        &self,
        id: NodeId,
        has_manager_role: bool,
        mut networks: impl Iterator<Item = NetworkId>,
    ) -> bool {
        id != self.owner
            && (self.knows_all_nodes
                || has_manager_role
                || networks.any(|network| self.own_networks.contains(&network)))
    }
}

/// Whether the node `id` is a peer of the node `owner`, which is on the networks `own_networks`.
pub(crate) fn is_peer(
    state: &State,
    id: NodeId,
    owner: NodeId,
    own_networks: &BTreeSet<NetworkId>,
) -> bool {
    let rule = PeerRule::new(state, owner, own_networks);
    rule.includes(id, is_manager(state, id), addressed_networks(state, id))
}

/// The record of a node for its peers: how they reach it, and whether it is alive.
pub(super) fn peer(state: &State, id: NodeId) -> Option<Peer> {
    let node = state.node(id)?;
    let description = node.description.as_ref();
    let reported = description.map(|description| description.network.clone()).unwrap_or_default();
    Some(Peer {
        node: id,
        index: node.network_index,
        data_path: reported.data_path,
        wireguard_keys: reported.wireguard_keys,
        alive: !node.status.is_absent(),
        seen_address: mesh_address(state, node),
        is_relay: state.is_mesh() && node.manager_status.is_some(),
    })
}

/// In a mesh, the address from outside of any NAT. For a manager, that is the advertised one, or
/// else a public one of the same family in its list.
pub(super) fn mesh_address(state: &State, node: &Node) -> Option<IpAddr> {
    let outside = node.advertised_ip().map(|advertised| {
        let mut public = node.public_manager_ips();
        public.find(|address| address.is_ipv4() == advertised.is_ipv4()).unwrap_or(advertised)
    });
    outside.or(node.status.addr).filter(|_| state.is_mesh())
}

#[cfg(test)]
mod tests {
    use types::TaskState::{Ready, Running, Shutdown, Starting};
    use types::stack::Rules;

    use super::*;

    #[test]
    fn unhealthy_member_only_serves_containers_that_have_no_other_task() {
        let mut task = types::testing::task(1);
        task.status.state = Running;
        task.status.container_status =
            Some(types::task::ContainerStatus { is_unhealthy: true, ..Default::default() });
        assert!(!is_serving(&task, Some(&types::testing::node(1))));
        assert_eq!(early_clients(&task), EarlyClients::All);
    }

    #[test]
    fn only_tasks_of_compose_serve_others_while_they_start() {
        for (rules, state, desired_state, expected) in [
            (Rules::Docker, Starting, Running, EarlyClients::Itself),
            (Rules::Compose, Ready, Ready, EarlyClients::Itself),
            (Rules::Compose, Starting, Running, EarlyClients::All),
            (Rules::Compose, Starting, Shutdown, EarlyClients::None),
            (Rules::Compose, Running, Running, EarlyClients::None),
        ] {
            let mut task = Task { desired_state, ..types::testing::task(1) };
            task.status.state = state;
            Arc::make_mut(&mut task.spec).compose =
                (rules == Rules::Compose).then(Default::default);
            assert_eq!(early_clients(&task), expected, "{rules:?} {state} {desired_state}");
        }
    }
}
