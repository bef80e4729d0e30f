//! Open connections of a server. Limits their number per peer, and closes those that send no
//! request, stay anonymous for too long, or have a certificate that is no longer accepted.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Waker;
use std::time::Duration;

use futures::task::AtomicWaker;
use identity::PeerCertificate;
use parking_lot::Mutex;
use tokio::time::Instant;
use types::{ClientId, NodeId, NodeRole, Timestamp};

use super::{CertificateStatus, Registry};
use crate::limits::subscriber;

/// Maximum number of connections without a certificate. A node needs one only while it joins.
pub const ANONYMOUS_MAX: usize = 256;
/// Maximum number of connections without a certificate per address.
pub const ANONYMOUS_PER_ADDRESS_MAX: usize = 64;
/// Maximum number of connections per worker or client. An agent has one or two.
pub const PER_PEER_MAX: usize = 32;
/// Maximum number of connections per manager.
pub const PER_MANAGER_MAX: usize = 128;
/// Maximum lifetime of a connection without a certificate. Joining can take 20 s.
pub const ANONYMOUS_LIFE_MAX: Duration = Duration::from_secs(60);
/// Maximum time between the handshake and the first request, except for managers.
pub const FIRST_REQUEST_MAX: Duration = Duration::from_secs(10);

/// A handle for the open connections of a server.
#[derive(Clone)]
pub struct Connections {
    /// Looks up whether the holder of a certificate was removed or demoted.
    certificate_status: Registry,
    per_manager_max: usize,
    open: Arc<Mutex<OpenConnections>>,
}

#[derive(Default)]
struct OpenConnections {
    /// Number of the newest connection.
    last_number: u64,
    /// Ordered by age: smaller numbers are older.
    by_age: BTreeMap<u64, Entry>,
}

struct Entry {
    peer: Peer,
    certificate: Option<PeerCertificate>,
    /// Status of the certificate when the connection was established. Unused without one.
    initial_status: CertificateStatus,
    opened_at: Instant,
    state: Arc<ConnectionState>,
}

/// The peer of a connection, as the limits count it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Peer {
    /// An IPv4 address, or the /64 network of an IPv6 address, which one subscriber controls.
    Anonymous(IpAddr),
    Worker(NodeId),
    Manager(NodeId),
    Client(ClientId),
}

/// State shared between a connection and the list of open connections.
#[derive(Debug, Default)]
pub(crate) struct ConnectionState {
    is_closed: AtomicBool,
    has_request: AtomicBool,
    /// Wakes the pending read, so that it fails when the connection is closed.
    reader: AtomicWaker,
}

impl ConnectionState {
    pub(super) fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
        self.reader.wake();
    }

    /// True if the connection must be closed. Otherwise `waker` is notified when that happens.
    pub(crate) fn is_closed_or_register(&self, waker: &Waker) -> bool {
        self.reader.register(waker);
        self.is_closed()
    }

    /// True if the connection must be closed.
    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    /// Records that a request has started.
    pub(super) fn note_request(&self) {
        self.has_request.store(true, Ordering::Relaxed);
    }
}

/// Registration of a connection, removed on drop.
#[derive(derive_more::Debug)]
#[debug("ConnectionGuard({number})")]
pub(crate) struct ConnectionGuard {
    number: u64,
    open: Arc<Mutex<OpenConnections>>,
    state: Arc<ConnectionState>,
}

impl ConnectionGuard {
    pub(crate) fn state(&self) -> &Arc<ConnectionState> {
        &self.state
    }
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        self.open.lock().by_age.remove(&self.number);
    }
}

impl Connections {
    #[must_use]
    pub fn new(certificate_status: Registry) -> Self {
        Self { certificate_status, per_manager_max: PER_MANAGER_MAX, open: Arc::default() }
    }

    /// Sets the maximum number of connections per manager.
    #[must_use]
    pub fn with_manager_max(self, per_manager_max: usize) -> Self {
        Self { per_manager_max, ..self }
    }

    /// Number of open connections.
    pub fn count(&self) -> usize {
        self.open.lock().by_age.len()
    }

    /// Registers a connection. Closes the oldest one of the same peer if it has too many.
    pub(super) fn register(
        &self,
        certificate: Option<PeerCertificate>,
        remote_ip: IpAddr,
        now: Instant,
    ) -> ConnectionGuard {
        let peer = peer_of(certificate.as_ref(), remote_ip);
        // Connections with a rejected certificate are accepted, so that each request returns the
        // reason.
        let initial_status = certificate
            .as_ref()
            .map_or(CertificateStatus::Good, |presented| (self.certificate_status)(presented));
        let state = Arc::<ConnectionState>::default();
        let mut open = self.open.lock();
        open.make_room(peer, self.per_manager_max);
        open.last_number += 1;
        let number = open.last_number;
        let entry =
            Entry { peer, certificate, initial_status, opened_at: now, state: Arc::clone(&state) };
        open.by_age.insert(number, entry);
        ConnectionGuard { number, open: Arc::clone(&self.open), state }
    }

    /// Closes the connections of nodes and clients that were removed, demoted or revoked since the
    /// connection was established. Their streams end immediately.
    pub fn recheck(&self) {
        let open = self.open.lock();
        for entry in open.by_age.values() {
            let Some(certificate) = &entry.certificate else { continue };
            let status = (self.certificate_status)(certificate);
            // A demoted manager that has reconnected needs that connection for a new certificate.
            if status != CertificateStatus::Good && status != entry.initial_status {
                tracing::info!(
                    peer = ?entry.peer,
                    verdict = ?status,
                    "closing connection: certificate is no longer accepted"
                );
                entry.state.close();
            }
        }
    }

    /// Closes all connections. A server that stops no longer calls [`Self::recheck`], so its open
    /// streams would continue even after the removal of their peer.
    pub fn close_all(&self) {
        for entry in self.open.lock().by_age.values() {
            entry.state.close();
        }
    }

    /// Closes anonymous connections after [`ANONYMOUS_LIFE_MAX`], connections without a request
    /// after [`FIRST_REQUEST_MAX`], and those of clients whose certificate has expired. Managers
    /// are exempt.
    pub(super) fn expire(&self, now: Instant, wall_clock: Timestamp) {
        let open = self.open.lock();
        for entry in open.by_age.values() {
            let age = now.saturating_duration_since(entry.opened_at);
            let is_expired = match entry.peer {
                Peer::Anonymous(_) => {
                    age >= ANONYMOUS_LIFE_MAX || entry.first_request_is_overdue(age)
                }
                Peer::Worker(_) => entry.first_request_is_overdue(age),
                Peer::Client(_) => {
                    let not_after = entry.certificate.as_ref().map(PeerCertificate::not_after);
                    entry.first_request_is_overdue(age)
                        || not_after.is_some_and(|not_after| wall_clock >= not_after)
                }
                Peer::Manager(_) => false,
            };
            if is_expired {
                tracing::debug!(peer = ?entry.peer, "closing connection: idle or expired");
                entry.state.close();
            }
        }
    }
}

impl Entry {
    fn first_request_is_overdue(&self, age: Duration) -> bool {
        age >= FIRST_REQUEST_MAX && !self.state.has_request.load(Ordering::Relaxed)
    }
}

impl OpenConnections {
    /// Enforces the limit of this peer, and for an anonymous one also that of all anonymous peers.
    fn make_room(&mut self, peer: Peer, per_manager_max: usize) {
        let max = match peer {
            Peer::Anonymous(_) => ANONYMOUS_PER_ADDRESS_MAX,
            Peer::Worker(_) | Peer::Client(_) => PER_PEER_MAX,
            Peer::Manager(_) => per_manager_max,
        };
        self.close_oldest(max, |other| other == peer);
        if let Peer::Anonymous(_) = peer {
            self.close_oldest(ANONYMOUS_MAX, |other| matches!(other, Peer::Anonymous(_)));
        }
    }

    /// Closes the oldest connection selected by `is_counted` if there are `max` or more.
    fn close_oldest(&mut self, max: usize, is_counted: impl Fn(Peer) -> bool) {
        if self.by_age.values().filter(|entry| is_counted(entry.peer)).count() < max {
            return;
        }
        let oldest = self.by_age.iter().find(|(_, entry)| is_counted(entry.peer));
        let Some((&number, _)) = oldest else { return };
        if let Some(entry) = self.by_age.remove(&number) {
            entry.state.close();
        }
    }
}

fn peer_of(certificate: Option<&PeerCertificate>, remote_ip: IpAddr) -> Peer {
    match certificate {
        None => Peer::Anonymous(subscriber(remote_ip)),
        Some(PeerCertificate::Node(node)) => match node.role {
            NodeRole::Worker => Peer::Worker(node.node_id),
            NodeRole::Manager => Peer::Manager(node.node_id),
        },
        Some(PeerCertificate::Client(client)) => Peer::Client(client.client_id),
    }
}

#[cfg(test)]
mod tests;
