//! The rules that enforce a [`HostPolicy`], in one table for each address family.
//!
//! Containers on a *gateway* bridge may open connections, those on an *answering* bridge may only
//! reply, and all others stay in their network. A *named* bridge lacks the usual prefix.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::{Forwarding, Holders, HostPolicy, TABLE, blocked};
use crate::compile::{Layout, REGISTER_BYTES};
use crate::expression::{
    Connection, Expressions, Header, ICMP, ICMP_V6, Meta, Register, SCRATCH, STATE_ESTABLISHED,
    STATE_RELATED, TCP, UDP, Verdict, address_bytes, arriving_on, interface_name,
};
use crate::plaintext_guard::{INNER_SOURCE_OFFSET, MAC_BYTES, VNI_FORMAT, load_vni, vni_key};
use crate::table::{
    Elements, Family, Format, Hook, PRIORITY_FILTER, Ruleset, Shape, Table, Value, ValueShape,
    family_of, print_as,
};

// Types of ICMP and ICMPv6 messages.
const REDIRECT: u8 = 5;
const ROUTER_ADVERTISEMENT: u8 = 134;
pub(super) const NEIGHBOR_SOLICITATION: u8 = 135;
pub(super) const NEIGHBOR_ADVERTISEMENT: u8 = 136;
const REDIRECT_V6: u8 = 137;

/// Ports of mDNS and LLMNR. They are closed, or a container could answer the node's name queries.
const NAME_QUERY_PORTS: [u16; 2] = [5353, 5355];

/// Multicast groups of mDNS and LLMNR.
const NAME_QUERY_GROUPS: [&str; 4] = ["224.0.0.251", "224.0.0.252", "ff02::fb", "ff02::1:3"];

// Names of chains and sets.
const VXLAN_NETWORKS: &str = "vxlan-networks";
const NODES: &str = "nodes";
const FROM_CONTAINERS: &str = "from-containers";
const CONTAINERS_OUT: &str = "containers-out";
const FOREIGN: &str = "foreign";

pub(super) fn ruleset(policy: &HostPolicy) -> Ruleset {
    let mut ruleset = Ruleset::default();
    for layout in [Layout::V4, Layout::V6] {
        let table = ruleset.table(layout.family, TABLE);
        add_input_chains(layout, policy, table);
        add_vxlan_chains(layout, policy, table);
        add_forward_chains(layout, policy, table);
        if let Some(blocked) = &policy.blocked {
            blocked::add_chains(layout, blocked, table);
        }
        let hook = Hook::new("filter", Hook::OUTPUT, PRIORITY_FILTER);
        table.add_chain("output", Some(hook), output_rules(layout, policy));
    }
    ruleset
}

/// Filters packets to the node itself: those from containers, and VXLAN packets by their network.
fn add_input_chains(layout: Layout, policy: &HostPolicy, table: &mut Table) {
    let mut rules: Vec<Expressions> = container_interfaces(Meta::InputName, policy)
        .map(|rule| rule.verdict(Verdict::Goto(FROM_CONTAINERS)))
        .collect();
    rules.push(load_vni(policy.vxlan_port).lookup_verdict(VXLAN_NETWORKS, SCRATCH));
    let hook = Hook::new("filter", Hook::INPUT, PRIORITY_FILTER);
    table.add_chain("input", Some(hook), rules);
    table.add_chain(FROM_CONTAINERS, None, from_containers_rules(layout, policy));
}

/// Adds a chain for each VXLAN network, which accepts only the packets of its peers.
fn add_vxlan_chains(layout: Layout, policy: &HostPolicy, table: &mut Table) {
    let mut networks = Elements::new();
    for (vni, peers) in &policy.vxlan_peers {
        let name = format!("vxlan-{vni}");
        add_address_set(layout, table, &name, peers);
        let accept_peer = |rule| {
            layout.load_source(rule, SCRATCH).contains(&name, SCRATCH).verdict(Verdict::Accept)
        };
        let interfaces = policy.vxlan_interfaces.iter();
        let mut rules: Vec<_> = interfaces.map(|link| accept_peer(arriving_on(link))).collect();
        if rules.is_empty() {
            // Without a list of interfaces, peers may use any.
            rules.push(accept_peer(Expressions::default()));
        }
        if let Some(holders) = policy.vxlan_holders.get(vni) {
            rules.insert(0, drop_superseded(layout, *vni, holders, table));
        }
        rules.push(Expressions::default().count_and_drop());
        table.add_chain(&name, None, rules);
        networks.insert(vni_key(*vni), Value::Goto(name));
    }
    table.add_map(VXLAN_NETWORKS, Shape { key: VNI_FORMAT, value: ValueShape::Verdict }, networks);
}

/// The rule that drops a frame whose source has moved to another node, whose sets it adds.
fn drop_superseded(layout: Layout, vni: u32, holders: &Holders, table: &mut Table) -> Expressions {
    let [kept, held] = ["kept", "held"].map(|name| format!("{name}-{vni}"));
    table.add_set(
        &kept,
        Format { print_as: print_as::ETHERNET, length: MAC_BYTES },
        holders.keys().map(|mac| mac.to_vec()),
    );
    // In a key, the MAC address fills two registers, and the address of the node follows.
    let print_as = print_as::joined(&[print_as::ETHERNET, layout.print_as]);
    let pairs = holders.iter().flat_map(|(mac, addresses)| {
        let of_family = addresses.iter().filter(|address| family_of(**address) == layout.family);
        of_family.map(move |address| [&mac[..], &[0; 2], &address_bytes(*address)].concat())
    });
    table.add_set(
        &held,
        Format { print_as, length: 2 * REGISTER_BYTES + layout.address_length },
        pairs,
    );
    let load_mac = |rule: Expressions| {
        rule.payload(Register(0), Header::Transport, INNER_SOURCE_OFFSET, MAC_BYTES)
    };
    let is_kept = load_mac(Expressions::default()).contains(&kept, Register(0));
    layout.load_source(load_mac(is_kept), Register(2)).lacks(&held, Register(0)).count_and_drop()
}

/// Packets from containers to the node. Some ports and ICMP types are always dropped. Otherwise
/// [`accept_outward`] decides.
fn from_containers_rules(layout: Layout, policy: &HostPolicy) -> Vec<Expressions> {
    let mut closed_ports = vec![(UDP, policy.vxlan_port)];
    closed_ports.extend(NAME_QUERY_PORTS.map(|port| (UDP, port)));
    closed_ports.extend(cluster_ports(policy));
    let mut rules = Vec::new();
    for (protocol, port) in closed_ports {
        rules.push(Expressions::default().destination_port_is(protocol, port).count_and_drop());
    }
    // These messages are dropped because they would change the routes of the node.
    let drop_icmp = |protocol, icmp_type| {
        Expressions::default().icmp_type_is(protocol, icmp_type).count_and_drop()
    };
    if layout.family == Family::V6 {
        rules.extend([drop_icmp(ICMP_V6, ROUTER_ADVERTISEMENT), drop_icmp(ICMP_V6, REDIRECT_V6)]);
    } else {
        rules.push(drop_icmp(ICMP, REDIRECT));
    }
    rules.extend(accept_outward(policy, blocked::INPUT));
    if layout.family == Family::V6 {
        // Containers ask for the MAC address of the node before they can answer it.
        for bridge in &policy.answering_bridges {
            rules.extend([NEIGHBOR_SOLICITATION, NEIGHBOR_ADVERTISEMENT].map(|icmp_type| {
                arriving_on(bridge).icmp_type_is(ICMP_V6, icmp_type).verdict(Verdict::Accept)
            }));
        }
    }
    rules.push(Expressions::default().count_and_drop());
    rules
}

/// Accepts packets that containers may send out of their networks: all from `gateway_bridges`, and
/// only replies from `answering_bridges`. If destinations are blocked, `chain` checks the former.
fn accept_outward(policy: &HostPolicy, chain: &'static str) -> impl Iterator<Item = Expressions> {
    let verdict = if policy.blocked.is_some() { Verdict::Goto(chain) } else { Verdict::Accept };
    let gateways =
        policy.gateway_bridges.iter().map(move |bridge| arriving_on(bridge).verdict(verdict));
    let replies = policy.answering_bridges.iter().map(|bridge| {
        arriving_on(bridge)
            .connection_has(Connection::State, STATE_ESTABLISHED | STATE_RELATED)
            .verdict(Verdict::Accept)
    });
    gateways.chain(replies)
}

/// Filters the packets that the node forwards.
fn add_forward_chains(layout: Layout, policy: &HostPolicy, table: &mut Table) {
    let prefix = policy.container_prefix.as_bytes();
    let to_outside = |rule: Expressions| rule.meta_lacks_prefix(Meta::OutputName, prefix);
    // The table of the routing mesh decides about packets to containers. Named bridges lack the
    // prefix, so they are accepted before they could count as outside.
    let to_named = policy.named_bridges.iter().map(|name| Expressions::default().output_is(name));
    let mut rules: Vec<Expressions> = to_named.map(|rule| rule.verdict(Verdict::Accept)).collect();
    for from_container in container_interfaces(Meta::InputName, policy) {
        rules.push(to_outside(from_container).verdict(Verdict::Goto(CONTAINERS_OUT)));
    }
    add_address_set(layout, table, NODES, &policy.nodes);
    table.add_chain(CONTAINERS_OUT, None, containers_out_rules(layout, policy));
    let forwarding =
        if layout.family == Family::V6 { &policy.forwarding_v6 } else { &policy.forwarding_v4 };
    // If forwarding is only on for containers, other packets must come from an interface for which
    // the administrator has enabled it, or stay within a bridge of another program.
    if let Forwarding::Only { from, bridges } = forwarding {
        let from_outside = Expressions::default().meta_lacks_prefix(Meta::InputName, prefix);
        rules.push(to_outside(from_outside).verdict(Verdict::Goto(FOREIGN)));
        let enabled = from.iter().map(|interface| arriving_on(interface));
        let bridged = bridges.iter().map(|bridge| arriving_on(bridge).output_is(bridge));
        let accepted = enabled.chain(bridged).map(|rule| rule.verdict(Verdict::Accept));
        let drop_rest = Expressions::default().count_and_drop();
        table.add_chain(FOREIGN, None, accepted.chain([drop_rest]).collect());
    }
    let hook = Hook::new("filter", Hook::FORWARD, PRIORITY_FILTER);
    table.add_chain("forward", Some(hook), rules);
}

/// Packets of containers that leave the node. Masquerading gives them the node's address, so other
/// nodes would trust them: VXLAN and the cluster's ports are therefore blocked.
fn containers_out_rules(layout: Layout, policy: &HostPolicy) -> Vec<Expressions> {
    let vxlan = Expressions::default().destination_port_is(UDP, policy.vxlan_port);
    let mut rules = vec![vxlan.count_and_drop()];
    let to_node = layout.load_destination(Expressions::default(), SCRATCH).contains(NODES, SCRATCH);
    for (protocol, port) in cluster_ports(policy) {
        rules.push(to_node.clone().destination_port_is(protocol, port).count_and_drop());
    }
    rules.extend(accept_outward(policy, blocked::FORWARD));
    rules.push(Expressions::default().count_and_drop());
    rules
}

/// Packets from the node. It does not send name queries to containers.
fn output_rules(layout: Layout, policy: &HostPolicy) -> Vec<Expressions> {
    let groups = NAME_QUERY_GROUPS.map(|text| text.parse::<IpAddr>().expect("a valid address"));
    let mut rules = Vec::new();
    for group in groups.into_iter().filter(|group| family_of(*group) == layout.family) {
        for to_containers in container_interfaces(Meta::OutputName, policy) {
            let loaded = layout.load_destination(to_containers, SCRATCH);
            rules.push(loaded.equals(SCRATCH, &address_bytes(group)).count_and_drop());
        }
    }
    rules
}

fn cluster_ports(policy: &HostPolicy) -> impl Iterator<Item = (u8, u16)> {
    let tcp = policy.cluster_ports.tcp.iter().map(|port| (TCP, *port));
    let udp = policy.cluster_ports.udp.iter().map(|port| (UDP, *port));
    tcp.chain(udp)
}

/// The starts of rules that together match all interfaces of containers, as input or output.
fn container_interfaces(side: Meta, policy: &HostPolicy) -> impl Iterator<Item = Expressions> {
    let prefixed =
        Expressions::default().meta_starts_with(side, policy.container_prefix.as_bytes());
    let names = policy.named_bridges.iter().map(|bridge| interface_name(bridge));
    let named = names.map(move |name| Expressions::default().meta_starts_with(side, &name));
    std::iter::once(prefixed).chain(named)
}

pub(super) fn add_address_set(
    layout: Layout,
    table: &mut Table,
    name: &str,
    addresses: &BTreeSet<IpAddr>,
) {
    let of_family = addresses.iter().filter(|address| family_of(**address) == layout.family);
    let key = Format { print_as: layout.print_as, length: layout.address_length };
    table.add_set(name, key, of_family.copied().map(address_bytes));
}
