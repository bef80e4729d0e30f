//! Netlink messages for the return path in a container: replies to clients of published ports must
//! go back to the node that has forwarded the request, and not to the default gateway.

use std::net::IpAddr;

use ipnet::IpNet;
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::route::{
    RouteAttribute, RouteMessage, RouteMetric, RouteProtocol, RouteScope, RouteType,
};
use netlink_packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};
use types::network::node_mac;

use super::{CREATE, add_neighbor, family, replace_route, route_message};
use crate::return_path::ReplyRoute;
use crate::socket::Request;

const RETURN_PATH_TABLE: u8 = 100;

/// Before the rules with which VPNs take all packets: gluetun's begin at 98, and Tailscale's at 5210.
const RULE_PRIORITY: u32 = 50;

/// Index of `lo` in every namespace.
const LOOPBACK_INDEX: u32 = 1;

/// The kernel's routing table of local addresses, `RT_TABLE_LOCAL`.
const LOCAL_TABLE: u8 = 255;

/// Routes replies that the packet filter has marked with [`nft::mesh::MARK`] to `gateway` or
/// through `lo`. Also makes [`nft::mesh::NODE_ADDRESSES`] local, which identify the forwarding node
/// of a connection. The first request adds a routing rule, and fails if that exists.
pub(crate) fn route_replies(
    interface_index: u32,
    gateway: IpAddr,
    reply_route: ReplyRoute,
    mtu: u32,
) -> Vec<Request> {
    let mut rule = RuleMessage::default();
    rule.header.family = family(gateway);
    rule.header.table = RETURN_PATH_TABLE;
    rule.header.action = RuleAction::ToTable;
    rule.attributes = vec![
        RuleAttribute::Priority(RULE_PRIORITY),
        RuleAttribute::FwMark(nft::mesh::MARK),
        RuleAttribute::FwMask(nft::mesh::MARK),
    ];
    let add_rule = Request { message: RouteNetlinkMessage::NewRule(rule), flags: CREATE };
    let mut route = RouteMessage::default();
    route.header.address_family = family(gateway);
    route.header.table = RETURN_PATH_TABLE;
    route.header.protocol = RouteProtocol::Static;
    match reply_route {
        ReplyRoute::Direct => {
            route.header.kind = RouteType::Unicast;
            route.attributes =
                vec![RouteAttribute::Oif(interface_index), RouteAttribute::Gateway(gateway.into())];
        }
        // IPv6 rejects other routes through `lo` than local ones. The packets then leave through
        // the interface, so they need its MTU.
        ReplyRoute::ThroughLoopback | ReplyRoute::ThroughNeighbors => {
            route.header.kind = RouteType::Local;
            route.header.scope = RouteScope::Host;
            route.attributes = vec![
                RouteAttribute::Oif(LOOPBACK_INDEX),
                RouteAttribute::Metrics(vec![RouteMetric::Mtu(mtu)]),
            ];
        }
    }
    // No node has the index 0: the packet filter writes the MAC address of the forwarding node.
    let placeholder = add_neighbor(interface_index, gateway, node_mac(0));
    let mut requests = vec![add_rule, replace_route(route), placeholder];
    let node_subnets = nft::mesh::NODE_ADDRESSES
        .into_iter()
        .filter(|subnet| subnet.address.is_ipv4() == gateway.is_ipv4());
    requests.extend(node_subnets.map(|subnet| add_local_route(interface_index, subnet)));
    if reply_route == ReplyRoute::ThroughNeighbors {
        // The MAC address cannot be rewritten, so each node has a neighbor entry that sets it.
        for (address, node_index) in nft::mesh::ReplyHook::neighbors(gateway) {
            requests.push(add_neighbor(interface_index, address, node_mac(node_index)));
        }
    }
    requests
}

/// Shows the addresses to which visitors are translated as subnets of the ingress interface, whose
/// own address is `source`. No packet takes these routes, because the addresses are local. But a
/// firewall such as gluetun's only accepts packets for the subnets of their interface.
pub(crate) fn show_arrivals(link_index: u32, source: IpAddr, task: &[IpAddr]) -> Vec<Request> {
    let of_nodes = nft::mesh::NODE_ADDRESSES
        .map(|subnet| IpNet::new_assert(subnet.address, subnet.prefix_bits));
    let subnets = task.iter().copied().map(IpNet::from).chain(of_nodes);
    let to_request = |subnet| {
        let mut route = route_message(link_index, subnet, None);
        route.attributes.push(RouteAttribute::PrefSource(source.into()));
        replace_route(route)
    };
    subnets.filter(|subnet| subnet.addr().is_ipv4() && source.is_ipv4()).map(to_request).collect()
}

/// Makes all addresses of a subnet local.
fn add_local_route(link_index: u32, subnet: nft::mesh::Subnet) -> Request {
    let mut route = RouteMessage::default();
    route.header.address_family = family(subnet.address);
    route.header.destination_prefix_length = subnet.prefix_bits;
    route.header.table = LOCAL_TABLE;
    route.header.protocol = RouteProtocol::Static;
    route.header.kind = RouteType::Local;
    route.header.scope = RouteScope::Host;
    route.attributes =
        vec![RouteAttribute::Oif(link_index), RouteAttribute::Destination(subnet.address.into())];
    replace_route(route)
}
