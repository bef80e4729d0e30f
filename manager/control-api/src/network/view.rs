//! Networks with their free addresses, services and tasks, for users.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use store::{AddressRange, State};
use types::network::{NetworkDriver, PublishedPort};
use types::{
    Meta, Network, NetworkId, NetworkSpec, Node, NodeId, Service, ServiceId, Task, TaskId,
    TaskState, address_conflict,
};

/// A network with the usage of its subnets.
#[derive(Clone, Debug)]
pub struct NetworkView {
    /// The stored network, or a placeholder for a predefined one.
    pub network: Arc<Network>,
    /// Usage of each subnet, in order.
    pub subnets: Vec<SubnetUsage>,
    /// True if a service or task uses the network.
    pub in_use: bool,
    /// The reason why the network has no subnet or no free address, or a conflict with the
    /// addresses of a machine. Empty without a problem.
    pub problem: String,
    /// True for networks that exist on every node.
    pub predefined: bool,
}

/// Usage of a subnet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SubnetUsage {
    /// Number of addresses that can be allocated.
    pub addresses: u128,
    /// Number of free addresses.
    pub free: u128,
}

/// A network with its services and nodes.
#[derive(Clone, Debug)]
pub struct NetworkDetails {
    pub view: NetworkView,
    /// Services on the network, sorted by name.
    pub services: Vec<NetworkService>,
    /// Nodes with tasks on the network, sorted by name.
    pub peers: Vec<NetworkPeer>,
}

/// A service on a network.
#[derive(Clone, Debug)]
pub struct NetworkService {
    pub id: ServiceId,
    pub name: String,
    /// Virtual IPs on the network.
    pub virtual_ips: Vec<IpNet>,
    /// Published ports, if this is the ingress network.
    pub ports: Vec<PublishedPort>,
    /// Tasks on the network.
    pub tasks: Vec<NetworkTask>,
}

/// A task on a network.
#[derive(Clone, Debug)]
pub struct NetworkTask {
    pub id: TaskId,
    pub name: String,
    /// Addresses on the network.
    pub addresses: Vec<IpNet>,
    /// ID of the node, if the task is assigned.
    pub node: Option<NodeId>,
    /// Hostname of the node; empty if the task is not assigned.
    pub node_name: String,
    pub state: TaskState,
}

/// A node with tasks on a network.
#[derive(Clone, Debug)]
pub struct NetworkPeer {
    pub node: NodeId,
    /// Hostname of the node.
    pub name: String,
    /// The addresses on which the node exchanges the traffic of overlay networks.
    pub data_path: Vec<IpAddr>,
}

/// Creates the view of a stored network.
pub(super) fn stored(state: &State, network: &Arc<Network>) -> NetworkView {
    let subnets = network.subnets.iter().map(|subnet| SubnetUsage {
        addresses: AddressRange::of(network, subnet).count(),
        free: state.allocations().free(network, subnet),
    });
    let needs_subnet = network.subnets.is_empty() && network.spec.driver.is_global();
    let exhaustion = if needs_subnet {
        store::subnets::choose(state, network).err().map(|error| error.to_string())
    } else {
        state.allocations().exhaustion(network)
    };
    let problem = exhaustion.or_else(|| conflict(state, network)).unwrap_or_default();
    NetworkView {
        subnets: subnets.collect(),
        in_use: state.check_network_removal(network.id).is_err(),
        problem,
        predefined: false,
        network: network.clone(),
    }
}

/// A conflict with the addresses of a machine, and its solution.
fn conflict(state: &State, network: &Network) -> Option<String> {
    let nodes = state.nodes().map(|node| -> &Node { node });
    let conflict = address_conflict::network_conflict(network, nodes)?;
    let finding = conflict.finding(network);
    Some(format!("{}: {}", finding.problem, finding.remedy))
}

/// Creates the view of a predefined network. It is not stored, so its ID comes from its driver.
pub(super) fn predefined(driver: NetworkDriver) -> NetworkView {
    let number = NetworkDriver::ALL.iter().position(|known| *known == driver);
    let network = Network {
        id: NetworkId::from_number(number.unwrap_or(0) as u128),
        meta: Meta::default(),
        spec: NetworkSpec { name: driver.to_string(), driver, ..NetworkSpec::default() },
        subnets: vec![],
    };
    NetworkView {
        network: Arc::new(network),
        subnets: vec![],
        in_use: true,
        problem: String::new(),
        predefined: true,
    }
}

impl NetworkDetails {
    pub(super) fn of_predefined(driver: NetworkDriver) -> Self {
        Self { view: predefined(driver), services: vec![], peers: vec![] }
    }

    pub(super) fn of(state: &State, network: &Arc<Network>) -> Self {
        let mut tasks: BTreeMap<ServiceId, Vec<NetworkTask>> = BTreeMap::new();
        let mut peers = BTreeMap::new();
        for task in state.tasks_on_network(network.id) {
            if let Some(node) = task.node_id.and_then(|id| state.node(id)) {
                let description = node.description.as_ref();
                peers.entry(node.id).or_insert_with(|| NetworkPeer {
                    node: node.id,
                    name: node.hostname(),
                    data_path: description
                        .map(|description| description.network.data_path.clone())
                        .unwrap_or_default(),
                });
            }
            let service_tasks = tasks.entry(task.service_id).or_default();
            service_tasks.push(view_of_task(state, network.id, task));
        }
        let mut services: Vec<_> = state
            .services_on_network(network.id)
            .map(|service| {
                let tasks = tasks.remove(&service.id).unwrap_or_default();
                view_of_service(network, service, tasks)
            })
            .collect();
        // Containers without a service share the service ID `MIN`. Each is listed as a service.
        let local = tasks.remove(&ServiceId::MIN).unwrap_or_default();
        services.extend(local.into_iter().map(|container| NetworkService {
            id: ServiceId::MIN,
            name: container.name.clone(),
            virtual_ips: vec![],
            ports: vec![],
            tasks: vec![container],
        }));
        // The remaining tasks belong to services that were just removed. The name of such a service
        // is taken from that of a task, `service.slot`.
        for (id, tasks) in tasks {
            let name = tasks.first().map_or(String::new(), |task| task.name.clone());
            services.push(NetworkService {
                id,
                name: name.rsplit_once('.').map_or(name.clone(), |(service, _)| service.to_owned()),
                virtual_ips: vec![],
                ports: vec![],
                tasks,
            });
        }
        services.sort_by(|a, b| a.name.cmp(&b.name));
        let mut peers: Vec<_> = peers.into_values().collect();
        peers.sort_by(|a, b| a.name.cmp(&b.name).then(a.node.cmp(&b.node)));
        Self { view: stored(state, network), services, peers }
    }
}

fn view_of_service(
    network: &Network,
    service: &Service,
    tasks: Vec<NetworkTask>,
) -> NetworkService {
    let endpoint = &service.endpoint;
    let virtual_ips = endpoint.virtual_ips.iter();
    NetworkService {
        id: service.id,
        name: service.spec.name.clone(),
        virtual_ips: virtual_ips
            .filter(|vip| vip.network == network.id)
            .map(|vip| vip.address)
            .collect(),
        ports: if network.spec.ingress { endpoint.ports.clone() } else { vec![] },
        tasks,
    }
}

fn view_of_task(state: &State, network: NetworkId, task: &Task) -> NetworkTask {
    let attachments = task.attachments.iter().filter(|attachment| attachment.network == network);
    NetworkTask {
        id: task.id,
        name: task.name(),
        addresses: attachments
            .flat_map(|attachment| attachment.addresses.iter().copied())
            .collect(),
        node: task.node_id,
        node_name: task
            .node_id
            .and_then(|id| state.node(id))
            .map(|node| node.hostname())
            .unwrap_or_default(),
        state: task.status.state,
    }
}
