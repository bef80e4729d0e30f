//! DNS server for all sandboxes (network namespaces of containers) of the node.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::rc::Rc;

use datapath_client::{BoundPorts, SandboxId, SandboxView};
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::net::{TcpListener, UdpSocket};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::answer::{self, Outcome, Transport};
use super::forward::{Forwarder, Limits};
use super::{Sockets, Zone, tcp};
use crate::namespace::NamespaceId;

/// Maximum number of packets handled for one sandbox before others get their turn.
const BATCH_MAX: usize = 32;

/// Longest query in bytes; longer packets are invalid.
const QUERY_BYTES_MAX: usize = 4096;

/// Handle of the server, which runs on one thread in a `LocalSet`. Clones share all state.
#[derive(Clone)]
pub struct Server {
    shared: Rc<Shared>,
}

/// State shared by all sandboxes.
pub(super) struct Shared {
    zone: RefCell<Zone>,
    random: RefCell<StdRng>,
    receive_buffer: RefCell<Vec<u8>>,
    sandboxes: RefCell<BTreeMap<SandboxId, Rc<Sandbox>>>,
    forwarding_limits: Limits,
    pub(super) tasks: TaskTracker,
    counts: Counts,
}

/// Query counters since the start.
#[derive(Debug, Default)]
pub struct Counts {
    /// Queries answered without an upstream server.
    pub answered: Cell<u64>,
    /// Queries that an upstream server has answered.
    pub forwarded: Cell<u64>,
    /// Queries that could not be forwarded, and ignored packets.
    pub failed: Cell<u64>,
}

/// A sandbox in which the server listens.
pub(super) struct Sandbox {
    id: SandboxId,
    /// Its networks and DNS settings.
    view: RefCell<SandboxView>,
    forwarder: RefCell<Rc<Forwarder>>,
    namespace: Rc<OwnedFd>,
    namespace_id: NamespaceId,
    ports: BoundPorts,
    udp: UdpSocket,
    pub(super) tcp: TcpListener,
    pub(super) tcp_connection_count: Cell<usize>,
    /// Stops listening. Received queries are still answered.
    pub(super) stop: CancellationToken,
}

/// State for continuing to serve a sandbox in another process.
pub struct SandboxHandover {
    pub id: SandboxId,
    pub view: SandboxView,
    /// Its namespace, its UDP socket and its TCP listener, in the order of the handover message.
    pub descriptors: [OwnedFd; 3],
}

fn increment(counter: &Cell<u64>) {
    counter.set(counter.get().wrapping_add(1));
}

impl Server {
    /// Creates a server without sandboxes. The seed is for shuffling answers and for query IDs.
    #[must_use]
    pub fn new(seed: [u8; 32]) -> Self {
        Self {
            shared: Rc::new(Shared {
                zone: RefCell::default(),
                random: RefCell::new(StdRng::from_seed(seed)),
                receive_buffer: RefCell::new(vec![0; QUERY_BYTES_MAX]),
                sandboxes: RefCell::default(),
                forwarding_limits: Limits::default(),
                tasks: TaskTracker::new(),
                counts: Counts::default(),
            }),
        }
    }

    /// The DNS records of all networks.
    pub fn zone(&self) -> &RefCell<Zone> {
        &self.shared.zone
    }

    /// Serves a sandbox. A known one keeps its sockets unless its namespace or port has changed.
    pub fn serve(
        &self,
        id: SandboxId,
        view: SandboxView,
        namespace: OwnedFd,
    ) -> io::Result<BoundPorts> {
        let namespace_id = NamespaceId::of(&namespace)?;
        let accepts_any_port = view.dns_port == 0;
        let known = self.shared.sandboxes.borrow().get(&id).cloned();
        if let Some(known) = known
            && known.namespace_id == namespace_id
            && (accepts_any_port || known.has_port(view.dns_port))
        {
            known.set_view(view, &self.shared.forwarding_limits);
            return Ok(known.ports);
        }
        // The old sockets, if any, close when their tasks notice that they are stopped.
        self.remove(&id);
        let sockets = Sockets::open(&namespace, view.dns_port)?;
        self.serve_with_sockets(id, view, namespace, sockets)
    }

    /// Serves a sandbox with sockets that are already bound, such as those of a previous process.
    pub fn serve_with_sockets(
        &self,
        id: SandboxId,
        view: SandboxView,
        namespace: OwnedFd,
        sockets: Sockets,
    ) -> io::Result<BoundPorts> {
        let namespace = Rc::new(namespace);
        let forwarder =
            Forwarder::new(&view.forwarding, &namespace, &self.shared.forwarding_limits);
        let sandbox = Rc::new(Sandbox {
            id: id.clone(),
            namespace_id: NamespaceId::of(&namespace)?,
            forwarder: RefCell::new(Rc::new(forwarder)),
            view: RefCell::new(view),
            namespace,
            ports: sockets.ports()?,
            udp: UdpSocket::from_std(sockets.udp)?,
            tcp: TcpListener::from_std(sockets.tcp)?,
            tcp_connection_count: Cell::new(0),
            stop: CancellationToken::new(),
        });
        let ports = sandbox.ports;
        for transport in [Transport::Udp, Transport::Tcp] {
            let listen = Rc::clone(&self.shared).listen(Rc::clone(&sandbox), transport);
            self.shared.tasks.spawn_local(listen);
        }
        let replaced = self.shared.sandboxes.borrow_mut().insert(id, sandbox);
        if let Some(replaced) = replaced {
            replaced.stop.cancel();
        }
        Ok(ports)
    }

    /// Stops serving a sandbox.
    pub fn remove(&self, id: &SandboxId) {
        if let Some(sandbox) = self.shared.sandboxes.borrow_mut().remove(id) {
            sandbox.stop.cancel();
        }
    }

    /// The IDs of the served sandboxes, sorted.
    pub fn sandboxes(&self) -> Vec<SandboxId> {
        self.shared.sandboxes.borrow().keys().cloned().collect()
    }

    /// Stops listening and returns the state for a successor process. The successor answers the
    /// queries that still wait in the sockets, and this process those that it has already read.
    pub fn hand_over(&self) -> io::Result<Vec<SandboxHandover>> {
        let sandboxes = self.shared.sandboxes.borrow();
        sandboxes.iter().map(|(id, sandbox)| sandbox.hand_over(id)).collect()
    }

    /// Waits until all received queries are answered, after [`Self::hand_over`].
    pub async fn finish(&self) {
        self.shared.sandboxes.borrow_mut().clear();
        self.shared.tasks.close();
        self.shared.tasks.wait().await;
    }

    pub fn counts(&self) -> &Counts {
        &self.shared.counts
    }
}

impl Sandbox {
    pub(super) fn forwarder(&self) -> Rc<Forwarder> {
        Rc::clone(&self.forwarder.borrow())
    }

    /// Stops listening, and duplicates the descriptors for a successor process.
    fn hand_over(&self, id: &SandboxId) -> io::Result<SandboxHandover> {
        self.stop.cancel();
        let descriptors = [
            self.namespace.as_fd().try_clone_to_owned()?,
            self.udp.as_fd().try_clone_to_owned()?,
            self.tcp.as_fd().try_clone_to_owned()?,
        ];
        Ok(SandboxHandover { id: id.clone(), view: self.view.borrow().clone(), descriptors })
    }

    /// Sends a UDP response. Errors are ignored: a client that does not read loses its responses.
    fn send(&self, response: &[u8], client: SocketAddr) {
        let _ = self.udp.try_send_to(response, client);
    }

    fn has_port(&self, port: u16) -> bool {
        self.ports.udp == port && self.ports.tcp == port
    }

    fn set_view(&self, view: SandboxView, limits: &Limits) {
        if self.view.borrow().forwarding != view.forwarding {
            let forwarder = Forwarder::new(&view.forwarding, &self.namespace, limits);
            self.forwarder.replace(Rc::new(forwarder));
        }
        self.view.replace(view);
    }
}

impl Shared {
    /// Decides how to continue with a packet of a sandbox, and counts it unless it is forwarded.
    pub(super) fn answer(&self, sandbox: &Sandbox, packet: &[u8], transport: Transport) -> Outcome {
        let outcome = answer::answer(
            packet,
            transport,
            sandbox.id.as_str(),
            &sandbox.view.borrow(),
            &self.zone.borrow(),
            &mut *self.random.borrow_mut(),
        );
        match &outcome {
            Outcome::Reply(_) => increment(&self.counts.answered),
            Outcome::Ignore => increment(&self.counts.failed),
            Outcome::Forward => {}
        }
        outcome
    }

    /// Returns the response of an upstream server. Returns a failure response if none answers, or
    /// if too many queries are in flight.
    pub(super) async fn forward(
        &self,
        forwarder: &Forwarder,
        packet: &[u8],
        transport: Transport,
    ) -> Outcome {
        if let Some(permit) = forwarder.admit() {
            // The generator cannot stay borrowed across an await, so derive another one.
            let mut random = StdRng::from_rng(&mut *self.random.borrow_mut());
            let response = forwarder.forward(packet, transport, &mut random, &permit);
            if let Some(reply) = response.await {
                increment(&self.counts.forwarded);
                return Outcome::Reply(reply);
            }
        }
        increment(&self.counts.failed);
        answer::server_failure(packet)
    }

    /// Serves one socket of a sandbox. Stopping has priority, so nothing is read after a handover.
    async fn listen(self: Rc<Self>, sandbox: Rc<Sandbox>, transport: Transport) {
        tokio::select! {
            biased;
            () = sandbox.stop.cancelled() => {}
            () = self.serve_udp(&sandbox), if transport == Transport::Udp => {}
            () = tcp::serve(&self, &sandbox), if transport == Transport::Tcp => {}
        }
    }

    async fn serve_udp(self: &Rc<Self>, sandbox: &Rc<Sandbox>) {
        while sandbox.udp.readable().await.is_ok() {
            for _ in 0..BATCH_MAX {
                if !self.handle_packet(sandbox) {
                    break;
                }
            }
            tokio::task::yield_now().await;
        }
    }

    /// Handles one UDP packet. Returns whether more packets may be waiting.
    fn handle_packet(self: &Rc<Self>, sandbox: &Rc<Sandbox>) -> bool {
        let mut buffer = self.receive_buffer.borrow_mut();
        let (length, from) = match sandbox.udp.try_recv_from(&mut buffer) {
            Ok(received) => received,
            // Usually `WouldBlock`. `ConnectionRefused` only concerns an earlier response.
            Err(error) => return error.kind() == ErrorKind::ConnectionRefused,
        };
        match self.answer(sandbox, &buffer[..length], Transport::Udp) {
            Outcome::Reply(reply) => sandbox.send(&reply, from),
            Outcome::Ignore => {}
            Outcome::Forward => {
                let packet = buffer[..length].to_vec();
                let shared = Rc::clone(self);
                let sandbox = Rc::clone(sandbox);
                let forwarder = sandbox.forwarder();
                self.tasks.spawn_local(async move {
                    let outcome = shared.forward(&forwarder, &packet, Transport::Udp).await;
                    if let Outcome::Reply(reply) = outcome {
                        sandbox.send(&reply, from);
                    }
                });
            }
        }
        true
    }
}
