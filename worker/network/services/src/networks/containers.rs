//! Local containers, which have no service: their networks, and the interfaces and ports that the
//! node reserves for them. A [`Sandbox`] is such a reservation.

use std::net::IpAddr;
use std::sync::Arc;

use executor::Error;
use network::{ChosenAddresses, DEFAULT_BRIDGE, NetworkRequest, Sandbox};
use types::endpoint_table::EndpointTable;
use types::local::{LocalSpec, NetworkEndpoint, NetworkMode};
use types::network::{NetworkAttachment, Protocol, PublishMode, PublishedPort};
use types::{NetworkId, TaskId};

use super::local::{HOST_ADDRESS_OPTION, find_local};
use super::{Networks, executor_error};
use crate::LocalNetworkError;
use crate::container_networks::{ContainerNetworks, Namespace};

impl Networks {
    /// Sets the networks of a container without a service. They apply to its next start; for a
    /// running container, call [`Self::adjust`] too. See [`ContainerNetworks`].
    pub fn set_container(&self, id: TaskId, networks: ContainerNetworks) {
        self.containers.send_modify(|all| {
            Arc::make_mut(all).insert(id, Arc::new(networks));
        });
    }

    /// Forgets a container that was removed.
    pub fn remove_container(&self, id: TaskId) {
        self.containers.send_modify(|all| {
            Arc::make_mut(all).remove(&id);
        });
    }

    /// Interfaces, addresses and published ports of a running task or container.
    pub fn sandbox(&self, id: TaskId) -> Option<Sandbox> {
        let running = self.handle.watch_sandboxes();
        running.borrow().get(&id).cloned()
    }

    /// The IPv4 address of a running container on the default bridge.
    pub fn default_bridge_address(&self, id: TaskId) -> Option<IpAddr> {
        let interfaces = self.sandbox(id)?.interfaces;
        interfaces.iter().find(|interface| interface.network == Some(DEFAULT_BRIDGE))?.ipv4()
    }

    /// The spec of a container that is also connected to this network. A stopped container that
    /// already has the network gets the additional settings.
    ///
    /// # Errors
    /// If the network does not exist, the container already runs on it, or it shares the network of
    /// the node or of another container.
    pub fn connected(
        &self,
        spec: &LocalSpec,
        endpoint: NetworkEndpoint,
        is_running: bool,
    ) -> Result<LocalSpec, LocalNetworkError> {
        let mut spec = with_listed_networks(spec)?;
        let only_new = LocalSpec { networks: vec![endpoint.clone()], ..LocalSpec::default() };
        self.check_addresses(&validated(only_new)?)?;
        // A network of the swarm has no ID here until a container of this node uses it.
        let id = if self.is_swarm_network(&endpoint.network) {
            self.swarm_network(&endpoint.network)
        } else {
            Some(self.find_network(&endpoint.network)?)
        };
        let is_same = |other: &NetworkEndpoint| self.refers_to(other, &endpoint.network, id);
        let position = spec.networks.iter().position(is_same);
        match position {
            Some(_) if is_running => {
                return Err(LocalNetworkError::Refused(format!(
                    "the container is already connected: its endpoint already exists in network {}",
                    endpoint.network
                )));
            }
            Some(index) => add_settings(&mut spec.networks[index], endpoint),
            None => spec.networks.push(endpoint),
        }
        validated(spec)
    }

    /// Rejects requested addresses outside of the subnets of their network. Only local networks
    /// that exist are checked.
    pub fn check_addresses(&self, spec: &LocalSpec) -> Result<(), LocalNetworkError> {
        for endpoint in &spec.networks {
            let Ok(network) = find_local(&self.handle.networks(), &endpoint.network) else {
                continue;
            };
            let pools = &network.spec.pools;
            let is_inside = |ip: IpAddr| pools.iter().any(|pool| pool.subnet.contains(&ip));
            if let Some(ip) = endpoint.ips.iter().find(|&&address| !is_inside(address)) {
                let subnets: Vec<String> =
                    pools.iter().map(|pool| pool.subnet.to_string()).collect();
                return Err(LocalNetworkError::Invalid(format!(
                    "{ip} is not a host address of network {}: use one in {}",
                    network.spec.name,
                    subnets.join(" or ")
                )));
            }
        }
        Ok(())
    }

    /// Checks that the networks of a container exist, as far as this node can know it.
    pub fn check_existence(&self, container: &ContainerNetworks) -> Result<(), LocalNetworkError> {
        for endpoint in &container.endpoints {
            if !self.is_swarm_network(&endpoint.network) {
                self.find_network(&endpoint.network)?;
            }
        }
        Ok(())
    }

    /// The spec of a container without this network. Fails if it is not connected to it.
    pub fn disconnected(
        &self,
        spec: &LocalSpec,
        network: &str,
    ) -> Result<LocalSpec, LocalNetworkError> {
        let mut spec = with_listed_networks(spec)?;
        // A container can still list a removed network, which has no ID and is matched by name.
        let id = self.find_network(network).ok();
        let count_before = spec.networks.len();
        spec.networks.retain(|endpoint| !self.refers_to(endpoint, network, id));
        if spec.networks.len() == count_before {
            return Err(LocalNetworkError::Invalid(format!(
                "the container is not connected to network {network}"
            )));
        }
        if spec.networks.is_empty() {
            spec.network_mode = NetworkMode::None;
        }
        validated(spec)
    }

    /// Whether an endpoint names its network as `key`, or in another way that leads to `id`.
    fn refers_to(&self, endpoint: &NetworkEndpoint, key: &str, id: Option<NetworkId>) -> bool {
        endpoint.network == key || (id.is_some() && self.find_network(&endpoint.network).ok() == id)
    }

    pub(crate) fn container(&self, id: TaskId) -> Option<Arc<ContainerNetworks>> {
        self.containers.borrow().get(&id).cloned()
    }

    /// Reserves interfaces and ports. Errors name containers instead of their IDs.
    pub(super) async fn reserve_sandbox(
        &self,
        id: TaskId,
        request: NetworkRequest,
    ) -> Result<Sandbox, network::Error> {
        self.handle.reserve(id, request).await.map_err(|error| self.with_container_names(error))
    }

    /// Replaces container IDs in an error by names. Errors contain IDs after a restart of the
    /// daemon, because sandboxes do not store their names.
    pub(super) fn with_container_names(&self, mut error: network::Error) -> network::Error {
        let name = |id: &str| {
            let container = id.parse().ok().and_then(|id| self.container(id));
            container.map_or_else(|| id.to_owned(), |container| container.name().to_owned())
        };
        match &mut error {
            network::Error::PortTaken { holder, .. } => *holder = name(holder),
            network::Error::InUse { containers, .. } => {
                let names: Vec<String> = containers.split(", ").map(name).collect();
                *containers = names.join(", ");
            }
            _ => {}
        }
        error
    }

    pub(crate) fn container_ids(&self) -> Vec<TaskId> {
        self.containers.borrow().keys().copied().collect()
    }

    /// Reserves the interfaces of a container from [`Self::set_container`], if it needs any.
    pub async fn reserve_defined(&self, id: TaskId) -> Result<Option<Sandbox>, Error> {
        match self.container(id) {
            Some(container) => self.reserve_container(id, &container).await,
            None => Ok(None),
        }
    }

    /// Reserves the interfaces and ports of a container; `None` if it has no interfaces of its own.
    pub(crate) async fn reserve_container(
        &self,
        id: TaskId,
        container: &ContainerNetworks,
    ) -> Result<Option<Sandbox>, Error> {
        let request = self.prepare_request(id, container).await?;
        if request.attachments.is_empty() {
            return Ok(None);
        }
        // A container that continues an earlier run had its ports before any such service.
        if !container.keeps_ports {
            self.check_ports(&request.host_ports)?;
        }
        self.reserve_or_replace(id, request).await.map(Some).map_err(executor_error)
    }

    /// Converts a container's networks to IDs. On those of the swarm, managers allocate addresses.
    pub(crate) async fn prepare_request(
        &self,
        id: TaskId,
        container: &ContainerNetworks,
    ) -> Result<NetworkRequest, Error> {
        let mut allocated = self.attach_to_swarm(id, container).await?.into_iter();
        let mut request = NetworkRequest {
            name: container.name().to_owned(),
            host_ports: container.ports.clone(),
            port_ranges: container.port_ranges.clone(),
            // The aliases of links are DNS names that only this container resolves.
            has_own_names: !container.links.is_empty(),
            bandwidth: container.bandwidth,
            blocked: container.blocked,
            ..NetworkRequest::default()
        };
        for endpoint in &container.endpoints {
            // `allocated` has one attachment for each network of the swarm, in the same order.
            let from_managers =
                if self.is_swarm_network(&endpoint.network) { allocated.next() } else { None };
            let is_from_managers = from_managers.is_some();
            let attachment = match from_managers {
                Some(attachment) => attachment,
                None => NetworkAttachment {
                    network: self
                        .find_network(&endpoint.network)
                        .map_err(|error| Error::fatal(&error))?,
                    addresses: Vec::new(),
                    aliases: endpoint.aliases.clone(),
                },
            };
            let network = attachment.network;
            if request.attachments.iter().any(|known| known.network == network) {
                let name = &endpoint.network;
                return Err(Error::Fatal(format!("network {name} is requested twice")));
            }
            request.attachments.push(attachment);
            let mut chosen = ChosenAddresses {
                interface: endpoint.interface.clone(),
                gateway_priority: endpoint.gateway_priority,
                ..ChosenAddresses::default()
            };
            // On a network of the swarm, the managers have already handled requested addresses.
            if !is_from_managers {
                chosen.ips.clone_from(&endpoint.ips);
                chosen.mac = endpoint.mac;
                chosen.link_local.clone_from(&endpoint.link_local);
            }
            request.chosen.insert(network, chosen);
        }
        self.add_host_address(&mut request);
        Ok(request)
    }

    /// Gives ports without a host address the default address: the first network's option
    /// `host_binding_ipv4`, or the daemon's setting if that network is the default bridge.
    fn add_host_address(&self, request: &mut NetworkRequest) {
        let networks = self.handle.networks();
        let first = request.attachments.first().map(|attachment| attachment.network);
        let option = first.and_then(|id| networks.get(&id)?.spec.options.get(HOST_ADDRESS_OPTION));
        let is_default_bridge = first.is_none_or(|id| id == DEFAULT_BRIDGE);
        let daemon_address = if is_default_bridge { self.bridge_defaults.address } else { None };
        let address = option.and_then(|text| text.parse().ok()).or(daemon_address);
        let ranges = request.port_ranges.iter_mut().map(|range| &mut range.port);
        for port in request.host_ports.iter_mut().chain(ranges) {
            port.host_ip = port.host_ip.or(address);
        }
    }

    /// Rejects ports that a service publishes on all nodes, through the routing mesh.
    fn check_ports(&self, ports: &[PublishedPort]) -> Result<(), Error> {
        let endpoints = self.endpoints();
        for port in ports {
            if let Some(service) = service_publishing(&endpoints, port) {
                return Err(Error::Fatal(format!(
                    "port {}/{} is in use by service {service}: publish another port",
                    port.published_port, port.protocol
                )));
            }
        }
        Ok(())
    }

    /// Ports of running local containers that a service has published later. On this node, clients
    /// still reach the container there, and not the service.
    pub fn port_conflicts(&self) -> Vec<PortConflict> {
        let running = self.handle.watch_sandboxes().borrow().clone();
        let containers = self.containers.borrow().clone();
        let endpoints = self.endpoints();
        let mut conflicts = Vec::new();
        for (id, container) in containers.iter() {
            let ports = running.get(id).into_iter().flat_map(|sandbox| &sandbox.host_ports);
            conflicts.extend(ports.filter_map(|port| {
                Some(PortConflict {
                    port: port.published_port,
                    protocol: port.protocol,
                    service: service_publishing(&endpoints, port)?,
                    container: container.name().to_owned(),
                })
            }));
        }
        conflicts
    }
}

/// A port of this node that both a service and a local container have published.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PortConflict {
    pub port: u16,
    pub protocol: Protocol,
    /// Name of the service.
    pub service: String,
    /// Name of the container.
    pub container: String,
}

/// The name of the service that publishes the same port through the routing mesh.
fn service_publishing(endpoints: &EndpointTable, port: &PublishedPort) -> Option<String> {
    let is_same = |other: &PublishedPort| {
        other.mode == PublishMode::Ingress
            && port.published_port != 0 // 0 stands for any free port.
            && (other.protocol, other.published_port) == (port.protocol, port.published_port)
    };
    let service = endpoints.services.values().find(|service| service.ports.iter().any(is_same))?;
    Some(service.name.clone())
}

/// Adds names and options to an endpoint. A priority or addresses replace the old ones, if given.
fn add_settings(endpoint: &mut NetworkEndpoint, added: NetworkEndpoint) {
    endpoint.aliases.retain(|alias| !added.aliases.contains(alias));
    endpoint.aliases.extend(added.aliases);
    endpoint.driver_options.extend(added.driver_options);
    if added.gateway_priority != 0 {
        endpoint.gateway_priority = added.gateway_priority;
    }
    if !added.ips.is_empty() {
        endpoint.ips = added.ips;
    }
    if !added.link_local_ips.is_empty() {
        endpoint.link_local_ips = added.link_local_ips;
    }
    if !added.mac_address.is_empty() {
        endpoint.mac_address = added.mac_address;
    }
}

/// An equivalent spec whose `networks` also contain the network that its network mode implies.
pub(super) fn with_listed_networks(spec: &LocalSpec) -> Result<LocalSpec, LocalNetworkError> {
    let networks = networks_of(spec)?;
    if networks.namespace != Namespace::Own {
        return Err(LocalNetworkError::Invalid(format!(
            "a container with network mode {} has no networks of its own",
            spec.network_mode
        )));
    }
    let mut listed = LocalSpec { network_mode: NetworkMode::Listed, ..spec.clone() };
    if networks.endpoints.len() > listed.networks.len() {
        // The network mode names the first network, which the list lacks.
        let first = NetworkEndpoint {
            network: networks.endpoints[0].network.clone(),
            ..NetworkEndpoint::default()
        };
        listed.networks.insert(0, first);
    }
    Ok(listed)
}

pub(super) fn validated(spec: LocalSpec) -> Result<LocalSpec, LocalNetworkError> {
    networks_of(&spec)?;
    Ok(spec)
}

/// Converts a spec without the container's names and its image's ports, which checks do not need.
fn networks_of(spec: &LocalSpec) -> Result<ContainerNetworks, LocalNetworkError> {
    ContainerNetworks::new(Vec::new(), spec, &[])
        .map_err(|error| LocalNetworkError::Invalid(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_connection_keeps_earlier_settings() {
        let mut endpoint = NetworkEndpoint {
            aliases: vec!["old".to_owned(), "db".to_owned()],
            ips: vec![[10, 1, 0, 5].into()],
            ..NetworkEndpoint::default()
        };
        let added = NetworkEndpoint {
            aliases: vec!["db".to_owned(), "new".to_owned()],
            ..NetworkEndpoint::default()
        };
        add_settings(&mut endpoint, added);
        assert_eq!(endpoint.aliases, ["old", "db", "new"]);
        assert_eq!(endpoint.ips.len(), 1);
    }
}
