//! Netlink messages for the IPv6 reverse path check of firewalld, which drops a packet if no route
//! to its source uses the interface on which it has arrived. Packets of overlay networks have
//! [`MARK`] during that check, and a routing rule selects a separate table with routes for them.

use ipnet::IpNet;
use netlink_packet_route::route::{RouteAttribute, RouteHeader};
use netlink_packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use nft::reverse_path::MARK;

use super::{CREATE, replace_route, route_message};
use crate::socket::{NO_FLAGS, Request};

/// The routing table has the number of the mark.
const TABLE: u32 = MARK;

/// Priority of the routing rule. It precedes those of VPNs, whose interface the check would find.
const PRIORITY: u32 = 100;

/// Adds an on-link route through a link to the separate table.
pub(crate) fn add_reverse_path(link_index: u32, destination: IpNet) -> Request {
    let gateway = None;
    let mut route = route_message(link_index, destination, gateway);
    // The header only has room for table numbers up to 255.
    route.header.table = RouteHeader::RT_TABLE_UNSPEC;
    route.attributes.push(RouteAttribute::Table(TABLE));
    replace_route(route)
}

pub(crate) fn add_reverse_path_rule() -> Request {
    Request { message: RouteNetlinkMessage::NewRule(rule()), flags: CREATE }
}

pub(crate) fn delete_reverse_path_rule() -> Request {
    Request { message: RouteNetlinkMessage::DelRule(rule()), flags: NO_FLAGS }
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
