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
//! The addresses are in one set per family, so adding a container is cheap. The alternatives fall
//! short: locked bridge ports (Linux 5.18) check only MAC addresses, `netdev` hooks need a slow new
//! chain for each container after its interface exists, and a container with `NET_ADMIN` could
//! remove a filter in its own namespace.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::os::fd::BorrowedFd;

use crate::compile::Layout;
use crate::error::Result;
use crate::expression::{
    Expressions, Header, ICMP_V6, Meta, Register, SCRATCH, UDP, Verdict, address_bytes,
    interface_name,
};
use crate::ruleset_sync::{Applied, Difference, RulesetSync};
use crate::service::check_interface;
use crate::table::{Family, Format, Hook, Ruleset, print_as};

const TABLE: &str = "swarm-sources";

/// Sets: bridge port, MAC address and IP address of each sender.
const IPV4: &str = "ipv4";
const IPV6: &str = "ipv6";
/// Set: bridge port and MAC address of each *router*: a node, which may use any IP address.
const ROUTERS: &str = "routers";
/// Set: ports of the ingress bridge.
const INGRESS: &str = "ingress-ports";

/// Chain: all of ICMPv6.
const ICMPV6: &str = "icmpv6";
/// Chain: neighbor solicitations and advertisements.
const NEIGHBORS: &str = "neighbors";

/// Before `br_netfilter` translates addresses (`NF_BR_PRI_NAT_DST_BRIDGED`).
const PRIORITY: i32 = -300;

// The EtherType follows the two MAC addresses of a frame.
const ETHER_TYPE_OFFSET: u32 = 12;
const TYPE_IPV4: u16 = 0x0800;
const TYPE_ARP: u16 = 0x0806;
const TYPE_IPV6: u16 = 0x86dd;

// Types of ICMPv6 messages.
const ROUTER_ADVERTISEMENT: u8 = 134;
const NEIGHBOR_SOLICITATION: u8 = 135;
const NEIGHBOR_ADVERTISEMENT: u8 = 136;
const REDIRECT: u8 = 137;

// A key has 16 bytes of port name, a MAC address padded to 8 bytes, and perhaps an IP address.
const NAME_BYTES: u32 = 16;
const NAME_AND_MAC_BYTES: u32 = NAME_BYTES + 8;
const MAC_REGISTER: Register = Register(4);
const IP_REGISTER: Register = Register(6);
const MAC_BYTES: u32 = 6;

// UDP ports.
const DHCP_SERVER: u16 = 67;
const DHCP_CLIENT: u16 = 68;
const DHCP_V6_SERVER: u16 = 547;
const DHCP_V6_CLIENT: u16 = 546;

/// Header and offset of an address in a frame.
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
        Ok(Self { sync: RulesetSync::for_fixed_rules(None, TABLE)? })
    }

    /// Creates a guard for this network namespace.
    pub fn open(namespace: BorrowedFd<'_>) -> Result<Self> {
        Ok(Self { sync: RulesetSync::for_fixed_rules(Some(namespace), TABLE)? })
    }

    /// Applies the policy to ports whose names begin with `prefix`, at most four bytes. Other ports
    /// are not affected.
    pub fn replace(&mut self, prefix: &str, policy: &PortPolicy) -> Result<Applied> {
        check_port_names(policy)?;
        self.sync.replace_rules(ruleset(prefix, policy))
    }

    /// Replaces the part `outdated` of the policy of [`Self::replace`]. The time does not depend on
    /// the size of the other parts.
    pub fn change(&mut self, outdated: &PortPolicy, policy: &PortPolicy) -> Result<Applied> {
        check_port_names(policy)?;
        self.sync.change_elements(&ruleset_of_sets(outdated), ruleset_of_sets(policy))
    }

    /// Restores the last applied state. Returns the differences.
    pub fn repair(&mut self) -> Result<Difference> {
        self.sync.repair()
    }

    pub fn clear(&mut self) -> Result<Applied> {
        self.sync.clear()
    }
}

fn check_port_names(policy: &PortPolicy) -> Result<()> {
    let ports = policy.senders.iter().map(|sender| &sender.port);
    ports.chain(&policy.ingress_ports).try_for_each(|port| check_interface(port))
}

fn ruleset_of_sets(policy: &PortPolicy) -> Ruleset {
    let mut ipv4 = Vec::new();
    let mut ipv6 = Vec::new();
    let mut routers = Vec::new();
    for Sender { port, mac, address } in &policy.senders {
        let mut key = [&interface_name(port)[..], &mac[..], &[0; 2][..]].concat();
        key.extend(address.map(address_bytes).unwrap_or_default());
        match address {
            Some(IpAddr::V4(_)) => ipv4.push(key),
            Some(IpAddr::V6(_)) => ipv6.push(key),
            None => routers.push(key),
        }
    }
    let mut ruleset = Ruleset::default();
    let table = ruleset.table(Family::Bridge, TABLE);
    let router_key = Format {
        print_as: print_as::joined(&[print_as::INTERFACE, print_as::ETHERNET]),
        length: NAME_AND_MAC_BYTES,
    };
    let sender_key = |layout: Layout| Format {
        print_as: print_as::joined(&[print_as::INTERFACE, print_as::ETHERNET, layout.print_as]),
        length: NAME_AND_MAC_BYTES + layout.address_length,
    };
    table.add_set(IPV4, sender_key(Layout::V4), ipv4.into_iter());
    table.add_set(IPV6, sender_key(Layout::V6), ipv6.into_iter());
    table.add_set(ROUTERS, router_key, routers.into_iter());
    let ingress = policy.ingress_ports.iter().map(|name| interface_name(name).to_vec());
    table.add_set(INGRESS, Format { print_as: print_as::INTERFACE, length: NAME_BYTES }, ingress);
    ruleset
}

fn ruleset(prefix: &str, policy: &PortPolicy) -> Ruleset {
    let mut ruleset = ruleset_of_sets(policy);
    let table = ruleset.table(Family::Bridge, TABLE);
    let hook = |number| Some(Hook::new("filter", number, PRIORITY));
    table.add_chain("arriving", hook(Hook::PREROUTING), arriving(prefix));
    table.add_chain(ICMPV6, None, icmpv6());
    table.add_chain(NEIGHBORS, None, neighbors());
    table.add_chain("between-ports", hook(Hook::FORWARD), between_ports());
    ruleset
}

/// Rules for frames that arrive at a port. The most frequent types come first. Only IP and ARP
/// pass; VLAN tags, for example, are dropped.
fn arriving(prefix: &str) -> Vec<Expressions> {
    /// The start of an ARP packet for Ethernet (1) and IPv4, with addresses of 6 and 4 bytes.
    const ARP_START: [u8; 6] = [0, 1, 8, 0, 6, 4];
    let ipv4 = || frames_of(TYPE_IPV4);
    let ipv6 = || frames_of(TYPE_IPV6);
    // If the kernel cannot find the protocol behind extension headers, a packet is neither ICMPv6
    // nor one of these, and so reaches the final drop.
    let other_ipv6 = || ipv6().meta_lacks_prefix(Meta::Protocol, &[ICMP_V6]);
    let arp = frames_of(TYPE_ARP).payload_is(Header::Network, 0, &ARP_START);
    // Both the source of the frame and the sender in the ARP packet are checked.
    let checked_arp = from_sender(arp, ETHERNET_SOURCE, ARP_SENDER_IP, Family::V4);
    let other_port = Expressions::default().meta_lacks_prefix(Meta::InputName, prefix.as_bytes());
    vec![
        other_port.verdict(Verdict::Accept),
        // A DHCP server in a container could give its neighbors other routes and DNS servers.
        between_udp_ports(ipv4(), DHCP_SERVER, DHCP_CLIENT).verdict(Verdict::Drop),
        from_sender(ipv4(), ETHERNET_SOURCE, IPV4_SOURCE, Family::V4).verdict(Verdict::Accept),
        ipv6().protocol_is(ICMP_V6).verdict(Verdict::Goto(ICMPV6)),
        between_udp_ports(ipv6(), DHCP_V6_SERVER, DHCP_V6_CLIENT).verdict(Verdict::Drop),
        from_ipv6_sender(other_ipv6()).verdict(Verdict::Accept),
        from_sender(checked_arp, ARP_SENDER_MAC, ARP_SENDER_IP, Family::V4)
            .verdict(Verdict::Accept),
        from_router(ipv4()).verdict(Verdict::Accept),
        from_router(other_ipv6()).verdict(Verdict::Accept),
        Expressions::default().count_and_drop(),
    ]
}

/// Rules that limit the ingress bridge to frames from and to routers. Frames between a port and the
/// node itself do not pass this hook. Address resolution is not needed on the ingress network,
/// because nodes and tasks have permanent neighbor entries.
fn between_ports() -> Vec<Expressions> {
    let input_port = Expressions::default().load_meta(SCRATCH, Meta::InputName);
    // The port matters too, because the bridge floods frames for unknown MAC addresses.
    let receiver =
        load_port_and_mac(Expressions::default(), Meta::OutputName, ETHERNET_DESTINATION);
    vec![
        input_port.lacks(INGRESS, SCRATCH).verdict(Verdict::Accept),
        from_router(Expressions::default()).verdict(Verdict::Accept),
        receiver.contains(ROUTERS, SCRATCH).verdict(Verdict::Accept),
        Expressions::default().count_and_drop(),
    ]
}

/// Rules for ICMPv6. Containers are not routers: they neither advertise themselves nor redirect
/// others.
fn icmpv6() -> Vec<Expressions> {
    let of_type = |icmp_type| Expressions::default().icmp_type_is(ICMP_V6, icmp_type);
    vec![
        of_type(ROUTER_ADVERTISEMENT).verdict(Verdict::Drop),
        of_type(REDIRECT).verdict(Verdict::Drop),
        of_type(NEIGHBOR_SOLICITATION).verdict(Verdict::Goto(NEIGHBORS)),
        of_type(NEIGHBOR_ADVERTISEMENT).verdict(Verdict::Goto(NEIGHBORS)),
        from_ipv6_sender(frames_of(TYPE_IPV6)).verdict(Verdict::Accept),
        from_router(frames_of(TYPE_IPV6)).verdict(Verdict::Accept),
        Expressions::default().count_and_drop(),
    ]
}

/// Accepts neighbor messages only as Linux sends them (RFC 4861): without options, or with one that
/// has the sender's own MAC address. A longer message could hide a second, unchecked option.
fn neighbors() -> Vec<Expressions> {
    const SOURCE_MAC: u8 = 1;
    const TARGET_MAC: u8 = 2;
    const MESSAGE_BYTES: u8 = 24;
    const OPTION_BYTES: u8 = 8;
    // The three bytes at offset 4 of the IPv6 header are the payload length and the next header.
    let message = |icmp_type, length: u8| {
        let of_length = frames_of(TYPE_IPV6).payload_is(Header::Network, 4, &[0, length, ICMP_V6]);
        let rule = from_ipv6_sender(of_length.icmp_type_is(ICMP_V6, icmp_type));
        if icmp_type == NEIGHBOR_ADVERTISEMENT {
            from_sender(rule, ETHERNET_SOURCE, ADVERTISED, Family::V6)
        } else {
            rule
        }
    };
    // An option starts with its type and its length in units of eight bytes.
    let with_option = |icmp_type, option: u8| {
        let of_length = message(icmp_type, MESSAGE_BYTES + OPTION_BYTES);
        let rule = of_length.payload_is(Header::Transport, MESSAGE_BYTES.into(), &[option, 1]);
        from_sender(rule, OPTION_MAC, IPV6_SOURCE, Family::V6)
    };
    vec![
        with_option(NEIGHBOR_SOLICITATION, SOURCE_MAC).verdict(Verdict::Accept),
        message(NEIGHBOR_SOLICITATION, MESSAGE_BYTES).verdict(Verdict::Accept),
        with_option(NEIGHBOR_ADVERTISEMENT, TARGET_MAC).verdict(Verdict::Accept),
        message(NEIGHBOR_ADVERTISEMENT, MESSAGE_BYTES).verdict(Verdict::Accept),
        Expressions::default().count_and_drop(),
    ]
}

/// Starts a rule for frames of this type. One with a VLAN tag has the type of the tag.
fn frames_of(ether_type: u16) -> Expressions {
    Expressions::default().payload_is(Header::Link, ETHER_TYPE_OFFSET, &ether_type.to_be_bytes())
}

/// Loads the start of a key: the name of the input or output port, and a MAC address.
fn load_port_and_mac(rule: Expressions, port: Meta, mac: AddressOffset) -> Expressions {
    let (header, offset) = mac;
    rule.load_meta(SCRATCH, port).payload(MAC_REGISTER, header, offset, MAC_BYTES)
}

/// Ends the rule unless the port may send from the MAC address and the IP address at these places.
fn from_sender(
    rule: Expressions,
    mac: AddressOffset,
    (ip_header, ip_offset): AddressOffset,
    family: Family,
) -> Expressions {
    let set = if family == Family::V4 { IPV4 } else { IPV6 };
    load_port_and_mac(rule, Meta::InputName, mac)
        .payload(IP_REGISTER, ip_header, ip_offset, Layout::of(family).address_length)
        .contains(set, SCRATCH)
}

fn from_ipv6_sender(rule: Expressions) -> Expressions {
    from_sender(rule, ETHERNET_SOURCE, IPV6_SOURCE, Family::V6)
}

/// Ends the rule unless the port may pass on packets of others.
fn from_router(rule: Expressions) -> Expressions {
    load_port_and_mac(rule, Meta::InputName, ETHERNET_SOURCE).contains(ROUTERS, SCRATCH)
}

/// Ends the rule unless the UDP header starts with these two ports.
fn between_udp_ports(rule: Expressions, source: u16, destination: u16) -> Expressions {
    let from_port = rule.protocol_is(UDP).payload_is(Header::Transport, 0, &source.to_be_bytes());
    from_port.payload_is(Header::Transport, 2, &destination.to_be_bytes())
}
