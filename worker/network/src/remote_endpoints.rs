//! The endpoints of an overlay network that are on other nodes, and the paths to them.

use std::collections::BTreeMap;
use std::net::IpAddr;

use types::NodeId;
use types::network::{Mac, Network, endpoint_mac, node_mac};

use crate::desired::NodeContext;
use crate::mtu::path;

/// An endpoint on another node.
#[derive(Debug)]
pub(crate) struct RemoteEndpoint {
    /// VXLAN network identifier of its subnet.
    pub(crate) vni: u32,
    pub(crate) mac: Mac,
    pub(crate) addresses: Vec<IpAddr>,
    /// Address of this node on the physical network, from which packets to it are sent.
    pub(crate) local_address: IpAddr,
    /// Address of its node on the physical network.
    pub(crate) node_address: IpAddr,
    /// The number that the managers have assigned to its node.
    pub(crate) node_index: u32,
}

/// Returns the endpoints of a network on other nodes. Serving tasks come last, because callers let
/// the last entry win if an ending task has the same address.
pub(crate) fn remote_endpoints(context: NodeContext<'_>, network: &Network) -> Vec<RemoteEndpoint> {
    let inputs = context.inputs;
    let peers = inputs.endpoints.peers.iter();
    let paths: BTreeMap<NodeId, (IpAddr, IpAddr, u32)> = peers
        .filter(|(node, _)| **node != inputs.node)
        .filter_map(|(node, peer)| {
            let (local, remote) = path(&inputs.data_path, &peer.data_path)?;
            Some((*node, (local, remote, peer.index)))
        })
        .collect();
    let mut endpoints = Vec::new();
    if network.spec.ingress
        && let Some(subnet) = network.subnets.first()
    {
        // Each node is an endpoint too, for the replies to requests that it has forwarded.
        endpoints.extend(paths.values().map(|(local, remote, index)| RemoteEndpoint {
            vni: subnet.vni,
            mac: node_mac(*index),
            addresses: Vec::new(),
            local_address: *local,
            node_address: *remote,
            node_index: *index,
        }));
    }
    for is_serving in [false, true] {
        let tasks = inputs.endpoints.tasks.values().filter(|task| task.serving == is_serving);
        for task in tasks.filter(|task| task.node != inputs.node) {
            let Some((local, remote, index)) = paths.get(&task.node) else { continue };
            let attachments = task.attachments.iter();
            for attachment in attachments.filter(|attachment| attachment.network == network.id) {
                let Some(first_ip) = attachment.addresses.first() else { continue };
                let mut subnets = network.subnets.iter();
                let Some(subnet) = subnets.find(|subnet| subnet.subnet.contains(&first_ip.addr()))
                else {
                    continue;
                };
                endpoints.push(RemoteEndpoint {
                    vni: subnet.vni,
                    mac: endpoint_mac(first_ip.addr()),
                    addresses: attachment.addresses.iter().map(|address| address.addr()).collect(),
                    local_address: *local,
                    node_address: *remote,
                    node_index: *index,
                });
            }
        }
    }
    endpoints
}
