//! Containers without a service on attachable networks of the swarm.

use executor::Error;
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
    pub(crate) fn is_swarm_network(&self, network: &str) -> bool {
        let found = find_local(&self.network.networks(), network);
        // The endpoint table only has settings while the node is in a swarm.
        matches!(found, Err(LocalNetworkError::NotFound(_)))
            && !DEFAULT_BRIDGE_NAMES.contains(&network)
            && self.endpoints().settings.is_some()
    }

    /// The spec of a container without the networks of the swarm; `None` if it has none.
    /// Fails if the rest of the spec is invalid.
    pub fn without_swarm(&self, spec: &LocalSpec) -> Result<Option<LocalSpec>, LocalNetworkError> {
        let Ok(mut listed) = with_listed_networks(spec) else {
            // The container has no networks of its own.
            return Ok(None);
        };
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
    /// the order of those networks in `container`.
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
            self.swarm.detach(id);
            return Ok(vec![]);
        }
        let running = self.sandbox(id);
        let container = self.connected_container(id, container, &endpoints, running.as_ref());
        self.swarm.attach(container).await
    }

    /// The settings of a container for each of its networks that belongs to the swarm.
    fn swarm_endpoints<'a>(&self, container: &'a ContainerNetworks) -> Vec<&'a CheckedEndpoint> {
        let all = container.endpoints.iter();
        all.filter(|endpoint| self.is_swarm_network(&endpoint.network)).collect()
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
            let interfaces = running.into_iter().flat_map(|sandbox| &sandbox.interfaces);
            let network_id = self.swarm_network(&endpoint.network);
            let mut interfaces = interfaces.filter(|interface| interface.network.is_some());
            let interface = interfaces.find(|interface| interface.network == network_id);
            let names = container.names.iter().chain(&endpoint.aliases);
            NetworkEndpoint {
                network: endpoint.network.clone(),
                aliases: names.cloned().collect(),
                ips: match interface {
                    Some(interface) => {
                        interface.addresses.iter().map(|address| address.addr()).collect()
                    }
                    None => endpoint.ips.clone(),
                },
                ..NetworkEndpoint::default()
            }
        };
        ConnectedContainer {
            id,
            name: container.name().to_owned(),
            networks: endpoints.iter().map(describe).collect(),
        }
    }

    /// Has the managers keep the attachments of containers that have continued without the daemon.
    pub(super) fn resume_on_swarm(&self, running: &[(Sandbox, u32)]) {
        let running = running.iter().filter_map(|(sandbox, _pid)| {
            let container = self.container(sandbox.task)?;
            let endpoints = self.swarm_endpoints(&container);
            if endpoints.is_empty() {
                return None;
            }
            Some(self.connected_container(sandbox.task, &container, &endpoints, Some(sandbox)))
        });
        self.swarm.resume(running);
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
    pub(super) async fn reserve_current(
        &self,
        id: TaskId,
        request: NetworkRequest,
    ) -> Result<Sandbox, network::Error> {
        let reserved = self.reserve_sandbox(id, request.clone()).await?;
        let is_current = |attachment: &NetworkAttachment| {
            let mut interfaces = reserved.interfaces.iter();
            attachment.addresses.is_empty()
                || interfaces.any(|interface| {
                    interface.network == Some(attachment.network)
                        && interface.addresses == attachment.addresses
                })
        };
        if request.attachments.iter().all(is_current) {
            return Ok(reserved);
        }
        self.network.release(id).await?;
        self.reserve_sandbox(id, request).await
    }
}
