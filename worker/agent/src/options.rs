//! The files, connections and channels that the daemon passes to the agent.

use std::sync::Arc;

use executor::{Executor, NodeNetworks};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;
use types::node::TlsInfo;
use types::reboot::BootId;
use types::{Activity, NodeId, System};

use crate::{Announcement, ContainerPermissions, Files, NodeEvents, NodeNotice};

pub struct Options {
    pub node_id: NodeId,
    /// Lets the leader recognize a reboot, and a second machine with this node's identity.
    pub boot_id: Option<BootId>,
    /// Canceled by the agent if another machine is connected as this node.
    pub refused_as_copy: CancellationToken,
    /// Keeps the known networks and addresses, so that they work without managers after a reboot.
    pub state: Files,
    /// Keeps one file for each assigned task. On a tmpfs, because tasks contain secrets.
    pub records: Files,
    pub dialer: Arc<dyn ManagerDialer>,
    /// `host:port` of known managers. The caller stores those in `notices` for the next start.
    pub managers: Vec<String>,
    /// The managers that have contacted this node while it had no session, and the time of the last
    /// recovery, in which one manager replaced all others. The agent reads it to find the leader,
    /// and updates it if a leader reports a later recovery.
    pub announcements: watch::Sender<Announcement>,
    pub executor: Arc<dyn Executor>,
    pub networks: Arc<dyn NodeNetworks>,
    /// Receives the latest settings for this node from the managers, such as their addresses.
    pub notices: watch::Sender<Option<NodeNotice>>,
    /// Receives the leader's permissions for requests to containers of this node, such as `exec`.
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
    /// Opens a channel to the manager at `addr`. The agent calls it again for each new session.
    async fn dial(&self, addr: &str) -> Result<Channel, DialError>;

    /// The local addresses from which this node can connect; empty if unknown. The agent reports
    /// them, because behind a load balancer, managers see a source address that is not among them.
    fn own_addresses(&self) -> Vec<std::net::IpAddr> {
        Vec::new()
    }
}

pub type DialError = Box<dyn std::error::Error + Send + Sync>;
