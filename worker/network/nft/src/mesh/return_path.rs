//! The return path in a task's namespace: replies go to the node that has forwarded the request,
//! which is known by its MAC address.
//!
//! ```text
//! request from 02:4e:00:00:00:07   chain `remember`: the connection gets the mark 0x8000_0007
//! reply of the task                chain `lead`: the packet gets that mark, which selects a route
//! the reply leaves                 chain `address`: its destination becomes 02:4e:00:00:00:07
//! ```
//!
//! [`MARK`] is the highest bit of a mark, and the other bits are the *index* of the node, here 7.

use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::BorrowedFd;

use super::arrival::{self, TaskAddresses};
use super::{
    ETHERNET_DESTINATION, ETHERNET_SOURCE, MARK, NODE_ADDRESSES, NODE_MAC_PREFIX, clamp_handshake,
};
use crate::balancer::PRIORITY_TRANSLATE;
use crate::compile::Layout;
use crate::error::Result;
use crate::expression::{
    Connection, DIRECTION_ORIGINAL, Expressions, Header, Meta, Register, SCRATCH, TCP, arriving_on,
};
use crate::ruleset_sync::{Applied, Difference, RulesetSync};
use crate::service::check_interface;
use crate::table::{
    Family, Hook, PRIORITY_FILTER, PRIORITY_MANGLE, PRIORITY_RAW, PRIORITY_SOURCE_NAT, Ruleset,
    Table, family_of,
};

/// Name of the tables in the families `inet` and `netdev`.
const TABLE: &str = "swarm-way-back";

/// A node's MAC address has a prefix of two bytes, and then its index in four bytes.
pub(super) const INDEX_OFFSET: u32 = 2;
const INDEX_BYTES: u32 = 4;

/// The real and the visible source address of the HTTP proxies that run on the nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProxyAddress {
    /// The source address of the proxies: all nodes share it on the ingress network.
    pub real: Ipv4Addr,
    /// The source address that the program sees instead.
    pub shown: Ipv4Addr,
}

/// The interface of a task on the ingress network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ingress {
    pub interface: String,
    pub index: u32,
    pub mac: [u8; 6],
    pub addresses: Vec<IpAddr>,
    pub proxy: Option<ProxyAddress>,
    pub hook: ReplyHook,
}

/// The place where replies get the MAC address of their node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplyHook {
    /// Where they leave the ingress interface. Requires Linux 5.16.
    Egress,
    /// Where they arrive at the loopback interface, through which the namespace must route them.
    /// This is the only other hook at which they have both their mark and an Ethernet header.
    Loopback,
    /// Like [`Self::Loopback`], but the kernel takes the MAC address from the entries of
    /// [`Self::neighbors`]. Recent kernels forbid rules that change a packet in a user namespace.
    Neighbors,
}

/// Start of the addresses in [`ReplyHook::neighbors`]. For IPv4, it is in a reserved range.
const NEIGHBOR_PREFIX: u32 = 0xf000_0000;

impl ReplyHook {
    /// The permanent neighbor entries that [`Self::Neighbors`] requires, as address and index of
    /// the node. The addresses have the family of `same_family`, and no packet carries them. Nodes
    /// get the lowest free index, so these entries serve a cluster of 255 nodes.
    pub fn neighbors(same_family: IpAddr) -> impl Iterator<Item = (IpAddr, u32)> {
        (1..=255).map(move |node_index| {
            let first_bytes = NEIGHBOR_PREFIX | node_index;
            let address = match same_family {
                IpAddr::V4(_) => IpAddr::V4(first_bytes.into()),
                IpAddr::V6(_) => IpAddr::V6((u128::from(first_bytes) << (128 - u32::BITS)).into()),
            };
            (address, node_index)
        })
    }
}

/// Rules for the return path of mesh connections in a task's namespace.
#[derive(Debug)]
pub struct ReturnPath {
    sync: RulesetSync,
}

impl ReturnPath {
    /// Creates the return path of a network namespace. Nothing changes yet.
    pub fn open(namespace: BorrowedFd<'_>) -> Result<Self> {
        let sync = RulesetSync::for_fixed_rules(Some(namespace), TABLE)?;
        Ok(Self { sync })
    }

    /// Installs the rules that lead visitors to the program, and those of the mesh back to their node.
    pub fn install(&mut self, ingress: Option<&Ingress>, task: &TaskAddresses) -> Result<Applied> {
        let names =
            ingress.map(|ingress| &ingress.interface).into_iter().chain(&task.outer_interface);
        names.into_iter().try_for_each(|name| check_interface(name))?;
        let mut ruleset = ingress.map(|ingress| ruleset(ingress, task)).unwrap_or_default();
        let mut calls = arrival::of_host_ports(task);
        calls.extend(ingress.into_iter().flat_map(|ingress| arrival::of_mesh(ingress, task)));
        let hook = Hook::new("nat", Hook::PREROUTING, PRIORITY_TRANSLATE);
        ruleset.table(Family::Inet, TABLE).add_chain("call", Some(hook), calls);
        self.sync.replace_rules(ruleset)
    }

    /// Compares the kernel with the last applied state.
    pub fn verify(&mut self) -> Result<Difference> {
        self.sync.verify()
    }

    /// Restores the last applied state. Returns the differences.
    pub fn repair(&mut self) -> Result<Difference> {
        self.sync.repair()
    }

    pub fn clear(&mut self) -> Result<Applied> {
        self.sync.clear()
    }
}

fn ruleset(ingress: &Ingress, task: &TaskAddresses) -> Ruleset {
    let interface = &ingress.interface;
    let mut ruleset = Ruleset::default();
    let inet = ruleset.table(Family::Inet, TABLE);
    let hook = |kind, number, priority| Some(Hook::new(kind, number, priority));
    // A conntrack zone per node keeps clients apart that have equal addresses and ports but use
    // different nodes. If the replies would be ambiguous, the kernel changes the port of the second
    // client, as always with NAT. The zone is the last two bytes of the node's MAC address.
    let zone = from_node(interface)
        .payload(SCRATCH, Header::Link, ETHERNET_SOURCE + 4, 2)
        .swap_short_to_native(SCRATCH)
        .set_original_zone(SCRATCH);
    inet.add_chain("apart", hook("filter", Hook::PREROUTING, PRIORITY_RAW), vec![zone]);

    // Stores the node in the mark of the connection. This happens for each packet of the client,
    // because a UDP client can continue through another node.
    let remember = from_node(interface)
        .load_connection(SCRATCH, Connection::Direction)
        .equals(SCRATCH, &[DIRECTION_ORIGINAL])
        .payload(SCRATCH, Header::Link, ETHERNET_SOURCE + INDEX_OFFSET, INDEX_BYTES)
        .swap_to_native(SCRATCH)
        .and_xor(SCRATCH, &(!MARK).to_ne_bytes(), &MARK.to_ne_bytes())
        .set_connection(Connection::Mark, SCRATCH);
    inet.add_chain("remember", hook("filter", Hook::PREROUTING, PRIORITY_MANGLE), vec![remember]);

    if let Some(proxy) = ingress.proxy {
        let translation = translate_proxy_source(interface, proxy);
        inet.add_chain("proxy", hook("nat", Hook::INPUT, PRIORITY_SOURCE_NAT), vec![translation]);
    }

    // The test overwrites the register, so the mark is loaded again to copy it to the reply.
    let of_mesh = || Expressions::default().connection_has(Connection::Mark, MARK);
    let mark = of_mesh().load_connection(SCRATCH, Connection::Mark).set_meta(Meta::Mark, SCRATCH);
    inet.add_chain("lead", hook("route", Hook::OUTPUT, PRIORITY_MANGLE), vec![mark]);

    // The reply to a handshake uses another route than later packets, whose MTU may be larger than
    // that between the nodes. So its maximum segment size is lowered to fit.
    let clamp = clamp_handshake(of_mesh());
    inet.add_chain("fit", hook("filter", Hook::POSTROUTING, PRIORITY_MANGLE), vec![clamp]);

    add_reply_chains(ingress, task, ruleset.table(Family::Netdev, TABLE));
    ruleset
}

/// Adds the chains that address replies to their node.
fn add_reply_chains(ingress: &Ingress, task: &TaskAddresses, table: &mut Table) {
    let mut add = |name, device: &str, hook_number, rules| {
        let hook = Hook::new("filter", hook_number, PRIORITY_FILTER);
        table.add_chain(name, Some(Hook { device: Some(device.to_owned()), ..hook }), rules);
    };
    let send_from_ingress = || {
        set_node_mac()
            .constant(SCRATCH, &ingress.mac)
            .set_link_payload(SCRATCH, ETHERNET_SOURCE, INDEX_OFFSET + INDEX_BYTES)
            .constant(SCRATCH, &ingress.index.to_ne_bytes())
            .forward_to(SCRATCH)
    };
    match ingress.hook {
        ReplyHook::Egress => {
            add("address", &ingress.interface, Hook::EGRESS, vec![set_node_mac()]);
            // wg-quick puts its routing rules before all others. Its users exempt their own network with
            // a route to the default gateway, which replies then take.
            if let Some(outer) = &task.outer_interface {
                add("detour", outer, Hook::EGRESS, vec![send_from_ingress()]);
            }
        }
        ReplyHook::Loopback => add("address", "lo", Hook::INGRESS, vec![send_from_ingress()]),
        ReplyHook::Neighbors => {
            let rules = NODE_ADDRESSES.map(|subnet| forward_to_node(ingress.index, subnet.address));
            add("address", "lo", Hook::INGRESS, rules.to_vec());
        }
    }
}

/// Starts a rule for packets that have [`MARK`]. The test overwrites the mark in the register.
fn marked() -> Expressions {
    Expressions::default().load_meta(SCRATCH, Meta::Mark).any_bit(SCRATCH, MARK)
}

/// Sends a packet of one family to the neighbor that represents the node in its mark. Registers 0
/// to 3 hold that neighbor's address: prefix and index of the node, then zeros for IPv6.
fn forward_to_node(interface_index: u32, same_family: IpAddr) -> Expressions {
    let neighbor = Register(0);
    let interface = Register(4);
    marked()
        .constant(neighbor, &[0; 16])
        .load_meta(neighbor, Meta::Mark)
        .and_xor(neighbor, &(!MARK).to_ne_bytes(), &NEIGHBOR_PREFIX.to_ne_bytes())
        .swap_to_network(neighbor)
        .constant(interface, &interface_index.to_ne_bytes())
        .forward_to_neighbor(interface, neighbor, family_of(same_family))
}

/// Addresses a frame to the node in its mark. Ends the rule if there is none.
fn set_node_mac() -> Expressions {
    marked()
        .load_meta(SCRATCH, Meta::Mark)
        .mask(SCRATCH, &(!MARK).to_ne_bytes())
        .swap_to_network(SCRATCH)
        .set_link_payload(SCRATCH, ETHERNET_DESTINATION + INDEX_OFFSET, INDEX_BYTES)
        .constant(SCRATCH, &NODE_MAC_PREFIX)
        .set_link_payload(SCRATCH, ETHERNET_DESTINATION, INDEX_OFFSET)
}

/// Ends the rule unless a node forwarded the packet over the ingress network.
pub(super) fn from_node(interface: &str) -> Expressions {
    arriving_on(interface).payload_is(Header::Link, ETHERNET_SOURCE, &NODE_MAC_PREFIX)
}

/// Translates the source of TCP connections from the nodes themselves. Their replies have the mark
/// of the mesh, so the address needs no route, and can also exist on another network.
fn translate_proxy_source(interface: &str, proxy: ProxyAddress) -> Expressions {
    arriving_on(interface)
        .meta_starts_with(Meta::Family, &[Family::V4.number()])
        .protocol_is(TCP)
        .payload_is(Header::Network, Layout::V4.source_offset, &proxy.real.octets())
        .translate_source(proxy.shown.into())
}
