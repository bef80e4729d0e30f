//! Rules that keep some containers away from nodes and from link-local addresses.
//!
//! They see the packets from gateway bridges that the other rules would accept. The source address
//! identifies the container, because the [source guard](crate::source_guard) prevents forgery.
//!
//! ```text
//! to a published port of this node   was translated to a container, so neither chain sees it
//! to any other port of this node     blocked-input, whichever address it has
//! to another machine                 blocked-forward, which looks it up in the set of all nodes
//! ```

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::rules::{NEIGHBOR_ADVERTISEMENT, NEIGHBOR_SOLICITATION, add_address_set};
use crate::backend_chain::MatchKey;
use crate::compile::{Layout, REFUSE, address_and_mask, key_of};
use crate::expression::{
    Connection, DIRECTION_REPLY, Expressions, ICMP_V6, SCRATCH, STATE_ESTABLISHED, STATE_NEW,
    Verdict,
};
use crate::service::Frontend;
use crate::table::{Family, Table, family_of};

// Names of chains and sets.
pub(super) const INPUT: &str = "blocked-input";
pub(super) const FORWARD: &str = "blocked-forward";
const FROM_NODES: &str = "kept-from-nodes";
const FROM_LINK_LOCAL: &str = "kept-from-link-local";
const NODES: &str = "protected-nodes";

/// The containers with blocked destinations, and the exceptions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BlockPolicy {
    /// Addresses of the containers that must not reach nodes.
    pub kept_from_nodes: BTreeSet<IpAddr>,
    /// Addresses of the containers that must not reach link-local addresses.
    pub kept_from_link_local: BTreeSet<IpAddr>,
    /// Addresses of all nodes. While they are unknown, every address counts as that of a node.
    pub nodes: Option<BTreeSet<IpAddr>>,
    /// Ports of this node that stay open.
    pub open_here: BTreeSet<Frontend>,
    /// Ports of other nodes that stay open. The unspecified address stands for all nodes.
    pub open_elsewhere: BTreeSet<Frontend>,
}

pub(super) fn add_chains(layout: Layout, policy: &BlockPolicy, table: &mut Table) {
    add_address_set(layout, table, FROM_NODES, &policy.kept_from_nodes);
    add_address_set(layout, table, FROM_LINK_LOCAL, &policy.kept_from_link_local);
    // Conntrack gives a stray segment of a permitted connection neither of these states. It is
    // dropped, because a reset would end that connection.
    let stray = Expressions::default()
        .load_connection(SCRATCH, Connection::State)
        .mask(SCRATCH, &(STATE_NEW | STATE_ESTABLISHED).to_ne_bytes())
        .equals(SCRATCH, &[0; 4]);
    table.add_chain(REFUSE, None, [vec![stray.count_and_drop()], layout.refusal()].concat());

    let mut input = vec![];
    if layout.family == Family::V6 {
        // Containers need the MAC address of their gateway.
        input.extend([NEIGHBOR_SOLICITATION, NEIGHBOR_ADVERTISEMENT].map(|icmp_type| {
            Expressions::default().icmp_type_is(ICMP_V6, icmp_type).verdict(Verdict::Accept)
        }));
    }
    input.extend([accept_replies(), refuse_link_local(layout)]);
    input.extend(accept_ports(layout, table, "open-here", &policy.open_here));
    input.push(sent_by(layout, FROM_NODES).verdict(Verdict::Goto(REFUSE)));
    table.add_chain(INPUT, None, input);

    let mut forward = vec![accept_replies(), refuse_link_local(layout)];
    let mut to_node = sent_by(layout, FROM_NODES);
    if let Some(nodes) = &policy.nodes {
        add_address_set(layout, table, NODES, nodes);
        forward.extend(accept_ports(layout, table, "open-elsewhere", &policy.open_elsewhere));
        to_node = layout.load_destination(to_node, SCRATCH).contains(NODES, SCRATCH);
    }
    forward.push(to_node.verdict(Verdict::Goto(REFUSE)));
    table.add_chain(FORWARD, None, forward);
}

fn sent_by(layout: Layout, set: &str) -> Expressions {
    layout.load_source(Expressions::default(), SCRATCH).contains(set, SCRATCH)
}

/// The direction counts instead of the state, so that a container's connection to a machine ends
/// when that machine becomes a node.
fn accept_replies() -> Expressions {
    let direction = Expressions::default().load_connection(SCRATCH, Connection::Direction);
    direction.equals(SCRATCH, &[DIRECTION_REPLY]).verdict(Verdict::Accept)
}

/// The ranges are those of RFC 3927 and RFC 4291.
fn refuse_link_local(layout: Layout) -> Expressions {
    let (address, mask) = if layout.family == Family::V6 {
        address_and_mask(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0).into(), 10)
    } else {
        address_and_mask(Ipv4Addr::new(169, 254, 0, 0).into(), 16)
    };
    let loaded = layout.load_destination(sent_by(layout, FROM_LINK_LOCAL), SCRATCH);
    loaded.mask(SCRATCH, &mask).equals(SCRATCH, &address).verdict(Verdict::Goto(REFUSE))
}

/// Adds a set for the ports on all addresses and one for the others, and returns their rules.
fn accept_ports(
    layout: Layout,
    table: &mut Table,
    prefix: &str,
    ports: &BTreeSet<Frontend>,
) -> [Expressions; 2] {
    [(MatchKey::Published, "ports"), (MatchKey::Port, "sockets")].map(|(key, suffix)| {
        let name = format!("{prefix}-{suffix}");
        let fits = |port: &&Frontend| {
            family_of(port.address) == layout.family && MatchKey::of(port) == key
        };
        let elements = ports.iter().filter(fits).map(|port| key_of(port, key));
        table.add_set(&name, layout.key_format(key, &[]), elements);
        let (loaded, _next_register) = layout.load_match_key(key);
        loaded.contains(&name, SCRATCH).verdict(Verdict::Accept)
    })
}
