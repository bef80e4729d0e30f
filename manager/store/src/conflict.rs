//! Conflicts between objects: duplicate published ports, overlapping subnets, and removal of
//! objects in use.
//!
//! Transactions perform these checks when they are applied, so that of two concurrent requests only
//! one succeeds. The control API also calls them in advance, to respond without a Raft proposal.
//! The messages are for users: they name the conflicting object and a solution.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use types::network::{
    Endpoint, GOSSIP_PORT, IMAGE_PORT, NetworkDriver, NetworkTarget, Protocol, PublishMode,
    PublishedPort, WIREGUARD_PORT_DEFAULT,
};
use types::node::ManagerStatus;
use types::{Cluster, Network, NetworkId, Service, ServiceId, ServiceSpec};

use crate::allocations::{networks_overlap, ports_of};
use crate::replay::NODE_CONFIG_LEVEL;
use crate::{AddressOwner, Kind, RefusalReason, State};

/// Maximum number of names in a message.
const NAMES_MAX: usize = 5;

/// Result of a check. The text of the error is a complete message for [`RefusalReason::Conflict`],
/// and usually the kind and name of the object for other reasons.
pub(crate) type Checked<T = ()> = Result<T, (RefusalReason, String)>;

pub(crate) fn conflict<T>(message: String) -> Checked<T> {
    Err((RefusalReason::Conflict, message))
}

/// Networks that exist on every node and are not stored, as in Docker.
pub const PREDEFINED: [NetworkDriver; 3] =
    [NetworkDriver::Bridge, NetworkDriver::Host, NetworkDriver::None];

impl State {
    /// Checks whether a service with this spec can be stored. Its networks must exist, and its
    /// ports and routes must not belong to another service.
    pub fn check_service(&self, id: ServiceId, spec: &ServiceSpec) -> Checked {
        self.check_networks_and_ports(id, spec)?;
        self.check_routes_if_supported(id, spec)
    }

    pub(crate) fn check_networks_and_ports(&self, id: ServiceId, spec: &ServiceSpec) -> Checked {
        for attachment in &spec.task.networks {
            let target = &attachment.target;
            let exists = match target {
                NetworkTarget::Id(network) => self.network(*network).is_some(),
                NetworkTarget::Host | NetworkTarget::None | NetworkTarget::Bridge => true,
                NetworkTarget::Unresolved(_) => false,
            };
            if !exists {
                return Err((RefusalReason::NotFound, Kind::Network.with_name(target)));
            }
        }
        let is_ingress_port = |port: &PublishedPort| port.mode == PublishMode::Ingress;
        if spec.endpoint.ports.iter().any(is_ingress_port) && self.ingress().is_none() {
            let text = "no ingress network exists: create one with `network create --ingress -d \
                        overlay NAME`, or publish with mode=host";
            return conflict(text.to_owned());
        }
        for port in &spec.endpoint.ports {
            self.check_port(id, port)?;
        }
        Ok(())
    }

    /// The ingress network, which implements the routing mesh.
    pub fn ingress(&self) -> Option<&Arc<Network>> {
        self.networks().find(|network| network.spec.ingress)
    }

    fn check_port(&self, id: ServiceId, port: &PublishedPort) -> Checked {
        // Port 0 requests a free port, which is allocated later.
        if port.published_port == 0 {
            return Ok(());
        }
        if let Some(purpose) = self.reserved_purpose(port) {
            let number = port.published_port;
            let remedy = if port.protocol == Protocol::Udp && number == self.wireguard_port() {
                let other = number.checked_add(1).unwrap_or(WIREGUARD_PORT_DEFAULT);
                format!("move those with `swarmctl update --wireguard-port {other}`, or ")
            } else {
                String::new()
            };
            return conflict(format!(
                "port {number}/{} is reserved for {purpose}: {remedy}publish another port",
                port.protocol
            ));
        }
        let mut holders = self.allocations().port_holders(port.protocol, port.published_port);
        // Several services may publish a port in host mode: their tasks get different nodes.
        let can_share = |mode| port.mode == PublishMode::Host && mode == PublishMode::Host;
        let taken = holders.find(|(holder, mode)| *holder != id && !can_share(*mode));
        let Some((holder, _)) = taken else { return Ok(()) };
        let owner = self
            .service(holder)
            .map_or_else(|| holder.to_string(), |service| service.spec.name.clone());
        conflict(format!(
            "port {}/{} is already in use by service {owner}: publish another port, or remove it \
             there first",
            port.published_port, port.protocol
        ))
    }

    fn wireguard_port(&self) -> u16 {
        self.cluster()
            .map_or(WIREGUARD_PORT_DEFAULT, |cluster| cluster.spec.network.wireguard_port())
    }

    /// The purpose of a port that nodes use to communicate with each other. Publishing it would
    /// disconnect nodes, even those without a task of the service.
    pub(crate) fn reserved_purpose(&self, port: &PublishedPort) -> Option<&'static str> {
        let number = port.published_port;
        let listens_on_port = |status: &ManagerStatus| {
            let address = status.addr.parse::<SocketAddr>();
            address.is_ok_and(|address| address.port() == number)
        };
        let is_data_path_port = |cluster: &Cluster| cluster.spec.network.data_path_port == number;
        match port.protocol {
            Protocol::Tcp if number == IMAGE_PORT => Some("image transfer"),
            Protocol::Tcp => {
                let mut managers = self.nodes().filter_map(|node| node.manager_status.as_ref());
                managers.any(listens_on_port).then_some("managers")
            }
            Protocol::Udp if number == GOSSIP_PORT => Some("gossip"),
            Protocol::Udp if number == self.wireguard_port() => Some("encrypted networks"),
            Protocol::Udp => {
                let is_reserved = self.cluster().is_some_and(|cluster| is_data_path_port(cluster));
                is_reserved.then_some("overlay networks")
            }
            Protocol::Sctp => None,
        }
    }

    /// Checks whether a network can be stored. There can only be one ingress network, and address
    /// ranges must not overlap.
    pub fn check_network(&self, network: &Network) -> Checked {
        if let Some(other) = self.ingress()
            && network.spec.ingress
            && other.id != network.id
        {
            return conflict(format!(
                "ingress network {} already exists: remove it first",
                other.spec.name
            ));
        }
        self.check_config_source(network)?;
        for other in self.networks().filter(|other| other.id != network.id) {
            if let Some((mine, theirs)) = networks_overlap(network, other) {
                return conflict(format!(
                    "subnet {mine} overlaps with {theirs} of network {}: choose another \
                     subnet, or omit --subnet to allocate a free one",
                    other.spec.name
                ));
            }
        }
        Ok(())
    }

    /// Checks the network of `--config-from`. Below [`NODE_CONFIG_LEVEL`], it must exist in the
    /// swarm. From that level on, an unknown name refers to a configuration on each node.
    fn check_config_source(&self, network: &Network) -> Checked {
        let Some(source) = &network.spec.config_from else { return Ok(()) };
        let driver = match self.network_by_name(source) {
            Some(found) if found.spec.config_only => found.spec.driver,
            None if self.has_reached(NODE_CONFIG_LEVEL) => return Ok(()),
            Some(_) | None => {
                let object = format!("network {source} (created with --config-only)");
                return Err((RefusalReason::NotFound, object));
            }
        };
        if driver != network.spec.driver {
            return conflict(format!(
                "network {source} is a configuration of the driver {driver}, not {}: use -d \
                 {driver}, or use another configuration",
                network.spec.driver
            ));
        }
        Ok(())
    }

    /// Checks whether a network can be removed. No service or task may use it.
    pub fn check_network_removal(&self, id: NetworkId) -> Checked {
        let Some(network) = self.network(id) else { return Ok(()) };
        let name = &network.spec.name;
        let mut services: Vec<_> = self.services_on_network(id).collect();
        if network.spec.ingress {
            let is_in_mesh = |port: PublishedPort| port.mode == PublishMode::Ingress;
            services.extend(self.services().filter(|service| ports_of(service).any(is_in_mesh)));
            services.extend(self.routes().map(|(_, service)| service));
        }
        let (containers, tasks): (Vec<_>, Vec<_>) = self
            .allocations()
            .tasks_on(id)
            .filter_map(|task_id| self.task(task_id))
            .partition(|task| task.is_local());
        let hint = if services.is_empty() {
            "disconnect it, or wait until it has stopped"
        } else if network.spec.ingress {
            "update it to have no route and to publish no port in ingress mode first"
        } else {
            "remove it, or update it with --network-rm, first"
        };
        let (kind, names): (_, BTreeSet<String>) = if !services.is_empty() {
            ("service", services.iter().map(|service| service.spec.name.clone()).collect())
        } else if !tasks.is_empty() {
            ("task", tasks.iter().map(|task| task.name()).collect())
        } else {
            ("container", containers.iter().map(|task| task.name()).collect())
        };
        if !names.is_empty() {
            let users = list_names(&names);
            return conflict(format!("network {name} is in use by {kind} {users}: {hint}"));
        }
        let is_configured_from_it = |other: &&Arc<Network>| {
            let from = other.spec.config_from.as_deref();
            from.is_some_and(|from| from.eq_ignore_ascii_case(name))
        };
        let Some(other) = self.networks().find(is_configured_from_it) else { return Ok(()) };
        conflict(format!(
            "network {name} is in use by network {}, created with --config-from: remove that \
             network first",
            other.spec.name
        ))
    }

    /// True if the addresses and ports that the allocator chose for a service are still free.
    pub(crate) fn can_allocate(&self, service: &Service, endpoint: &Endpoint) -> bool {
        let are_ports_free =
            endpoint.ports.iter().all(|port| self.check_port(service.id, port).is_ok());
        let are_addresses_free = endpoint.virtual_ips.iter().all(|vip| {
            let holder = self.allocations().holder(vip.network, vip.address.addr());
            let is_free = holder.is_none_or(|holder| holder == AddressOwner::Service(service.id));
            is_free && self.network(vip.network).is_some()
        });
        are_ports_free && are_addresses_free
    }
}

fn list_names(names: &BTreeSet<String>) -> String {
    let mut text = names.iter().take(NAMES_MAX).cloned().collect::<Vec<_>>().join(", ");
    if names.len() > NAMES_MAX {
        text += &format!(" and {} more", names.len() - NAMES_MAX);
    }
    text
}
