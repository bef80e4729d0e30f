//! Derives the policy of the host firewall from the network inputs and the node's containers.
//!
//! On a gateway bridge, containers may open connections to the node and through it. On an answering
//! bridge, they may only answer, as tasks do on the ingress network.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use nft::host_firewall::{ClusterPorts, Forwarding, Holders, HostPolicy};
use types::NodeId;
use types::network::{DATA_PATH_PORT_DEFAULT, GOSSIP_PORT, IMAGE_PORT, Network, NetworkDriver};

use crate::block_policy::block_policy;
use crate::desired::{NodeContext, bridge_of};
use crate::inputs::NetworkInputs;
use crate::observe::{LinkAddress, Observed};
use crate::sandbox::InterfaceKind;
use crate::state::LINK_PREFIX;

/// Facts about the host that the policy depends on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MachineFacts {
    /// Interfaces on which VXLAN packets arrive; empty means all except those of containers.
    pub(crate) vxlan_interfaces: BTreeSet<String>,
    /// The forwarding of each family that the administrator has enabled, and that must stay open.
    pub(crate) forwarding_v4: Forwarding,
    pub(crate) forwarding_v6: Forwarding,
}

pub(crate) fn host_policy(context: NodeContext<'_>, facts: &MachineFacts) -> HostPolicy {
    let inputs = context.inputs;
    let other_nodes = inputs.endpoints.peers.values().filter(|peer| peer.node != inputs.node);
    let mut policy = HostPolicy {
        container_prefix: LINK_PREFIX.to_owned(),
        vxlan_port: data_path_port(inputs),
        vxlan_interfaces: facts.vxlan_interfaces.clone(),
        vxlan_peers: vxlan_peers(context),
        vxlan_holders: vxlan_holders(context),
        cluster_ports: ClusterPorts {
            tcp: [inputs.manager_port, IMAGE_PORT].into(),
            udp: [GOSSIP_PORT, inputs.endpoints.wireguard_port()].into(),
        },
        nodes: other_nodes.flat_map(|peer| &peer.data_path).copied().collect(),
        forwarding_v4: facts.forwarding_v4.clone(),
        forwarding_v6: facts.forwarding_v6.clone(),
        ..HostPolicy::default()
    };
    if inputs.endpoints.is_mesh() {
        for peer in inputs.endpoints.peers.values() {
            policy.nodes.insert(tunnel::tunnel_address(peer.index).into());
            policy.nodes.extend(peer.seen_address);
        }
    }
    if let Some(ingress) = inputs.ingress() {
        policy.answering_bridges.insert(bridge_of(ingress).to_string());
    }
    for interface in context.sandboxes.iter().flat_map(|sandbox| &sandbox.interfaces) {
        let InterfaceKind::Bridge { bridge, .. } = &interface.base else { continue };
        // The rules for the prefix do not match a bridge that a user has named.
        if !bridge.has_our_prefix() {
            policy.named_bridges.insert(bridge.to_string());
        }
        let bridges = match interface.network.map(|id| inputs.network(id)) {
            // An interface without a network is on the bridge for outbound traffic.
            None => &mut policy.gateway_bridges,
            Some(Some(network)) if network.spec.driver == NetworkDriver::Bridge => {
                if network.spec.internal {
                    &mut policy.answering_bridges
                } else {
                    &mut policy.gateway_bridges
                }
            }
            // The bridge of an overlay network or of an unknown one has neither role here.
            Some(_) => continue,
        };
        bridges.insert(bridge.to_string());
    }
    policy.blocked = block_policy(inputs, context.sandboxes, &policy.gateway_bridges);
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
            nodes_by_network.entry(attachment.network).or_default().insert(task.node);
        }
    }
    let peer_addresses_on = |network: &Network| -> BTreeSet<IpAddr> {
        let members = nodes_by_network.get(&network.id);
        let has_task_on = |node: NodeId| members.is_some_and(|nodes| nodes.contains(&node));
        let peers = inputs.endpoints.peers.values().filter(|peer| {
            // Every node has an endpoint on the ingress network.
            peer.node != inputs.node && (network.spec.ingress || has_task_on(peer.node))
        });
        peers.flat_map(|peer| &peer.data_path).copied().collect()
    };
    let mut peers_by_vni = BTreeMap::new();
    for network in context.overlays().into_iter().filter(|network| !network.spec.encrypted) {
        let addresses = peer_addresses_on(network);
        peers_by_vni.extend(network.subnets.iter().map(|subnet| (subnet.vni, addresses.clone())));
    }
    peers_by_vni
}

/// The nodes of the tasks whose addresses a superseded task may still use. On an encrypted network,
/// the tunnel already ties each address to its node. Addresses on the ingress network are not kept.
fn vxlan_holders(context: NodeContext<'_>) -> BTreeMap<u32, Holders> {
    let inputs = context.inputs;
    let overlays = context.overlays();
    let mut holders: BTreeMap<u32, Holders> = BTreeMap::new();
    for ((id, mac), task) in inputs.rightful_holders() {
        let network = overlays.iter().find(|network| network.id == id);
        let plain = network.filter(|network| !network.spec.encrypted && !network.spec.ingress);
        // The source guard already drops frames from tunnels with the address of a local task.
        let peer = inputs.endpoints.peers.get(&task.node).filter(|peer| peer.node != inputs.node);
        let Some((network, peer)) = plain.zip(peer) else { continue };
        for subnet in &network.subnets {
            let addresses = peer.data_path.iter().copied().collect();
            holders.entry(subnet.vni).or_default().insert(mac, addresses);
        }
    }
    holders
}

/// Returns the interfaces on which packets for these addresses arrive, or `None` if there are none.
/// A machine answers for an address on each interface in its subnet. Packets for an address on a
/// loopback or dummy device can arrive anywhere, so the result is then empty, which means all.
pub(crate) fn receiving_interfaces(
    addresses: &[IpAddr],
    observed: &Observed,
) -> Option<BTreeSet<String>> {
    let mut interfaces = BTreeSet::new();
    for address in addresses {
        for LinkAddress { address: assigned, link, .. } in &observed.addresses {
            if assigned.addr() == *address && observed.loopbacks.contains(link) {
                return Some(BTreeSet::new());
            }
            let is_ours = link.has_our_prefix() || observed.state.links.contains_key(link);
            if assigned.contains(address) && !is_ours {
                interfaces.insert(link.to_string());
            }
        }
    }
    (!interfaces.is_empty()).then_some(interfaces)
}

#[cfg(test)]
mod tests;
