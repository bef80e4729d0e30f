//! Client of the datapath process: configures, starts and reconnects it.
//!
//! The process answers DNS queries in sandboxes, runs gossip and carries encrypted networks, and
//! keeps running while the daemon restarts. The daemon declares the desired state through
//! [`Datapath`]. The [`Service`] applies it, starts the process when it is needed, and sends
//! everything again after either side was replaced.

mod client;
mod connection;
mod desired;
mod error;
mod gossip;
pub mod message;
mod record;
pub mod resolv_conf;
mod sandbox;
mod service;
mod status;

pub use client::{Datapath, Options};
pub use error::Error;
pub use fd_socket::{ProgramSource, connect};
pub use gossip::{GossipKey, GossipView, Liveness, Peer, PeerStates};
pub use message::TunnelStatus;
pub use record::{NetworkRecords, RecordSet, TaskRecord};
pub use sandbox::{BoundPorts, Forwarding, QueryNamespace, SERVERS_MAX, SandboxId, SandboxView};
pub use service::Service;
pub use status::Status;

/// Name of the executable file, and of the process.
pub const PROGRAM: &str = "swarm-datapath";

/// DNS server address in every sandbox, the same as Docker's.
pub const DNS_ADDRESS: std::net::Ipv4Addr = std::net::Ipv4Addr::new(127, 0, 0, 11);

/// Protocol version. Adding fields does not require a new one.
pub const PROTOCOL: u32 = 1;
