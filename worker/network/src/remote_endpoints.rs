//! Remote endpoints: the nodes on which the endpoints of a network run.

use std::collections::BTreeMap;
use std::net::IpAddr;

use types::NodeId;
use types::network::{Mac, Network, endpoint_mac, node_mac};

use crate::desired::DesiredInputs;
use crate::mtu::path;

/// An endpoint on another node.
#[derive(Debug)]
pub(crate) struct RemoteEndpoint {
    pub(crate) vni: u32,
    pub(crate) mac: Mac,
    pub(crate) addresses: Vec<IpAddr>,
    /// Local underlay address for packets to it.
    pub(crate) local: IpAddr,
    /// Underlay address of the other node.
    pub(crate) node: IpAddr,
    /// Index of that node.
    pub(crate) peer: u32,
}

/// Returns the endpoints of a network on other nodes. Serving tasks come last, because callers let
/// the last entry win if an ending task has the same address.
pub(crate) fn remote_endpoints(
    inputs: DesiredInputs<'_>,
    network: &Network,
) -> Vec<RemoteEndpoint> {
    let view = inputs.view;
    let paths: BTreeMap<NodeId, (IpAddr, IpAddr, u32)> = view
        .endpoints
        .peers
        .iter()
        .filter(|(node, _)| **node != inputs.view.node)
        .filter_map(|(node, peer)| {
            let (local, remote) = path(&view.data_path, &peer.data_path)?;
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
            local: *local,
            node: *remote,
            peer: *index,
        }));
    }
    for serves in [false, true] {
        let tasks = view.endpoints.tasks.values().filter(|task| task.serving == serves);
        for task in tasks.filter(|task| task.node != inputs.view.node) {
            let Some((local, remote, index)) = paths.get(&task.node) else {
                continue;
            };
            let attachments = task.attachments.iter();
            for attachment in attachments.filter(|attachment| attachment.network == network.id) {
                let Some(first_ip) = attachment.addresses.first() else {
                    continue;
                };
                let mut subnets = network.subnets.iter();
                let Some(subnet) = subnets.find(|subnet| subnet.subnet.contains(&first_ip.addr()))
                else {
                    continue;
                };
                endpoints.push(RemoteEndpoint {
                    vni: subnet.vni,
                    mac: endpoint_mac(first_ip.addr()),
                    addresses: attachment.addresses.iter().map(|address| address.addr()).collect(),
                    local: *local,
                    node: *remote,
                    peer: *index,
                });
            }
        }
    }
    endpoints
}
