//! DNS records that the node derives itself, for containers without a service.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use datapath_client::{NetworkRecords, RecordSet, TaskRecord};
use network::{DEFAULT_BRIDGE, Interface, NodeOnlyNetworks, RunningSandboxes, Sandbox};
use tokio::sync::watch;
use types::{NetworkId, TaskId};

use crate::container_networks::{ContainerMap, ContainerNetworks, Link};
use crate::networks::local::find_local;

/// The sources of the records. A sandbox has the interfaces of a running container.
pub(crate) struct LocalRecordSources {
    pub(crate) networks: watch::Receiver<Arc<NodeOnlyNetworks>>,
    pub(crate) sandboxes: watch::Receiver<Arc<RunningSandboxes>>,
    pub(crate) containers: watch::Receiver<Arc<ContainerMap>>,
}

impl LocalRecordSources {
    /// Fails at shutdown, when a sender is dropped.
    pub(crate) async fn changed(&mut self) -> Result<(), watch::error::RecvError> {
        tokio::select! {
            changed = self.networks.changed() => changed,
            changed = self.sandboxes.changed() => changed,
            changed = self.containers.changed() => changed,
        }
    }

    /// The current records of the networks that belong to this node only, and of the private zones
    /// in which containers resolve the aliases of their links.
    pub(crate) fn current_records(&mut self) -> BTreeMap<NetworkId, NetworkRecords> {
        let networks = Arc::clone(&self.networks.borrow_and_update());
        let sandboxes = Arc::clone(&self.sandboxes.borrow_and_update());
        let containers = Arc::clone(&self.containers.borrow_and_update());
        derive_records(&networks, &sandboxes, &containers)
    }
}

fn derive_records(
    networks: &NodeOnlyNetworks,
    sandboxes: &RunningSandboxes,
    containers: &ContainerMap,
) -> BTreeMap<NetworkId, NetworkRecords> {
    let mut zones: BTreeMap<NetworkId, NetworkRecords> = networks
        .values()
        .map(|network| (network.id, empty_records(network.id, &network.spec.name)))
        .collect();
    for (id, container) in containers.iter() {
        let Some(sandbox) = sandboxes.get(id) else { continue };
        for interface in &sandbox.interfaces {
            let Some(network) = interface.network else { continue };
            if let Some(records) = zones.get_mut(&network) {
                let names = names_on_network(container, networks, network);
                records.sets.push(record_set(*id, names, addresses(interface, networks)));
            }
        }
        if let Some(private_zone) = sandbox.own_names {
            let to_record = |link| link_record(link, sandbox, networks, sandboxes, containers);
            let mut records = empty_records(private_zone, ""); // It has no network's name.
            records.sets = container.links.iter().filter_map(to_record).collect();
            zones.insert(private_zone, records);
        }
    }
    zones
}

fn empty_records(network: NetworkId, name: &str) -> NetworkRecords {
    NetworkRecords { network, name: name.to_owned(), sets: Vec::new() }
}

fn names_on_network(
    container: &ContainerNetworks,
    networks: &NodeOnlyNetworks,
    network: NetworkId,
) -> Vec<String> {
    // Networks of the swarm are not found, and have their records from the managers.
    let on_network = container.endpoints.iter().filter(|endpoint| {
        find_local(networks, &endpoint.network).is_ok_and(|found| found.id == network)
    });
    let aliases = on_network.flat_map(|endpoint| &endpoint.aliases);
    container.names.iter().chain(aliases).cloned().collect()
}

/// The version, the names and the virtual IPs of a set, and the node, only matter for services.
fn record_set(container: TaskId, names: Vec<String>, addresses: Vec<IpAddr>) -> RecordSet {
    RecordSet {
        owner: container.to_string(),
        version: 0,
        names: Vec::new(),
        virtual_ips: Vec::new(),
        tasks: vec![TaskRecord { names, addresses, node: None, is_serving: true }],
    }
}

fn addresses(interface: &Interface, networks: &NodeOnlyNetworks) -> Vec<IpAddr> {
    // A network that is not in `networks` is the default bridge, whose IPv6 addresses get no names,
    // or belongs to the swarm, where an interface only has IPv6 addresses if that is enabled.
    let has_ipv6 = |id| networks.get(&id).map_or(id != DEFAULT_BRIDGE, |network| network.spec.ipv6);
    interface.named_addresses(interface.network.is_some_and(has_ipv6))
}

/// The record for a `--link` of the container in `linking`; `None` while the linked container does
/// not run or shares no network with it.
fn link_record(
    link: &Link,
    linking: &Sandbox,
    networks: &NodeOnlyNetworks,
    sandboxes: &RunningSandboxes,
    containers: &ContainerMap,
) -> Option<RecordSet> {
    let (id, container) =
        containers.iter().find(|(_, container)| container.names.contains(&link.container))?;
    let target = match container.shared_with() {
        // With the network mode `container:`, the addresses are those of the shared container.
        Some(full_id) => {
            let (shared_id, _) = containers.iter().find(|(_, shared)| shared.has_id(full_id))?;
            sandboxes.get(shared_id)?
        }
        None => sandboxes.get(id)?,
    };
    let is_common = |interface: &&Interface| {
        let mut own_networks = linking.interfaces.iter().filter_map(|own| own.network);
        own_networks.any(|network| interface.network == Some(network))
    };
    let interface = target.interfaces.iter().find(is_common)?;
    let mut names = vec![link.alias.clone()];
    // On the default bridge, no other record has the linked container's own name.
    if interface.network == Some(DEFAULT_BRIDGE) {
        names.push(link.container.clone());
    }
    names.dedup(); // The alias can equal the name.
    let mut set = record_set(*id, names, addresses(interface, networks));
    // `owner` identifies a record set in its zone, but two links can lead to the same container.
    set.owner = format!("{}.{}", link.alias, set.owner);
    Some(set)
}

#[cfg(test)]
mod tests;
