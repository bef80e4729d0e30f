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
use super::wire::Wire;

/// Maximum number of packets handled in a row.
const BATCH_MAX: usize = 32;

/// Size of the receive buffer; longer packets are invalid.
const BUFFER_BYTES: usize = 2048;

/// Maximum number of changes that wait for the loop; further ones fail with [`Error::Busy`].
const CHANGES_MAX: usize = 8;

/// Errors when starting or changing gossip.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Key(#[from] ShortKeyError),
    /// The socket or the timer cannot be set up.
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
    /// Sends new peers and keys to the [`GossipLoop`].
    changes: mpsc::Sender<Change>,
    /// The current configuration.
    view: GossipView,
    /// A duplicate of the loop's socket, for the handover to a successor process.
    socket: OwnedFd,
    _stop_on_drop: DropGuard,
}

struct Change {
    peers: Vec<Peer>,
    keys: Keyring,
}

/// The task that connects the state machine [`Swim`] to the socket and the alarms.
struct GossipLoop {
    swim: Swim,
    wire: Wire,
    socket: UdpSocket,
    random: StdRng,
    alarms: Alarms,
    states: watch::Sender<PeerStates>,
}

impl Gossip {
    /// Starts gossip and sends the state of the peers to `states`. `socket` is an already bound
    /// socket to reuse; without one, `view.listen` is bound. `seed` is for nonces and probe order.
    pub fn start(
        view: GossipView,
        socket: Option<OwnedFd>,
        seed: [u8; 32],
        states: watch::Sender<PeerStates>,
        tasks: &TaskTracker,
    ) -> Result<Self, Error> {
        let keys = Keyring::new(&view.keys)?;
        let listen_error = |source| Error::Listen { address: view.listen, source };
        let std_socket = match socket {
            Some(descriptor) => std::net::UdpSocket::from(descriptor),
            None => std::net::UdpSocket::bind(view.listen).map_err(listen_error)?,
        };
        std_socket.set_nonblocking(true).map_err(listen_error)?;
        let socket_copy = std_socket.as_fd().try_clone_to_owned().map_err(listen_error)?;
        let socket = UdpSocket::from_std(std_socket).map_err(listen_error)?;
        // Peers only accept a restarted node with a greater generation number than its earlier
        // processes had, so the number is the time in milliseconds since 1970.
        let unix_epoch = Timestamp::default();
        let unix_time = Timestamp::now().since(unix_epoch);
        let generation = u64::try_from(unix_time.as_millis()).unwrap_or_default();
        let identity = Identity::new(view.node, generation, view.advertise);
        let mut random = StdRng::from_seed(seed);
        let mut swim = Swim::new(identity, random.random());
        swim.set_peers(&view.peers);
        let mut wire = Wire::default();
        wire.configure(keys, &view.peers);
        let (changes, queue) = mpsc::channel(CHANGES_MAX);
        let alarms = Alarms::new().map_err(listen_error)?;
        let gossip_loop = GossipLoop { swim, wire, socket, random, alarms, states };
        let stop = CancellationToken::new();
        let stop_on_drop = stop.clone().drop_guard();
        tasks.spawn_local(async move {
            tokio::select! {
                () = stop.cancelled() => {}
                () = gossip_loop.run(queue) => {}
            }
        });
        Ok(Self { changes, view, socket: socket_copy, _stop_on_drop: stop_on_drop })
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
        let change = Change { peers: view.peers.clone(), keys };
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

impl GossipLoop {
    /// Runs until the [`Gossip`] is dropped, or waiting fails, which a retry would not repair.
    async fn run(mut self, mut changes: mpsc::Receiver<Change>) {
        self.execute_effects();
        loop {
            tokio::select! {
                change = changes.recv() => {
                    let Some(Change { peers, keys }) = change else { return };
                    self.wire.configure(keys, &peers);
                    self.swim.set_peers(&peers);
                }
                readable = self.socket.readable() => {
                    if readable.is_err() {
                        return;
                    }
                    self.receive_packets();
                }
                // Alarms that would send nothing cause no wake-up of their own.
                due = self.alarms.wait(|alarm| self.swim.can_wait(alarm)) => {
                    if due.is_err() {
                        return;
                    }
                    // If this process was stalled, the response to a probe may be waiting in the
                    // socket. Read it before the timer declares the probe failed.
                    self.receive_packets();
                }
            }
            self.handle_alarms();
            self.execute_effects();
        }
    }

    /// Handles the waiting packets. Those that no key decrypts are dropped: anyone can send them.
    fn receive_packets(&mut self) {
        let mut buffer = [0; BUFFER_BYTES];
        for _ in 0..BATCH_MAX {
            match self.socket.try_recv_from(&mut buffer) {
                Ok((length, from)) => {
                    if let Some(content) = self.wire.decode(from, &buffer[..length]) {
                        self.swim.receive(&content);
                    }
                }
                // This error only concerns a packet sent earlier, so reading can continue.
                Err(error) if error.kind() == ErrorKind::ConnectionRefused => {}
                // Usually `WouldBlock`: no more packets are waiting.
                Err(_) => return,
            }
        }
    }

    fn handle_alarms(&mut self) {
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
                    if let Some(packet) = self.wire.encode(to, &content, &mut self.random) {
                        // A failed send equals a lost packet, as does a missing key.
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
