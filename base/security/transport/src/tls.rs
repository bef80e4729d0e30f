//! TLS for servers and clients. A shared handle replaces the node's identity (its key, its
//! certificate and the trusted root CAs) without a restart.
//!
//! TLS 1.3 only, implemented by rustls with ring. A replacement applies to new connections. Open
//! connections are not affected, which is why [`crate::authorize`] checks each RPC.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::{ArcSwap, ArcSwapOption};
use identity::Identity;
use parking_lot::Mutex;
use rustls::{ClientConfig, ServerConfig};
use tokio_rustls::TlsAcceptor;
use types::NodeId;
use types::node::ManagerAddresses;

mod client;
mod config;
mod connection;
mod connections;
mod error;
mod handshake_queue;
mod https;
mod incoming;
mod registry;
mod rejection_log;
mod server;
mod socket;

pub use client::{
    BULK_BYTES, CONNECT_TIMEOUT, DialOptions, ExpectRole, bootstrap_channel, client_channel,
    pinned_channel,
};
pub use connection::{ConnInfo, TlsConn};
pub(crate) use connections::ConnectionGuard;
pub use connections::{
    ANONYMOUS_LIFE_MAX, ANONYMOUS_MAX, ANONYMOUS_PER_ADDRESS_MAX, Connections, FIRST_REQUEST_MAX,
    PER_MANAGER_MAX, PER_PEER_MAX,
};
pub use error::{CertificateRejection, Error, is_outside_validity, refusal};
pub use incoming::{AcceptPolicy, HANDSHAKE_TIMEOUT, HANDSHAKES_MAX, incoming};
pub use registry::{CertificateStatus, Registry};
pub use server::{NamedTls, ServerTls};
pub use socket::{KEEPALIVE_IDLE, KEEPALIVE_INTERVAL, KEEPALIVE_PROBES, USER_TIMEOUT};

/// An identity, and the rustls configurations that present it.
struct IdentitySettings {
    identity: Identity,
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
}

/// A handle for the node's TLS settings. A replacement is visible to all clones immediately.
#[derive(Clone, derive_more::Debug)]
#[debug("Tls {{ identity: {:?} }}", self.identity().map(|identity| identity.peer()))]
pub struct Tls {
    current: Arc<ArcSwapOption<IdentitySettings>>,
    /// Number of identities set so far.
    generation: Arc<AtomicU64>,
    manager_addresses: Arc<ArcSwap<Vec<ManagerAddresses>>>,
    reached_managers: Arc<Mutex<BTreeMap<NodeId, SocketAddr>>>,
}

impl Tls {
    /// Creates a handle. Without an identity, servers reject all connections and clients fail to
    /// connect until [`Tls::swap`] sets one.
    pub fn new(identity: Option<Identity>) -> Result<Self, Error> {
        let tls = Self {
            current: Arc::default(),
            generation: Arc::default(),
            manager_addresses: Arc::default(),
            reached_managers: Arc::default(),
        };
        if let Some(identity) = identity {
            tls.swap(identity)?;
        }
        Ok(tls)
    }

    /// Replaces the identity. On error the previous one remains.
    pub fn swap(&self, identity: Identity) -> Result<(), Error> {
        let server = config::server(&identity).map_err(Error::Config)?;
        let client = config::client(identity.key(), identity.chain(), identity.roots())
            .map_err(Error::Config)?;
        self.current.store(Some(Arc::new(IdentitySettings { identity, server, client })));
        self.generation.fetch_add(1, Ordering::Release);
        Ok(())
    }

    /// Increases with each replacement. Connections of an older generation use an outdated
    /// certificate and should be replaced before it expires.
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// From now on, a connection to the advertised address of one of these managers also tries its
    /// other addresses.
    pub fn set_manager_addresses(&self, managers: Vec<ManagerAddresses>) {
        self.manager_addresses.store(Arc::new(managers));
    }

    /// The managers to which this node has connected since the last call, each with the address of
    /// the latest connection.
    #[must_use]
    pub fn take_reached_managers(&self) -> BTreeMap<NodeId, SocketAddr> {
        std::mem::take(&mut self.reached_managers.lock())
    }

    /// Removes the identity, after the node left the cluster.
    pub fn clear(&self) {
        self.current.store(None);
    }

    pub fn identity(&self) -> Option<Identity> {
        self.current.load().as_ref().map(|current| current.identity.clone())
    }

    /// An acceptor with the current identity, or `None` without one. It requests a client
    /// certificate, and verifies it if the client sends one.
    pub fn acceptor(&self) -> Option<TlsAcceptor> {
        self.current.load().as_ref().map(|current| TlsAcceptor::from(Arc::clone(&current.server)))
    }

    /// The current client configuration, and the identity that it presents.
    fn client(&self) -> Option<(Arc<ClientConfig>, Identity)> {
        let current = self.current.load();
        current.as_ref().map(|current| (Arc::clone(&current.client), current.identity.clone()))
    }
}
