//! Netlink messages for the routes with which packets that have [`MARK`] pass the IPv6 reverse path
//! check of firewalld. That check drops a packet if no route to its source uses the interface on
//! which it has arrived.

use ipnet::IpNet;
use netlink_packet_route::route::{RouteAttribute, RouteHeader};
use netlink_packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use nft::reverse_path::MARK;

use super::{CREATE, add_route};
use crate::socket::Request;

/// The routing table has the number of the mark.
const TABLE: u32 = MARK;

/// Priority of the routing rule. It precedes the rules of VPNs, whose default route would win.
const PRIORITY: u32 = 100;

pub(crate) fn add_reverse_path(index: u32, destination: IpNet) -> Request {
    let mut request = add_route(index, destination, None);
    if let RouteNetlinkMessage::NewRoute(route) = &mut request.message {
        // The header only has room for table numbers up to 255.
        route.header.table = RouteHeader::RT_TABLE_UNSPEC;
        route.attributes.push(RouteAttribute::Table(TABLE));
    }
    request
}

pub(crate) fn add_reverse_path_rule() -> Request {
    Request { message: RouteNetlinkMessage::NewRule(rule()), flags: CREATE }
}

pub(crate) fn delete_reverse_path_rule() -> Request {
    Request { message: RouteNetlinkMessage::DelRule(rule()), flags: 0 }
}

fn rule() -> RuleMessage {
    let mut rule = RuleMessage::default();
    rule.header.family = AddressFamily::Inet6;
    rule.header.action = RuleAction::ToTable;
    rule.attributes = vec![
        RuleAttribute::Priority(PRIORITY),
        RuleAttribute::FwMark(MARK),
        RuleAttribute::Table(TABLE),
    ];
    rule
}
