//! The daemon's handle to the datapath process, which runs gossip (failure detection), encrypted
//! networks, and DNS in sandboxes (the network namespaces of containers).

use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;

use tokio::sync::{mpsc, oneshot, watch};
use types::NetworkId;

use crate::service::{Command, Service};
use crate::{
    BoundPorts, Error, GossipView, NetworkRecords, PeerStates, ProgramSource, RecordSet, SandboxId,
    SandboxView, Status,
};

/// Maximum number of queued commands.
const COMMANDS_MAX: usize = 256;

/// Options of a [`Datapath`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Options {
    /// Executable of the process.
    pub program: ProgramSource,
    /// Unix socket of the process, one per node. Its directory must exist.
    pub socket: PathBuf,
}

/// Configures the datapath process. Clones share all state.
///
/// Settings stay in effect until they change, even if the daemon or the process is replaced. Each
/// method returns after the process has applied the change; dropping the future does not undo it.
#[derive(Debug, Clone)]
pub struct Datapath {
    commands: mpsc::Sender<Command>,
    peers: watch::Receiver<PeerStates>,
    connections: watch::Receiver<u64>,
}

impl Datapath {
    /// Creates a handle and the service behind it, which the caller must run.
    ///
    /// The service connects immediately and starts the process with the first sandbox, gossip or
    /// tunnel. It replaces a process of another release without losing DNS queries.
    #[must_use]
    pub fn new(options: Options) -> (Self, Service) {
        let (commands, queue) = mpsc::channel(COMMANDS_MAX);
        let (peers_sender, peers) = watch::channel(PeerStates::new());
        let (connections_sender, connections) = watch::channel(0);
        let service = Service::new(options, queue, peers_sender, connections_sender);
        let handle = Self { commands, peers, connections };
        (handle, service)
    }

    /// Answers DNS queries in a sandbox at [`crate::DNS_ADDRESS`]. For a known sandbox this
    /// replaces its settings (`view`), and the sockets if the namespace has changed.
    pub async fn set_sandbox(
        &self,
        id: SandboxId,
        namespace: Arc<OwnedFd>,
        view: SandboxView,
    ) -> Result<BoundPorts, Error> {
        self.request(|reply| Command::SetSandbox { id, namespace, view, reply }).await
    }

    /// Stops DNS in a sandbox and closes its namespace. Unknown sandboxes are ignored.
    ///
    /// # Errors
    /// If the process cannot be reached. The change is sent later.
    pub async fn remove_sandbox(&self, id: SandboxId) -> Result<(), Error> {
        self.request(|reply| Command::RemoveSandbox { id, reply }).await
    }

    /// Sets all DNS records of a network. Only differences are sent.
    ///
    /// # Errors
    /// If the process cannot be reached. The change is sent later.
    pub async fn set_network(&self, records: NetworkRecords) -> Result<(), Error> {
        self.request(|reply| Command::SetNetwork { records, reply }).await
    }

    /// Adds or replaces the DNS records in `sets`, and deletes those of the services and containers
    /// whose IDs are in `removed`. The network must be known.
    ///
    /// # Errors
    /// If the process cannot be reached. The change is sent later.
    pub async fn update_network(
        &self,
        network: NetworkId,
        sets: Vec<RecordSet>,
        removed: Vec<String>,
    ) -> Result<(), Error> {
        self.request(|reply| Command::UpdateNetwork { network, sets, removed, reply }).await
    }

    /// Removes the DNS records of a network.
    ///
    /// # Errors
    /// If the process cannot be reached. The change is sent later.
    pub async fn remove_network(&self, network: NetworkId) -> Result<(), Error> {
        self.request(|reply| Command::RemoveNetwork { network, reply }).await
    }

    /// Sets the peers and keys for gossip.
    pub async fn set_gossip(&self, view: GossipView) -> Result<(), Error> {
        self.request(|reply| Command::SetGossip { view, reply }).await
    }

    /// Stops gossip: the node leaves its cluster.
    ///
    /// # Errors
    /// If the process cannot be reached. The change is sent later.
    pub async fn clear_gossip(&self) -> Result<(), Error> {
        self.request(Command::ClearGossip).await
    }

    /// Sets the encrypted networks, their peers and their keys. Until the first call the tunnels of
    /// a previous daemon continue; without networks all tunnels stop.
    ///
    /// # Errors
    /// If the process cannot be reached, or if it fails to bind the port or to create a device. The
    /// networks whose devices exist are served nevertheless.
    pub async fn set_tunnel(&self, desired: Arc<tunnel::DesiredTunnels>) -> Result<(), Error> {
        self.request(|reply| Command::SetTunnel { desired, reply }).await
    }

    /// Declares the configuration complete: the process removes sandboxes and networks that only a
    /// previous daemon had configured.
    ///
    /// Gossip continues until it is set or cleared, because the peers are only known after the
    /// managers were reached, and the other nodes would meanwhile consider this node dead.
    ///
    /// # Errors
    /// If the process cannot be reached. The change is sent later.
    pub async fn complete(&self) -> Result<(), Error> {
        self.request(Command::Complete).await
    }

    /// Sends the complete configuration again, for a process whose state differs.
    ///
    /// # Errors
    /// If the process cannot be reached. The configuration is sent later.
    pub async fn repeat(&self) -> Result<(), Error> {
        self.request(Command::Repeat).await
    }

    /// Returns the state of the process; `None` if no process runs and none is needed.
    pub async fn status(&self) -> Result<Option<Status>, Error> {
        self.request(Command::Status).await
    }

    /// Stops the process and clears the configuration, for a node that leaves the cluster.
    pub async fn end(&self) -> Result<(), Error> {
        self.request(Command::End).await
    }

    /// The state of the gossip peers, as it changes.
    pub fn peers(&self) -> watch::Receiver<PeerStates> {
        self.peers.clone()
    }

    /// Number of connections made so far. A change means that the process may be a new one.
    pub fn connections(&self) -> watch::Receiver<u64> {
        self.connections.clone()
    }

    async fn request<T>(
        &self,
        command: impl FnOnce(oneshot::Sender<Result<T, Error>>) -> Command,
    ) -> Result<T, Error> {
        let (reply, response) = oneshot::channel();
        let sent = self.commands.send(command(reply)).await;
        sent.map_err(|_| Error::Ended)?;
        response.await.map_err(|_| Error::Ended)?
    }
}
