//! DNS server for all sandboxes (network namespaces of containers) of the node.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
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
use crate::namespace::Identity;

/// Maximum number of packets handled for one sandbox before others get their turn.
const BATCH_MAX: usize = 32;

/// Longest query in bytes; longer packets are invalid.
const QUERY_BYTES_MAX: usize = 4096;

/// DNS server for all sandboxes of the node. Clones share all state.
#[derive(Clone)]
pub struct Server {
    shared: Rc<Shared>,
}

/// State shared by all sandboxes.
pub(super) struct Shared {
    pub(super) zone: RefCell<Zone>,
    random: RefCell<StdRng>,
    receive_buffer: RefCell<Vec<u8>>,
    sandboxes: RefCell<BTreeMap<SandboxId, Rc<Sandbox>>>,
    limits: Limits,
    tasks: TaskTracker,
    pub(super) counts: Counts,
}

/// Query counters since the start.
#[derive(Debug, Default)]
pub(super) struct Counts {
    pub(super) answered: Cell<u64>,
    pub(super) forwarded: Cell<u64>,
    pub(super) failed: Cell<u64>,
}

/// A sandbox in which the server listens.
pub(super) struct Sandbox {
    /// Its networks and DNS settings.
    view: RefCell<SandboxView>,
    forwarder: RefCell<Rc<Forwarder>>,
    namespace: Rc<OwnedFd>,
    namespace_identity: Identity,
    ports: BoundPorts,
    udp: UdpSocket,
    pub(super) tcp: TcpListener,
    pub(super) tcp_connection_count: Cell<usize>,
    /// Stops listening. Received queries are still answered.
    pub(super) end: CancellationToken,
}

/// State for continuing to serve a sandbox in another process.
pub struct SandboxHandover {
    pub id: SandboxId,
    pub view: SandboxView,
    /// Its namespace, its UDP socket and its TCP listener.
    pub descriptors: [OwnedFd; 3],
}

fn increment(counter: &Cell<u64>) {
    counter.set(counter.get().wrapping_add(1));
}

impl Server {
    /// Creates a server without sandboxes. The seed determines the order of addresses.
    #[must_use]
    pub fn new(seed: [u8; 32]) -> Self {
        Self {
            shared: Rc::new(Shared {
                zone: RefCell::default(),
                random: RefCell::new(StdRng::from_seed(seed)),
                receive_buffer: RefCell::new(vec![0; QUERY_BYTES_MAX]),
                sandboxes: RefCell::default(),
                limits: Limits::default(),
                tasks: TaskTracker::new(),
                counts: Counts::default(),
            }),
        }
    }

    pub fn zone(&self) -> &RefCell<Zone> {
        &self.shared.zone
    }

    /// Serves a sandbox. A known sandbox keeps its sockets unless its namespace or port has
    /// changed. A `dns_port` of 0 means that any port will do.
    pub fn set(
        &self,
        id: SandboxId,
        view: SandboxView,
        namespace: OwnedFd,
    ) -> io::Result<BoundPorts> {
        let identity = Identity::of(&namespace)?;
        let known = self.shared.sandboxes.borrow().get(&id).cloned();
        if let Some(known) = known
            && known.namespace_identity == identity
            && (view.dns_port == 0 || known.has_port(view.dns_port))
        {
            known.set_view(view, &self.shared.limits);
            return Ok(known.ports);
        }
        // The new sockets may need the port of the old ones, so stop those first.
        self.remove(&id);
        let sockets = Sockets::open(&namespace, view.dns_port)?;
        self.add(id, view, namespace, sockets)
    }

    /// Serves a sandbox with sockets that are already bound, such as those of a previous process.
    pub fn add(
        &self,
        id: SandboxId,
        view: SandboxView,
        namespace: OwnedFd,
        sockets: Sockets,
    ) -> io::Result<BoundPorts> {
        let namespace = Rc::new(namespace);
        let forwarder = Forwarder::new(&view.forwarding, &namespace, &self.shared.limits);
        let sandbox = Rc::new(Sandbox {
            namespace_identity: Identity::of(&namespace)?,
            forwarder: RefCell::new(Rc::new(forwarder)),
            view: RefCell::new(view),
            namespace,
            ports: sockets.ports()?,
            udp: UdpSocket::from_std(sockets.udp)?,
            tcp: TcpListener::from_std(sockets.tcp)?,
            tcp_connection_count: Cell::new(0),
            end: CancellationToken::new(),
        });
        let ports = sandbox.ports;
        for transport in [Transport::Udp, Transport::Tcp] {
            let shared = Rc::clone(&self.shared);
            let sandbox = Rc::clone(&sandbox);
            self.shared.tasks.spawn_local(async move {
                let end = sandbox.end.clone();
                let serve = async {
                    match transport {
                        Transport::Udp => shared.serve_udp(&sandbox).await,
                        Transport::Tcp => tcp::serve(&shared, &sandbox).await,
                    }
                };
                tokio::select! {
                    biased;
                    () = end.cancelled() => {}
                    () = serve => {}
                }
            });
        }
        let replaced = self.shared.sandboxes.borrow_mut().insert(id, sandbox);
        if let Some(replaced) = replaced {
            replaced.end.cancel();
        }
        Ok(ports)
    }

    /// Stops serving a sandbox.
    pub fn remove(&self, id: &SandboxId) {
        if let Some(sandbox) = self.shared.sandboxes.borrow_mut().remove(id) {
            sandbox.end.cancel();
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
        let hand_over = |(id, sandbox): (&SandboxId, &Rc<Sandbox>)| {
            sandbox.end.cancel();
            let copy = |fd: BorrowedFd<'_>| fd.try_clone_to_owned();
            let view = sandbox.view.borrow().clone();
            Ok(SandboxHandover {
                id: id.clone(),
                view,
                descriptors: [
                    copy(sandbox.namespace.as_fd())?,
                    copy(sandbox.udp.as_fd())?,
                    copy(sandbox.tcp.as_fd())?,
                ],
            })
        };
        sandboxes.iter().map(hand_over).collect()
    }

    /// Waits until all received queries are answered, after [`Self::hand_over`].
    pub async fn finish(&self) {
        self.shared.sandboxes.borrow_mut().clear();
        self.shared.tasks.close();
        self.shared.tasks.wait().await;
    }

    /// Queries answered, forwarded and failed since the start.
    pub fn counts(&self) -> (u64, u64, u64) {
        let Counts { answered, forwarded, failed } = &self.shared.counts;
        (answered.get(), forwarded.get(), failed.get())
    }
}

impl Sandbox {
    pub(super) fn forwarder(&self) -> Rc<Forwarder> {
        Rc::clone(&self.forwarder.borrow())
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
    /// Decides how to continue with a packet of a sandbox.
    pub(super) fn answer(&self, sandbox: &Sandbox, packet: &[u8], transport: Transport) -> Outcome {
        let outcome = answer::answer(
            packet,
            transport,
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

    /// Returns the response of an upstream server, or a failure response.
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
        answer::failure(packet)
    }

    pub(super) fn tasks(&self) -> &TaskTracker {
        &self.tasks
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
            // `ConnectionRefused` only concerns an earlier response, so reading can continue.
            Err(error) => return error.kind() == ErrorKind::ConnectionRefused,
        };
        match self.answer(sandbox, &buffer[..length], Transport::Udp) {
            // A client that does not read its responses loses them.
            Outcome::Reply(reply) => drop(sandbox.udp.try_send_to(&reply, from)),
            Outcome::Ignore => {}
            Outcome::Forward => {
                let packet = buffer[..length].to_vec();
                let shared = Rc::clone(self);
                let sandbox = Rc::clone(sandbox);
                let forwarder = sandbox.forwarder();
                self.tasks.spawn_local(async move {
                    let outcome = shared.forward(&forwarder, &packet, Transport::Udp).await;
                    if let Outcome::Reply(reply) = outcome {
                        let _ = sandbox.udp.try_send_to(&reply, from);
                    }
                });
            }
        }
        true
    }
}
