//! Netlink messages for the return path in a container: replies to clients of published ports must
//! go back to the node that has forwarded the request, and not to the default gateway.

use std::net::IpAddr;

use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::route::{
    RouteAttribute, RouteMessage, RouteMetric, RouteProtocol, RouteScope, RouteType,
};
use netlink_packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};

use super::{CREATE, CREATE_OR_REPLACE, add_neighbor, family};
use crate::return_path::ReplyRoute;
use crate::socket::Request;

/// Routing table of the return path.
const MESH_TABLE: u8 = 100;

/// Index of `lo` in every namespace.
const LOOPBACK_INDEX: u32 = 1;

/// The kernel's routing table of local addresses, `RT_TABLE_LOCAL`.
const LOCAL_TABLE: u8 = 255;

/// Routes replies that the packet filter has marked with [`nft::mesh::MARK`] to `gateway` or
/// through `lo`, and makes the stand-in addresses of nodes local. The first request adds a routing
/// rule, and fails if that exists.
pub(crate) fn route_replies(
    index: u32,
    gateway: IpAddr,
    replies: ReplyRoute,
    mtu: u32,
) -> Vec<Request> {
    let mut rule = RuleMessage::default();
    rule.header.family = family(gateway);
    rule.header.table = MESH_TABLE;
    rule.header.action = RuleAction::ToTable;
    rule.attributes =
        vec![RuleAttribute::FwMark(nft::mesh::MARK), RuleAttribute::FwMask(nft::mesh::MARK)];
    let rule = Request { message: RouteNetlinkMessage::NewRule(rule), flags: CREATE };
    let mut route = RouteMessage::default();
    route.header.address_family = family(gateway);
    route.header.table = MESH_TABLE;
    route.header.protocol = RouteProtocol::Static;
    match replies {
        ReplyRoute::Direct => {
            route.header.kind = RouteType::Unicast;
            route.attributes =
                vec![RouteAttribute::Oif(index), RouteAttribute::Gateway(gateway.into())];
        }
        // The route must be local, because IPv6 rejects packets on other routes through `lo`.
        ReplyRoute::ThroughLoopback | ReplyRoute::ThroughNeighbors => {
            route.header.kind = RouteType::Local;
            route.header.scope = RouteScope::Host;
            route.attributes = vec![
                RouteAttribute::Oif(LOOPBACK_INDEX),
                RouteAttribute::Metrics(vec![RouteMetric::Mtu(mtu)]),
            ];
        }
    }
    let route = Request { message: RouteNetlinkMessage::NewRoute(route), flags: CREATE_OR_REPLACE };
    // A placeholder: the packet filter replaces it with the MAC address of the node.
    let placeholder = types::network::node_mac(0);
    let mut requests = vec![rule, route, add_neighbor(index, gateway, placeholder)];
    let node_subnets = nft::mesh::NODE_ADDRESSES
        .into_iter()
        .filter(|subnet| subnet.address.is_ipv4() == gateway.is_ipv4());
    requests.extend(node_subnets.map(|subnet| add_local_route(index, subnet)));
    if replies == ReplyRoute::ThroughNeighbors {
        for (address, node) in nft::mesh::ReplyHook::neighbors(gateway) {
            requests.push(add_neighbor(index, address, types::network::node_mac(node)));
        }
    }
    requests
}

/// Makes all addresses of a subnet local.
fn add_local_route(index: u32, subnet: nft::mesh::Subnet) -> Request {
    let mut route = RouteMessage::default();
    route.header.address_family = family(subnet.address);
    route.header.destination_prefix_length = subnet.prefix_bits;
    route.header.table = LOCAL_TABLE;
    route.header.protocol = RouteProtocol::Static;
    route.header.kind = RouteType::Local;
    route.header.scope = RouteScope::Host;
    route.attributes =
        vec![RouteAttribute::Oif(index), RouteAttribute::Destination(subnet.address.into())];
    Request { message: RouteNetlinkMessage::NewRoute(route), flags: CREATE_OR_REPLACE }
}
