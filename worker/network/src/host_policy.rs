//! Derives the policy of the host firewall from the network inputs and the node's containers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use nft::host_firewall::{ClusterPorts, Forwarding, HostPolicy};
use types::NodeId;
use types::network::{
    DATA_PATH_PORT_DEFAULT, ENCRYPTED_PORT, GOSSIP_PORT, IMAGE_PORT, Network, NetworkDriver,
};

use crate::desired::{DesiredInputs, bridge_of};
use crate::inputs::NetworkInputs;
use crate::observe::Observed;
use crate::sandbox::InterfaceKind;
use crate::state::PREFIX;

/// Facts about the host that the policy requires.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MachineFacts {
    /// Interfaces on which VXLAN packets arrive; empty means all except those of containers.
    pub(crate) vxlan_interfaces: BTreeSet<String>,
    pub(crate) forwarding_v4: Forwarding,
    pub(crate) forwarding_v6: Forwarding,
}

pub(crate) fn host_policy(inputs: DesiredInputs<'_>, facts: &MachineFacts) -> HostPolicy {
    let view = inputs.view;
    let peers = view.endpoints.peers.values();
    let other_nodes = peers.filter(|peer| peer.node != view.node);
    let mut policy = HostPolicy {
        container_prefix: PREFIX.to_owned(),
        vxlan_port: data_path_port(view),
        vxlan_interfaces: facts.vxlan_interfaces.clone(),
        vxlan_peers: vxlan_peers(inputs),
        cluster_ports: ClusterPorts {
            tcp: [view.manager_port, IMAGE_PORT].into(),
            udp: [GOSSIP_PORT, ENCRYPTED_PORT].into(),
        },
        nodes: other_nodes.flat_map(|peer| &peer.data_path).copied().collect(),
        forwarding_v4: facts.forwarding_v4.clone(),
        forwarding_v6: facts.forwarding_v6.clone(),
        ..HostPolicy::default()
    };
    if let Some(ingress) = view.ingress() {
        policy.answering_bridges.insert(bridge_of(ingress).to_string());
    }
    for interface in inputs.sandboxes.iter().flat_map(|sandbox| &sandbox.interfaces) {
        let InterfaceKind::Bridge { bridge, .. } = &interface.base else {
            continue;
        };
        if !bridge.is_ours() {
            policy.named_bridges.insert(bridge.to_string());
        }
        let network = interface.network.and_then(|id| view.network(id));
        // On a gateway bridge, containers may open connections to the node and through it. On an
        // answering bridge, they may only answer connections of the node.
        let bridges = match (interface.network, network) {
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
pub(crate) fn data_path_port(view: &NetworkInputs) -> u16 {
    let settings = view.endpoints.settings.as_ref();
    settings.map_or(DATA_PATH_PORT_DEFAULT, |settings| settings.data_path_port)
}

/// The addresses of the other nodes on each overlay network without encryption, by its VNIs.
fn vxlan_peers(inputs: DesiredInputs<'_>) -> BTreeMap<u32, BTreeSet<IpAddr>> {
    let view = inputs.view;
    let mut nodes_by_network: BTreeMap<_, BTreeSet<NodeId>> = BTreeMap::new();
    for task in view.endpoints.tasks.values() {
        for attachment in &task.attachments {
            let nodes = nodes_by_network.entry(attachment.network).or_default();
            nodes.insert(task.node);
        }
    }
    let addresses = |network: &Network| -> BTreeSet<IpAddr> {
        let nodes = nodes_by_network.get(&network.id);
        let has_task_on = |node: NodeId| nodes.is_some_and(|nodes| nodes.contains(&node));
        let peers = view.endpoints.peers.values().filter(|peer| {
            // Every node has an endpoint on the ingress network.
            peer.node != view.node && (network.spec.ingress || has_task_on(peer.node))
        });
        peers.flat_map(|peer| &peer.data_path).copied().collect()
    };
    let networks = inputs.overlays().into_iter();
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
pub(crate) fn interfaces_of(addresses: &[IpAddr], observed: &Observed) -> Option<BTreeSet<String>> {
    let mut interfaces = BTreeSet::new();
    for address in addresses {
        for (found, link, _) in &observed.addresses {
            if found.addr() == *address && observed.loopbacks.contains(link) {
                return Some(BTreeSet::new());
            }
            let is_ours = link.is_ours() || observed.state.links.contains_key(link);
            if found.contains(address) && !is_ours {
                interfaces.insert(link.to_string());
            }
        }
    }
    (!interfaces.is_empty()).then_some(interfaces)
}

#[cfg(test)]
mod tests;
