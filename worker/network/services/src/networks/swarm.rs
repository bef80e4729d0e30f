//! Containers without a service on attachable networks of the swarm.

use executor::Error;
use ipnet::IpNet;
use network::{NetworkRequest, Sandbox};
use types::local::{ConnectedContainer, LocalSpec, NetworkEndpoint, NetworkMode};
use types::network::NetworkAttachment;
use types::{NetworkId, TaskId};

use super::Networks;
use super::containers::{validated, with_listed_networks};
use super::local::{find_local, select};
use crate::LocalNetworkError;
use crate::container_networks::{CheckedEndpoint, ContainerNetworks, DEFAULT_BRIDGE_NAMES};

impl Networks {
    /// Whether the managers must look up this name or ID: the node is in a swarm, and no local
    /// network matches. The network does not have to exist.
    pub(crate) fn is_swarm_network(&self, key: &str) -> bool {
        let found = find_local(&self.handle.networks(), key);
        // The endpoint table only has settings while the node is in a swarm.
        matches!(found, Err(LocalNetworkError::NotFound(_)))
            && !DEFAULT_BRIDGE_NAMES.contains(&key)
            && self.endpoints().settings.is_some()
    }

    /// The spec that remains of a container when the node leaves the swarm; `None` if it uses no
    /// network of the swarm. Fails if the rest of the spec is invalid.
    pub fn without_swarm(&self, spec: &LocalSpec) -> Result<Option<LocalSpec>, LocalNetworkError> {
        // This fails for a container that has no networks of its own.
        let Ok(mut listed) = with_listed_networks(spec) else { return Ok(None) };
        let count_before = listed.networks.len();
        listed.networks.retain(|endpoint| !self.is_swarm_network(&endpoint.network));
        if listed.networks.len() == count_before {
            return Ok(None);
        }
        if listed.networks.is_empty() {
            listed.network_mode = NetworkMode::None;
        }
        validated(listed).map(Some)
    }

    /// Has the managers attach a container to its networks of the swarm. Returns the attachments in
    /// the order of those networks in `container`. Fails if one of them has a MAC address.
    pub(super) async fn attach_to_swarm(
        &self,
        id: TaskId,
        container: &ContainerNetworks,
    ) -> Result<Vec<NetworkAttachment>, Error> {
        let endpoints = self.swarm_endpoints(container);
        if let Some(endpoint) = endpoints.iter().find(|endpoint| endpoint.mac.is_some()) {
            return Err(Error::Fatal(format!(
                "a MAC address cannot be selected on network {} of the swarm",
                endpoint.network
            )));
        }
        if endpoints.is_empty() {
            self.swarm.detach(id); // It may just have been disconnected from the last one.
            return Ok(vec![]);
        }
        let running = self.sandbox(id);
        let connected = self.connected_container(id, container, &endpoints, running.as_ref());
        self.swarm.attach(connected).await
    }

    /// The settings of a container for each of its networks that belongs to the swarm.
    fn swarm_endpoints<'a>(&self, container: &'a ContainerNetworks) -> Vec<&'a CheckedEndpoint> {
        let is_of_swarm = |endpoint: &&CheckedEndpoint| self.is_swarm_network(&endpoint.network);
        container.endpoints.iter().filter(is_of_swarm).collect()
    }

    /// Describes a container for the managers. If it runs, it keeps the addresses of `running`.
    fn connected_container(
        &self,
        id: TaskId,
        container: &ContainerNetworks,
        endpoints: &[&CheckedEndpoint],
        running: Option<&Sandbox>,
    ) -> ConnectedContainer {
        let describe = |endpoint: &&CheckedEndpoint| {
            let interface = self.swarm_network(&endpoint.network).and_then(|network| {
                running?.interfaces.iter().find(|interface| interface.network == Some(network))
            });
            let ips = match interface {
                Some(interface) => interface.addresses.iter().map(IpNet::addr).collect(),
                None => endpoint.ips.clone(),
            };
            NetworkEndpoint {
                network: endpoint.network.clone(),
                aliases: container.names.iter().chain(&endpoint.aliases).cloned().collect(),
                ips,
                ..NetworkEndpoint::default()
            }
        };
        ConnectedContainer {
            id,
            name: container.name().to_owned(),
            networks: endpoints.iter().map(describe).collect(),
        }
    }

    /// After a restart of the daemon, has the managers keep the attachments of running containers.
    pub(super) fn resume_swarm_attachments(&self, running: &[(Sandbox, u32)]) {
        let connected = running.iter().filter_map(|(sandbox, _pid)| {
            let container = self.container(sandbox.task)?;
            let endpoints = self.swarm_endpoints(&container);
            if endpoints.is_empty() {
                return None;
            }
            Some(self.connected_container(sandbox.task, &container, &endpoints, Some(sandbox)))
        });
        self.swarm.resume(connected);
    }

    /// The only network of the swarm that this node uses and that matches `key`, if there is one.
    pub(super) fn swarm_network(&self, key: &str) -> Option<NetworkId> {
        match select(&self.endpoints().networks, key)[..] {
            [network] => Some(network.id),
            _ => None,
        }
    }

    /// Reserves interfaces and ports. A reservation of an earlier daemon is replaced if the
    /// managers have allocated other addresses since.
    pub(super) async fn reserve_or_replace(
        &self,
        id: TaskId,
        request: NetworkRequest,
    ) -> Result<Sandbox, network::Error> {
        let reserved = self.reserve_sandbox(id, request.clone()).await?;
        let is_current = |attachment: &NetworkAttachment| {
            // Without addresses from the managers, the node selects them, so any are current.
            attachment.addresses.is_empty()
                || reserved.interfaces.iter().any(|interface| {
                    interface.network == Some(attachment.network)
                        && interface.addresses == attachment.addresses
                })
        };
        if request.attachments.iter().all(is_current) {
            return Ok(reserved);
        }
        self.handle.release(id).await?;
        self.reserve_sandbox(id, request).await
    }
}
