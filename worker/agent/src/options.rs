//! Options of the agent.

use std::sync::Arc;

use executor::{Executor, NodeNetworks};
use tokio::sync::watch;
use tonic::transport::Channel;
use types::node::TlsInfo;
use types::{Activity, NodeId, System};

use crate::{Announcement, ContainerPermissions, Files, NodeEvents, NodeNotice};

/// Options of an agent.
pub struct Options {
    pub node_id: NodeId,
    /// Keeps the known networks and addresses, so that they work without managers after a reboot.
    pub state: Files,
    /// Keeps one file for each assigned task. On a tmpfs, because tasks contain secrets.
    pub records: Files,
    pub dialer: Arc<dyn ManagerDialer>,
    /// `host:port` of known managers. The caller saves them from `notices` for the next start.
    pub managers: Vec<String>,
    /// The addresses that managers have last sent to this node, and the time of the last recovery,
    /// in which one manager replaced all others. The agent records later recoveries in it.
    pub announcements: watch::Sender<Announcement>,
    pub executor: Arc<dyn Executor>,
    pub networks: Arc<dyn NodeNetworks>,
    /// Receives the latest settings for this node from the managers, such as their addresses.
    pub notices: watch::Sender<Option<NodeNotice>>,
    /// Receives the permissions for requests that managers send to containers of this node.
    pub permissions: ContainerPermissions,
    /// Events of this node for the leader.
    pub events: NodeEvents,
    /// Receives whether the agent has a session with the leader.
    pub connected: watch::Sender<bool>,
    /// Marks when the agent is busy with a message, so that an observer notices a hang.
    pub activity: Activity,
    /// Trusted root CA and certificate issuer, which are reported to the managers.
    pub tls: watch::Receiver<TlsInfo>,
    /// Time and random numbers.
    pub system: System,
}

/// Connects to managers with the node's identity.
#[boxed::future]
pub trait ManagerDialer: Send + Sync + 'static {
    /// Opens a channel to the manager at `addr`. Broken channels are opened again.
    async fn dial(&self, addr: &str) -> Result<Channel, DialError>;

    /// The local addresses from which this node can connect. Behind a load balancer, managers see a
    /// source address that is not among them.
    fn own_addresses(&self) -> Vec<std::net::IpAddr> {
        Vec::new()
    }
}

/// Error of a connection attempt.
pub type DialError = Box<dyn std::error::Error + Send + Sync>;
