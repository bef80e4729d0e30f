//! Protobuf messages between the daemon and the datapath process.
//!
//! [`fd_socket`] frames each [`Request`] and [`Response`]. The protocol can grow: unknown
//! fields are ignored, and a process rejects request kinds it does not know. A *sandbox* is the
//! network namespace of a container. A *set* has the DNS records of one *owner*, which is a service
//! or a local container.
//!
//! In a *handover*, a new process replaces the running one: it sends `HandOver`, receives the state
//! as one `Item` after the other and then `HandedOver`, and confirms with `TakenOver`.

mod convert;
mod field;

pub use field::Malformed;

/// The ID of an event: a [`Response`] that answers no request.
pub const EVENT_ID: u64 = 0;

const LIVENESS_UNKNOWN: u32 = 0;
const LIVENESS_UP: u32 = 1;
const LIVENESS_DOWN: u32 = 2;

/// A request. The response has the same ID.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Request {
    /// Chosen by the sender; not [`EVENT_ID`].
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// Kind of the request. A kind that this process does not know decodes as `None`.
    #[prost(oneof = "RequestKind", tags = "2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15")]
    pub kind: Option<RequestKind>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
pub enum RequestKind {
    /// First message of every connection. From then on only this connection may change the state.
    #[prost(message, tag = "2")]
    Hello(Hello),
    /// Answer DNS in a sandbox. Carries a descriptor of its network namespace.
    #[prost(message, tag = "3")]
    SetSandbox(Sandbox),
    /// Remove a sandbox, by ID.
    #[prost(string, tag = "4")]
    RemoveSandbox(String),
    /// Change DNS records of a network.
    #[prost(message, tag = "5")]
    SetNetwork(Network),
    /// Remove a network, by ID.
    #[prost(string, tag = "6")]
    RemoveNetwork(String),
    /// Start gossip, or change its peers and keys.
    #[prost(message, tag = "7")]
    SetGossip(Gossip),
    /// Remove the sandboxes and networks that are not listed.
    #[prost(message, tag = "8")]
    Retain(Retain),
    #[prost(message, tag = "9")]
    Status(Empty),
    /// Start a handover to the calling process.
    #[prost(message, tag = "10")]
    HandOver(Empty),
    /// The calling process has completed the handover: exit.
    #[prost(message, tag = "11")]
    TakenOver(Empty),
    /// The process is no longer needed: exit.
    #[prost(message, tag = "12")]
    End(Empty),
    /// Set the encrypted networks.
    #[prost(message, tag = "13")]
    SetTunnel(Tunnel),
    /// Only in a handover, before `SetTunnel`: the name of a tunnel device. Carries its descriptor.
    #[prost(string, tag = "14")]
    AdoptDevice(String),
    /// Only respond, which shows that the process does not hang.
    #[prost(message, tag = "15")]
    Ping(Empty),
}

/// A response to a request, or an event.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Response {
    /// ID of the request, or [`EVENT_ID`].
    #[prost(uint64, tag = "1")]
    pub id: u64,
    #[prost(oneof = "ResponseKind", tags = "2, 3, 4, 5, 6, 7, 8, 9, 10")]
    pub kind: Option<ResponseKind>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
pub enum ResponseKind {
    #[prost(message, tag = "2")]
    Done(Empty),
    /// The request failed, with the reason.
    #[prost(string, tag = "3")]
    Refused(String),
    /// Response to `Hello`.
    #[prost(message, tag = "4")]
    Welcome(Hello),
    /// Response to `SetSandbox`: the bound DNS ports.
    #[prost(message, tag = "5")]
    Bound(Bound),
    /// Response to `Status`.
    #[prost(message, tag = "6")]
    Status(Status),
    /// Event: the gossip state has changed. Contains all peers.
    #[prost(message, tag = "7")]
    Peers(Peers),
    /// Event: a warning for operators.
    #[prost(string, tag = "8")]
    Warning(String),
    /// During a handover: an item to take over. A sandbox carries its namespace, UDP socket and TCP
    /// listener as file descriptors; gossip carries its socket, and a tunnel device its open file.
    #[prost(message, tag = "9")]
    Item(Request),
    /// All items of the handover were sent.
    #[prost(message, tag = "10")]
    HandedOver(Empty),
}

#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Empty {}

/// Version of the sender.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Hello {
    /// Version of this protocol, see [`crate::PROTOCOL`].
    #[prost(uint32, tag = "1")]
    pub protocol: u32,
    /// Checksum of the datapath program: a daemon sends the installed one, a process its own.
    #[prost(string, tag = "2")]
    pub release: String,
}

/// A sandbox and its DNS configuration.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Sandbox {
    #[prost(string, tag = "1")]
    pub id: String,
    /// IDs of its networks, in search order.
    #[prost(string, repeated, tag = "2")]
    pub networks: Vec<String>,
    /// Upstream DNS servers as `address:port`.
    #[prost(string, repeated, tag = "3")]
    pub servers: Vec<String>,
    /// Whether queries are forwarded from the sandbox's namespace, where its own servers are.
    #[prost(bool, tag = "4")]
    pub queries_from_sandbox: bool,
    /// Whether unknown names without a dot fail instead of being forwarded.
    #[prost(bool, tag = "5")]
    pub keeps_single_labels: bool,
    /// DNS port; 0 for any.
    #[prost(uint32, tag = "6")]
    pub dns_port: u32,
}

/// The ports on which DNS listens in a sandbox.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Bound {
    #[prost(uint32, tag = "1")]
    pub udp: u32,
    #[prost(uint32, tag = "2")]
    pub tcp: u32,
}

/// Changes to the DNS records of a network.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Network {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(string, tag = "2")]
    pub name: String,
    /// New and changed sets.
    #[prost(message, repeated, tag = "3")]
    pub sets: Vec<Set>,
    /// Owners whose sets are removed.
    #[prost(string, repeated, tag = "4")]
    pub removed: Vec<String>,
    /// If present, the sets of all other owners are removed.
    #[prost(message, optional, tag = "5")]
    pub retain: Option<Owners>,
}

/// A list in a message of its own, so that an absent list differs from an empty one.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Owners {
    #[prost(string, repeated, tag = "1")]
    pub owners: Vec<String>,
}

/// The DNS records of one owner.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Set {
    #[prost(string, tag = "1")]
    pub owner: String,
    /// Grows with each change, so that an older set cannot replace a newer one.
    #[prost(uint64, tag = "2")]
    pub version: u64,
    #[prost(string, repeated, tag = "3")]
    pub names: Vec<String>,
    /// Virtual addresses, 4 or 16 bytes.
    #[prost(bytes = "vec", repeated, tag = "4")]
    pub virtual_ips: Vec<Vec<u8>>,
    #[prost(message, repeated, tag = "5")]
    pub tasks: Vec<Task>,
    /// Hash of the other fields; only in a [`Status`].
    #[prost(uint64, tag = "6")]
    pub fingerprint: u64,
}

/// DNS records of a task.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Task {
    #[prost(string, repeated, tag = "1")]
    pub names: Vec<String>,
    /// Addresses, 4 or 16 bytes.
    #[prost(bytes = "vec", repeated, tag = "2")]
    pub addresses: Vec<Vec<u8>>,
    /// ID of its node; empty if unknown.
    #[prost(string, tag = "3")]
    pub node: String,
    /// Whether the service name resolves to it.
    #[prost(bool, tag = "4")]
    pub is_serving: bool,
}

/// Gossip configuration of a node. Addresses have the form `address:port`.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Gossip {
    #[prost(string, tag = "1")]
    pub node: String,
    #[prost(string, tag = "2")]
    pub listen: String,
    #[prost(string, tag = "3")]
    pub advertise: String,
    #[prost(message, repeated, tag = "4")]
    pub peers: Vec<Peer>,
    /// Keys, the encrypting one first.
    #[prost(bytes = "vec", repeated, tag = "5")]
    pub keys: Vec<Vec<u8>>,
}

/// Another node in gossip, with its `address:port`.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Peer {
    #[prost(string, tag = "1")]
    pub node: String,
    #[prost(string, tag = "2")]
    pub address: String,
    /// One of the `LIVENESS_*` constants. Only in responses.
    #[prost(uint32, tag = "3")]
    pub liveness: u32,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Peers {
    #[prost(message, repeated, tag = "1")]
    pub peers: Vec<Peer>,
}

/// Configuration of encrypted networks. Without networks there is no tunnel.
#[derive(Clone, PartialEq, Eq, prost::Message, derive_more::Debug)]
#[prost(skip_debug)]
pub struct Tunnel {
    /// The number of this node among the nodes with tunnels, from 1.
    #[prost(uint32, tag = "1")]
    pub index: u32,
    /// This node's private keys of 32 bytes, the preferred one first.
    #[prost(bytes = "vec", repeated, tag = "2")]
    #[debug(skip)] // The private keys must not appear in logs.
    pub keys: Vec<Vec<u8>>,
    #[prost(message, repeated, tag = "3")]
    pub peers: Vec<TunnelPeer>,
    /// The encrypted networks. Each is one VXLAN segment.
    #[prost(message, repeated, tag = "4")]
    pub networks: Vec<TunnelNetwork>,
    #[prost(bool, tag = "5")]
    #[debug(skip)]
    pub is_mesh: bool,
    /// The UDP port of this node, or 0 for the default.
    #[prost(uint32, tag = "6")]
    #[debug(skip)]
    pub port: u32,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct TunnelPeer {
    /// The peer's own [`Tunnel::index`].
    #[prost(uint32, tag = "1")]
    pub index: u32,
    /// Its address on the physical network, 4 or 16 bytes.
    #[prost(bytes = "vec", tag = "2")]
    pub address: Vec<u8>,
    #[prost(uint32, tag = "3")]
    pub port: u32,
    /// Its public keys of 32 bytes, the preferred one first.
    #[prost(bytes = "vec", repeated, tag = "4")]
    pub keys: Vec<Vec<u8>>,
    /// In a mesh, the address of its router; otherwise empty.
    #[prost(bytes = "vec", tag = "5")]
    pub seen_address: Vec<u8>,
    #[prost(bool, tag = "6")]
    pub is_relay: bool,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct TunnelNetwork {
    /// VXLAN network identifier.
    #[prost(uint32, tag = "1")]
    pub vni: u32,
    /// Name of the network's tunnel device.
    #[prost(string, tag = "2")]
    pub device: String,
    #[prost(uint32, tag = "3")]
    pub mtu: u32,
    #[prost(message, repeated, tag = "4")]
    pub neighbors: Vec<NeighborEntry>,
}

/// A MAC address with its IP addresses.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct NeighborEntry {
    /// Its MAC address of 6 bytes.
    #[prost(bytes = "vec", tag = "1")]
    pub mac: Vec<u8>,
    /// Its addresses, 4 or 16 bytes.
    #[prost(bytes = "vec", repeated, tag = "2")]
    pub addresses: Vec<Vec<u8>>,
    /// The [`Tunnel::index`] of the peer that has the address; 0 if this node has it.
    #[prost(uint32, tag = "3")]
    pub peer: u32,
}

/// State of the tunnels. The counters start with the tunnel.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct TunnelStatus {
    /// VXLAN network identifiers of the encrypted networks.
    #[prost(uint32, repeated, tag = "1")]
    pub vnis: Vec<u32>,
    /// Indices of the nodes with a WireGuard session.
    #[prost(uint32, repeated, tag = "2")]
    pub ready: Vec<u32>,
    /// Indices of the nodes without a WireGuard session: unreachable, or idle for minutes.
    #[prost(uint32, repeated, tag = "3")]
    pub unready: Vec<u32>,
    /// Packets encrypted and sent.
    #[prost(uint64, tag = "4")]
    pub sealed: u64,
    /// Frames decrypted and delivered.
    #[prost(uint64, tag = "5")]
    pub opened: u64,
    /// Frames for unknown destinations, including broadcasts.
    #[prost(uint64, tag = "6")]
    pub unknown: u64,
    /// Frames dropped because their node does not own the source address.
    #[prost(uint64, tag = "7")]
    pub spoofed: u64,
    /// Packets that could not be parsed, decrypted or sent.
    #[prost(uint64, tag = "8")]
    pub failed: u64,
    /// In a mesh, the indices of the nodes whose direct path does not work.
    #[prost(uint32, repeated, tag = "9")]
    pub indirect: Vec<u32>,
}

/// The IDs of the sandboxes and networks to keep.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Retain {
    #[prost(string, repeated, tag = "1")]
    pub sandboxes: Vec<String>,
    #[prost(string, repeated, tag = "2")]
    pub networks: Vec<String>,
    /// Whether gossip continues.
    #[prost(bool, tag = "3")]
    pub gossip: bool,
}

/// State of the process.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Status {
    #[prost(string, repeated, tag = "1")]
    pub sandboxes: Vec<String>,
    /// Networks: ID and sets, of which only owner and fingerprint are set.
    #[prost(message, repeated, tag = "2")]
    pub networks: Vec<Network>,
    #[prost(message, optional, tag = "3")]
    pub peers: Option<Peers>,
    /// DNS queries answered from local records.
    #[prost(uint64, tag = "4")]
    pub answered: u64,
    /// DNS queries that an upstream server has answered.
    #[prost(uint64, tag = "5")]
    pub forwarded: u64,
    /// DNS queries that could not be forwarded, and ignored packets.
    #[prost(uint64, tag = "6")]
    pub failed: u64,
    /// State of the tunnels, if there are any.
    #[prost(message, optional, tag = "7")]
    pub tunnel: Option<TunnelStatus>,
}
