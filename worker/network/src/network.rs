//! Handle to the thread that owns the node's networking. The thread receives commands and inputs,
//! which are the node's addresses and its view of the cluster as the managers have sent it. A
//! [`Sandbox`] is the network configuration of one container.

use std::collections::BTreeSet;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use parking_lot::Mutex;
use rustix::event::{EventfdFlags, eventfd};
use tokio::sync::{mpsc, oneshot, watch};
use types::finding::Finding;
use types::network::{NetworkAttachment, PublishedPort};
use types::{Network, NetworkId, TaskId};

use crate::command::{AttachmentChange, Command, Reply};
use crate::counters::{Counters, Counts};
use crate::inputs::NetworkInputs;
use crate::machine_subnets::MachineSubnets;
use crate::network_files::NodeOnlyNetworks;
use crate::published::{RunningSandboxes, StateReceivers, StateSenders};
use crate::reconciler::Reconciler;
use crate::request::NetworkRequest;
use crate::sandbox::Sandbox;
use crate::verify_result::VerifyResult;
use crate::{Error, Options};

/// Maximum number of queued commands.
const COMMANDS_MAX: usize = 1024;

/// How long a request waits for its networks, which the managers send separately from the task.
const NETWORKS_WAIT_MAX: Duration = Duration::from_secs(5);

/// The networking of this node. Clones share all state; dropping the last one stops the thread.
#[derive(Clone, Debug)]
pub struct NetworkHandle {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    commands: mpsc::Sender<Command>,
    inputs: watch::Sender<Option<Arc<NetworkInputs>>>,
    /// An eventfd that interrupts the `poll` of the thread.
    wake: Arc<OwnedFd>,
    counters: Arc<Counters>,
    /// The state that the thread shares with the handles.
    published: StateReceivers,
    thread: Mutex<Option<std::thread::JoinHandle<()>>>,
    /// Becomes true when the thread ends. If it panics, the channel is closed instead.
    has_ended: watch::Receiver<bool>,
}

impl NetworkHandle {
    /// Reads the saved state and starts the thread in the calling thread's namespace. Nothing is
    /// changed before the first inputs. Blocks for some milliseconds.
    pub fn open(options: Options) -> Result<Self, Error> {
        let (commands, command_receiver) = mpsc::channel(COMMANDS_MAX);
        let (inputs, input_updates) = watch::channel(None);
        let event = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)
            .map_err(std::io::Error::from);
        let wake = Arc::new(event.map_err(Error::kernel("create an eventfd"))?);
        let counters = Arc::new(Counters::default());
        let (state_senders, published) = StateSenders::new();
        let reconciler = Reconciler::open(
            &options,
            command_receiver,
            input_updates,
            Arc::clone(&wake),
            Arc::clone(&counters),
            state_senders,
        )?;
        let (report_end, has_ended) = watch::channel(false);
        let run = move || {
            reconciler.run();
            report_end.send_replace(true);
        };
        let spawned = std::thread::Builder::new().name("network".to_owned()).spawn(run);
        let thread =
            Mutex::new(Some(spawned.map_err(Error::kernel("start the network's thread"))?));
        let shared = Shared { commands, inputs, wake, counters, published, thread, has_ended };
        Ok(Self { shared: Arc::new(shared) })
    }

    /// Waits until the thread ends, which normally happens after the last handle was dropped. The
    /// future holds no handle, so it does not keep the thread running.
    ///
    /// # Errors
    /// If the thread panicked. All requests fail then.
    pub fn ended(&self) -> impl Future<Output = Result<(), String>> + Send + use<> {
        let mut has_ended = self.shared.has_ended.clone();
        async move {
            let waited = has_ended.wait_for(|ended| *ended).await;
            waited.map(drop).map_err(|_| "panicked".to_owned())
        }
    }

    /// Replaces the inputs, which the thread then applies.
    pub fn set_view(&self, inputs: Arc<NetworkInputs>) {
        self.shared.inputs.send_replace(Some(inputs));
        self.shared.wake();
    }

    /// The current network inputs; `None` before the first ones.
    pub fn view(&self) -> Option<Arc<NetworkInputs>> {
        self.shared.inputs.borrow().clone()
    }

    /// Reserves interfaces, addresses and host-mode ports for a task. Idempotent.
    ///
    /// # Errors
    /// If a resource is not available. [`Error::UnknownNetwork`] can be temporary.
    pub async fn reserve(&self, task: TaskId, request: NetworkRequest) -> Result<Sandbox, Error> {
        self.wait_for_networks(&request.attachments).await;
        self.call(|reply| Command::Reserve { task, request, reply }).await
    }

    /// Attaches the container with the init process `pid` to its reserved networks. Idempotent.
    pub async fn attach(&self, task: TaskId, pid: u32) -> Result<(), Error> {
        self.call(|reply| Command::Attach { task, pid, reply }).await
    }

    /// Attaches a running container to its new networks and detaches it from removed ones.
    ///
    /// # Errors
    /// If a resource is not available; nothing changes then. [`Error::UnknownNetwork`] can be
    /// temporary.
    pub async fn adjust(
        &self,
        task: TaskId,
        request: NetworkRequest,
    ) -> Result<AttachmentChange, Error> {
        self.wait_for_networks(&request.attachments).await;
        self.call(|reply| Command::Adjust { task, request, reply }).await
    }

    /// Waits until all of these networks are known. After the timeout the request itself reports
    /// the missing one.
    async fn wait_for_networks(&self, attachments: &[NetworkAttachment]) {
        let node_networks = self.networks();
        let mut input_updates = self.shared.inputs.subscribe();
        let is_complete = |inputs: &Option<Arc<NetworkInputs>>| {
            inputs.as_ref().is_some_and(|inputs| {
                attachments.iter().all(|attachment| {
                    node_networks.contains_key(&attachment.network)
                        || inputs.network(attachment.network).is_some()
                })
            })
        };
        let _ = tokio::time::timeout(NETWORKS_WAIT_MAX, input_updates.wait_for(is_complete)).await;
    }

    /// Detaches a task and releases its addresses. Idempotent.
    pub async fn release(&self, task: TaskId) -> Result<(), Error> {
        self.call(|reply| Command::Release { task, reply }).await
    }

    /// Releases all tasks except `known`. Returns the running containers with the PIDs of their
    /// init processes.
    pub async fn retain(&self, known: BTreeSet<TaskId>) -> Result<Vec<(Sandbox, u32)>, Error> {
        self.call(|reply| Command::Retain { known, reply }).await
    }

    /// Creates a network that belongs to this node only. Subnets and gateways that are not
    /// requested are chosen, and stay the same.
    ///
    /// # Errors
    /// If the name or a subnet is in use.
    pub async fn create_network(&self, network: Network) -> Result<(), Error> {
        self.call(|reply| Command::CreateNetwork { network, reply }).await
    }

    /// Removes a network that belongs to this node only. Idempotent.
    ///
    /// # Errors
    /// If a container is attached to it.
    pub async fn remove_network(&self, id: NetworkId) -> Result<(), Error> {
        self.call(|reply| Command::RemoveNetwork { id, reply }).await
    }

    /// Networks that belong to this node only.
    pub fn networks(&self) -> Arc<NodeOnlyNetworks> {
        Arc::clone(&self.shared.published.networks.borrow())
    }

    /// Watches [`Self::networks`].
    pub fn watch_networks(&self) -> watch::Receiver<Arc<NodeOnlyNetworks>> {
        self.shared.published.networks.clone()
    }

    /// Watches the running containers. There are none before the first inputs.
    pub fn watch_sandboxes(&self) -> watch::Receiver<Arc<RunningSandboxes>> {
        self.shared.published.sandboxes.clone()
    }

    /// Waits until the rules of the node and of its containers follow the latest inputs.
    pub async fn flush(&self) -> Result<(), Error> {
        self.call(|reply| Command::Flush { reply }).await
    }

    /// Compares and repairs the complete state, and waits for the result.
    pub async fn verify(&self) -> Result<VerifyResult, Error> {
        self.call(|reply| Command::Verify { reply }).await
    }

    /// Watches the desired WireGuard tunnels, to which the caller adds this node's keys; `None`
    /// before the first inputs. Call [`Self::reconcile_now`] after their devices were created.
    pub fn encryption(&self) -> watch::Receiver<Option<Arc<tunnel::DesiredTunnels>>> {
        self.shared.published.tunnels.clone()
    }

    /// Subnets that the machine uses apart from the networks of the cluster.
    pub fn machine_subnets(&self) -> Vec<IpNet> {
        self.shared.published.machine.borrow().subnets.clone()
    }

    /// A limited number of the machine's addresses that are routed on the internet, IPv4 first.
    pub fn public_addresses(&self) -> Vec<std::net::IpAddr> {
        let machine = self.shared.published.machine.borrow();
        let addresses = machine
            .own_addresses
            .iter()
            .copied()
            .filter(|address| types::node::is_public(*address));
        addresses.take(types::node::PUBLIC_ADDRESSES_MAX).collect()
    }

    /// A limited number of the addresses of the machine's own interfaces.
    pub fn addresses(&self) -> Vec<std::net::IpAddr> {
        self.shared.published.machine.borrow().reported_addresses()
    }

    /// Waits until the machine has other subnets or addresses than in `known`.
    pub async fn machine_changed(&self, known: &types::node::NodeNetwork) {
        let mut machine = self.shared.published.machine.clone();
        let is_new = |machine: &MachineSubnets| {
            machine.subnets != known.machine_subnets
                || machine.reported_addresses() != known.addresses
        };
        let has_thread_ended = machine.wait_for(is_new).await.is_err();
        if has_thread_ended {
            // The owner of the thread notices its end through `ended`.
            std::future::pending::<()>().await;
        }
    }

    /// Attaches new tunnel devices, or schedules an immediate repair and does not wait for it.
    pub async fn reconcile_now(&self) -> Result<(), Error> {
        self.call(|reply| Command::ReconcileNow { reply }).await
    }

    /// Reports those of the published ports that the firewall of the host seems to close. Blocks.
    #[must_use]
    pub fn closed_ports(&self, ports: &[PublishedPort]) -> Option<Finding> {
        let state = *self.shared.published.gate.borrow();
        state.finding(ports)
    }

    pub fn counts(&self) -> Counts {
        self.shared.counters.snapshot()
    }

    async fn call<T>(&self, command: impl FnOnce(Reply<T>) -> Command) -> Result<T, Error> {
        let (reply, response) = oneshot::channel();
        let sent = self.shared.commands.send(command(reply)).await;
        sent.map_err(|_| Error::Stopped)?;
        self.shared.wake();
        response.await.unwrap_or(Err(Error::Stopped))
    }
}

impl Shared {
    fn wake(&self) {
        // The write only fails if the eventfd's counter is full, and then the thread wakes anyway.
        let _ = rustix::io::write(&self.wake, &1_u64.to_ne_bytes());
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        // Closes the channel, which ends the thread.
        let (closed, _) = mpsc::channel(1);
        drop(std::mem::replace(&mut self.commands, closed));
        self.wake();
        let thread = self.thread.lock().take();
        if let Some(thread) = thread {
            // `ended` reports a panic.
            let _ = thread.join();
        }
    }
}
