//! The endpoints of an overlay network that are on other nodes, and the paths to them.

use std::collections::BTreeMap;
use std::net::IpAddr;

use types::network::{Mac, Network, NetworkAttachment, endpoint_mac, node_mac};
use types::{NetworkId, NodeId};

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

/// The addresses of one family with which this node reaches another one, and that node's index.
struct PathToNode {
    local: IpAddr,
    remote: IpAddr,
    index: u32,
}

impl PathToNode {
    fn endpoint(&self, vni: u32, mac: Mac, addresses: Vec<IpAddr>) -> RemoteEndpoint {
        let Self { local: local_address, remote: node_address, index: node_index } = *self;
        RemoteEndpoint { vni, mac, addresses, local_address, node_address, node_index }
    }
}

/// Returns each network with its endpoints on other nodes. Tasks that accept new connections come
/// last, because callers let the last entry win if a stopping task has the same address.
pub(crate) fn remote_endpoints<'a>(
    context: NodeContext<'_>,
    networks: impl IntoIterator<Item = &'a Network>,
) -> Vec<(&'a Network, Vec<RemoteEndpoint>)> {
    let mut found: BTreeMap<NetworkId, _> =
        networks.into_iter().map(|network| (network.id, (network, Vec::new()))).collect();
    if found.is_empty() {
        return Vec::new();
    }
    let inputs = context.inputs;
    let mut paths: BTreeMap<NodeId, PathToNode> = BTreeMap::new();
    for (node, peer) in inputs.endpoints.peers.iter().filter(|(node, _)| **node != inputs.node) {
        // A mesh also connects nodes without a common address family, through a relay.
        let address_of = |index| IpAddr::from(tunnel::tunnel_address(index));
        let in_mesh = inputs
            .endpoints
            .is_mesh()
            .then(|| (address_of(context.index()), address_of(peer.index)));
        if let Some((local, remote)) = path(&inputs.data_path, &peer.data_path).or(in_mesh) {
            paths.insert(*node, PathToNode { local, remote, index: peer.index });
        }
    }
    for (network, endpoints) in found.values_mut().filter(|(network, _)| network.spec.ingress) {
        let Some(subnet) = network.subnets.first() else { continue };
        // In the routing mesh, replies return to the node that has forwarded the request.
        let of_node = |path: &PathToNode| path.endpoint(subnet.vni, node_mac(path.index), vec![]);
        endpoints.extend(paths.values().map(of_node));
    }
    let (serving, others): (Vec<_>, Vec<_>) =
        inputs.endpoints.tasks.values().partition(|task| task.serving);
    for task in others.into_iter().chain(serving) {
        for attached in &task.attachments {
            if let Some((network, endpoints)) = found.get_mut(&attached.network)
                && let Some(path) = paths.get(&task.node)
            {
                endpoints.extend(endpoint_of(attached, network, path));
            }
        }
    }
    found.into_values().collect()
}

/// `None` if the attachment has no address in a subnet of the network.
fn endpoint_of(
    attachment: &NetworkAttachment,
    network: &Network,
    path: &PathToNode,
) -> Option<RemoteEndpoint> {
    let first = attachment.addresses.first()?.addr();
    let subnet = network.subnets.iter().find(|subnet| subnet.subnet.contains(&first))?;
    let addresses = attachment.addresses.iter().map(ipnet::IpNet::addr).collect();
    Some(path.endpoint(subnet.vni, endpoint_mac(first), addresses))
}
