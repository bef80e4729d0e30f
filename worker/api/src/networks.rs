//! The networks that belong to this machine only, and the networks of its containers.

use std::net::IpAddr;
use std::sync::Arc;

pub use network_services::{LocalEndpoint, LocalNetwork};
use types::filter::Filter;
use types::local::NetworkEndpoint;
use types::network::PublishedPort;
use types::network::predefined::canonical_key;
use types::{NetworkId, NetworkSpec};

use crate::{ContainerParts, Error, ErrorKind, require_container_parts};

/// The networks of this machine.
#[derive(Clone)]
pub struct Networks {
    /// `None` if the node runs no containers. Methods without a `Result` then find nothing.
    pub(crate) parts: Option<ContainerParts>,
}

impl Networks {
    fn parts(&self) -> Result<&ContainerParts, Error> {
        require_container_parts(self.parts.as_ref())
    }

    pub async fn create(&self, spec: NetworkSpec) -> Result<NetworkId, Error> {
        Ok(self.parts()?.networks.create_network(spec).await?)
    }

    /// The predefined networks, such as `bridge` and `host`, then the others sorted by name.
    pub fn list(&self) -> Result<Vec<LocalNetwork>, Error> {
        let mut networks = self.parts()?.networks.list_networks();
        for entry in networks.iter_mut().filter(|entry| entry.is_predefined) {
            // Users see the same fixed ID for a predefined network on all nodes.
            let id = selection::network::id(&entry.network, entry.is_predefined);
            Arc::make_mut(&mut entry.network).id = id;
        }
        Ok(networks)
    }

    /// The IPv4 gateway of the default bridge, the only predefined network with address pools.
    pub fn host_gateway(&self) -> Option<IpAddr> {
        let networks = self.list().ok()?;
        let predefined = networks.iter().filter(|entry| entry.is_predefined);
        let pools = predefined.flat_map(|entry| &entry.network.spec.pools);
        pools.filter_map(|pool| pool.gateway).find(IpAddr::is_ipv4)
    }

    /// The running containers of this machine on a network of the cluster.
    pub fn endpoints_on(&self, network: &types::Network) -> Vec<LocalEndpoint> {
        self.parts().map(|parts| parts.networks.endpoints_on(network)).unwrap_or_default()
    }

    pub async fn remove(&self, key: &str) -> Result<(), Error> {
        self.parts()?.networks.remove_network(canonical_key(key)).await?;
        Ok(())
    }

    /// Removes the unused networks that match the filters, and returns their names.
    pub async fn prune(&self, filters: &[Filter]) -> Result<Vec<String>, Error> {
        Ok(self.parts()?.networks.prune_networks(filters).await?)
    }

    /// Names those of the ports that the firewall seems to close, with the command that opens them.
    pub async fn advise_on_ports(
        &self,
        ports: Vec<PublishedPort>,
    ) -> Result<Option<String>, Error> {
        Ok(self.parts()?.networks.advise_on_ports(ports).await)
    }

    /// Connects a local container, one without a service, to a network of this machine or the
    /// cluster. `links` are its `--link`s to containers on that network.
    pub async fn connect(
        &self,
        container: &str,
        endpoint: NetworkEndpoint,
        links: Vec<String>,
    ) -> Result<(), Error> {
        let connected = self.parts()?.local.connect(container, endpoint, links).await;
        connected.map_err(|error| match error {
            // The executor refuses the connection, for example because the address is in use.
            local::Error::Executor(executor::Error::Fatal(problem)) => {
                ErrorKind::NetworkRefused.error(problem)
            }
            error => error.into(),
        })
    }

    /// Disconnects a local container from a network. With `force`, the container need not exist.
    pub async fn disconnect(
        &self,
        container: &str,
        network: &str,
        force: bool,
    ) -> Result<(), Error> {
        match self.parts()?.local.disconnect(container, network).await {
            // The removal of the container has already disconnected it.
            Err(local::Error::NoSuchContainer(_)) if force => Ok(()),
            disconnected => Ok(disconnected?),
        }
    }

    /// The names of the local containers that use networks of the swarm.
    pub fn containers_on_swarm(&self) -> Vec<String> {
        self.parts().map(|parts| parts.local.names_on_swarm_networks()).unwrap_or_default()
    }
}
