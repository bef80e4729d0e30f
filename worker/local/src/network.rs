//! Connects local containers to networks, and disconnects them.

use network_services::{ContainerNetworks, LocalNetworkError, Networks};
use types::local::{LocalSpec, NetworkEndpoint, NetworkMode};

use crate::container::LocalContainer;
use crate::{Error, LocalContainers, hosts};

impl LocalContainer {
    /// Whether its user has chosen `--network none`, and has not left that network since.
    fn has_mode_none(&self) -> bool {
        self.spec.network_mode == NetworkMode::None && !self.status.is_disconnected
    }

    /// Whether it shows its ports: as in Docker, only while it runs on a network of its own.
    pub fn shows_ports(&self) -> bool {
        let lacks_own_network = matches!(
            self.spec.network_mode,
            NetworkMode::Host | NetworkMode::None | NetworkMode::Container(_)
        );
        self.is_running() && !lacks_own_network
    }

    /// The networks of the new `spec` that were connected since the last run; none while it runs.
    fn added_networks(&self, spec: &LocalSpec) -> Result<Vec<String>, Error> {
        if self.is_running() {
            return Ok(vec![]);
        }
        let old_networks = self.networks()?;
        let earlier = &self.status.added_networks;
        let keys = spec.networks.iter().map(|endpoint| endpoint.network.clone());
        Ok(keys.filter(|key| earlier.contains(key) || !old_networks.has_network(key)).collect())
    }

    /// Its networks and published ports.
    pub(crate) fn networks(&self) -> Result<ContainerNetworks, Error> {
        let mut dns_names = vec![self.name.clone(), self.short_id()];
        let hostname = self.hostname();
        if !dns_names.contains(&hostname) {
            dns_names.push(hostname);
        }
        // No ports of the image are passed, because the creation has copied them into the spec.
        Ok(ContainerNetworks::new(dns_names, &self.spec, &[])?)
    }
}

impl LocalContainers {
    /// Connects a container to another network, also while it runs, and adds links to containers
    /// there.
    pub async fn connect(
        &self,
        key: &str,
        endpoint: NetworkEndpoint,
        links: Vec<String>,
    ) -> Result<(), Error> {
        // A temporary spec lets `resolve_links` check the links against the new network alone.
        let mut link_spec =
            LocalSpec { networks: vec![endpoint.clone()], links, ..LocalSpec::default() };
        if !link_spec.links.is_empty() {
            self.resolve_links(&mut link_spec)?;
        }
        let links = link_spec.links;
        let change = move |networks: &Networks, container: &LocalContainer| {
            if container.has_mode_none() {
                return Err(LocalNetworkError::Invalid(format!(
                    "container {} has the network mode none, which excludes other networks: \
                     disconnect it from network none first",
                    container.name
                )));
            }
            let mut spec = container.spec.clone();
            spec.links.retain(|link| !links.contains(link));
            spec.links.extend(links);
            networks.connected(&spec, endpoint, container.is_running())
        };
        self.change_networks(key, change).await
    }

    /// Disconnects a container from a network, also while it runs.
    pub async fn disconnect(&self, key: &str, network: &str) -> Result<(), Error> {
        let network = network.to_owned();
        let change = move |networks: &Networks, container: &LocalContainer| {
            // Leaving network `none` keeps the spec. `change_networks` then sets `is_disconnected`,
            // which permits other networks.
            if NetworkMode::new(&network) == NetworkMode::None && container.has_mode_none() {
                return Ok(container.spec.clone());
            }
            networks.disconnected(&container.spec, &network)
        };
        self.change_networks(key, change).await
    }

    /// Applies and saves the spec that `change` returns. An error restores the old networks.
    async fn change_networks(
        &self,
        key: &str,
        change: impl FnOnce(&Networks, &LocalContainer) -> Result<LocalSpec, LocalNetworkError>
        + Send
        + 'static,
    ) -> Result<(), Error> {
        let this = self.clone();
        let entry = self.entry(key)?;
        let changing = async move {
            let _guard = entry.operation_lock.lock().await;
            let old_container = entry.get();
            let spec = change(this.shared.executor.networks(), &old_container)?;
            let added = old_container.added_networks(&spec)?;
            let mut new_container = LocalContainer::clone(&old_container);
            new_container.spec = spec.clone();
            let mut result = this.apply_networks(&new_container).await;
            if result.is_ok() {
                let save = |container: &mut LocalContainer| {
                    container.status.is_disconnected = spec.network_mode == NetworkMode::None;
                    container.status.added_networks = added;
                    container.spec = spec;
                    Ok(())
                };
                result = entry.save(save).await;
            }
            if result.is_err()
                && let Err(error) = this.apply_networks(&old_container).await
            {
                let name = &old_container.name;
                let error = failure::chain(&error);
                tracing::warn!(
                    container = name,
                    error,
                    "failed to restore the networks of a container"
                );
            }
            result
        };
        self.run_to_completion(changing).await
    }

    /// Names of the containers on networks of the swarm.
    pub fn names_on_swarm_networks(&self) -> Vec<String> {
        let networks = self.shared.executor.networks();
        let containers = self.entries().into_iter().map(|entry| entry.get());
        let connected = containers.filter(|container| {
            // `None` means that it has no such network. An error means that its spec is invalid.
            matches!(networks.without_swarm(&container.spec), Ok(Some(_)))
        });
        connected.map(|container| container.name.clone()).collect()
    }

    /// Disconnects all containers from the networks of the swarm, which the node leaves.
    pub async fn leave_swarm(&self) {
        for name in self.names_on_swarm_networks() {
            let change = |networks: &Networks, container: &LocalContainer| {
                let reduced_spec = networks.without_swarm(&container.spec)?;
                Ok(reduced_spec.unwrap_or_else(|| container.spec.clone()))
            };
            if let Err(error) = self.change_networks(&name, change).await {
                let error = failure::chain(&error);
                tracing::error!(
                    container = name,
                    error,
                    "failed to disconnect a container from the swarm"
                );
            }
        }
    }

    /// Registers the networks of a container, and updates its interfaces and hosts file if it runs.
    pub(crate) async fn apply_networks(&self, container: &LocalContainer) -> Result<(), Error> {
        let executor = &self.shared.executor;
        let task = container.task();
        let old_hosts = executor.own_hosts(&task);
        executor.networks().set_container(container.id, container.networks()?);
        if let Some(running) = self.running_container(container).await? {
            executor.adjust_local(&task, &running).await?;
            let new_hosts = executor.own_hosts(&task);
            if new_hosts != old_hosts {
                let change = move |text: &str| hosts::replace_entries(text, &old_hosts, &new_hosts);
                self.change_hosts(container, change).await;
            }
        }
        Ok(())
    }
}
