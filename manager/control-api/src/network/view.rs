//! Networks with their free addresses, services and tasks, for users.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use store::{AddressRange, State};
use types::network::{NetworkDriver, PublishedPort};
use types::{
    Meta, Network, NetworkId, NetworkSpec, NodeId, Service, ServiceId, Task, TaskId, TaskState,
    address_conflict,
};

use super::NO_SERVICE;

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

impl NetworkView {
    pub(super) fn of(state: &State, network: &Arc<Network>) -> Self {
        let subnets = network.subnets.iter().map(|subnet| SubnetUsage {
            addresses: AddressRange::of(network, subnet).count(),
            free: state.allocations().free(network, subnet),
        });
        let needs_subnet = network.subnets.is_empty() && network.spec.driver.is_global();
        let allocation_problem = if needs_subnet {
            // The allocator's choice of a subnet is repeated only to get its error.
            store::subnets::choose(state, network).err().map(|error| error.to_string())
        } else {
            state.allocations().exhaustion(network)
        };
        let problem = allocation_problem.or_else(|| conflict_problem(state, network));
        Self {
            subnets: subnets.collect(),
            in_use: state.check_network_removal(network.id).is_err(),
            problem: problem.unwrap_or_default(),
            predefined: false,
            network: network.clone(),
        }
    }

    /// A predefined network is not stored, so its ID is the position of its driver among all
    /// drivers. It counts as used, because it can never be removed.
    pub(super) fn of_predefined(driver: NetworkDriver) -> Self {
        let position = NetworkDriver::ALL.iter().position(|known| *known == driver);
        let network = Arc::new(Network {
            id: NetworkId::from_number(position.expect("`ALL` contains every driver") as u128),
            meta: Meta::default(),
            spec: NetworkSpec { name: driver.to_string(), driver, ..NetworkSpec::default() },
            subnets: vec![],
        });
        Self { network, subnets: vec![], in_use: true, problem: String::new(), predefined: true }
    }
}

/// A conflict with the addresses of a machine, and its solution.
fn conflict_problem(state: &State, network: &Network) -> Option<String> {
    let conflict = address_conflict::network_conflict(network, state.nodes().map(Arc::as_ref))?;
    let finding = conflict.finding(network);
    Some(format!("{}: {}", finding.problem, finding.remedy))
}

impl NetworkDetails {
    pub(super) fn of_predefined(driver: NetworkDriver) -> Self {
        Self { view: NetworkView::of_predefined(driver), services: vec![], peers: vec![] }
    }

    pub(super) fn of(state: &State, network: &Arc<Network>) -> Self {
        let mut tasks_by_service: BTreeMap<ServiceId, Vec<NetworkTask>> = BTreeMap::new();
        for task in state.tasks_on_network(network.id) {
            let tasks = tasks_by_service.entry(task.service_id).or_default();
            tasks.push(view_of_task(state, network.id, task));
        }
        let mut services = vec![];
        for service in state.services_on_network(network.id) {
            let tasks = tasks_by_service.remove(&service.id).unwrap_or_default();
            services.push(view_of_service(network, service, tasks));
        }
        // Each local container is listed like a service with one task.
        for container in tasks_by_service.remove(&NO_SERVICE).unwrap_or_default() {
            services.push(placeholder_service(NO_SERVICE, container.name.clone(), vec![container]));
        }
        // The remaining tasks belong to services that were just removed. The name of such a service
        // is taken from that of a task, `service.slot`.
        for (id, tasks) in tasks_by_service {
            let task_name = tasks[0].name.as_str();
            let name = task_name.rsplit_once('.').map_or(task_name, |(service, _slot)| service);
            services.push(placeholder_service(id, name.to_owned(), tasks));
        }
        services.sort_by_cached_key(|service| service.name.clone());
        Self { view: NetworkView::of(state, network), services, peers: peers(state, network.id) }
    }
}

/// The nodes with tasks on a network, sorted by name.
fn peers(state: &State, network: NetworkId) -> Vec<NetworkPeer> {
    let node_ids: BTreeSet<_> =
        state.tasks_on_network(network).filter_map(|task| task.node_id).collect();
    let mut peers = vec![];
    for node in node_ids.into_iter().filter_map(|id| state.node(id)) {
        let reported = node.description.as_ref().map(|description| &description.network);
        let data_path = reported.map(|reported| reported.data_path.clone()).unwrap_or_default();
        peers.push(NetworkPeer { node: node.id, name: node.hostname(), data_path });
    }
    peers.sort_by_cached_key(|peer| (peer.name.clone(), peer.node));
    peers
}

/// An entry for tasks whose service is not in the store.
fn placeholder_service(id: ServiceId, name: String, tasks: Vec<NetworkTask>) -> NetworkService {
    NetworkService { id, name, virtual_ips: vec![], ports: vec![], tasks }
}

fn view_of_service(
    network: &Network,
    service: &Service,
    tasks: Vec<NetworkTask>,
) -> NetworkService {
    let endpoint = &service.endpoint;
    let on_network = endpoint.virtual_ips.iter().filter(|vip| vip.network == network.id);
    NetworkService {
        id: service.id,
        name: service.spec.name.clone(),
        virtual_ips: on_network.map(|vip| vip.address).collect(),
        ports: if network.spec.ingress { endpoint.ports.clone() } else { vec![] },
        tasks,
    }
}

fn view_of_task(state: &State, network: NetworkId, task: &Task) -> NetworkTask {
    let attachments = task.attachments.iter().filter(|attachment| attachment.network == network);
    let node = task.node_id.and_then(|id| state.node(id));
    NetworkTask {
        id: task.id,
        name: task.name(),
        addresses: attachments.flat_map(|attachment| &attachment.addresses).copied().collect(),
        node: task.node_id,
        node_name: node.map(|node| node.hostname()).unwrap_or_default(),
        state: task.status.state,
    }
}
