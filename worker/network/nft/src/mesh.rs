//! Routing mesh: published ports on a node, and the return path that preserves the client's
//! address.
//!
//! The node that receives a request only translates its destination. The frame reaches the task
//! with the MAC address of that node's ingress bridge as source. The task's namespace stores this
//! MAC address with the connection and sends the replies there, where the translation is undone.
//! The task therefore sees the client's address, and the number of rules does not depend on the
//! number of nodes.
//!
//! The caller sets up links and routes, which must meet these requirements:
//! - On a node:
//!   - Forwarding is on. `nf_call_iptables` and `nf_call_ip6tables` are off on the ingress bridge.
//!   - That bridge's MAC address consists of [`NODE_MAC_PREFIX`] and the node's *index*, a unique
//!     number below [`MARK`]. Other nodes have it in their bridge's forwarding database.
//!   - For published ports at 127.0.0.1, `route_localnet` is on for the ingress bridge and the
//!     outbound bridges, through which containers reach external networks.
//!   - Interfaces on outbound bridges have hairpin mode, so a container reaches itself.
//! - In a task's namespace:
//!   - `rp_filter` is off on the ingress interface, and [`NODE_ADDRESSES`] have local routes.
//!   - Packets with [`MARK`] use their own routing table. Its default route leads through the
//!     ingress interface to a gateway, whose MAC address the rules replace with that of the node.
//!     The gateway has a permanent neighbor entry. If the rules run at the loopback interface
//!     ([`ReplyHook::Loopback`]), the route is a local one with the MTU of the ingress interface.
//!   - The main table has a default route too: it routes a SYN-ACK before the mark is set.
//! - A socket that keeps other programs from using a published port must be bound. It may listen
//!   only if the daemon forwards the connections of that port itself, instead of NAT.
//!
//! Ports are not published at `::1`. The reply would arrive through a bridge, which
//! `route_localnet` permits only for IPv4 (RFC 4291, 2.5.3). A local route for `::1` on the bridge
//! makes connections time out if Docker or Kubernetes enable `br_netfilter`. Connections to `::1`
//! are therefore refused, and clients fall back to 127.0.0.1.

mod arrival;
mod node_nat;
mod return_path;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::expression::{Expressions, Header, SCRATCH, TCP};

pub use arrival::TaskAddresses;
pub use node_nat::{NodeBridges, NodeNat, Outbound, Subnet};
pub use return_path::{Ingress, ProxyAddress, ReplyHook, ReturnPath};

/// Prefix of the MAC address of each node's ingress bridge.
pub const NODE_MAC_PREFIX: [u8; 2] = [0x02, 0x4e];

/// Mark of packets and connections of the mesh. The other bits contain the index of the node.
pub const MARK: u32 = 0x8000_0000;

/// Subnets of the local addresses that TCP connections of the mesh get in a task's namespace. Each
/// contains the index of the forwarding node, so that connections from one client port through two
/// nodes differ. The subnets are reserved and never routed (RFC 1112, RFC 6666).
pub const NODE_ADDRESSES: [Subnet; 2] = [
    Subnet { address: IpAddr::V4(Ipv4Addr::new(240, 0, 0, 0)), prefix_bits: 8 },
    Subnet { address: IpAddr::V6(Ipv6Addr::new(0x100, 0, 0, 0, 0, 0, 0, 0)), prefix_bits: 64 },
];

// Offsets in an Ethernet header.
const ETHERNET_DESTINATION: u32 = 0;
const ETHERNET_SOURCE: u32 = 6;

/// Lowers the maximum segment size in TCP SYN packets to the MTU of the routes in both directions.
fn clamp_handshake(rule: Expressions) -> Expressions {
    const FLAGS_OFFSET: u32 = 13;
    const SYN: u8 = 2;
    const RST: u8 = 4;
    let with_flags = rule.protocol_is(TCP).payload(SCRATCH, Header::Transport, FLAGS_OFFSET, 1);
    with_flags.mask(SCRATCH, &[SYN | RST]).equals(SCRATCH, &[SYN]).clamp_segment_size()
}
