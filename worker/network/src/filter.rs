//! Inputs of the packet filter: virtual IPs in containers, published ports and outbound NAT on the
//! node.

mod shares;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use nft::mesh::{NodeBridges, Outbound, Subnet};
use nft::{Backend, Frontend, Port, Service, Services};
use types::endpoint_table::{EarlyClients, EndpointTable, TaskEndpoint};
use types::network::{Affinity, NetworkDriver, PublishMode, PublishedPort};
use types::{NetworkId, ServiceId, TaskId};

use self::shares::{Weights, may_serve};
use crate::desired::bridge_of;
use crate::driver_options::{masquerades, source_address};
use crate::ended::Endpoint;
use crate::inputs::NetworkInputs;
use crate::local::LocalSubnets;
use crate::sandbox::{InterfaceKind, Sandbox};
use crate::state::{LinkName, OVERLAY_PREFIX};

/// Address of the embedded DNS server, as in Docker.
const DNS_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 11));
const DNS_PORT: u16 = 53;

/// Port on which DNS really listens, so that programs in the container can use port 53 on all their
/// addresses. Above Linux's range for outgoing connections (32768 to 60999).
pub const NAMES_PORT: u16 = 61_053;

/// Load balancing inputs derived from the network inputs, shared by all containers.
#[derive(Debug, Default)]
pub(crate) struct BalancerInputs {
    /// Services by the networks on which they have a virtual IP.
    by_network: BTreeMap<NetworkId, Services>,
    /// Ports published in ingress mode.
    published: Services,
    /// For each starting task of this node, the virtual IPs that lead to the task itself.
    own_services: BTreeMap<TaskId, Services>,
}

/// The addresses and weights of tasks, by service and network.
type Backends = BTreeMap<(ServiceId, NetworkId), Vec<Backend>>;

impl BalancerInputs {
    pub(crate) fn of(inputs: &NetworkInputs) -> Self {
        let backends = backends(inputs);
        let no_backends = Vec::new();
        let tasks_on = |service, network| backends.get(&(service, network)).unwrap_or(&no_backends);
        let own_services = inputs
            .endpoints
            .tasks
            .values()
            .filter(|task| task.node == inputs.node && task.early_clients != EarlyClients::None)
            .map(|task| (task.task, own_service(&inputs.endpoints, task)))
            .collect();
        let ingress = inputs.ingress().map(|network| network.id);
        let mut balancer = Self { own_services, ..Self::default() };
        for service in inputs.endpoints.services.values() {
            // Containers have no rules for the ingress network: see `networks_with_peers`.
            for virtual_ip in service.virtual_ips.iter().filter(|vip| Some(vip.network) != ingress)
            {
                let frontend = Frontend::address(virtual_ip.address.addr());
                let tasks = tasks_on(service.service, virtual_ip.network);
                let target = Service {
                    backends: of_family(tasks, frontend.address),
                    affinity: to_nft_affinity(service.affinity),
                    ..Service::default()
                };
                balancer.by_network.entry(virtual_ip.network).or_default().insert(frontend, target);
            }
            // Without a task, clients are refused at once, as they are at a virtual IP.
            for (network, address) in &service.own_addresses {
                let mut tasks = tasks_on(service.service, *network).iter();
                if !tasks.any(|task| task.address == *address)
                    && !inputs.has_task_at(*network, *address)
                {
                    let services = balancer.by_network.entry(*network).or_default();
                    services.entry(Frontend::address(*address)).or_default();
                }
            }
            let Some(ingress) = ingress else { continue };
            let is_ingress = |port: &&PublishedPort| port.mode == PublishMode::Ingress;
            for port in service.ports.iter().filter(is_ingress) {
                for frontend in frontends(port) {
                    let tasks = of_family(tasks_on(service.service, ingress), frontend.address);
                    let to_port = |backend: Backend| backend.with_port(port.target_port);
                    let target = Service {
                        backends: tasks.into_iter().map(to_port).collect(),
                        affinity: to_nft_affinity(service.affinity),
                        // During a canary deployment, all tasks on this node can be of one version,
                        // so preferring them would distort the share of the new version.
                        prefers_local: port.prefer_local && service.candidate_share == 0,
                        interfaces: allowed_interfaces(port),
                    };
                    balancer.published.insert(frontend, target);
                }
            }
        }
        balancer
    }

    /// Adds each address of an ended task as a service without backends, so that clients that still
    /// use it are refused instead of waiting for a timeout.
    pub(crate) fn refuse_ended_tasks<'a>(&mut self, ended: impl Iterator<Item = &'a Endpoint>) {
        for (network, address) in ended {
            let services = self.by_network.entry(*network).or_default();
            services.entry(Frontend::address(*address)).or_default();
        }
    }

    /// Virtual IPs for a container: services on its networks, and its DNS server.
    pub(crate) fn for_container(&self, sandbox: &Sandbox) -> Services {
        let mut services: Services = networks_with_peers(sandbox)
            .filter_map(|network| self.by_network.get(&network))
            .flatten()
            .map(|(frontend, target)| (*frontend, target.clone()))
            .collect();
        for (frontend, itself) in self.own_services.get(&sandbox.task).into_iter().flatten() {
            services.entry(*frontend).and_modify(|target| target.clone_from(itself));
        }
        if sandbox.has_dns() {
            let server = Backend::new(DNS_ADDRESS).with_port(NAMES_PORT);
            for protocol in [nft::Protocol::Udp, nft::Protocol::Tcp] {
                let requested = Frontend::port(DNS_ADDRESS, protocol, DNS_PORT);
                services.insert(requested, Service::new([server]));
            }
        }
        services
    }

    /// Published ports of the node, in ingress and host mode.
    pub(crate) fn for_node(&self, sandboxes: &[&Sandbox]) -> Services {
        let mut ports = self.published.clone();
        for sandbox in sandboxes {
            let addresses = sandbox.outer_addresses();
            for port in &sandbox.host_ports {
                for frontend in frontends(port) {
                    let is_same_family =
                        |address: &&IpAddr| address.is_ipv4() == frontend.address.is_ipv4();
                    let Some(address) = addresses.iter().find(is_same_family) else { continue };
                    let backend = Backend::new(*address).with_port(port.target_port).local();
                    let target = Service {
                        backends: vec![backend],
                        interfaces: allowed_interfaces(port),
                        ..Service::default()
                    };
                    ports.insert(frontend, target);
                }
            }
        }
        ports
    }
}

/// The virtual IPs of a task's service, with that task as their only backend. A health check that
/// calls the name of the service then tests the starting task, and not one of an earlier version.
fn own_service(endpoints: &EndpointTable, task: &TaskEndpoint) -> Services {
    let service = endpoints.services.get(&task.service);
    let mut services = Services::new();
    for virtual_ip in service.into_iter().flat_map(|service| &service.virtual_ips) {
        let frontend = Frontend::address(virtual_ip.address.addr());
        let backends: Vec<Backend> = task
            .attachments
            .iter()
            .filter(|attachment| attachment.network == virtual_ip.network)
            .flat_map(|attachment| &attachment.addresses)
            .map(|address| Backend::new(address.addr()).local())
            .collect();
        services.insert(frontend, Service::new(of_family(&backends, frontend.address)));
    }
    services
}

/// The networks on which a container reaches other tasks. That excludes the ingress network, whose
/// rules would grow with the whole swarm.
pub(crate) fn networks_with_peers(sandbox: &Sandbox) -> impl Iterator<Item = NetworkId> {
    let interfaces = sandbox.interfaces.iter().filter(|interface| !interface.is_ingress);
    interfaces.filter_map(|interface| interface.network)
}

/// The pairs of service and network with a serving task on a node that gossip considers alive.
fn served_pairs(inputs: &NetworkInputs) -> BTreeSet<(ServiceId, NetworkId)> {
    let tasks = inputs.endpoints.tasks.values();
    tasks
        .filter(|task| may_serve(&inputs.endpoints, task) && !inputs.is_lost(task.node))
        .flat_map(|task| {
            let attachments = task.attachments.iter();
            attachments.map(|attachment| (task.service, attachment.network))
        })
        .collect()
}

/// Lists the tasks of each service. A node is lost if gossip considers it dead. Its tasks are only
/// omitted if the service has others: if all seem dead, this node is more likely partitioned.
fn backends(inputs: &NetworkInputs) -> Backends {
    let is_early = |task: &TaskEndpoint| {
        task.early_clients == EarlyClients::All && !task.is_candidate && !inputs.is_lost(task.node)
    };
    let needs_pairs =
        !inputs.lost.is_empty() || inputs.endpoints.tasks.values().any(|task| is_early(task));
    let reachable = if needs_pairs { served_pairs(inputs) } else { BTreeSet::new() };
    let ingress = inputs.ingress().map(|network| network.id);
    // Published ports lead through the ingress network, and wait for a healthy task.
    let serves_early = |task: &TaskEndpoint, network| {
        is_early(task) && Some(network) != ingress && !reachable.contains(&(task.service, network))
    };
    let is_omitted = |task: &TaskEndpoint, network| {
        inputs.is_lost(task.node) && reachable.contains(&(task.service, network))
    };
    let weights = Weights::new(&inputs.endpoints, is_omitted);
    let mut backends = Backends::new();
    for task in inputs.endpoints.tasks.values() {
        for attachment in &task.attachments {
            let key = (task.service, attachment.network);
            // A task on a lost node is omitted instead of getting weight 0, because UDP flows never
            // end by themselves and must move to another task.
            if is_omitted(task, attachment.network) {
                continue;
            }
            let listed = backends.entry(key).or_default();
            for address in &attachment.addresses {
                let mut backend = Backend::new(address.addr());
                // With weight 0, a task gets no new connections, but existing ones continue.
                backend.weight = if may_serve(&inputs.endpoints, task) {
                    weights.weight(task, attachment.network)
                } else {
                    u32::from(serves_early(task, attachment.network))
                };
                backend.is_local = task.node == inputs.node;
                // A new task can have the address of an ending one. Only the serving one is listed.
                match listed.iter_mut().find(|known| known.address == backend.address) {
                    Some(known) if known.weight == 0 => *known = backend,
                    Some(_) => {}
                    None => listed.push(backend),
                }
            }
        }
    }
    backends
}

fn of_family(backends: &[Backend], address: IpAddr) -> Vec<Backend> {
    let has_family = |backend: &&Backend| backend.address.is_ipv4() == address.is_ipv4();
    backends.iter().filter(has_family).copied().collect()
}

fn to_nft_affinity(affinity: Affinity) -> nft::Affinity {
    match affinity {
        Affinity::None => nft::Affinity::None,
        Affinity::SourceIp => nft::Affinity::SourceAddress,
    }
}

pub(crate) fn frontends(port: &PublishedPort) -> Vec<Frontend> {
    let protocol = crate::sandbox::nft_protocol(port.protocol);
    let number = port.published_port;
    match port.host_ip {
        Some(address) => vec![Frontend { address, port: Some(Port { protocol, number }) }],
        // Without an address, the port is published on all addresses of both families.
        None => Frontend::published(protocol, number).to_vec(),
    }
}

/// The interfaces of the node on which a port is published; empty means all.
fn allowed_interfaces(port: &PublishedPort) -> Vec<String> {
    if port.interface.is_empty() { Vec::new() } else { vec![port.interface.clone()] }
}

/// The node's bridges for the packet filter.
pub(crate) fn node_bridges(
    inputs: &NetworkInputs,
    sandboxes: &[&Sandbox],
    local: &LocalSubnets,
) -> NodeBridges {
    let ingress = inputs.ingress();
    // The index, which the managers assign to the node, is only used on the ingress network.
    let settings = if ingress.is_some() { inputs.endpoints.settings.as_ref() } else { None };
    let mut node_bridges = NodeBridges {
        ingress: ingress.map(|network| bridge_of(network).to_string()),
        index: settings.map_or(0, |settings| settings.index),
        ..NodeBridges::default()
    };
    let mut internal = BTreeSet::new();
    let mut outbound: BTreeMap<LinkName, Outbound> = BTreeMap::new();
    for interface in sandboxes.iter().flat_map(|sandbox| &sandbox.interfaces) {
        let InterfaceKind::Bridge { bridge, is_isolated, .. } = &interface.base else { continue };
        if interface.is_ingress {
            continue;
        }
        // An interface without a network is on the outbound bridge.
        let network = interface.network.and_then(|id| inputs.network(id));
        let is_local = network.is_none_or(|network| network.spec.driver == NetworkDriver::Bridge);
        let is_internal = network.is_some_and(|network| network.spec.internal);
        if bridge.is_overlay() {
            node_bridges.overlay_prefix = Some(OVERLAY_PREFIX.to_owned());
        }
        // The node forwards nothing for overlay bridges: their containers use the outbound bridge.
        if !is_local || is_internal {
            internal.insert(bridge.to_string());
            continue;
        }
        let subnets = local.of_interface(interface.network);
        let to_nft = |net: IpNet| Subnet { address: net.addr(), prefix_bits: net.prefix_len() };
        outbound.entry(bridge.clone()).or_insert_with(|| Outbound {
            bridge: bridge.to_string(),
            source: network.and_then(|network| source_address(&network.spec)),
            subnets: subnets.iter().map(|own| to_nft(own.subnet)).collect(),
            isolated: *is_isolated,
            masquerades: network.is_none_or(|network| masquerades(&network.spec)),
        });
    }
    node_bridges.internal = internal.into_iter().collect();
    node_bridges.outbound = outbound.into_values().collect();
    node_bridges
}

#[cfg(test)]
mod tests;
