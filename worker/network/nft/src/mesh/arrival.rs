//! Leads a visitor to the address on which the program of a task listens.
//!
//! Under Compose, a container has one address. A task has one on each network, and a program may pick
//! that of its host name or of its default route. So the first packet of a connection looks for it:
//!
//! ```text
//! the program listens on      the destination becomes
//! all addresses, with TCP     an address for the forwarding node, such as 240.0.0.7
//! all addresses, with UDP     that of the default route, from which the program replies
//! one address of the task     that address
//! ```

use std::net::IpAddr;

use super::return_path::{INDEX_OFFSET, Ingress, ReplyHook, from_node};
use super::{ETHERNET_DESTINATION, ETHERNET_SOURCE, NODE_ADDRESSES, Subnet};
use crate::compile::Layout;
use crate::expression::{
    Expressions, Header, Meta, SCRATCH, TCP, UDP, Verdict, address_bytes, arriving_on,
};
use crate::service::Protocol;
use crate::table::family_of;

/// The addresses of a task outside of the ingress network.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TaskAddresses {
    /// All of them, beginning with those of the host name.
    pub all: Vec<IpAddr>,
    /// The interface with the default route, and its addresses.
    pub outer_interface: Option<String>,
    pub outer: Vec<IpAddr>,
    /// The ports in the container that are published in host mode.
    pub host_ports: Vec<(Protocol, u16)>,
}

impl TaskAddresses {
    fn like(&self, other: IpAddr) -> impl Iterator<Item = IpAddr> {
        self.all.iter().copied().filter(move |address| address.is_ipv4() == other.is_ipv4())
    }
}

/// The rules for the ports in host mode, whose visitors arrive at the address of the default route.
pub(super) fn of_host_ports(task: &TaskAddresses) -> Vec<Expressions> {
    let Some(interface) = &task.outer_interface else { return vec![] };
    let mut rules = vec![];
    for &outer in &task.outer {
        let Some(named) = task.like(outer).next().filter(|named| *named != outer) else { continue };
        for (protocol, port) in
            task.host_ports.iter().filter(|(protocol, _)| *protocol != Protocol::Sctp)
        {
            let visitor = || {
                sent_to(arriving_on(interface), outer).destination_port_is(protocol.number(), *port)
            };
            rules.extend([
                visitor().socket_exists().verdict(Verdict::Accept),
                translate(visitor(), named),
            ]);
        }
    }
    rules
}

/// The rules for the visitors of the mesh, and for the requests of the proxies.
pub(super) fn of_mesh(ingress: &Ingress, task: &TaskAddresses) -> Vec<Expressions> {
    let visitor = |like: IpAddr| of_family(from_node(&ingress.interface), like);
    let of_udp = |outer: IpAddr| visitor(outer).protocol_is(UDP);
    let mut rules =
        Vec::from(NODE_ADDRESSES.map(|subnet| by_node(visitor(subnet.address), subnet)));
    rules.extend(
        task.outer.iter().map(|&outer| translate(of_udp(outer).socket_is_wildcard(), outer)),
    );
    rules.push(from_node(&ingress.interface).socket_exists().verdict(Verdict::Accept));
    for &own in &ingress.addresses {
        // Where no rule may change a packet, only the address of the host name is tried.
        if matches!(ingress.hook, ReplyHook::Neighbors) {
            let to_named =
                |named| [TCP, UDP].map(|kind| translate(visitor(own).protocol_is(kind), named));
            rules.extend(task.like(own).take(1).flat_map(to_named));
            continue;
        }
        // The kernel only finds a socket by the header, so that gets each address for a moment.
        for address in task.like(own) {
            let found = overwrite_destination(visitor(own), address).socket_exists();
            rules.push(translate(overwrite_destination(found, own), address));
        }
        rules.push(overwrite_destination(visitor(own), own));
    }
    // A client's packets keep their translation, so they must suit a server that starts later.
    rules.extend(task.outer.iter().map(|&outer| translate(of_udp(outer), outer)));
    rules
}

fn of_family(rule: Expressions, like: IpAddr) -> Expressions {
    rule.meta_starts_with(Meta::Family, &[family_of(like).number()])
}

fn sent_to(rule: Expressions, address: IpAddr) -> Expressions {
    let offset = Layout::of(family_of(address)).destination_offset;
    of_family(rule, address).payload_is(Header::Network, offset, &address_bytes(address))
}

fn overwrite_destination(rule: Expressions, address: IpAddr) -> Expressions {
    let Layout { destination_offset, address_length, .. } = Layout::of(family_of(address));
    let loaded = rule.constant(SCRATCH, &address_bytes(address));
    loaded.set_payload(Header::Network, SCRATCH, destination_offset, address_length)
}

fn translate(rule: Expressions, address: IpAddr) -> Expressions {
    let loaded = rule.constant(SCRATCH, &address_bytes(address));
    loaded.translate_destination(family_of(address), SCRATCH, None)
}

/// Translates a TCP connection to the address in `subnet` for its node: 240.0.0.7 for index 7.
///
/// A client can use the same port for connections through several nodes. Without this rule,
/// conntrack changes the port of the later connection to a random one, which often belongs to a
/// socket in TIME_WAIT. That socket rejects the SYN because of its timestamp, and the client waits
/// for a second.
fn by_node(visitor: Expressions, subnet: Subnet) -> Expressions {
    // The rule loads as many bytes of the Ethernet header as an address has. The mask keeps the
    // index of the node: its last three bytes for IPv4, and all four for IPv6.
    let (offset, mask) = match subnet.address {
        IpAddr::V4(_) => (ETHERNET_SOURCE + INDEX_OFFSET, vec![0, 255, 255, 255]),
        IpAddr::V6(_) => (ETHERNET_DESTINATION, [[0; 4], [0; 4], [255; 4], [0; 4]].concat()),
    };
    let length = u32::try_from(mask.len()).expect("an address is short");
    visitor
        .protocol_is(TCP)
        .socket_is_wildcard()
        .payload(SCRATCH, Header::Link, offset, length)
        .and_xor(SCRATCH, &mask, &address_bytes(subnet.address))
        .translate_destination(family_of(subnet.address), SCRATCH, None)
}
