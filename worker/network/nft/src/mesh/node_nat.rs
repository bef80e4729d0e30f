//! NAT of a node: published ports, and outbound connections of containers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::os::fd::BorrowedFd;

use super::{ETHERNET_DESTINATION, ETHERNET_SOURCE, NODE_MAC_PREFIX, clamp_handshake};
use crate::balancer::{PRIORITY_REFUSE, add_translation};
use crate::compile::{Layout, Site, address_and_mask, family_of, is_translated};
use crate::conntrack::Flow;
use crate::error::{Error, Result};
use crate::expression::{
    Compare, Connection, Expressions, Header, Meta, Register, STATE_ESTABLISHED, STATE_RELATED,
    Verdict, address_bytes,
};
use crate::ruleset_sync::{Applied, Difference, RulesetSync, Size};
use crate::service::{Frontend, Service, Services, check_interface};
use crate::table::{
    Family, Hook, PRIORITY_FILTER, PRIORITY_MANGLE, PRIORITY_RAW, PRIORITY_SOURCE_NAT, Ruleset,
};

/// Name of the tables in the families `ip` and `ip6`.
const TABLE: &str = "swarm-mesh";

/// The bridges of a node that the rules refer to.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeBridges {
    /// The bridge of the ingress network, if it exists.
    pub ingress: Option<String>,
    /// Index of this node, which determines the MAC address of the ingress bridge; 0 if unknown.
    pub index: u32,
    /// Bridges with external access.
    pub outbound: Vec<Outbound>,
    /// Bridges from and to which the node forwards nothing.
    pub internal: Vec<String>,
}

impl NodeBridges {
    /// The bridges behind which the backends of published ports can be.
    pub fn translated_bridges(&self) -> impl Iterator<Item = &str> {
        let outbound = self.outbound.iter().map(|outbound| &outbound.bridge);
        outbound.chain(&self.ingress).map(String::as_str)
    }

    /// The MAC address of the ingress bridge.
    fn own_mac(&self) -> Vec<u8> {
        [&NODE_MAC_PREFIX[..], &self.index.to_be_bytes()].concat()
    }
}

/// A bridge whose containers reach external networks through the node's addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outbound {
    pub bridge: String,
    pub subnets: Vec<Subnet>,
    /// Whether its containers are isolated from each other. (The caller must isolate the bridge
    /// ports.)
    pub isolated: bool,
    /// Whether packets leave the node with its address instead of that of their container.
    pub masquerades: bool,
    /// The source address for masquerading; `None` uses the address of the outgoing interface.
    pub source: Option<IpAddr>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Subnet {
    /// Any address in the subnet.
    pub address: IpAddr,
    /// Prefix length: up to 32, or 128 for IPv6.
    pub prefix_bits: u8,
}

/// Published ports and NAT of a node.
///
/// The [`Frontend`] of a service is a [`Frontend::published`] port, or a port of one address of the
/// node. Its backends are addresses on the ingress network or, for `mode=host`, the address of a
/// container on an outbound bridge. [`Service::interfaces`] describes ports that are limited to
/// interfaces.
///
/// Rules of other programs stay in force: a packet that another table drops is dropped. A firewall
/// that drops forwarded packets by default must accept packets from and to these bridges.
#[derive(Debug)]
pub struct NodeNat {
    sync: RulesetSync,
    bridges: NodeBridges,
}

impl NodeNat {
    /// Creates the NAT of a network namespace. Nothing changes before the first [`Self::replace`],
    /// which adopts the rules of an earlier process. For `seed` see [`crate::Balancer::open`].
    pub fn open(namespace: BorrowedFd<'_>, seed: u64) -> Result<Self> {
        Self::open_at(Some(namespace), seed)
    }

    /// Creates the NAT of the calling thread's namespace.
    pub fn open_here(seed: u64) -> Result<Self> {
        Self::open_at(None, seed)
    }

    fn open_at(namespace: Option<BorrowedFd<'_>>, seed: u64) -> Result<Self> {
        Ok(Self {
            sync: RulesetSync::open(namespace, TABLE, seed)?,
            bridges: NodeBridges::default(),
        })
    }

    /// Replaces the bridges and the published ports.
    pub fn replace(&mut self, bridges: NodeBridges, ports: Services) -> Result<Applied> {
        check_bridges(&bridges)?;
        check_ports(ports.keys())?;
        let applied = self.sync.replace(base(&bridges), ports)?;
        self.bridges = bridges;
        Ok(applied)
    }

    /// Changes these ports; `None` removes one. Other ports are not affected.
    pub fn change(&mut self, changed: BTreeMap<Frontend, Option<Service>>) -> Result<Applied> {
        check_ports(changed.keys())?;
        let bridges = &self.bridges;
        self.sync.change_services(|| base(bridges), changed)
    }

    /// The bridges as last applied.
    pub fn bridges(&self) -> &NodeBridges {
        &self.bridges
    }

    /// The published ports as last applied.
    pub fn ports(&self) -> &Services {
        self.sync.services()
    }

    /// Whether deleting the stale connections of an earlier change has failed. The next
    /// [`Self::replace`] tries again.
    pub fn is_unfinished(&self) -> bool {
        self.sync.is_unfinished()
    }

    /// Returns a conflicting published port: the same protocol and number, on the same address or
    /// with one of them on all addresses.
    pub fn conflict(&self, wanted: &Frontend) -> Option<Frontend> {
        let clashes = |published: &Frontend| {
            published != wanted
                && published.port == wanted.port
                && published.address.is_ipv4() == wanted.address.is_ipv4()
                && (published.address.is_unspecified() || wanted.address.is_unspecified())
        };
        let ports = self.ports();
        if ports.contains_key(wanted) {
            return Some(*wanted);
        }
        ports.keys().copied().find(clashes)
    }

    /// Deletes all connections to backends that no longer exist and returns their number. TCP
    /// clients receive a reset, even if they only wait for data.
    pub fn forget_backends(&mut self, gone: &BTreeSet<IpAddr>) -> Result<usize> {
        // Only translated connections count: their destination is not the backend itself.
        let is_over =
            |flow: &Flow| gone.contains(&flow.responder) && flow.destination != flow.responder;
        self.sync.forget(is_over)
    }

    /// Compares the kernel with the last applied state.
    pub fn verify(&mut self) -> Result<Difference> {
        self.sync.verify()
    }

    /// Restores the last applied state. Returns the differences.
    pub fn repair(&mut self) -> Result<Difference> {
        self.sync.repair()
    }

    /// Counts the objects in the kernel.
    pub fn size(&mut self) -> Result<Size> {
        self.sync.size()
    }

    pub fn clear(&mut self) -> Result<Applied> {
        self.bridges = NodeBridges::default();
        self.sync.clear()
    }
}

fn check_bridges(bridges: &NodeBridges) -> Result<()> {
    let outbound = bridges.outbound.iter().map(|bridge| &bridge.bridge);
    let names = outbound.chain(&bridges.internal).chain(&bridges.ingress);
    for name in names {
        check_interface(name)?;
    }
    for subnet in bridges.outbound.iter().flat_map(|bridge| &bridge.subnets) {
        let bits = if subnet.address.is_ipv4() { 32 } else { 128 };
        if subnet.prefix_bits > bits {
            return Err(Error::Invalid {
                field: "prefix of a subnet",
                value: subnet.prefix_bits.to_string(),
                allowed: "at most 32, or 128 for IPv6",
            });
        }
    }
    Ok(())
}

fn check_ports<'a>(mut frontends: impl Iterator<Item = &'a Frontend>) -> Result<()> {
    match frontends.find(|frontend| frontend.port.is_none()) {
        None => Ok(()),
        Some(frontend) => Err(Error::Invalid {
            field: "published port",
            value: frontend.to_string(),
            allowed: "a frontend of a node has a port",
        }),
    }
}

/// Tables without services.
fn base(bridges: &NodeBridges) -> Ruleset {
    let mut base = Ruleset::default();
    for layout in [Layout::V4, Layout::V6] {
        let table = base.table(layout.family, TABLE);
        layout.add_skeleton(table, Site::Node);
        for (name, number) in [("prerouting", Hook::PREROUTING), ("output", Hook::OUTPUT)] {
            let exempt = || exempt_ipv6_loopback(layout, number);
            let refuse = Hook::new("filter", number, PRIORITY_REFUSE);
            let refusal = [exempt(), layout.jumps_to_refusal(Site::Node)].concat();
            table.chain(&format!("refuse-{name}"), Some(refuse), refusal);
            let translation = [exempt(), layout.jumps_to_backends(Site::Node)].concat();
            add_translation(table, name, number, translation);
        }
        let hook = Hook::new("filter", Hook::PREROUTING, PRIORITY_RAW);
        table.chain("guard", Some(hook), guard(layout, bridges));
        let hook = Hook::new("filter", Hook::FORWARD, PRIORITY_FILTER);
        table.chain("forward", Some(hook), forward(bridges));
        let hook = Hook::new("filter", Hook::POSTROUTING, PRIORITY_MANGLE);
        table.chain("clamp", Some(hook), vec![clamp()]);
        let hook = Hook::new("nat", Hook::POSTROUTING, PRIORITY_SOURCE_NAT);
        table.chain("postrouting", Some(hook), masquerade(layout, bridges));
    }
    base
}

/// Excludes packets from the node to ::1, so that they are rejected immediately or answered by a
/// local program: the kernel accepts no replies to ::1 from elsewhere (RFC 4291, 2.5.3), and IPv6
/// has no `route_localnet`.
fn exempt_ipv6_loopback(layout: Layout, hook: u32) -> Vec<Expressions> {
    if layout.family != Family::V6 || hook != Hook::OUTPUT {
        return vec![];
    }
    let loopback = std::net::Ipv6Addr::LOCALHOST.octets();
    let rule = layout.load_destination(Expressions::default(), Register(0));
    vec![rule.equals(Register(0), &loopback).verdict(Verdict::Accept)]
}

fn match_input(name: &str) -> Expressions {
    Expressions::default().interface(Register(0), Meta::InputName, Compare::Equal, name)
}

fn match_output(rule: Expressions, how: Compare, name: &str) -> Expressions {
    rule.interface(Register(0), Meta::OutputName, how, name)
}

/// Matches packets that enter a bridge from elsewhere. With `br_netfilter`, bridged packets arrive
/// and leave on the same bridge.
fn entering_bridge(name: &str) -> Expressions {
    let to_bridge = match_output(Expressions::default(), Compare::Equal, name);
    to_bridge.interface(Register(0), Meta::InputName, Compare::Different, name)
}

/// Rules before connection tracking: they drop packets from bridges to 127.0.0.0/8, and include
/// [`untrack_bridged_ingress`].
///
/// With `route_localnet`, external packets to 127.0.0.1 would be accepted, although only the node
/// itself may use this address. (Replies still have the node's address here; it is translated back
/// later.)
fn guard(layout: Layout, bridges: &NodeBridges) -> Vec<Expressions> {
    let bridged = untrack_bridged_ingress(bridges);
    if layout.family != Family::V4 {
        return bridged.into_iter().collect();
    }
    let to_loopback = bridges.translated_bridges().map(|name| {
        layout
            .load_destination(match_input(name), Register(0))
            .bits(Register(0), &[255, 0, 0, 0], &[0; 4])
            .equals(Register(0), &[127, 0, 0, 0])
            .verdict(Verdict::Drop)
    });
    to_loopback.chain(bridged).collect()
}

/// Exempts packets between other nodes and tasks, which the ingress bridge only forwards, from
/// connection tracking. With `br_netfilter`, as on a node with Docker, the packet filter sees these
/// packets, and conntrack would change the port of a client that also uses this node.
fn untrack_bridged_ingress(bridges: &NodeBridges) -> Option<Expressions> {
    let ingress = bridges.ingress.as_ref()?;
    if bridges.index == 0 {
        return None; // The bridge's own MAC address is not known yet.
    }
    let to_others = match_input(ingress)
        .payload(Register(0), Header::Link, ETHERNET_DESTINATION, 6)
        .compare(Register(0), Compare::Different, &bridges.own_mac());
    Some(to_others.untracked())
}

/// Containers only receive translated packets and replies.
fn forward(bridges: &NodeBridges) -> Vec<Expressions> {
    let mut rules = vec![];
    for name in &bridges.internal {
        let out_of = match_output(match_input(name), Compare::Different, name);
        rules.push(out_of.verdict(Verdict::Drop));
        rules.push(entering_bridge(name).verdict(Verdict::Drop));
    }
    rules.push(
        Expressions::default()
            .connection(Register(0), Connection::State)
            .any_bit(Register(0), STATE_ESTABLISHED | STATE_RELATED)
            .verdict(Verdict::Accept),
    );
    rules.push(is_translated(Expressions::default(), Register(0)).verdict(Verdict::Accept));
    for Outbound { bridge, isolated, .. } in &bridges.outbound {
        if *isolated {
            let within = match_output(match_input(bridge), Compare::Equal, bridge);
            rules.push(within.verdict(Verdict::Drop));
        }
        rules.push(entering_bridge(bridge).verdict(Verdict::Drop));
    }
    if let Some(ingress) = &bridges.ingress {
        rules.push(entering_bridge(ingress).verdict(Verdict::Drop));
        rules.extend(routed_between_tasks(ingress, &bridges.own_mac()));
    }
    rules
}

/// Drops packets that a task asks the node to route to another task, where they would arrive with
/// the node's MAC address. With `br_netfilter`, bridged packets from and to other nodes have the
/// same interfaces, and must pass.
fn routed_between_tasks(ingress: &str, own_mac: &[u8]) -> [Expressions; 2] {
    let from_task = || {
        match_output(match_input(ingress), Compare::Equal, ingress)
            .payload(Register(0), Header::Link, ETHERNET_SOURCE, 2)
            .compare(Register(0), Compare::Different, &NODE_MAC_PREFIX)
    };
    let to_bridge = from_task()
        .payload(Register(0), Header::Link, ETHERNET_DESTINATION, 6)
        .equals(Register(0), own_mac);
    // The node also receives frames for the MAC addresses of the bridge's ports.
    let mac_prefix = from_task().payload(Register(0), Header::Link, ETHERNET_DESTINATION, 2);
    let to_port = mac_prefix.compare(Register(0), Compare::Different, &NODE_MAC_PREFIX);
    [to_bridge, to_port].map(|rule| rule.counter().verdict(Verdict::Drop))
}

/// Limits the segment size of translated connections in both directions, so that they do not depend
/// on ICMP reaching the client.
fn clamp() -> Expressions {
    clamp_handshake(is_translated(Expressions::default(), Register(0)))
}

fn masquerade(layout: Layout, bridges: &NodeBridges) -> Vec<Expressions> {
    let mut rules = vec![];
    let translated = is_translated(Expressions::default(), Register(0));
    if layout.family == Family::V4 {
        // Connections from the node to its own port at 127.0.0.1, to which containers could not
        // reply.
        let loopback = Subnet { address: [127, 0, 0, 0].into(), prefix_bits: 8 };
        let rule = source_in(layout, translated.clone(), loopback);
        rules.push(match_output(rule, Compare::Different, "lo").masquerade());
    }
    for outbound in &bridges.outbound {
        let bridge = &outbound.bridge;
        for subnet in &outbound.subnets {
            if family_of(subnet.address) != layout.family {
                continue;
            }
            // Connections from a container to a published port of a container on the same bridge:
            // the reply must return through this node.
            let hairpin = source_in(layout, translated.clone(), *subnet);
            rules.push(match_output(hairpin, Compare::Equal, bridge).masquerade());
            if outbound.masquerades {
                let from_subnet = source_in(layout, Expressions::default(), *subnet);
                let leaving = match_output(from_subnet, Compare::Different, bridge);
                rules.push(match outbound.source {
                    Some(source) if family_of(source) == layout.family => leaving
                        .constant(Register(0), &address_bytes(source))
                        .translate_source(layout.family.number().into(), Register(0)),
                    Some(_) | None => leaving.masquerade(),
                });
            }
        }
    }
    rules
}

/// Ends the rule unless the source is in the subnet.
fn source_in(layout: Layout, rule: Expressions, subnet: Subnet) -> Expressions {
    let (address, mask) = address_and_mask(subnet.address, subnet.prefix_bits);
    let no_flip = vec![0; mask.len()];
    layout
        .load_source(rule, Register(0))
        .bits(Register(0), &mask, &no_flip)
        .equals(Register(0), &address)
}
