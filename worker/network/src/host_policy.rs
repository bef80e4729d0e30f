//! Derives the policy of the host firewall from the network inputs and the node's containers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use nft::host_firewall::{ClusterPorts, Forwarding, HostPolicy};
use types::NodeId;
use types::network::{
    DATA_PATH_PORT_DEFAULT, ENCRYPTED_PORT, GOSSIP_PORT, IMAGE_PORT, Network, NetworkDriver,
};

use crate::desired::{NodeContext, bridge_of};
use crate::inputs::NetworkInputs;
use crate::observe::Observed;
use crate::sandbox::InterfaceKind;
use crate::state::PREFIX;

/// Facts about the host that the policy depends on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MachineFacts {
    /// Interfaces on which VXLAN packets arrive; empty means all except those of containers.
    pub(crate) vxlan_interfaces: BTreeSet<String>,
    /// The forwarding that the administrator has enabled, which the firewall must not block.
    pub(crate) forwarding_v4: Forwarding,
    pub(crate) forwarding_v6: Forwarding,
}

pub(crate) fn host_policy(context: NodeContext<'_>, facts: &MachineFacts) -> HostPolicy {
    let inputs = context.inputs;
    let peers = inputs.endpoints.peers.values();
    let other_nodes = peers.filter(|peer| peer.node != inputs.node);
    let mut policy = HostPolicy {
        container_prefix: PREFIX.to_owned(),
        vxlan_port: data_path_port(inputs),
        vxlan_interfaces: facts.vxlan_interfaces.clone(),
        vxlan_peers: vxlan_peers(context),
        cluster_ports: ClusterPorts {
            tcp: [inputs.manager_port, IMAGE_PORT].into(),
            udp: [GOSSIP_PORT, ENCRYPTED_PORT].into(),
        },
        nodes: other_nodes.flat_map(|peer| &peer.data_path).copied().collect(),
        forwarding_v4: facts.forwarding_v4.clone(),
        forwarding_v6: facts.forwarding_v6.clone(),
        ..HostPolicy::default()
    };
    if let Some(ingress) = inputs.ingress() {
        policy.answering_bridges.insert(bridge_of(ingress).to_string());
    }
    for interface in context.sandboxes.iter().flat_map(|sandbox| &sandbox.interfaces) {
        let InterfaceKind::Bridge { bridge, .. } = &interface.base else { continue };
        if !bridge.has_our_prefix() {
            policy.named_bridges.insert(bridge.to_string());
        }
        let network = interface.network.and_then(|id| inputs.network(id));
        // On a gateway bridge, containers may open connections to the node and through it. On an
        // answering bridge, they may only answer connections of the node.
        let bridges = match (interface.network, network) {
            // An interface without a network is on the bridge for outbound traffic.
            (None, _) => &mut policy.gateway_bridges,
            (Some(_), Some(network)) if network.spec.driver == NetworkDriver::Bridge => {
                if network.spec.internal {
                    &mut policy.answering_bridges
                } else {
                    &mut policy.gateway_bridges
                }
            }
            // The node has no address on other overlays.
            (Some(_), _) => continue,
        };
        bridges.insert(bridge.to_string());
    }
    policy
}

/// The UDP port of VXLAN.
pub(crate) fn data_path_port(inputs: &NetworkInputs) -> u16 {
    let settings = inputs.endpoints.settings.as_ref();
    settings.map_or(DATA_PATH_PORT_DEFAULT, |settings| settings.data_path_port)
}

/// The addresses of the other nodes on each overlay network without encryption, by the VXLAN
/// network identifier of each of its subnets.
fn vxlan_peers(context: NodeContext<'_>) -> BTreeMap<u32, BTreeSet<IpAddr>> {
    let inputs = context.inputs;
    let mut nodes_by_network: BTreeMap<_, BTreeSet<NodeId>> = BTreeMap::new();
    for task in inputs.endpoints.tasks.values() {
        for attachment in &task.attachments {
            let nodes = nodes_by_network.entry(attachment.network).or_default();
            nodes.insert(task.node);
        }
    }
    let addresses = |network: &Network| -> BTreeSet<IpAddr> {
        let nodes = nodes_by_network.get(&network.id);
        let has_task_on = |node: NodeId| nodes.is_some_and(|nodes| nodes.contains(&node));
        let peers = inputs.endpoints.peers.values().filter(|peer| {
            // Every node has an endpoint on the ingress network.
            peer.node != inputs.node && (network.spec.ingress || has_task_on(peer.node))
        });
        peers.flat_map(|peer| &peer.data_path).copied().collect()
    };
    let networks = context.overlays().into_iter();
    networks
        .filter(|network| !network.spec.encrypted)
        .flat_map(|network| {
            let addresses = addresses(network);
            let subnets = network.subnets.iter();
            subnets.map(move |subnet| (subnet.vni, addresses.clone()))
        })
        .collect()
}

/// The interfaces on which packets for these addresses arrive: those in the subnet of an address,
/// since a machine with several interfaces in one subnet answers for its addresses on each. `None`
/// if there is no such interface. Empty, which means all, for an address on a loopback or dummy
/// device.
pub(crate) fn receiving_interfaces(
    addresses: &[IpAddr],
    observed: &Observed,
) -> Option<BTreeSet<String>> {
    let mut interfaces = BTreeSet::new();
    for address in addresses {
        for (found, link, _) in &observed.addresses {
            if found.addr() == *address && observed.loopbacks.contains(link) {
                return Some(BTreeSet::new());
            }
            let is_ours = link.has_our_prefix() || observed.state.links.contains_key(link);
            if found.contains(address) && !is_ours {
                interfaces.insert(link.to_string());
            }
        }
    }
    (!interfaces.is_empty()).then_some(interfaces)
}

#[cfg(test)]
mod tests;
