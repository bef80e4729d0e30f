//! Everything that a manager receives from the program that starts it.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use dispatcher::{Answers, SecretDrivers};
use tonic::transport::Channel;
use transport::Tls;
use types::{NodeId, System};

/// The parts of a manager. Simulations can provide each of them without sockets and directories.
pub struct Parts {
    pub node_id: NodeId,
    /// Address at which other nodes reach [`Manager::routes`](crate::Manager::routes).
    pub advertise_addr: String,
    /// Storage, keys and timing of the Raft member.
    pub raft: raft::Options,
    /// Connects to other managers.
    pub dialer: Arc<dyn raft::Dialer>,
    /// Connects to other nodes.
    pub nodes: Arc<dyn NodeDialer>,
    /// Returns whether the machine of a node still answers the gossip between nodes. Another
    /// process runs the gossip, so this distinguishes a stopped daemon from a lost machine.
    pub answers: Answers,
    /// The certificate of this node, for example to authenticate to external CAs.
    pub tls: Tls,
    /// Minimum validity of node certificates: [`identity::NODE_VALIDITY_MIN`] except in tests.
    pub cert_expiry_min: Duration,
    /// The programs that fetch secrets from external stores, by name.
    pub secret_drivers: Arc<SecretDrivers>,
    /// Where events are stored. `None` keeps them in memory only.
    pub events: Option<event_log::DiskOptions>,
    /// Resolves the images of services. `None` if the nodes run no containers.
    pub registry: Option<registry::Client>,
    /// Reaches ACME authorities, and resolves the hosts of routes.
    pub internet: Arc<dyn acme::Internet>,
    /// The images of this machine. `None` if it runs no containers.
    pub own_images: Option<control_api::OwnImages>,
    /// Tests the port of WireGuard with joining machines. `None` if this one runs no containers.
    pub port_prober: Option<Arc<dyn signer::PortProber>>,
    /// Time and random numbers.
    pub system: System,
}

/// Connects to nodes that do not have to be managers.
#[boxed::future]
pub trait NodeDialer: Send + Sync + 'static {
    /// Connects to the gRPC services that a node offers to its peers, and verifies its identity.
    async fn dial_node(&self, node: NodeId, addr: IpAddr) -> Result<Channel, raft::BoxError>;
}
