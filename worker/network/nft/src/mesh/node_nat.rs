//! NAT of a node: published ports, and outbound connections of containers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::BorrowedFd;

use super::{ETHERNET_DESTINATION, ETHERNET_SOURCE, NODE_MAC_PREFIX, clamp_handshake};
use crate::balancer::{PRIORITY_REFUSE, add_translation};
use crate::compile::{Layout, NamespaceKind, address_and_mask};
use crate::error::{Error, Result};
use crate::expression::{
    Connection, Expressions, Header, Meta, SCRATCH, STATE_ESTABLISHED, STATE_RELATED,
    STATUS_CONFIRMED, STATUS_TRANSLATED, Verdict, arriving_on, interface_name,
};
use crate::gate;
use crate::ruleset_sync::{Applied, Difference, RulesetSync, Size};
use crate::service::{Frontend, Service, Services, check_interface};
use crate::table::{
    Family, Hook, PRIORITY_FILTER, PRIORITY_MANGLE, PRIORITY_RAW, PRIORITY_SOURCE_NAT, Ruleset,
    Table, family_of,
};

/// Name of the tables in the families `ip` and `ip6`.
const TABLE: &str = "swarm-mesh";

const LOOPBACK: Subnet = Subnet { address: IpAddr::V4(Ipv4Addr::LOCALHOST), prefix_bits: 8 };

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
    /// The prefix of the bridges of overlay networks, if there are any.
    pub overlay_prefix: Option<String>,
    /// If this is set, published ports only serve these bridges, those with this prefix, programs of
    /// the node, and the connections that have passed the [gate](crate::gate).
    pub ungated_prefix: Option<String>,
}

impl NodeBridges {
    /// The bridges behind which the backends of published ports can be.
    pub fn translated_bridges(&self) -> impl Iterator<Item = &str> {
        let outbound = self.outbound.iter().map(|outbound| &outbound.bridge);
        outbound.chain(&self.ingress).map(String::as_str)
    }

    fn ingress_mac(&self) -> Vec<u8> {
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
    /// which adopts the rules of an earlier process. `seed` shuffles the backends of each port.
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
        let applied = self.sync.replace(base_ruleset(&bridges), ports)?;
        self.bridges = bridges;
        Ok(applied)
    }

    /// Changes these ports; `None` removes one. Other ports are not affected.
    pub fn change(&mut self, changed: BTreeMap<Frontend, Option<Service>>) -> Result<Applied> {
        check_ports(changed.keys())?;
        let bridges = &self.bridges;
        self.sync.change_services(|| base_ruleset(bridges), changed)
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
        self.sync.has_stale_flows()
    }

    /// Returns a conflicting published port: the same protocol and number, on the same address or
    /// with one of them on all addresses.
    pub fn conflict(&self, wanted: &Frontend) -> Option<Frontend> {
        let ports = self.ports();
        if ports.contains_key(wanted) {
            return Some(*wanted);
        }
        ports.keys().copied().find(|published| {
            published.port == wanted.port
                && published.address.is_ipv4() == wanted.address.is_ipv4()
                && (published.address.is_unspecified() || wanted.address.is_unspecified())
        })
    }

    /// Deletes all connections to backends that no longer exist and returns their number. TCP
    /// clients receive a reset, even if they only wait for data.
    pub fn forget_backends(&mut self, gone: &BTreeSet<IpAddr>) -> Result<usize> {
        // The replies of a translated connection come from its backend, not from its destination.
        self.sync.delete_flows(|flow| {
            gone.contains(&flow.responder) && flow.destination != flow.responder
        })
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
    let outbound = bridges.outbound.iter().map(|outbound| &outbound.bridge);
    let names = outbound.chain(&bridges.internal).chain(&bridges.ingress);
    for name in names {
        check_interface(name)?;
    }
    for subnet in bridges.outbound.iter().flat_map(|outbound| &outbound.subnets) {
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
fn base_ruleset(bridges: &NodeBridges) -> Ruleset {
    let mut ruleset = Ruleset::default();
    let filter = |hook_number, priority| Some(Hook::new("filter", hook_number, priority));
    for layout in [Layout::V4, Layout::V6] {
        let table = ruleset.table(layout.family, TABLE);
        layout.add_skeleton(table, NamespaceKind::Node);
        for (name, hook_number) in [("prerouting", Hook::PREROUTING), ("output", Hook::OUTPUT)] {
            let exempt = || exempt_ipv6_loopback(layout, hook_number);
            let refusal = [exempt(), layout.jumps_to_refusal(NamespaceKind::Node)].concat();
            let refusal = behind_gate(table, bridges, hook_number, "refuse-admitted", refusal);
            let refuse = filter(hook_number, PRIORITY_REFUSE);
            table.add_chain(&format!("refuse-{name}"), refuse, refusal);
            let translation = [exempt(), layout.jumps_to_backends(NamespaceKind::Node)].concat();
            let translation = behind_gate(table, bridges, hook_number, "admitted", translation);
            add_translation(table, name, hook_number, translation);
        }
        table.add_chain("guard", filter(Hook::PREROUTING, PRIORITY_RAW), guard(layout, bridges));
        table.add_chain("forward", filter(Hook::FORWARD, PRIORITY_FILTER), forward(bridges));
        // Clamping keeps translated connections from depending on ICMP reaching the client.
        let clamp = clamp_handshake(translated());
        table.add_chain("clamp", filter(Hook::POSTROUTING, PRIORITY_MANGLE), vec![clamp]);
        let source_nat = Hook::new("nat", Hook::POSTROUTING, PRIORITY_SOURCE_NAT);
        table.add_chain("postrouting", Some(source_nat), masquerade(layout, bridges));
    }
    ruleset
}

/// If packets at this hook must pass the gate, moves the rules into the chain `name`, and returns
/// those that lead there.
fn behind_gate(
    table: &mut Table,
    bridges: &NodeBridges,
    hook_number: u32,
    name: &str,
    rules: Vec<Expressions>,
) -> Vec<Expressions> {
    let Some(prefix) = bridges.ungated_prefix.as_ref().filter(|_| hook_number == Hook::PREROUTING)
    else {
        return rules;
    };
    table.add_chain(name, None, rules);
    let prefixed = Expressions::default().meta_starts_with(Meta::InputName, prefix.as_bytes());
    let named = bridges.translated_bridges().filter(|bridge| !bridge.starts_with(prefix));
    let entries = [gate::admitted(), prefixed].into_iter().chain(named.map(arriving_on));
    let known = Expressions::default().connection_has(Connection::Status, STATUS_CONFIRMED);
    let jumps = entries.map(|rule| rule.verdict(Verdict::Goto(name)));
    [known.verdict(Verdict::Accept)].into_iter().chain(jumps).collect()
}

/// Excludes packets from the node to ::1, so that they are rejected immediately or answered by a
/// local program: the kernel accepts no replies to ::1 from elsewhere (RFC 4291, 2.5.3), and IPv6
/// has no `route_localnet`.
fn exempt_ipv6_loopback(layout: Layout, hook_number: u32) -> Vec<Expressions> {
    if layout.family != Family::V6 || hook_number != Hook::OUTPUT {
        return vec![];
    }
    let loopback = std::net::Ipv6Addr::LOCALHOST.octets();
    let rule = layout.load_destination(Expressions::default(), SCRATCH);
    vec![rule.equals(SCRATCH, &loopback).verdict(Verdict::Accept)]
}

/// Starts a rule for the connections whose destination was translated.
fn translated() -> Expressions {
    Expressions::default().connection_has(Connection::Status, STATUS_TRANSLATED)
}

/// Matches packets that enter a bridge from elsewhere. With `br_netfilter`, bridged packets arrive
/// and leave on the same bridge.
fn entering_bridge(name: &str) -> Expressions {
    Expressions::default().output_is(name).meta_lacks_prefix(Meta::InputName, &interface_name(name))
}

/// Rules before connection tracking: they drop packets from bridges to 127.0.0.0/8, and include
/// [`untrack_bridged_ingress`] and [`untrack_overlays`].
///
/// With `route_localnet`, external packets to 127.0.0.1 would be accepted, although only the node
/// itself may use this address. (Replies still have the node's address here; it is translated back
/// later.)
fn guard(layout: Layout, bridges: &NodeBridges) -> Vec<Expressions> {
    let untrack_rules =
        untrack_bridged_ingress(bridges).into_iter().chain(untrack_overlays(bridges));
    if layout.family != Family::V4 {
        return untrack_rules.collect();
    }
    let to_loopback = bridges.translated_bridges().map(|name| {
        let loaded = layout.load_destination(arriving_on(name), SCRATCH);
        loaded_address_in(loaded, LOOPBACK).verdict(Verdict::Drop)
    });
    to_loopback.chain(untrack_rules).collect()
}

/// Exempts packets between other nodes and tasks, which the ingress bridge only forwards, from
/// connection tracking. With `br_netfilter`, as on a node with Docker, the packet filter sees these
/// packets, and conntrack would change the port of a client that also uses this node.
fn untrack_bridged_ingress(bridges: &NodeBridges) -> Option<Expressions> {
    let ingress = bridges.ingress.as_ref()?;
    if bridges.index == 0 {
        return None; // The bridge's own MAC address is not known yet.
    }
    let own_mac = bridges.ingress_mac();
    let bridged = arriving_on(ingress).payload_is_not(Header::Link, ETHERNET_DESTINATION, &own_mac);
    Some(bridged.untracked())
}

/// Exempts the packets within overlay networks from the node's connection tracking. Some packets of a
/// connection can skip the bridge, so that a firewall would drop the others as invalid.
fn untrack_overlays(bridges: &NodeBridges) -> Option<Expressions> {
    let prefix = bridges.overlay_prefix.as_ref()?;
    let rule = Expressions::default().meta_starts_with(Meta::InputName, prefix.as_bytes());
    let others = bridges.translated_bridges().filter(|name| name.starts_with(prefix));
    let except =
        |rule: Expressions, name| rule.meta_lacks_prefix(Meta::InputName, &interface_name(name));
    Some(others.fold(rule, except).untracked())
}

/// Containers only receive translated packets and replies.
fn forward(bridges: &NodeBridges) -> Vec<Expressions> {
    let mut rules = vec![];
    for name in &bridges.internal {
        rules.push(arriving_on(name).output_is_not(name).verdict(Verdict::Drop));
        rules.push(entering_bridge(name).verdict(Verdict::Drop));
    }
    let replies =
        Expressions::default().connection_has(Connection::State, STATE_ESTABLISHED | STATE_RELATED);
    rules.extend([replies, translated()].map(|rule| rule.verdict(Verdict::Accept)));
    for Outbound { bridge, isolated, .. } in &bridges.outbound {
        if *isolated {
            rules.push(arriving_on(bridge).output_is(bridge).verdict(Verdict::Drop));
        }
        rules.push(entering_bridge(bridge).verdict(Verdict::Drop));
    }
    if let Some(ingress) = &bridges.ingress {
        rules.push(entering_bridge(ingress).verdict(Verdict::Drop));
        rules.extend(routed_between_tasks(ingress, &bridges.ingress_mac()));
    }
    rules
}

/// Drops packets that a task asks the node to route to another task, where they would arrive with
/// the node's MAC address. With `br_netfilter`, bridged packets from and to other nodes have the
/// same interfaces, and must pass. Only the MAC addresses of nodes start with [`NODE_MAC_PREFIX`].
fn routed_between_tasks(ingress: &str, ingress_mac: &[u8]) -> [Expressions; 2] {
    let within = arriving_on(ingress).output_is(ingress);
    let from_task = within.payload_is_not(Header::Link, ETHERNET_SOURCE, &NODE_MAC_PREFIX);
    let to_bridge = from_task.clone().payload_is(Header::Link, ETHERNET_DESTINATION, ingress_mac);
    // The node also receives frames for the MAC addresses of the bridge's ports.
    let to_port = from_task.payload_is_not(Header::Link, ETHERNET_DESTINATION, &NODE_MAC_PREFIX);
    [to_bridge.count_and_drop(), to_port.count_and_drop()]
}

/// Rules that replace the source address of connections whose replies would otherwise get lost.
fn masquerade(layout: Layout, bridges: &NodeBridges) -> Vec<Expressions> {
    let source_in = |rule, subnet| loaded_address_in(layout.load_source(rule, SCRATCH), subnet);
    let mut rules = vec![];
    if layout.family == Family::V4 {
        // Containers could not reply to connections from the node to its own port at 127.0.0.1.
        rules.push(source_in(translated(), LOOPBACK).output_is_not("lo").masquerade());
    }
    let is_of_family = |address| family_of(address) == layout.family;
    for Outbound { bridge, subnets, masquerades, source, .. } in &bridges.outbound {
        for subnet in subnets.iter().filter(|subnet| is_of_family(subnet.address)) {
            // Connections from a container to a published port of a container on the same bridge:
            // the reply must return through this node.
            rules.push(source_in(translated(), *subnet).output_is(bridge).masquerade());
            if *masquerades {
                let leaving = source_in(Expressions::default(), *subnet).output_is_not(bridge);
                rules.push(match *source {
                    Some(address) if is_of_family(address) => leaving.translate_source(address),
                    Some(_) | None => leaving.masquerade(),
                });
            }
        }
    }
    rules
}

/// Ends the rule unless the address that it has loaded into [`SCRATCH`] is in the subnet.
fn loaded_address_in(rule: Expressions, subnet: Subnet) -> Expressions {
    let (address, mask) = address_and_mask(subnet.address, subnet.prefix_bits);
    rule.mask(SCRATCH, &mask).equals(SCRATCH, &address)
}
