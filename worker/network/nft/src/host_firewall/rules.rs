//! The rules that enforce a [`HostPolicy`], in one table for each address family.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::{Forwarding, HostPolicy, TABLE};
use crate::compile::{Layout, family_of};
use crate::expression::{
    Compare, Connection, Expressions, Header, Meta, Register, STATE_ESTABLISHED, STATE_RELATED,
    Verdict, address_bytes,
};
use crate::table::{
    Elements, Family, Format, Hook, PRIORITY_FILTER, Ruleset, Shape, Table, Value, ValueShape,
    print_as,
};

const ICMP: u8 = 1;
const TCP: u8 = 6;
const UDP: u8 = 17;
const ICMP_V6: u8 = 58;

/// Ports of mDNS and LLMNR. They are closed, or a container could answer the node's name queries.
const NAME_PORTS: [u16; 2] = [5353, 5355];

/// Multicast groups of mDNS and LLMNR.
const NAME_GROUPS: [&str; 4] = ["224.0.0.251", "224.0.0.252", "ff02::fb", "ff02::1:3"];

// Names of chains and sets.
const VXLAN_NETWORKS: &str = "vxlan-networks";
const NODES: &str = "nodes";
const FROM_CONTAINERS: &str = "from-containers";
const CONTAINERS_OUT: &str = "containers-out";
const WITHOUT_CONTAINERS: &str = "foreign";

pub(super) fn of(policy: &HostPolicy) -> Ruleset {
    let mut rules = Ruleset::default();
    for layout in [Layout::V4, Layout::V6] {
        let table = rules.table(layout.family, TABLE);
        input(layout, policy, table);
        forward(layout, policy, table);
        let hook = Hook::new("filter", Hook::OUTPUT, PRIORITY_FILTER);
        table.chain("output", Some(hook), output(layout, policy));
    }
    rules
}

/// Packets to the node itself. VXLAN packets are checked by their network identifier, which is in
/// the three bytes at offset 12 of the UDP packet.
fn input(layout: Layout, policy: &HostPolicy, table: &mut Table) {
    let vxlan = Expressions::default()
        .destination_port_is(Register(0), UDP, policy.vxlan_port)
        .payload(Register(0), Header::Transport, 12, 3)
        .lookup_verdict(VXLAN_NETWORKS, Register(0));
    let mut rules: Vec<Expressions> = container_interfaces(Meta::InputName, policy)
        .map(|rule| rule.verdict(Verdict::Goto(FROM_CONTAINERS)))
        .collect();
    rules.push(vxlan);
    let hook = Hook::new("filter", Hook::INPUT, PRIORITY_FILTER);
    table.chain("input", Some(hook), rules);
    table.chain(FROM_CONTAINERS, None, from_containers_rules(layout, policy));
    let mut networks = Elements::new();
    for (identifier, peers) in &policy.vxlan_peers {
        let name = format!("vxlan-{identifier}");
        add_addresses(layout, table, &name, peers);
        let from_peer = |rule| {
            let rule = layout.load_source(rule, Register(0));
            let rule = rule.contains(&name, Register(0));
            rule.verdict(Verdict::Accept)
        };
        let interfaces = policy.vxlan_interfaces.iter();
        let mut rules: Vec<_> =
            interfaces.map(|interface| from_peer(coming_from(interface))).collect();
        if rules.is_empty() {
            // Without a list of interfaces, peers may use any.
            rules.push(from_peer(Expressions::default()));
        }
        rules.push(Expressions::default().counter().verdict(Verdict::Drop));
        table.chain(&name, None, rules);
        let key = identifier.to_be_bytes()[1..].to_vec();
        networks.insert(key, Value::Goto(name));
    }
    let shape = Shape {
        key: Format { print_as: print_as::INTEGER, length: 3 },
        value: ValueShape::Verdict,
    };
    table.map(VXLAN_NETWORKS, shape, networks);
}

/// Packets from containers to the node. Some ports and ICMP types are always dropped. Otherwise
/// [`accept_outward`] decides.
fn from_containers_rules(layout: Layout, policy: &HostPolicy) -> Vec<Expressions> {
    let mut closed_ports = vec![(UDP, policy.vxlan_port)];
    closed_ports.extend(NAME_PORTS.map(|port| (UDP, port)));
    closed_ports.extend(cluster_ports(policy));
    let mut rules: Vec<Expressions> = closed_ports
        .into_iter()
        .map(|(protocol, port)| {
            Expressions::default()
                .destination_port_is(Register(0), protocol, port)
                .counter()
                .verdict(Verdict::Drop)
        })
        .collect();
    // Messages that would change the routes of the node.
    let (protocol, types): (u8, &[u8]) = match layout.family {
        Family::V6 => (ICMP_V6, &[ROUTER_ADVERTISEMENT, REDIRECT_V6]),
        _ => (ICMP, &[REDIRECT]),
    };
    for kind in types {
        let rule = icmp_type_is(protocol, *kind);
        rules.push(rule.counter().verdict(Verdict::Drop));
    }
    rules.extend(accept_outward(policy));
    if layout.family == Family::V6 {
        // Containers ask for the MAC address of the node before they can answer it.
        for bridge in &policy.answering_bridges {
            rules.extend([NEIGHBOR_SOLICITATION, NEIGHBOR_ADVERTISEMENT].map(|kind| {
                let rule = coming_from(bridge).then(icmp_type_is(ICMP_V6, kind));
                rule.verdict(Verdict::Accept)
            }));
        }
    }
    rules.push(Expressions::default().counter().verdict(Verdict::Drop));
    rules
}

/// Accepts packets that containers may send out of their networks: all from `gateway_bridges`, and
/// only replies from `answering_bridges`.
fn accept_outward(policy: &HostPolicy) -> impl Iterator<Item = Expressions> {
    let gateways =
        policy.gateway_bridges.iter().map(|bridge| coming_from(bridge).verdict(Verdict::Accept));
    let responses = policy.answering_bridges.iter().map(|bridge| {
        coming_from(bridge)
            .connection(Register(0), Connection::State)
            .any_bit(Register(0), STATE_ESTABLISHED | STATE_RELATED)
            .verdict(Verdict::Accept)
    });
    gateways.chain(responses)
}

// Types of ICMP and ICMPv6 messages.
const REDIRECT: u8 = 5;
const ROUTER_ADVERTISEMENT: u8 = 134;
const NEIGHBOR_SOLICITATION: u8 = 135;
const NEIGHBOR_ADVERTISEMENT: u8 = 136;
const REDIRECT_V6: u8 = 137;

/// Packets that the node forwards.
fn forward(layout: Layout, policy: &HostPolicy, table: &mut Table) {
    let prefix = &policy.container_prefix;
    let to_outside = |rule: Expressions| {
        rule.interface_prefix(Register(0), Meta::OutputName, Compare::Different, prefix)
    };
    // The table of the routing mesh decides about packets to containers.
    let to_named = policy.named_bridges.iter().map(|bridge| interface_is(Meta::OutputName, bridge));
    let mut rules: Vec<Expressions> = to_named.map(|rule| rule.verdict(Verdict::Accept)).collect();
    let from_containers = container_interfaces(Meta::InputName, policy);
    rules.extend(
        from_containers.map(|rule| to_outside(rule).verdict(Verdict::Goto(CONTAINERS_OUT))),
    );
    add_addresses(layout, table, NODES, &policy.nodes);
    table.chain(CONTAINERS_OUT, None, containers_out(layout, policy));
    let forwarding = match layout.family {
        Family::V6 => &policy.forwarding_v6,
        _ => &policy.forwarding_v4,
    };
    if let Forwarding::Only { from, bridges } = forwarding {
        let from_outside = interface_begins(Meta::InputName, Compare::Different, prefix);
        rules.push(to_outside(from_outside).verdict(Verdict::Goto(WITHOUT_CONTAINERS)));
        let mut foreign: Vec<_> =
            from.iter().map(|interface| coming_from(interface).verdict(Verdict::Accept)).collect();
        foreign.extend(bridges.iter().map(|bridge| {
            coming_from(bridge)
                .interface(Register(0), Meta::OutputName, Compare::Equal, bridge)
                .verdict(Verdict::Accept)
        }));
        foreign.push(Expressions::default().counter().verdict(Verdict::Drop));
        table.chain(WITHOUT_CONTAINERS, None, foreign);
    }
    let hook = Hook::new("filter", Hook::FORWARD, PRIORITY_FILTER);
    table.chain("forward", Some(hook), rules);
}

/// Packets of containers that leave the node. Masquerading gives them the node's address, so other
/// nodes would trust them: VXLAN and the cluster's ports are therefore blocked.
fn containers_out(layout: Layout, policy: &HostPolicy) -> Vec<Expressions> {
    let vxlan = Expressions::default().destination_port_is(Register(0), UDP, policy.vxlan_port);
    let mut rules = vec![vxlan.counter().verdict(Verdict::Drop)];
    rules.extend(cluster_ports(policy).map(|(protocol, port)| {
        layout
            .load_destination(Expressions::default(), Register(0))
            .contains(NODES, Register(0))
            .destination_port_is(Register(0), protocol, port)
            .counter()
            .verdict(Verdict::Drop)
    }));
    rules.extend(accept_outward(policy));
    rules.push(Expressions::default().counter().verdict(Verdict::Drop));
    rules
}

/// Packets from the node. It does not send name queries to containers.
fn output(layout: Layout, policy: &HostPolicy) -> Vec<Expressions> {
    let groups = NAME_GROUPS.map(|group| group.parse::<IpAddr>().expect("groups are addresses"));
    groups
        .into_iter()
        .filter(|group| family_of(*group) == layout.family)
        .flat_map(|group| {
            container_interfaces(Meta::OutputName, policy).map(move |to_containers| {
                layout
                    .load_destination(to_containers, Register(0))
                    .equals(Register(0), &address_bytes(group))
                    .counter()
                    .verdict(Verdict::Drop)
            })
        })
        .collect()
}

fn cluster_ports(policy: &HostPolicy) -> impl Iterator<Item = (u8, u16)> {
    let tcp = policy.cluster_ports.tcp.iter().map(|port| (TCP, *port));
    let udp = policy.cluster_ports.udp.iter().map(|port| (UDP, *port));
    tcp.chain(udp)
}

fn interface_begins(which: Meta, how: Compare, prefix: &str) -> Expressions {
    Expressions::default().interface_prefix(Register(0), which, how, prefix)
}

fn coming_from(interface: &str) -> Expressions {
    interface_is(Meta::InputName, interface)
}

fn interface_is(which: Meta, interface: &str) -> Expressions {
    Expressions::default().interface(Register(0), which, Compare::Equal, interface)
}

/// The starts of rules that together match all interfaces of containers.
fn container_interfaces(which: Meta, policy: &HostPolicy) -> impl Iterator<Item = Expressions> {
    let prefixed = interface_begins(which, Compare::Equal, &policy.container_prefix);
    let bridges = policy.named_bridges.iter();
    std::iter::once(prefixed).chain(bridges.map(move |bridge| interface_is(which, bridge)))
}

fn icmp_type_is(protocol: u8, kind: u8) -> Expressions {
    Expressions::default()
        .protocol_is(Register(0), protocol)
        .payload(Register(0), Header::Transport, 0, 1)
        .equals(Register(0), &[kind])
}

fn add_addresses(layout: Layout, table: &mut Table, name: &str, addresses: &BTreeSet<IpAddr>) {
    let elements = addresses
        .iter()
        .filter(|address| family_of(**address) == layout.family)
        .map(|address| (address_bytes(*address), Value::Nothing));
    let shape = Shape {
        key: Format { print_as: layout.print_as, length: layout.address_length },
        value: ValueShape::Nothing,
    };
    table.map(name, shape, elements.collect());
}
