//! Runs gossip with a socket and timers.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Instant;

use datapath_client::{GossipView, Peer, PeerStates};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::net::UdpSocket;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;
use types::Timestamp;

use super::alarms::Alarms;
use super::identity::Identity;
use super::seal::{Keyring, ShortKeyError};
use super::swim::{Effect, Swim};

/// Maximum number of packets handled in a row.
const BATCH_MAX: usize = 32;

/// Size of the receive buffer; longer packets are invalid.
const BUFFER_BYTES: usize = 2048;

/// Maximum number of queued changes; each one replaces all earlier ones.
const CHANGES_MAX: usize = 8;

/// Errors when starting or changing gossip.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Key(#[from] ShortKeyError),
    /// The socket cannot be bound.
    #[error("failed to listen for gossip on {address}")]
    Listen {
        address: SocketAddr,
        #[source]
        source: std::io::Error,
    },
    #[error("gossip is busy with earlier changes")]
    Busy,
}

/// Runs gossip until dropped.
pub struct Gossip {
    /// Sends new peers and keys to the [`Service`].
    changes: mpsc::Sender<(Vec<Peer>, Keyring)>,
    /// The current configuration.
    view: GossipView,
    /// A duplicate of the service's socket, for the handover to a successor process.
    socket: OwnedFd,
    _end: DropGuard,
}

/// The task that connects the state machine [`Swim`] to the socket and the timers.
struct Service {
    swim: Swim,
    keys: Keyring,
    socket: UdpSocket,
    random: StdRng,
    alarms: Alarms,
    states: watch::Sender<PeerStates>,
}

impl Gossip {
    /// Starts gossip and sends the state of the peers to `states`. `socket` is an already bound
    /// socket to reuse; without one, `view.listen` is bound.
    pub fn start(
        view: GossipView,
        socket: Option<OwnedFd>,
        seed: [u8; 32],
        states: watch::Sender<PeerStates>,
        tasks: &TaskTracker,
    ) -> Result<Self, Error> {
        let keys = Keyring::new(&view.keys)?;
        let listen_error = |source| Error::Listen { address: view.listen, source };
        let socket = match socket {
            Some(socket) => std::net::UdpSocket::from(socket),
            None => std::net::UdpSocket::bind(view.listen).map_err(listen_error)?,
        };
        socket.set_nonblocking(true).map_err(listen_error)?;
        let socket_copy = socket.as_fd().try_clone_to_owned().map_err(listen_error)?;
        let socket = UdpSocket::from_std(socket).map_err(listen_error)?;
        // Peers only accept a restarted node with a greater generation number than its earlier
        // processes had, so the number is the time in milliseconds since 1970.
        let unix_time = Timestamp::now().since(Timestamp::default());
        let generation = u64::try_from(unix_time.as_millis()).unwrap_or_default();
        let identity = Identity::new(view.node, generation, view.advertise);
        let mut random = StdRng::from_seed(seed);
        let mut swim = Swim::new(identity, random.random());
        swim.set_peers(&view.peers);
        let (changes, queue) = mpsc::channel(CHANGES_MAX);
        let end = CancellationToken::new();
        let alarms = Alarms::new().map_err(listen_error)?;
        let service = Service { swim, keys, socket, random, alarms, states };
        let token = end.clone();
        tasks.spawn_local(async move {
            tokio::select! {
                () = token.cancelled() => {}
                () = service.run(queue) => {}
            }
        });
        Ok(Self { changes, view, socket: socket_copy, _end: end.drop_guard() })
    }

    /// Whether `view` differs from the current one only in peers and keys, so no restart is needed.
    pub fn can_change_to(&self, view: &GossipView) -> bool {
        let current = &self.view;
        (current.node, current.listen, current.advertise)
            == (view.node, view.listen, view.advertise)
    }

    /// Changes peers and keys.
    pub fn change(&mut self, view: GossipView) -> Result<(), Error> {
        let keys = Keyring::new(&view.keys)?;
        let change = (view.peers.clone(), keys);
        self.changes.try_send(change).map_err(|_| Error::Busy)?;
        self.view = view;
        Ok(())
    }

    pub fn view(&self) -> &GossipView {
        &self.view
    }

    /// Duplicates the socket for a successor.
    pub fn socket(&self) -> std::io::Result<OwnedFd> {
        self.socket.try_clone()
    }
}

impl Service {
    async fn run(mut self, mut changes: mpsc::Receiver<(Vec<Peer>, Keyring)>) {
        self.execute_effects();
        loop {
            tokio::select! {
                change = changes.recv() => {
                    let Some((peers, keys)) = change else { return };
                    self.keys = keys;
                    self.swim.set_peers(&peers);
                }
                readable = self.socket.readable() => {
                    if readable.is_err() {
                        return;
                    }
                    self.receive_packets();
                }
                due = self.alarms.wait(|alarm| self.swim.can_wait(alarm)) => {
                    if due.is_err() {
                        return;
                    }
                    // If this process was stalled, the response to a probe may be waiting in the
                    // socket. Read it before the timer declares the probe failed.
                    self.receive_packets();
                }
            }
            self.handle_timers();
            self.execute_effects();
        }
    }

    fn receive_packets(&mut self) {
        let mut buffer = [0; BUFFER_BYTES];
        for _ in 0..BATCH_MAX {
            match self.socket.try_recv_from(&mut buffer) {
                Ok((length, _)) => {
                    if let Some(content) = self.keys.open(&buffer[..length]) {
                        self.swim.receive(&content);
                    }
                }
                // This error only concerns a packet sent earlier, so reading can continue.
                Err(error) if error.kind() == ErrorKind::ConnectionRefused => {}
                Err(_) => return,
            }
        }
    }

    fn handle_timers(&mut self) {
        let now = Instant::now();
        while let Some(alarm) = self.alarms.take_due(now) {
            self.swim.on_timer(alarm);
        }
    }

    fn execute_effects(&mut self) {
        let now = Instant::now();
        for effect in self.swim.take_effects() {
            match effect {
                Effect::Send(to, content) => {
                    if let Some(packet) = self.keys.seal(&content, &mut self.random) {
                        // A failed send equals a lost packet.
                        let _ = self.socket.try_send_to(&packet, to);
                    }
                }
                Effect::Schedule(after, alarm) => self.alarms.add(now + after, alarm),
            }
        }
        if let Some(states) = self.swim.take_changes() {
            self.states.send_if_modified(|known| {
                let is_new = *known != states;
                *known = states;
                is_new
            });
        }
    }
}
