//! Encrypted overlay networks: WireGuard between nodes in user space, with one TAP device per
//! network.
//!
//! The bridge of an encrypted network has a TAP device attached instead of the kernel's VXLAN
//! device. Frames for other nodes are read from it, encapsulated in VXLAN (compatible with nodes
//! that use kernel WireGuard and kernel VXLAN), encrypted for the node that owns the destination
//! MAC address, and sent. There is no other path out of the node, so packets are dropped while
//! there is no tunnel and never leave in plaintext.
//!
//! The managers provide the node of each MAC address ([`DesiredTunnels`]). There is no learning and
//! no flooding; ARP and ND requests are answered locally. Received frames are dropped unless the
//! sending node owns their source MAC address.
//!
//! The thread `tunnel-out` reads the devices, `tunnel-in` the sockets, and `tunnel-timers` drives
//! handshakes. They end with the [`Tunnel`].

mod coalesce;
mod device;
mod engine;
mod frame;
mod neighbor;
mod peers;
mod segment;
mod socket;
mod table;
mod vxlan;

use std::net::{IpAddr, Ipv4Addr};

pub use engine::{Counters, Tunnel};
pub use peers::{PrivateKey, PublicKey};
use types::network::Mac;

/// UDP port of WireGuard between nodes.
pub const PORT: u16 = types::network::ENCRYPTED_PORT;

/// Bytes that WireGuard adds to a packet: a header and a tag of 16 bytes each.
pub const WIREGUARD_OVERHEAD_BYTES: usize = 32;

/// UDP port of VXLAN inside a tunnel. Always IANA's, independent of the cluster's data path port.
pub const VXLAN_PORT: u16 = 4789;

/// The first address of 240.0.0.0/4, which is also the mask of that network.
const TUNNEL_NETWORK: u32 = 0xf000_0000;

/// Complete desired state of the encrypted networks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DesiredTunnels {
    /// Index of this node in the cluster, for its [`tunnel_address`]. With 0, no traffic passes.
    pub index: u32,
    /// Private keys of this node, the preferred one first. In a rotation, peers may use any.
    pub keys: Vec<PrivateKey>,
    pub peers: Vec<PeerNode>,
    pub networks: Vec<EncryptedNetwork>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerNode {
    /// Its index in the cluster, from 1.
    pub index: u32,
    pub address: IpAddr,
    /// UDP port of its WireGuard.
    pub port: u16,
    /// Its public keys, the preferred one first.
    pub keys: Vec<PublicKey>,
}

/// One subnet of an encrypted network, which is a VXLAN segment of its own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EncryptedNetwork {
    /// Its VXLAN network identifier.
    pub vni: u32,
    /// Name of its TAP device, at most 15 bytes. The device is created if missing.
    pub device: String,
    /// MTU in bytes, without the Ethernet header.
    pub mtu: u32,
    pub neighbors: Vec<NeighborEntry>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NeighborEntry {
    pub mac: Mac,
    pub addresses: Vec<IpAddr>,
    /// Index of its node; `None` for this node.
    pub peer: Option<u32>,
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("failed to create device {name} of an encrypted network")]
    Device {
        name: String,
        #[source]
        source: std::io::Error,
    },
    #[error("failed to bind UDP port {port} for encrypted networks")]
    Bind {
        port: u16,
        #[source]
        source: std::io::Error,
    },
    /// A thread or its eventfd could not be created.
    #[error("failed to start the threads of encrypted networks")]
    Start(#[source] std::io::Error),
}

/// Address of the node with this index inside the tunnels. It is in 240.0.0.0/4, which is reserved
/// and never routed, so it conflicts with no network.
#[must_use]
pub fn tunnel_address(index: u32) -> Ipv4Addr {
    Ipv4Addr::from(TUNNEL_NETWORK | index)
}

/// Whether an address is in the range of [`tunnel_address`].
#[must_use]
pub fn is_tunnel_address(address: IpAddr) -> bool {
    matches!(address, IpAddr::V4(address) if address.to_bits() >= TUNNEL_NETWORK)
}
