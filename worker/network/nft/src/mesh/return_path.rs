//! The return path in a task's namespace: replies go to the node that has forwarded the request,
//! which is known by its MAC address.
//!
//! ```text
//! request from 02:4e:00:00:00:07   chain `remember`: the connection gets the mark 0x8000_0007
//! reply of the task                chain `lead`: the packet gets that mark, which selects a route
//! the reply leaves                 chain `address`: its destination becomes 02:4e:00:00:00:07
//! ```

use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::BorrowedFd;

use super::{
    ETHERNET_DESTINATION, ETHERNET_SOURCE, MARK, NODE_ADDRESSES, NODE_MAC_PREFIX, Subnet,
    clamp_handshake,
};
use crate::balancer::PRIORITY_TRANSLATE;
use crate::compile::family_of;
use crate::error::Result;
use crate::expression::{Compare, Connection, Expressions, Header, Meta, Register, address_bytes};
use crate::ruleset_sync::{Applied, Difference, RulesetSync};
use crate::service::check_interface;
use crate::table::{
    Family, Hook, PRIORITY_FILTER, PRIORITY_MANGLE, PRIORITY_RAW, PRIORITY_SOURCE_NAT, Ruleset,
};

/// Name of the tables in the families `inet` and `netdev`.
const TABLE: &str = "swarm-way-back";

const TCP: u8 = 6;

/// The address under which the program of a task sees the HTTP proxies that run on the nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProxyAddress {
    /// The source address of the proxies: all nodes share it on the ingress network.
    pub real: Ipv4Addr,
    /// The source address that the program sees instead.
    pub shown: Ipv4Addr,
}

/// The place where replies get the MAC address of their node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplyHook {
    /// Where they leave the ingress interface. Requires Linux 5.16.
    Egress,
    /// Where they arrive at the loopback interface, through which the namespace must route them.
    /// This is the only other hook at which they have both their mark and an Ethernet header.
    Loopback {
        /// Index and MAC address of the ingress interface, through which they continue.
        index: u32,
        mac: [u8; 6],
    },
    /// Like [`Self::Loopback`], but the kernel takes the MAC address from the entries of
    /// [`Self::neighbors`]. Recent kernels forbid rules that change a packet in a user namespace.
    Neighbors {
        /// Index of the ingress interface.
        index: u32,
    },
}

/// First four bytes of the addresses in [`ReplyHook::neighbors`], without the index of the node.
const NEIGHBOR_PREFIX: u32 = 0xf000_0000;

impl ReplyHook {
    /// The permanent neighbor entries that [`Self::Neighbors`] requires, as address and index of
    /// the node. The addresses have the family of `same_family`, and no packet carries them. Nodes
    /// get the lowest free index, so these entries serve a cluster of 255 nodes.
    pub fn neighbors(same_family: IpAddr) -> impl Iterator<Item = (IpAddr, u32)> {
        (1..=255).map(move |node| {
            let start = NEIGHBOR_PREFIX | node;
            let address = match same_family {
                IpAddr::V4(_) => IpAddr::V4(start.into()),
                IpAddr::V6(_) => IpAddr::V6((u128::from(start) << 96).into()),
            };
            (address, node)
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
        let sync = RulesetSync::without_services(Some(namespace), TABLE)?;
        Ok(Self { sync })
    }

    /// Installs the rules for the interface on the ingress network.
    ///
    /// `sends_from` contains the source addresses, at most one per family, that the namespace uses
    /// by default: those of the interface with the default route. A UDP server that listens on all
    /// addresses replies from there, and its replies would not match their connections. Requests
    /// are therefore translated to this address.
    pub fn install(
        &mut self,
        interface: &str,
        sends_from: &[IpAddr],
        proxy: Option<ProxyAddress>,
        hook: ReplyHook,
    ) -> Result<Applied> {
        check_interface(interface)?;
        let mut rules = rules(interface, sends_from, hook);
        if let Some(proxy) = proxy {
            let input = Hook::new("nat", Hook::INPUT, PRIORITY_SOURCE_NAT);
            let inet = rules.table(Family::Inet, TABLE);
            inet.chain("proxy", Some(input), vec![translate_proxy_source(interface, proxy)]);
        }
        self.sync.replace_rules(rules)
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

fn rules(interface: &str, sends_from: &[IpAddr], reply_hook: ReplyHook) -> Ruleset {
    let mut rules = Ruleset::default();
    let inet = rules.table(Family::Inet, TABLE);
    let hook = |kind, number, priority| Some(Hook::new(kind, number, priority));
    // A conntrack zone per node separates clients with equal addresses and ports that use different
    // nodes. If the replies would be ambiguous, the kernel changes the port of the second client,
    // as in every namespace with NAT. The zone is the last two bytes of the node's MAC address.
    let zone = from_node(interface)
        .payload(Register(0), Header::Link, ETHERNET_SOURCE + 4, 2)
        .swap_short(Register(0))
        .set_original_zone(Register(0));
    let raw = hook("filter", Hook::PREROUTING, PRIORITY_RAW);
    inet.chain("apart", raw, vec![zone]);

    // Stores the node in the mark of the connection. This happens for each packet of the original
    // direction (0), because a UDP client can continue through another node.
    let remember = from_node(interface)
        .connection(Register(0), Connection::Direction)
        .equals(Register(0), &[0])
        .payload(Register(0), Header::Link, ETHERNET_SOURCE + 2, 4)
        .swap_to_native(Register(0))
        .bits(Register(0), &(!MARK).to_ne_bytes(), &MARK.to_ne_bytes())
        .set_connection(Connection::Mark, Register(0));
    let mangle = hook("filter", Hook::PREROUTING, PRIORITY_MANGLE);
    inet.chain("remember", mangle, vec![remember]);

    let mut translations: Vec<_> =
        sends_from.iter().map(|address| translate_udp_to(interface, *address)).collect();
    translations.extend(NODE_ADDRESSES.map(|subnet| translate_tcp_by_node(interface, subnet)));
    let translate = hook("nat", Hook::PREROUTING, PRIORITY_TRANSLATE);
    inet.chain("call", translate, translations);

    let mark_reply = Expressions::default()
        .connection(Register(0), Connection::Mark)
        .any_bit(Register(0), MARK)
        .connection(Register(0), Connection::Mark)
        .set_meta(Meta::Mark, Register(0));
    let route = hook("route", Hook::OUTPUT, PRIORITY_MANGLE);
    inet.chain("lead", route, vec![mark_reply]);

    // The reply to a handshake uses another route than later packets, whose MTU may be larger than
    // that between the nodes.
    let is_from_mesh =
        Expressions::default().connection(Register(0), Connection::Mark).any_bit(Register(0), MARK);
    let mangle = hook("filter", Hook::POSTROUTING, PRIORITY_MANGLE);
    inet.chain("fit", mangle, vec![clamp_handshake(is_from_mesh)]);

    let (device_hook, reply_rules) = reply_chain(interface, reply_hook);
    let netdev = rules.table(Family::Netdev, TABLE);
    netdev.chain("address", Some(device_hook), reply_rules);
    rules
}

/// The hook and the rules that address replies to their node.
fn reply_chain(interface: &str, reply_hook: ReplyHook) -> (Hook, Vec<Expressions>) {
    let (device, number, rules) = match reply_hook {
        ReplyHook::Egress => (interface, Hook::EGRESS, vec![set_node_mac()]),
        ReplyHook::Loopback { index, mac } => {
            let rule = set_node_mac()
                .constant(Register(0), &mac)
                .set_link_payload(Register(0), ETHERNET_SOURCE, 6)
                .constant(Register(0), &index.to_ne_bytes())
                .forward_to(Register(0));
            ("lo", Hook::INGRESS, vec![rule])
        }
        ReplyHook::Neighbors { index } => {
            let rules = NODE_ADDRESSES.map(|subnet| forward_to_node(index, subnet.address));
            ("lo", Hook::INGRESS, rules.to_vec())
        }
    };
    let hook =
        Hook { device: Some(device.to_owned()), ..Hook::new("filter", number, PRIORITY_FILTER) };
    (hook, rules)
}

/// Sends a packet of one family to the neighbor that represents the node in its mark. Registers 0
/// to 3 hold that neighbor's address: prefix and index of the node, then zeros for IPv6.
fn forward_to_node(interface_index: u32, same_family: IpAddr) -> Expressions {
    Expressions::default()
        .meta(Register(0), Meta::Mark)
        .any_bit(Register(0), MARK)
        .constant(Register(0), &[0; 16])
        .meta(Register(0), Meta::Mark)
        .bits(Register(0), &(!MARK).to_ne_bytes(), &NEIGHBOR_PREFIX.to_ne_bytes())
        .swap_to_network(Register(0))
        .constant(Register(4), &interface_index.to_ne_bytes())
        .forward_to_neighbor(Register(4), Register(0), family_of(same_family).number())
}

/// Addresses a frame to the node in its mark. Ends the rule if there is none.
fn set_node_mac() -> Expressions {
    Expressions::default()
        .meta(Register(0), Meta::Mark)
        .any_bit(Register(0), MARK)
        .meta(Register(0), Meta::Mark)
        .bits(Register(0), &(!MARK).to_ne_bytes(), &[0; 4])
        .swap_to_network(Register(0))
        .set_link_payload(Register(0), ETHERNET_DESTINATION + 2, 4)
        .constant(Register(0), &NODE_MAC_PREFIX)
        .set_link_payload(Register(0), ETHERNET_DESTINATION, 2)
}

/// Ends the rule unless a node forwarded the packet over the ingress network.
fn from_node(interface: &str) -> Expressions {
    Expressions::default()
        .interface(Register(0), Meta::InputName, Compare::Equal, interface)
        .payload(Register(0), Header::Link, ETHERNET_SOURCE, 2)
        .equals(Register(0), &NODE_MAC_PREFIX)
}

/// Translates the destination of a TCP connection to the address of `subnet` with its node's index.
///
/// A client can use the same port for connections through several nodes. Without this rule,
/// conntrack changes the port of the later connection to a random one, which often belongs to a
/// socket in TIME_WAIT. That socket rejects the SYN because of its timestamp, and the client waits
/// for a second. Connections to servers that listen on a single address are not changed.
fn translate_tcp_by_node(interface: &str, subnet: Subnet) -> Expressions {
    let family = family_of(subnet.address).number();
    // The last four bytes of the source MAC address are the index of the node. An IPv6 address
    // includes the surrounding bytes, which the mask clears.
    let (offset, mask) = match subnet.address {
        IpAddr::V4(_) => (ETHERNET_SOURCE + 2, vec![0, 255, 255, 255]),
        IpAddr::V6(_) => (0, [[0; 4], [0; 4], [255; 4], [0; 4]].concat()),
    };
    let length = u32::try_from(mask.len()).expect("an address is short");
    from_node(interface)
        .meta(Register(0), Meta::Family)
        .equals(Register(0), &[family])
        .protocol_is(Register(0), TCP)
        .listens_everywhere(Register(0))
        .payload(Register(0), Header::Link, offset, length)
        .bits(Register(0), &mask, &address_bytes(subnet.address))
        .translate_destination(u32::from(family), Register(0), None)
}

/// Translates the source of TCP connections from the nodes themselves. Their replies have the mark
/// of the mesh, so the address needs no route, and can also exist on another network.
fn translate_proxy_source(interface: &str, proxy: ProxyAddress) -> Expressions {
    const IPV4_SOURCE: u32 = 12;
    let family = family_of(proxy.real.into()).number();
    Expressions::default()
        .interface(Register(0), Meta::InputName, Compare::Equal, interface)
        .meta(Register(0), Meta::Family)
        .equals(Register(0), &[family])
        .protocol_is(Register(0), TCP)
        .payload(Register(0), Header::Network, IPV4_SOURCE, 4)
        .equals(Register(0), &proxy.real.octets())
        .constant(Register(0), &proxy.shown.octets())
        .translate_source(u32::from(family), Register(0))
}

/// Translates UDP packets of the mesh to this address of the namespace.
fn translate_udp_to(interface: &str, address: IpAddr) -> Expressions {
    const UDP: u8 = 17;
    let family = family_of(address).number();
    from_node(interface)
        .meta(Register(0), Meta::Family)
        .equals(Register(0), &[family])
        .protocol_is(Register(0), UDP)
        .constant(Register(0), &address_bytes(address))
        .translate_destination(u32::from(family), Register(0), None)
}
