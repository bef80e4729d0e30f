//! Routing mesh: published ports on a node, and the return path that preserves the client's
//! address.
//!
//! The node that receives a request only translates its destination. The frame reaches the task
//! with the MAC address of that node's ingress bridge as source. The task's namespace stores this
//! MAC address with the connection and sends the replies there, where the translation is undone.
//! The task therefore sees the client's address, and the number of rules does not depend on the
//! number of nodes.
//!
//! Requirements for links and routes:
//! - On a node:
//!   - Forwarding is on. `nf_call_iptables` and `nf_call_ip6tables` are off on the ingress bridge.
//!   - That bridge's MAC address is [`NODE_MAC_PREFIX`] and the node's index, which is below
//!     [`MARK`]. The FDB entries of other nodes contain this address.
//!   - For published ports at 127.0.0.1, `route_localnet` is on for the ingress bridge and the
//!     outbound bridges, through which containers reach external networks.
//!   - Ports of outbound bridges have hairpin mode, so a container reaches its published port.
//! - In a task's namespace:
//!   - `rp_filter` is off on the ingress interface, and [`NODE_ADDRESSES`] have local routes.
//!   - Packets with [`MARK`] use their own table. Its default route leads through the ingress
//!     interface to a gateway with a permanent neighbor entry, whose MAC address is overwritten.
//!     With [`ReplyHook::Loopback`] it is a local route with the MTU of the ingress interface.
//!   - The main table has a default route too: it routes a SYN-ACK before the mark is set.
//! - A socket that reserves a published port must be bound, but listen only if it relays
//!   connections.
//!
//! Ports are not published at `::1`. The reply would arrive through a bridge, which
//! `route_localnet` permits only for IPv4 (RFC 4291, 2.5.3). The workaround, a second local route,
//! makes connections time out if Docker or Kubernetes enable `br_netfilter`. Connections to `::1`
//! are therefore refused, and clients fall back to 127.0.0.1.

mod node_nat;
mod return_path;

pub use node_nat::{NodeBridges, NodeNat, Outbound, Subnet};
pub use return_path::{ProxyAddress, ReplyHook, ReturnPath};

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::expression::{Expressions, Header, Register};

/// Prefix of the MAC address of each node's ingress bridge.
pub const NODE_MAC_PREFIX: [u8; 2] = [0x02, 0x4e];

/// Mark of packets and connections of the mesh. The other bits contain the index of the node.
pub const MARK: u32 = 0x8000_0000;

/// Subnets of the local addresses that TCP connections of the mesh have in a task's namespace. Each
/// address contains the index of the node that forwarded the connection. The subnets are reserved
/// and never routed (RFC 1112, RFC 6666).
pub const NODE_ADDRESSES: [Subnet; 2] = [
    Subnet { address: IpAddr::V4(Ipv4Addr::new(240, 0, 0, 0)), prefix_bits: 8 },
    Subnet { address: IpAddr::V6(Ipv6Addr::new(0x100, 0, 0, 0, 0, 0, 0, 0)), prefix_bits: 64 },
];

/// Offsets in an Ethernet header.
const ETHERNET_DESTINATION: u32 = 0;
const ETHERNET_SOURCE: u32 = 6;

/// Limits the segment size of a handshake to the MTU of its route and of the return route.
fn clamp_handshake(rule: Expressions) -> Expressions {
    const TCP: u8 = 6;
    const FLAGS_OFFSET: u32 = 13;
    const SYN_AND_RST: u8 = 6;
    const SYN: u8 = 2;
    rule.protocol_is(Register(0), TCP)
        .payload(Register(0), Header::Transport, FLAGS_OFFSET, 1)
        .bits(Register(0), &[SYN_AND_RST], &[0])
        .equals(Register(0), &[SYN])
        .clamp_segment_size(Register(0))
}
