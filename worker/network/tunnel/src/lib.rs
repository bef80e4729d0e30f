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
//! In a mesh, the tunnel also carries the traffic between the nodes themselves, and finds its way
//! through NAT. The modules `mesh` and `path` describe that.
//!
//! The thread `tunnel-out` reads the devices, `tunnel-in` the sockets, and `tunnel-timers` drives
//! handshakes. They end with the [`Tunnel`].

mod coalesce;
mod device;
mod engine;
mod frame;
mod mesh;
mod neighbor;
mod path;
mod peers;
mod segment;
mod socket;
mod table;
mod vxlan;

use std::net::IpAddr;

pub use device::check_devices;
pub use engine::{Counters, Tunnel};
pub use peers::{PrivateKey, PublicKey};
pub use types::network::tunnel_address;
use types::network::{Mac, TUNNEL_NETWORK};

/// Default UDP port of WireGuard between nodes.
pub const PORT: u16 = types::network::WIREGUARD_PORT_DEFAULT;

/// Bytes that WireGuard adds to a packet: a header and a tag of 16 bytes each.
pub const WIREGUARD_OVERHEAD_BYTES: usize = 32;

/// UDP port of VXLAN inside a tunnel. Always IANA's, independent of the cluster's data path port.
pub const VXLAN_PORT: u16 = 4789;

/// The TUN device with the node's address in a mesh. Its name lacks the prefix `sw-`, by which the
/// packet filter recognizes the interfaces of containers.
pub const MESH_DEVICE: &str = "swarm-mesh";

/// Complete desired state of the encrypted networks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DesiredTunnels {
    /// Index of this node in the cluster, for its [`tunnel_address`]. With 0, no traffic passes.
    pub index: u32,
    /// Private keys of this node, the preferred one first. In a rotation, peers may use any.
    pub keys: Vec<PrivateKey>,
    pub peers: Vec<PeerNode>,
    pub networks: Vec<EncryptedNetwork>,
    /// Whether the node has a [`MESH_DEVICE`], follows the addresses of its peers, and uses relays.
    pub is_mesh: bool,
    /// The UDP port of this node, unless it is [`PORT`].
    pub port: Option<u16>,
}

impl DesiredTunnels {
    /// The UDP port on which this node receives packets.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.port.unwrap_or(PORT)
    }

    /// Whether anything passes the tunnel, so that it must run.
    #[must_use]
    pub fn is_needed(&self) -> bool {
        self.is_mesh || !self.networks.is_empty()
    }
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
    /// In a mesh, another address at which it may receive packets: that of its router.
    pub seen_address: Option<IpAddr>,
    /// In a mesh, whether it is trusted to forward the packets of other nodes.
    pub is_relay: bool,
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

/// Whether an address is in the range of [`tunnel_address`].
#[must_use]
pub fn is_tunnel_address(address: IpAddr) -> bool {
    matches!(address, IpAddr::V4(address) if address.to_bits() >= TUNNEL_NETWORK)
}
