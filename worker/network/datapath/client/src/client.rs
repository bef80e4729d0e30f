//! The daemon's handle to the datapath process, which runs gossip (failure detection), encrypted
//! networks, and DNS in sandboxes (the network namespaces of containers).

use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;

use tokio::sync::{mpsc, oneshot, watch};
use types::NetworkId;

use crate::service::{Command, Service, Waiter};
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
/// If the process cannot be reached, the method fails, and the change is sent later.
#[derive(Debug, Clone)]
pub struct Datapath {
    commands: mpsc::Sender<(Command, Waiter)>,
    peers: watch::Receiver<PeerStates>,
    connections: watch::Receiver<u64>,
}

impl Datapath {
    /// Creates a handle and its background task, the [`Service`], which the caller must run.
    ///
    /// The task connects immediately and starts the process with the first sandbox, gossip or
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

    /// Answers DNS queries in a sandbox at [`crate::DNS_ADDRESS`], with the settings in `view`, and
    /// returns the ports. A known sandbox keeps its sockets unless its namespace or port changes.
    pub async fn set_sandbox(
        &self,
        id: SandboxId,
        namespace: Arc<OwnedFd>,
        view: SandboxView,
    ) -> Result<BoundPorts, Error> {
        self.request(Command::SetSandbox { id, namespace, view }, Waiter::Bound).await
    }

    /// Stops DNS in a sandbox and closes its namespace. Unknown sandboxes are ignored.
    pub async fn remove_sandbox(&self, id: SandboxId) -> Result<(), Error> {
        self.request(Command::RemoveSandbox(id), Waiter::Done).await
    }

    /// Sets all DNS records of a network. Only differences are sent.
    pub async fn set_network(&self, records: NetworkRecords) -> Result<(), Error> {
        self.request(Command::SetNetwork(records), Waiter::Done).await
    }

    /// Adds or replaces the `changed` DNS records of a known network, and deletes those of the
    /// services and containers with `removed_ids`.
    pub async fn update_network(
        &self,
        network: NetworkId,
        changed: Vec<RecordSet>,
        removed_ids: Vec<String>,
    ) -> Result<(), Error> {
        self.request(Command::UpdateNetwork { network, changed, removed_ids }, Waiter::Done).await
    }

    /// Removes the DNS records of a network.
    pub async fn remove_network(&self, network: NetworkId) -> Result<(), Error> {
        self.request(Command::RemoveNetwork(network), Waiter::Done).await
    }

    /// Sets the peers and keys for gossip.
    pub async fn set_gossip(&self, view: GossipView) -> Result<(), Error> {
        self.request(Command::SetGossip(view), Waiter::Done).await
    }

    /// Stops gossip: the node leaves its cluster.
    pub async fn clear_gossip(&self) -> Result<(), Error> {
        self.request(Command::ClearGossip, Waiter::Done).await
    }

    /// Sets the encrypted networks, their peers and their keys. Until the first call the tunnels of
    /// a previous daemon continue; without networks all tunnels stop.
    ///
    /// # Errors
    /// Also fails if the process cannot bind the port or create a device. The networks whose
    /// devices exist are served nevertheless.
    pub async fn set_tunnel(&self, desired: Arc<tunnel::DesiredTunnels>) -> Result<(), Error> {
        self.request(Command::SetTunnel(desired), Waiter::Done).await
    }

    /// Declares the configuration complete: the process removes sandboxes and networks that only a
    /// previous daemon had configured.
    ///
    /// Gossip continues until it is set or cleared, because the peers are only known after the
    /// managers were reached, and the other nodes would meanwhile consider this node dead.
    pub async fn complete(&self) -> Result<(), Error> {
        self.request(Command::Complete, Waiter::Done).await
    }

    /// Sends the complete configuration again, for a process whose state differs.
    pub async fn repeat(&self) -> Result<(), Error> {
        self.request(Command::Repeat, Waiter::Done).await
    }

    /// Returns the state of the process; `None` if no process runs and none is needed.
    pub async fn status(&self) -> Result<Option<Status>, Error> {
        self.request(Command::Status, Waiter::Status).await
    }

    /// Stops the process and clears the configuration, for a node that leaves the cluster.
    pub async fn end(&self) -> Result<(), Error> {
        self.request(Command::End, Waiter::Done).await
    }

    /// The state of the gossip peers, as it changes.
    pub fn peers(&self) -> watch::Receiver<PeerStates> {
        self.peers.clone()
    }

    /// Counts the connections made to the process. After a change, the process may be a new one.
    pub fn connections(&self) -> watch::Receiver<u64> {
        self.connections.clone()
    }

    async fn request<T>(
        &self,
        command: Command,
        waiter: impl FnOnce(oneshot::Sender<Result<T, Error>>) -> Waiter,
    ) -> Result<T, Error> {
        let (reply, response) = oneshot::channel();
        self.commands.send((command, waiter(reply))).await.map_err(|_| Error::Ended)?;
        response.await.map_err(|_| Error::Ended)?
    }
}
