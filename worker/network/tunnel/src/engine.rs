//! Tunnel threads and their handle. A *peer* is another node, identified by its *index* (its number
//! in the cluster). A *link* has the WireGuard sessions between one key of each of the two nodes,
//! and its *slot* identifies it in packets. A *segment* is a network with its TAP device.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use boringtun::noise::TunnResult;
use parking_lot::Mutex;
use rustix::event::{EventfdFlags, PollFd, PollFlags, eventfd, poll};

use crate::mesh::Probe;
use crate::path::Due;
use crate::peers::{Link, Peer};
use crate::socket::{Endpoint, Socket};
use crate::table::{AdoptedDevices, Table};
use crate::{DesiredTunnels, Error, MESH_DEVICE};

mod receive;
mod transmit;

/// Size of the read buffer, larger than any frame or datagram.
const READ_BYTES: usize = 70_000;

/// Longest WireGuard handshake message in bytes.
const HANDSHAKE_BYTES: usize = 148;

// The first byte of a WireGuard message is its type.
const HANDSHAKE_INITIATION: u8 = 1;
const COOKIE_REPLY: u8 = 3;

/// Interval for handshakes and keepalives (boringtun requires 100 to 250 ms).
const TIMER_PERIOD: Duration = Duration::from_millis(250);

/// Timer periods between resets of the handshake rate limit: one second.
const PERIODS_PER_RATE_RESET: u32 = 4;

/// Maximum number of reads from one device or socket before the others get their turn.
const READS_PER_TURN: usize = 64;

type ThreadMain = fn(&Shared);

/// Totals since the start. Frames pass the TAP devices, and encrypted packets the sockets.
#[derive(Debug, Default)]
pub struct Counters {
    /// Packets encrypted and sent.
    pub sealed: AtomicU64,
    /// Frames decrypted and delivered.
    pub opened: AtomicU64,
    /// ARP and ND requests answered.
    pub answered: AtomicU64,
    /// Frames for unknown destinations, including broadcasts.
    pub unknown: AtomicU64,
    /// Frames dropped because their node does not own the source address.
    pub spoofed: AtomicU64,
    /// Packets that could not be parsed, decrypted or sent.
    pub failed: AtomicU64,
}

fn increment(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

/// The state of the three threads and the handle.
struct Shared {
    table: ArcSwap<Table>,
    /// Serializes updates, and holds the devices of a previous process until the next update.
    adopted_devices: Mutex<AdoptedDevices>,
    v4: Socket,
    /// `None` on machines without IPv6.
    v6: Option<Socket>,
    counters: Counters,
    is_stopping: AtomicBool,
    // An eventfd for each thread, which interrupts its `wait`.
    wake_transmit: OwnedFd,
    wake_receive: OwnedFd,
    wake_timers: OwnedFd,
}

/// Data plane of the encrypted networks. Dropping it deletes its devices.
pub struct Tunnel {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

impl Tunnel {
    /// Starts the threads in the network namespace of the calling thread, without networks.
    pub fn start(port: u16) -> Result<Self, Error> {
        let bind =
            |family| Socket::bind(family, port).map_err(|source| Error::Bind { port, source });
        let v4 = bind(IpAddr::V4(Ipv4Addr::UNSPECIFIED))?;
        let v6 = match bind(IpAddr::V6(Ipv6Addr::UNSPECIFIED)) {
            Ok(socket) => Some(socket),
            Err(error) => {
                let error = failure::chain(&error);
                tracing::info!(error, "IPv6 not available for encrypted networks");
                None
            }
        };
        let wake = || {
            eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)
                .map_err(|error| Error::Start(error.into()))
        };
        let shared = Arc::new(Shared {
            table: ArcSwap::default(),
            adopted_devices: Mutex::default(),
            v4,
            v6,
            counters: Counters::default(),
            is_stopping: AtomicBool::new(false),
            wake_transmit: wake()?,
            wake_receive: wake()?,
            wake_timers: wake()?,
        });
        let mut tunnel = Self { shared, threads: vec![] };
        let threads: [(&str, ThreadMain); 3] = [
            ("tunnel-out", transmit::run),
            ("tunnel-in", receive::run),
            ("tunnel-timers", run_timers),
        ];
        for (name, thread_main) in threads {
            let shared = tunnel.shared.clone();
            let thread = std::thread::Builder::new()
                .name(name.to_owned())
                .spawn(move || thread_main(&shared))
                .map_err(Error::Start)?;
            tunnel.threads.push(thread);
        }
        Ok(tunnel)
    }

    /// Applies the desired tunnels and returns the errors. New devices are created in the network
    /// namespace of the calling thread. An error does not affect other networks.
    pub fn update(&self, desired: &DesiredTunnels) -> Vec<Error> {
        let shared = &self.shared;
        let mut devices = shared.adopted_devices.lock();
        let previous = shared.table.load_full();
        let (next, errors) = previous.updated_for(desired, &mut devices);
        devices.clear(); // Deletes the adopted devices that are no longer desired.
        let new_links: Vec<_> = next
            .links
            .values()
            .filter(|link| !previous.links.contains_key(&link.slot))
            .cloned()
            .collect();
        shared.table.store(Arc::new(next));
        for link in new_links {
            // Both sides start a handshake, because either may have learned of the other first or
            // still use an old session.
            shared.start_handshake(&link);
        }
        shared.wake();
        errors
    }

    /// Adopts a device of a previous process; the next update uses it instead of creating one.
    pub fn adopt(&self, name: String, device: OwnedFd) {
        self.shared.adopted_devices.lock().insert(name, device);
    }

    /// Stops the threads and returns the devices with their queued frames. Fails if there are too
    /// many open files; the devices are deleted then.
    pub fn into_devices(self) -> io::Result<Vec<(String, OwnedFd)>> {
        let table = self.shared.table.load_full();
        let segments = table.segments.values();
        let taps = segments.map(|segment| (segment.device_name.as_str(), &segment.device));
        let devices: io::Result<Vec<_>> = taps
            .chain(table.mesh_device.iter().map(|device| (MESH_DEVICE, device)))
            .map(|(name, device)| Ok((name.to_owned(), device.share()?)))
            .collect();
        // The threads have stopped reading when this returns.
        drop(self);
        devices
    }

    pub fn counters(&self) -> &Counters {
        &self.shared.counters
    }

    /// The index of each peer, and whether any link to it is established.
    pub fn peers(&self) -> Vec<(u32, bool)> {
        let table = self.shared.table.load();
        let has_session = |peer: &Peer| peer.links.iter().any(|link| link.is_established());
        table.peers.iter().map(|(index, peer)| (*index, has_session(peer))).collect()
    }

    /// In a mesh, the indices of the peers whose direct path does not work.
    pub fn indirect_peers(&self) -> Vec<u32> {
        let table = self.shared.table.load();
        let peers = table.peers.iter().filter(|_| table.is_mesh);
        peers.filter(|(_, peer)| !peer.path.lock().is_working()).map(|(index, _)| *index).collect()
    }

    /// In a mesh, the source of the last packet of a peer.
    pub fn learned_endpoint(&self, peer: u32) -> Option<SocketAddr> {
        self.shared.table.load().peers.get(&peer)?.path.lock().learned()
    }

    /// Whether the link to a peer for the first, preferred key of both nodes is established.
    pub fn is_established(&self, peer: u32) -> bool {
        let table = self.shared.table.load();
        let first = table.peers.get(&peer).and_then(|peer| peer.links.first());
        first.is_some_and(|link| link.is_established())
    }
}

impl Drop for Tunnel {
    fn drop(&mut self) {
        self.shared.is_stopping.store(true, Ordering::Release);
        self.shared.wake();
        for thread in self.threads.drain(..) {
            if thread.join().is_err() {
                tracing::error!("tunnel thread panicked");
            }
        }
    }
}

impl Shared {
    fn wake(&self) {
        for wake in [&self.wake_transmit, &self.wake_receive, &self.wake_timers] {
            // Fails only if the event is already set.
            let _ = rustix::io::write(wake, &1u64.to_ne_bytes());
        }
    }

    /// Sends a buffer with one or more packets of `packet_size`; the last one may be shorter.
    fn send(&self, packets: &[u8], packet_size: usize, to: Endpoint) {
        let socket = match (to.remote, &self.v6) {
            (SocketAddr::V4(_), _) => &self.v4,
            (SocketAddr::V6(_), Some(socket)) => socket,
            (SocketAddr::V6(_), None) => return increment(&self.counters.failed),
        };
        if let Err(error) = socket.send(packets, packet_size, to) {
            tracing::debug!(%error, to = %to.remote, "failed to send encrypted packets");
            increment(&self.counters.failed);
        }
    }

    /// Sends one WireGuard message. The start of a handshake goes to all addresses of the peer.
    fn send_message(&self, link: &Link, message: &[u8]) {
        let count = if message[0] == HANDSHAKE_INITIATION { usize::MAX } else { 1 };
        for endpoint in link.path.lock().endpoints().take(count) {
            self.send(message, message.len(), endpoint);
        }
    }

    /// Encrypts a single packet into `buffer`, and sends it.
    fn seal_and_send(&self, link: &Link, packet: &[u8], buffer: &mut [u8]) {
        let result = link.lock().encapsulate(packet, buffer);
        if let TunnResult::WriteToNetwork(sealed) = result {
            self.send_message(link, sealed);
            increment(&self.counters.sealed);
        }
    }

    fn send_probe(&self, table: &Table, link: &Link, probe: Probe) {
        // Without a session, the probe would wait in a queue and displace other packets.
        if link.is_established() {
            let packet = probe.packet(table.own_index, link.peer_index);
            self.seal_and_send(link, &packet, &mut [0; HANDSHAKE_BYTES]);
        }
    }

    /// Starts a handshake, and gives up an earlier one that has no response yet.
    fn start_handshake(&self, link: &Link) {
        let mut out = [0; HANDSHAKE_BYTES];
        let force_resend = true;
        let result = link.lock().format_handshake_initiation(&mut out, force_resend);
        if let TunnResult::WriteToNetwork(packet) = result {
            self.send_message(link, packet);
        }
    }
}

/// Waits until `wake` or one of `fds` is readable, or until the timeout. Returns for each of `fds`
/// whether it is ready.
fn wait(wake: &OwnedFd, fds: &[&dyn AsFd], timeout: Option<Duration>) -> Vec<bool> {
    let mut polled: Vec<_> = std::iter::once(PollFd::new(wake, PollFlags::IN))
        .chain(fds.iter().map(|fd| PollFd::from_borrowed_fd(fd.as_fd(), PollFlags::IN)))
        .collect();
    let timeout = timeout.map(|time| rustix::event::Timespec {
        tv_sec: i64::try_from(time.as_secs()).unwrap_or(i64::MAX),
        tv_nsec: time.subsec_nanos().into(),
    });
    if let Err(error) = poll(&mut polled, timeout.as_ref())
        && error != rustix::io::Errno::INTR
    {
        tracing::error!(%error, "failed to poll tunnel sockets");
    }
    if !polled[0].revents().is_empty() {
        let _ = rustix::io::read(wake, &mut [0; 8]); // This only resets the eventfd.
    }
    polled[1..].iter().map(|fd| !fd.revents().is_empty()).collect()
}

fn run_timers(shared: &Shared) {
    let mut round = 0u32;
    while !shared.is_stopping.load(Ordering::Acquire) {
        let table = shared.table.load_full();
        // Without peers no timer is needed.
        let period = (!table.links.is_empty()).then_some(TIMER_PERIOD);
        wait(&shared.wake_timers, &[], period);
        round = round.wrapping_add(1);
        if round.is_multiple_of(PERIODS_PER_RATE_RESET) {
            table.keys.iter().for_each(|key| key.limiter.reset_count());
        }
        for peer in table.peers.values() {
            for (position, link) in peer.links.iter().enumerate() {
                // The node with the lower index renews the first link; other links may expire. In a
                // mesh both do, because only one of them may be able to reach the other.
                let is_in_charge = table.is_mesh || table.own_index < link.peer_index;
                run_link_timers(shared, link, position == 0 && is_in_charge);
            }
            if table.is_mesh {
                check_path(shared, &table, peer);
            }
        }
    }
}

/// Sends the probes and handshakes that the direct path to a peer of a mesh needs.
fn check_path(shared: &Shared, table: &Table, peer: &Peer) {
    let Some(link) = peer.sending_link() else { return };
    let due = peer.path.lock().tick(Instant::now());
    if due == Due::HandshakeAndProbe {
        shared.start_handshake(link);
    }
    if due != Due::Nothing {
        shared.send_probe(table, link, Probe::Request);
    }
}

/// Runs the timers of a link. With `must_renew`, an expired session starts a new handshake.
fn run_link_timers(shared: &Shared, link: &Link, must_renew: bool) {
    let mut out = [0; HANDSHAKE_BYTES];
    let mut sessions = link.lock();
    let result = match sessions.update_timers(&mut out) {
        TunnResult::Err(_) if must_renew => {
            // The session gave up, or its keys were wiped after a long idle time.
            let force_resend = true;
            sessions.format_handshake_initiation(&mut out, force_resend)
        }
        result => result,
    };
    drop(sessions);
    if let TunnResult::WriteToNetwork(packet) = result {
        shared.send_message(link, packet);
    }
}
