//! Inputs of a node's networking besides its own containers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use types::endpoint_table::{EndpointTable, ProtectedNode, TaskEndpoint};
use types::network::{
    MANAGER_PORT_DEFAULT, Mac, Network, NetworkAttachment, NetworkDriver, NetworkSpec, Subnet,
    endpoint_mac,
};
use types::{Meta, NetworkId, NodeId};

use crate::network_files::NodeOnlyNetworks;

/// This node, and the information from the managers.
#[derive(Clone, Debug)]
pub struct NetworkInputs {
    pub node: NodeId,
    /// Addresses of this node for the traffic of containers, at most one per address family.
    pub data_path: Vec<IpAddr>,
    /// The networks, services, tasks and other nodes, as the managers have sent them.
    pub endpoints: Arc<EndpointTable>,
    /// Nodes that gossip considers dead. Connections go to other nodes as long as there are any.
    pub lost: Arc<BTreeSet<NodeId>>,
    /// TCP port of the managers.
    pub manager_port: u16,
    /// Networks that `endpoints` lacks or has incompletely: the default bridge, those of this node
    /// only, and those with `config-from`, which are `None` while their source network is unknown.
    derived: BTreeMap<NetworkId, Option<Arc<Network>>>,
}

impl NetworkInputs {
    #[must_use]
    pub fn new(node: NodeId, data_path: Vec<IpAddr>, endpoints: Arc<EndpointTable>) -> Self {
        let bridge = default_bridge();
        let mut derived = BTreeMap::new();
        let networks = &endpoints.networks;
        for network in networks.values().filter(|network| network.spec.config_from.is_some()) {
            derived.insert(network.id, with_config(network, networks.values()));
        }
        derived.insert(bridge.id, Some(Arc::new(bridge)));
        Self {
            node,
            data_path,
            endpoints,
            lost: Arc::default(),
            manager_port: MANAGER_PORT_DEFAULT,
            derived,
        }
    }

    /// Replaces [`Self::lost`].
    #[must_use]
    pub fn with_dead_nodes(self, lost: Arc<BTreeSet<NodeId>>) -> Self {
        Self { lost, ..self }
    }

    /// Replaces the port of the managers.
    #[must_use]
    pub fn with_manager_port(self, manager_port: u16) -> Self {
        Self { manager_port, ..self }
    }

    /// Adds the networks that belong to this node only.
    #[must_use]
    pub(crate) fn with_networks(self: Arc<Self>, networks: &NodeOnlyNetworks) -> Arc<Self> {
        if networks.is_empty() {
            return self;
        }
        let mut inputs = Self::clone(&self);
        // A network of the swarm can name a configuration that each node has for itself.
        for (id, derived) in inputs.derived.iter_mut().filter(|(_, derived)| derived.is_none()) {
            let network = self.endpoints.networks.get(id);
            *derived = network.and_then(|network| with_config(network, networks.values()));
        }
        let entries = networks.iter().map(|(id, network)| (*id, Some(Arc::clone(network))));
        inputs.derived.extend(entries);
        Arc::new(inputs)
    }

    /// Removes the subnets of the ingress network that contain an address of `machine`. The node
    /// takes an address in each ingress subnet, which would cut it off from that address. The
    /// subnets stay omitted until the managers move the network.
    #[must_use]
    pub(crate) fn without_conflict(self: &Arc<Self>, machine: &BTreeSet<IpAddr>) -> Arc<Self> {
        let Some(ingress) = self.ingress() else { return Arc::clone(self) };
        let is_used =
            |subnet: &&Subnet| machine.iter().any(|address| subnet.subnet.contains(address));
        let used = ingress.subnets.iter().filter(is_used);
        // An IPv4 and an IPv6 subnet with the same VXLAN identifier are removed together, because a
        // task has an address in both.
        let used_vnis: BTreeSet<u32> = used.map(|subnet| subnet.vni).collect();
        if used_vnis.is_empty() {
            return Arc::clone(self);
        }
        let mut network = Network::clone(ingress);
        network.subnets.retain(|subnet| !used_vnis.contains(&subnet.vni));
        let is_kept = |address: &IpNet| {
            network.subnets.iter().any(|subnet| subnet.subnet.contains(&address.addr()))
        };
        let mut endpoints = EndpointTable::clone(&self.endpoints);
        for task in endpoints.tasks.values_mut() {
            let is_gone = |attachment: &NetworkAttachment| {
                attachment.network == network.id && !attachment.addresses.iter().any(is_kept)
            };
            if task.attachments.iter().any(is_gone) {
                Arc::make_mut(task).attachments.retain(|attachment| !is_gone(attachment));
            }
        }
        if network.subnets.is_empty() {
            endpoints.networks.remove(&network.id);
        } else {
            endpoints.networks.insert(network.id, Arc::new(network));
        }
        Arc::new(Self { endpoints: Arc::new(endpoints), ..Self::clone(self) })
    }

    /// Whether a node is considered dead. Never true for this node.
    pub fn is_lost(&self, node: NodeId) -> bool {
        node != self.node && self.lost.contains(&node)
    }

    /// Whether any task has this address.
    pub(crate) fn has_task_at(&self, network: NetworkId, address: IpAddr) -> bool {
        let attachments = self.endpoints.tasks.values().flat_map(|task| &task.attachments);
        let on_network = attachments.filter(|attachment| attachment.network == network);
        on_network.flat_map(|attachment| &attachment.addresses).any(|own| own.addr() == address)
    }

    /// The tasks whose addresses a superseded task may still use, by network and MAC address.
    pub(crate) fn rightful_holders(&self) -> BTreeMap<(NetworkId, Mac), &TaskEndpoint> {
        let mut holders = BTreeMap::new();
        for task in self.endpoints.tasks.values().filter(|task| task.may_have_rival) {
            for attachment in &task.attachments {
                let mac = attachment.addresses.first().map(|first| endpoint_mac(first.addr()));
                holders.extend(mac.map(|mac| ((attachment.network, mac), &**task)));
            }
        }
        holders
    }

    /// Returns a network with its complete configuration.
    pub fn network(&self, id: NetworkId) -> Option<&Arc<Network>> {
        match self.derived.get(&id) {
            Some(network) => network.as_ref(),
            None => self.endpoints.networks.get(&id),
        }
    }

    /// All nodes of the swarm, or none if the managers have not sent them.
    pub(crate) fn protected_nodes(&self) -> &[ProtectedNode] {
        self.endpoints.settings.as_ref().map_or(&[], |settings| &settings.protected_nodes)
    }

    /// The ingress network, if this node uses it.
    pub fn ingress(&self) -> Option<&Arc<Network>> {
        let is_ingress = |network: &&Arc<Network>| {
            network.spec.ingress && network.spec.driver == NetworkDriver::Overlay
        };
        self.endpoints.networks.values().find(is_ingress)
    }
}

/// Returns the network with the driver options and subnets of the network that its `config_from`
/// names; `None` if that is not among `networks`.
fn with_config<'n>(
    network: &Network,
    mut networks: impl Iterator<Item = &'n Arc<Network>>,
) -> Option<Arc<Network>> {
    let name = network.spec.config_from.as_deref()?;
    let source = networks
        .find(|other| other.spec.config_only && other.spec.name.eq_ignore_ascii_case(name))?;
    let spec = NetworkSpec {
        options: source.spec.options.clone(),
        pools: source.spec.pools.clone(),
        ipv6: source.spec.ipv6,
        ..network.spec.clone()
    };
    Some(Arc::new(Network { spec, ..network.clone() }))
}

/// ID of the default bridge, which no network in the store can have.
pub const DEFAULT_BRIDGE: NetworkId = NetworkId::MIN;

/// The network `bridge`, which exists on each node.
fn default_bridge() -> Network {
    Network {
        id: DEFAULT_BRIDGE,
        meta: Meta::default(),
        spec: NetworkSpec {
            name: "bridge".to_owned(),
            driver: NetworkDriver::Bridge,
            ..NetworkSpec::default()
        },
        subnets: Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn network(number: u128, spec: NetworkSpec) -> (NetworkId, Arc<Network>) {
        let id = NetworkId::from_number(number);
        let network = Network { id, meta: Meta::default(), spec, subnets: Vec::new() };
        (id, Arc::new(network))
    }

    #[test]
    fn network_uses_its_configuration_network() {
        let lan = NetworkSpec {
            name: "lan".to_owned(),
            driver: NetworkDriver::Macvlan,
            config_from: Some("Lan-Config".to_owned()),
            internal: true,
            ..NetworkSpec::default()
        };
        let config = NetworkSpec {
            name: "lan-config".to_owned(),
            driver: NetworkDriver::Macvlan,
            config_only: true,
            ipv6: true,
            options: [("parent".to_owned(), "eth1".to_owned())].into(),
            ..NetworkSpec::default()
        };
        let (id, lan) = network(1, lan);
        let with_networks = |networks: BTreeMap<NetworkId, Arc<Network>>| {
            let endpoints = EndpointTable { networks, ..EndpointTable::default() };
            NetworkInputs::new(NodeId::from_number(9), Vec::new(), Arc::new(endpoints))
        };
        let without_config = with_networks([(id, Arc::clone(&lan))].into());
        assert_eq!(without_config.network(id), None, "its options are not known yet");
        let complete = with_networks([(id, lan), network(2, config.clone())].into());
        let found = complete.network(id).unwrap();
        assert_eq!(found.spec.options, config.options);
        assert!(found.spec.ipv6 && found.spec.internal);
        assert!(complete.network(DEFAULT_BRIDGE).is_some());
    }
}
