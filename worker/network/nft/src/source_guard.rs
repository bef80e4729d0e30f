//! Source guard: bridge ports only send from the MAC and IP addresses of the endpoints behind them.
//!
//! Otherwise a container could intercept its neighbors' traffic with ARP or neighbor discovery, or
//! forge their addresses. The cluster allocates all addresses, so the permitted ones are known
//! before a port sends its first frame. Frames from tunnels are checked in the same way.
//!
//! The ingress network connects tasks of unrelated services, so its bridge only forwards frames
//! from and to nodes. Isolated bridge ports cannot express this: a tunnel leads to both nodes and
//! tasks.
//!
//! The addresses are in one set per family, which grows with the networks of the node. Adding a
//! container takes 0.1 ms. Locked bridge ports (Linux 5.18) would check only MAC addresses,
//! `netdev` hooks need a slow new chain for each container after its interface exists, and a
//! container with `NET_ADMIN` could remove a filter in its own namespace.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::os::fd::BorrowedFd;

use crate::error::Result;
use crate::expression::{
    Compare, Expressions, Header, Meta, Register, Verdict, address_bytes, interface_name,
};
use crate::ruleset_sync::{Applied, Difference, RulesetSync};
use crate::service::check_interface;
use crate::table::{Elements, Family, Format, Hook, Ruleset, Shape, Value, ValueShape, print_as};

const TABLE: &str = "swarm-sources";

/// Sets: bridge port, MAC address and IP address of each sender.
const IPV4: &str = "ipv4";
const IPV6: &str = "ipv6";
/// Set: bridge port and MAC address of each router, a sender that may use any IP address.
const ROUTERS: &str = "routers";
/// Set: ports of the ingress bridge.
const INGRESS: &str = "ingress-ports";

/// Chain: all of ICMPv6.
const ICMPV6: &str = "icmpv6";
/// Chain: neighbor solicitations and advertisements.
const NEIGHBORS: &str = "neighbors";

/// Before `br_netfilter` translates addresses (`NF_BR_PRI_NAT_DST_BRIDGED`).
const PRIORITY: i32 = -300;

const PROTOCOL_UDP: u8 = 17;
const PROTOCOL_ICMPV6: u8 = 58;

/// The UDP ports of a DHCP server and its clients.
const DHCP_V4: (u16, u16) = (67, 68);
const DHCP_V6: (u16, u16) = (547, 546);

/// Position of an address in a frame.
type AddressOffset = (Header, u32);

const ETHERNET_DESTINATION: AddressOffset = (Header::Link, 0);
const ETHERNET_SOURCE: AddressOffset = (Header::Link, 6);
const IPV4_SOURCE: AddressOffset = (Header::Network, 12);
const IPV6_SOURCE: AddressOffset = (Header::Network, 8);
const ARP_SENDER_MAC: AddressOffset = (Header::Network, 8);
const ARP_SENDER_IP: AddressOffset = (Header::Network, 14);
/// The address in a neighbor advertisement.
const ADVERTISED: AddressOffset = (Header::Transport, 8);
/// The link-layer address in the option of a neighbor message.
const OPTION_MAC: AddressOffset = (Header::Transport, 26);

/// Source addresses that a port may use.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Sender {
    /// The port of a bridge.
    pub port: String,
    pub mac: [u8; 6],
    /// One of its IP addresses; `None` for a router, which passes on packets of any source.
    pub address: Option<IpAddr>,
}

/// The rules for the bridge ports of a node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PortPolicy {
    pub senders: BTreeSet<Sender>,
    /// Ports of the ingress bridge. Their endpoints only reach routers and the node itself.
    pub ingress_ports: BTreeSet<String>,
}

/// Drops frames with a source address that their port may not use, on the bridges of one node.
#[derive(Debug)]
pub struct SourceGuard {
    sync: RulesetSync,
}

impl SourceGuard {
    /// Creates a guard for the calling thread's network namespace. Nothing changes there yet, and
    /// the rules of an earlier process stay in force.
    pub fn open_here() -> Result<Self> {
        Ok(Self { sync: RulesetSync::without_services(None, TABLE)? })
    }

    /// Creates a guard for this network namespace.
    pub fn open(namespace: BorrowedFd<'_>) -> Result<Self> {
        Ok(Self { sync: RulesetSync::without_services(Some(namespace), TABLE)? })
    }

    /// Applies the policy to ports whose names begin with `prefix`, at most four bytes. Other ports
    /// are not affected.
    pub fn replace(&mut self, prefix: &str, policy: &PortPolicy) -> Result<Applied> {
        check(policy)?;
        self.sync.replace_rules(rules(prefix, policy))
    }

    /// Adds ports to the policy of [`Self::replace`]. The time does not depend on how many ports
    /// the policy already has.
    pub fn add(&mut self, more: &PortPolicy) -> Result<Applied> {
        check(more)?;
        self.sync.add_elements(sets(more))
    }

    /// Restores the last applied state. Returns the differences.
    pub fn repair(&mut self) -> Result<Difference> {
        self.sync.repair()
    }

    pub fn clear(&mut self) -> Result<Applied> {
        self.sync.clear()
    }
}

fn check(policy: &PortPolicy) -> Result<()> {
    let ports = policy.senders.iter().map(|sender| &sender.port);
    ports.chain(&policy.ingress_ports).try_for_each(|port| check_interface(port))
}

fn sets(policy: &PortPolicy) -> Ruleset {
    let mut rules = Ruleset::default();
    let table = rules.table(Family::Bridge, TABLE);
    let mut ipv4 = Elements::new();
    let mut ipv6 = Elements::new();
    let mut routers = Elements::new();
    for Sender { port, mac, address } in &policy.senders {
        let mut key = interface_name(port).to_vec();
        key.extend_from_slice(mac);
        key.extend_from_slice(&[0; 2]);
        key.extend(address.map(address_bytes).unwrap_or_default());
        let elements = match address {
            Some(IpAddr::V4(_)) => &mut ipv4,
            Some(IpAddr::V6(_)) => &mut ipv6,
            None => &mut routers,
        };
        elements.insert(key, Value::Nothing);
    }
    let port_and_mac = [print_as::INTERFACE, print_as::ETHERNET];
    let [port, mac] = port_and_mac;
    // Key lengths: 16 bytes of port name, 8 of padded MAC address, and 4 or 16 of IP address.
    table.map(IPV4, shape(&[port, mac, print_as::ADDRESS_V4], 28), ipv4);
    table.map(IPV6, shape(&[port, mac, print_as::ADDRESS_V6], 40), ipv6);
    table.map(ROUTERS, shape(&port_and_mac, 24), routers);
    let ingress =
        policy.ingress_ports.iter().map(|name| (interface_name(name).to_vec(), Value::Nothing));
    table.map(INGRESS, shape(&[port], 16), ingress.collect());
    rules
}

fn rules(prefix: &str, policy: &PortPolicy) -> Ruleset {
    let mut rules = sets(policy);
    let table = rules.table(Family::Bridge, TABLE);
    let hook = Hook::new("filter", Hook::PREROUTING, PRIORITY);
    table.chain("arriving", Some(hook), arriving(prefix));
    table.chain(ICMPV6, None, icmpv6());
    table.chain(NEIGHBORS, None, neighbors());
    let hook = Hook::new("filter", Hook::FORWARD, PRIORITY);
    table.chain("between-ports", Some(hook), between_ports());
    rules
}

fn shape(fields: &[u32], length: u32) -> Shape {
    let key = Format { print_as: print_as::joined(fields), length };
    let value = ValueShape::Nothing;
    Shape { key, value }
}

/// Rules for frames that arrive at a port. The most frequent types come first. Only IP and ARP
/// pass; VLAN tags, for example, are dropped.
fn arriving(prefix: &str) -> Vec<Expressions> {
    let other_port = Expressions::default().interface_prefix(
        Register(0),
        Meta::InputName,
        Compare::Different,
        prefix,
    );
    let to_icmpv6 = is_ipv6().protocol_is(Register(0), PROTOCOL_ICMPV6);
    // Also drops packets whose protocol the kernel cannot find behind extension headers.
    let other_ipv6 = || {
        let rule = is_ipv6().meta(Register(0), Meta::Protocol);
        rule.compare(Register(0), Compare::Different, &[PROTOCOL_ICMPV6])
    };
    // ARP (EtherType 0x0806) for Ethernet and IPv4, with addresses of 6 and 4 bytes.
    let arp = is_type([0x08, 0x06])
        .payload(Register(0), Header::Network, 0, 6)
        .equals(Register(0), &[0, 1, 8, 0, 6, 4]);
    // Both the source of the frame and the sender in the ARP packet are checked.
    let arp = is_sender(arp, ETHERNET_SOURCE, ARP_SENDER_IP, IPV4);
    vec![
        other_port.verdict(Verdict::Accept),
        is_dhcp_answer(is_ipv4(), DHCP_V4).verdict(Verdict::Drop),
        is_sender(is_ipv4(), ETHERNET_SOURCE, IPV4_SOURCE, IPV4).verdict(Verdict::Accept),
        to_icmpv6.verdict(Verdict::Goto(ICMPV6)),
        is_dhcp_answer(is_ipv6(), DHCP_V6).verdict(Verdict::Drop),
        is_sender(other_ipv6(), ETHERNET_SOURCE, IPV6_SOURCE, IPV6).verdict(Verdict::Accept),
        is_sender(arp, ARP_SENDER_MAC, ARP_SENDER_IP, IPV4).verdict(Verdict::Accept),
        is_router(is_ipv4()).verdict(Verdict::Accept),
        is_router(other_ipv6()).verdict(Verdict::Accept),
        drop_all(),
    ]
}

/// Rules that limit the ingress bridge to frames from and to routers. Frames between a port and the
/// node itself do not pass this hook. Address resolution is not needed on the ingress network,
/// because nodes and tasks have permanent neighbor entries.
fn between_ports() -> Vec<Expressions> {
    let other_port =
        Expressions::default().meta(Register(0), Meta::InputName).lacks(INGRESS, Register(0));
    // The port matters too, because the bridge floods frames for unknown MAC addresses.
    let (header, offset) = ETHERNET_DESTINATION;
    let to_router = Expressions::default()
        .meta(Register(0), Meta::OutputName)
        .payload(Register(4), header, offset, 6)
        .contains(ROUTERS, Register(0));
    vec![
        other_port.verdict(Verdict::Accept),
        is_router(Expressions::default()).verdict(Verdict::Accept),
        to_router.verdict(Verdict::Accept),
        drop_all(),
    ]
}

/// Rules for ICMPv6. Containers are not routers: they neither advertise themselves nor redirect
/// others.
fn icmpv6() -> Vec<Expressions> {
    const ROUTER_ADVERTISEMENT: u8 = 134;
    const REDIRECT: u8 = 137;
    let has_type = |kind| is_icmpv6(Expressions::default(), kind);
    vec![
        has_type(ROUTER_ADVERTISEMENT).verdict(Verdict::Drop),
        has_type(REDIRECT).verdict(Verdict::Drop),
        has_type(SOLICITATION).verdict(Verdict::Goto(NEIGHBORS)),
        has_type(ADVERTISEMENT).verdict(Verdict::Goto(NEIGHBORS)),
        is_sender(is_ipv6(), ETHERNET_SOURCE, IPV6_SOURCE, IPV6).verdict(Verdict::Accept),
        is_router(is_ipv6()).verdict(Verdict::Accept),
        drop_all(),
    ]
}

const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;

/// Accepts neighbor messages only as Linux sends them (RFC 4861): 24 bytes, or 32 with one option,
/// the sender's own MAC address. A longer message could hide a second, unchecked option.
fn neighbors() -> Vec<Expressions> {
    const SOURCE_MAC: u8 = 1;
    const TARGET_MAC: u8 = 2;
    // The three bytes at offset 4 of the IPv6 header are the payload length and the next header.
    let message = |kind, length: u16| {
        let rule = is_ipv6()
            .payload(Register(0), Header::Network, 4, 3)
            .equals(Register(0), &[0, length.to_be_bytes()[1], PROTOCOL_ICMPV6]);
        let rule = is_icmpv6(rule, kind);
        let rule = is_sender(rule, ETHERNET_SOURCE, IPV6_SOURCE, IPV6);
        if kind == ADVERTISEMENT {
            is_sender(rule, ETHERNET_SOURCE, ADVERTISED, IPV6)
        } else {
            rule
        }
    };
    // An option starts with its type and its length in units of eight bytes.
    let with_option = |kind, option: u8| {
        let rule = message(kind, 32)
            .payload(Register(0), Header::Transport, 24, 2)
            .equals(Register(0), &[option, 1]);
        is_sender(rule, OPTION_MAC, IPV6_SOURCE, IPV6)
    };
    vec![
        with_option(SOLICITATION, SOURCE_MAC).verdict(Verdict::Accept),
        message(SOLICITATION, 24).verdict(Verdict::Accept),
        with_option(ADVERTISEMENT, TARGET_MAC).verdict(Verdict::Accept),
        message(ADVERTISEMENT, 24).verdict(Verdict::Accept),
        drop_all(),
    ]
}

fn drop_all() -> Expressions {
    Expressions::default().counter().verdict(Verdict::Drop)
}

/// Ends the rule unless the frame is of this type. One with a VLAN tag has the type of the tag.
fn is_type(ether_type: [u8; 2]) -> Expressions {
    Expressions::default()
        .payload(Register(0), Header::Link, 12, 2)
        .equals(Register(0), &ether_type)
}

fn is_ipv4() -> Expressions {
    is_type([0x08, 0x00])
}

fn is_ipv6() -> Expressions {
    is_type([0x86, 0xdd])
}

/// Ends the rule unless the port may send from the MAC address and the IP address at these places.
/// The key in `set` consists of the port's name (registers 0 to 3), the MAC (4, 5) and the IP.
fn is_sender(
    rule: Expressions,
    (mac_header, mac_offset): AddressOffset,
    (ip_header, ip_offset): AddressOffset,
    set: &str,
) -> Expressions {
    let length = if set == IPV4 { 4 } else { 16 };
    rule.meta(Register(0), Meta::InputName)
        .payload(Register(4), mac_header, mac_offset, 6)
        .payload(Register(6), ip_header, ip_offset, length)
        .contains(set, Register(0))
}

/// Ends the rule unless the port may pass on packets of others.
fn is_router(rule: Expressions) -> Expressions {
    let (header, offset) = ETHERNET_SOURCE;
    rule.meta(Register(0), Meta::InputName)
        .payload(Register(4), header, offset, 6)
        .contains(ROUTERS, Register(0))
}

fn is_icmpv6(rule: Expressions, kind: u8) -> Expressions {
    rule.protocol_is(Register(0), PROTOCOL_ICMPV6)
        .payload(Register(0), Header::Transport, 0, 1)
        .equals(Register(0), &[kind])
}

/// Ends the rule unless the packet is from the UDP port of a DHCP server to that of a client.
fn is_dhcp_answer(rule: Expressions, (server_port, client_port): (u16, u16)) -> Expressions {
    rule.protocol_is(Register(0), PROTOCOL_UDP)
        .payload(Register(0), Header::Transport, 0, 2)
        .equals(Register(0), &server_port.to_be_bytes())
        .payload(Register(0), Header::Transport, 2, 2)
        .equals(Register(0), &client_port.to_be_bytes())
}
