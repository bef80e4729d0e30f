//! Outgoing gRPC channels: with the node's identity to other nodes, without one for joining, and
//! with a user's certificate from a remote client to a manager.
//!
//! Callers name a manager by its advertised address. If the manager has other addresses
//! ([`Tls::set_manager_addresses`]), they compete with it, as in RFC 8305:
//!
//! ```text
//! 0 ms     TCP to 10.0.0.2         no response: this node is in another network
//! 250 ms   TCP to all the others   198.51.100.2 accepts
//! 290 ms   TLS there               the certificate must be that of this very manager
//! ```

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use hyper_util::rt::TokioIo;
use identity::{ClientCredential, NodeIdentity, RootBundle, organizational_unit};
use rustls::ClientConfig;
use rustls::pki_types::{CertificateDer, ServerName};
use tokio::io::BufReader;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::sync::CancellationToken;
use tonic::transport::{Channel, Endpoint, Uri};
use types::{ClusterId, NodeId, NodeRole};

use super::{Error, Tls, config, refusal, socket};

/// Timeout for DNS, TCP and TLS of a connection together.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// How long only the advertised address of a manager is tried.
const HEAD_START: Duration = Duration::from_millis(250);
/// The additional time once that address has accepted the connection. A busy manager thus keeps it,
/// and sees this node at the same source address as always.
const HANDSHAKE_HEAD_START: Duration = Duration::from_millis(1250);
/// Time limit for TCP at the other addresses. Some of them never respond, and would otherwise delay
/// the next attempt to reach a manager that is restarting.
const OTHER_TCP_TIMEOUT: Duration = Duration::from_millis(750);

/// Size of the read buffer and of the largest HTTP/2 frame of a connection for large transfers
/// ([`DialOptions::is_bulk`]). Without the buffer, TLS reads 4 KiB at a time.
pub const BULK_BYTES: u32 = 128 << 10;

/// Limit of the encrypted bytes that wait for the socket of such a connection, so that a whole frame
/// leaves in one system call. Other connections keep the smaller default, which delays pings less.
const BULK_UNSENT_BYTES_MAX: usize = 2 * BULK_BYTES as usize;

type Stream = TlsStream<BufReader<TcpStream>>;

/// The node that a client expects at an address. The connection fails if another one responds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
pub enum ExpectRole {
    /// Any manager of this node's cluster.
    #[display("manager")]
    Manager,
    /// A specific manager. Detects that another node has taken over its address.
    #[display("manager {_0}")]
    ManagerNode(NodeId),
    /// A specific node of this node's cluster.
    #[display("node {_0}")]
    Node(NodeId),
}

impl ExpectRole {
    /// True if the verified certificate belongs to the expected peer.
    fn is_met_by(self, peer: &NodeIdentity) -> bool {
        let is_manager = peer.role == NodeRole::Manager;
        match self {
            Self::Manager => is_manager,
            Self::ManagerNode(node_id) => peer.node_id == node_id && is_manager,
            Self::Node(node_id) => peer.node_id == node_id,
        }
    }
}

/// Timeouts and keepalive settings of a channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DialOptions {
    /// Interval between HTTP/2 pings; `None` disables them.
    pub keepalive_interval: Option<Duration>,
    /// Maximum time to wait for a ping response.
    pub keepalive_timeout: Duration,
    /// Whether to send pings while no RPC is active.
    pub keepalive_while_idle: bool,
    /// Timeout for DNS, TCP and TLS of a connection together.
    pub connect_timeout: Duration,
    /// Timeout for DNS and TCP alone. It can be shorter than `connect_timeout`, because the kernel
    /// of a running machine accepts a connection within a round trip, however busy the daemon is.
    pub tcp_timeout: Duration,
    /// Maximum size of the unread responses of a connection, in bytes; `None` for the default.
    pub window_bytes: Option<u32>,
    /// Whether to use larger buffers and frames ([`BULK_BYTES`]), which save system calls for large
    /// responses.
    pub is_bulk: bool,
}

impl Default for DialOptions {
    /// Detects a dead peer within the interval plus the timeout: six seconds, like TCP keepalive.
    fn default() -> Self {
        Self {
            keepalive_interval: Some(Duration::from_secs(3)),
            keepalive_timeout: Duration::from_secs(3),
            keepalive_while_idle: true,
            connect_timeout: CONNECT_TIMEOUT,
            tcp_timeout: CONNECT_TIMEOUT,
            window_bytes: None,
            is_bulk: false,
        }
    }
}

impl Tls {
    /// Connects to `addr` (`host:port`) and returns a channel after the first connection is
    /// established.
    ///
    /// The channel reconnects automatically, each time with the current identity.
    ///
    /// # Errors
    /// The address is unreachable, or the peer is not the expected one. If the server rejects this
    /// node's certificate, only the first RPC returns an error, see [`super::refusal`].
    pub async fn connect(
        &self,
        addr: &str,
        expected: ExpectRole,
        options: &DialOptions,
    ) -> Result<Channel, Error> {
        if self.identity().is_none() {
            return Err(Error::NoIdentity);
        }
        let connector = self.connector(addr, expected, options);
        connect_with(addr, options, connector).await
    }

    /// Like [`Tls::connect`], but connects on the first RPC, which returns any connection error.
    ///
    /// # Errors
    /// `addr` is invalid.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub fn channel(
        &self,
        addr: &str,
        expected: ExpectRole,
        options: &DialOptions,
    ) -> Result<Channel, Error> {
        let connector = self.connector(addr, expected, options);
        let service = tower::service_fn(move |_: Uri| connector.clone().dial());
        Ok(endpoint(addr, options)?.connect_with_connector_lazy(service))
    }

    fn connector(&self, addr: &str, expected: ExpectRole, options: &DialOptions) -> Connector {
        let trust = Trust::NodeIdentity(self.clone(), expected);
        Connector { addr: addr.into(), trust, options: *options }
    }
}

/// Connects to a manager without verifying it, to fetch the root CA bundle of the cluster to join.
///
/// Accepts any certificate. Do not send secrets, and verify the bundle with
/// [`identity::JoinToken::matches_bundle`]. Then continue with [`pinned_channel`].
pub async fn bootstrap_channel(addr: &str) -> Result<Channel, Error> {
    let config = config::bootstrap_client().map_err(Error::Config)?;
    channel_with_config(addr, config, None).await
}

/// Connects to a manager that has a certificate of these root CAs, without a client certificate.
pub async fn pinned_channel(addr: &str, roots: &RootBundle) -> Result<Channel, Error> {
    let config = config::client_without_certificate(roots).map_err(Error::Config)?;
    channel_with_config(addr, config, None).await
}

/// Connects to a manager as a remote client: a user with a certificate of the manager's cluster.
///
/// # Errors
/// The address is unreachable, or is not a manager of that cluster. If the manager rejects the
/// client's certificate, only the first RPC returns an error, see [`super::refusal`].
pub async fn client_channel(addr: &str, credential: &ClientCredential) -> Result<Channel, Error> {
    let key = credential.key();
    let chain = credential.chain();
    let roots = credential.roots();
    let config = config::client(key, chain, roots).map_err(Error::Config)?;
    channel_with_config(addr, config, Some(credential.identity().cluster_id)).await
}

/// Connects to a manager of the cluster `cluster_id`, or of any cluster if that is `None`.
async fn channel_with_config(
    addr: &str,
    config: Arc<ClientConfig>,
    cluster_id: Option<ClusterId>,
) -> Result<Channel, Error> {
    let options = DialOptions::default();
    let trust = Trust::Fixed(config, cluster_id);
    connect_with(addr, &options, Connector { addr: addr.into(), trust, options }).await
}

/// Returns a channel after `connector` has established its first connection.
async fn connect_with(
    addr: &str,
    options: &DialOptions,
    connector: Connector,
) -> Result<Channel, Error> {
    let service = tower::service_fn(move |_: Uri| connector.clone().dial());
    endpoint(addr, options)?
        .connect_with_connector(service)
        .await
        .map_err(|source| Error::Unreachable { addr: addr.to_owned(), source })
}

/// The scheme is `http` because TLS is part of the connector, not of tonic.
fn endpoint(addr: &str, options: &DialOptions) -> Result<Endpoint, Error> {
    let mut endpoint = Endpoint::from_shared(format!("http://{addr}"))
        .map_err(|source| Error::Address { addr: addr.to_owned(), source })?
        .connect_timeout(options.connect_timeout)
        .max_frame_size(options.is_bulk.then_some(BULK_BYTES))
        .keep_alive_timeout(options.keepalive_timeout)
        .keep_alive_while_idle(options.keepalive_while_idle);
    if let Some(bytes) = options.window_bytes {
        endpoint = endpoint.initial_stream_window_size(bytes).initial_connection_window_size(bytes);
    }
    if let Some(interval) = options.keepalive_interval {
        endpoint = endpoint.http2_keep_alive_interval(interval);
    }
    Ok(endpoint)
}

/// Establishes a connection whenever a channel needs one.
#[derive(Clone)]
struct Connector {
    addr: Arc<str>,
    trust: Trust,
    options: DialOptions,
}

/// The source of the certificate to present, and of the root CAs that verify the server.
#[derive(Clone)]
enum Trust {
    /// The node's current identity and root CAs.
    NodeIdentity(Tls, ExpectRole),
    /// Fixed settings, and the expected cluster if it is known.
    Fixed(Arc<ClientConfig>, Option<ClusterId>),
}

/// Waits for as long as only the advertised address of a manager is tried.
async fn head_start(accepted: &CancellationToken) {
    tokio::time::sleep(HEAD_START).await;
    if accepted.is_cancelled() {
        tokio::time::sleep(HANDSHAKE_HEAD_START).await;
    }
}

impl Connector {
    async fn dial(self) -> Result<TokioIo<Stream>, Error> {
        let stream = self.within(self.options.connect_timeout, self.connect()).await??;
        Ok(TokioIo::new(stream))
    }

    async fn connect(&self) -> Result<Stream, Error> {
        let others = self.for_other_addresses();
        if others.is_empty() {
            return self.handshake(self.open_tcp().await?).await;
        }
        let accepted = CancellationToken::new();
        let failed = CancellationToken::new();
        let attempt = |connector: Self, is_advertised: bool| {
            let accepted = &accepted;
            let failed = &failed;
            async move {
                if !is_advertised {
                    failed.run_until_cancelled(head_start(accepted)).await;
                }
                let opened = connector.open_tcp().await;
                if is_advertised {
                    accepted.cancel();
                }
                let result = match opened {
                    Ok(tcp) => connector.handshake(tcp).await,
                    Err(error) => Err(error),
                };
                if is_advertised {
                    failed.cancel();
                }
                (is_advertised, result)
            }
        };
        let mut attempts: FuturesUnordered<_> = [attempt(self.clone(), true)].into_iter().collect();
        attempts.extend(others.into_iter().map(|other| attempt(other, false)));
        let mut advertised_error = None;
        let mut rejection = None;
        while let Some(outcome) = attempts.next().await {
            match outcome {
                (_, Ok(stream)) => return Ok(stream),
                (true, Err(error)) => advertised_error = Some(error),
                (false, Err(error)) if refusal(&error).is_some() => rejection = Some(error),
                (false, Err(_)) => {}
            }
        }
        let error = advertised_error.expect("the advertised address was tried");
        // After a rejection, the node renews its certificate. Another swarm at a private address
        // also rejects it, so that only counts if the advertised address is out of reach.
        let is_out_of_reach = match &error {
            Error::Connect { source, .. } => source.kind() != ErrorKind::ConnectionRefused,
            other => matches!(other, Error::Timeout { .. }),
        };
        Err(rejection.filter(|_| is_out_of_reach).unwrap_or(error))
    }

    /// Connectors for the other addresses of the manager that advertises `addr`. A private address
    /// can belong to another machine in this network, so they only accept that one manager.
    fn for_other_addresses(&self) -> Vec<Self> {
        let Trust::NodeIdentity(tls, expected) = &self.trust else { return vec![] };
        let known = tls.manager_addresses.load();
        let Some(manager) = known.iter().find(|manager| manager.advertised == *self.addr) else {
            return vec![];
        };
        let only_this = ExpectRole::ManagerNode(manager.node);
        if ![ExpectRole::Manager, only_this].contains(expected) {
            return vec![];
        }
        let tcp_timeout = self.options.tcp_timeout.min(OTHER_TCP_TIMEOUT);
        let options = DialOptions { tcp_timeout, ..self.options };
        let addrs = manager.others.iter();
        addrs.map(|addr| tls.connector(&addr.to_string(), only_this, &options)).collect()
    }

    async fn within<T>(&self, limit: Duration, work: impl Future<Output = T>) -> Result<T, Error> {
        timeout(limit, work)
            .await
            .map_err(|_| Error::Timeout { addr: self.addr.to_string(), after: limit })
    }

    async fn open_tcp(&self) -> Result<TcpStream, Error> {
        let connect_error = |source| Error::Connect { addr: self.addr.to_string(), source };
        let connecting = TcpStream::connect(&*self.addr);
        let tcp =
            self.within(self.options.tcp_timeout, connecting).await?.map_err(connect_error)?;
        socket::tune(&tcp).map_err(connect_error)?;
        Ok(tcp)
    }

    async fn handshake(&self, tcp: TcpStream) -> Result<Stream, Error> {
        let addr = || self.addr.to_string();
        // If the cluster is known, `expected_peer` has the expected node and the ID of its cluster.
        let (config, expected_peer) = match &self.trust {
            Trust::NodeIdentity(tls, expected) => {
                let (config, identity) = tls.client().ok_or(Error::NoIdentity)?;
                (config, Some((*expected, identity.cluster_id())))
            }
            Trust::Fixed(config, cluster_id) => {
                let manager = cluster_id.map(|cluster_id| (ExpectRole::Manager, cluster_id));
                (Arc::clone(config), manager)
            }
        };
        // A capacity of 1 turns the buffer off, because larger reads bypass it.
        let capacity = if self.options.is_bulk { BULK_BYTES } else { 1 };
        let buffered = BufReader::with_capacity(capacity as usize, tcp);
        // Roles and node IDs are DNS names in certificates. TLS verifies one name, so `check_peer`
        // verifies the ID of a specific manager.
        let dns_name = match expected_peer {
            Some((ExpectRole::Node(node_id), _)) => node_id.to_string(),
            _ => organizational_unit(NodeRole::Manager).to_owned(),
        };
        let server_name = ServerName::try_from(dns_name).expect("roles and IDs are DNS labels");
        let stream = TlsConnector::from(config)
            .connect_with(server_name, buffered, |tls| {
                if self.options.is_bulk {
                    tls.set_buffer_limit(Some(BULK_UNSENT_BYTES_MAX));
                }
            })
            .await
            .map_err(|source| Error::Handshake { addr: addr(), source })?;
        if let Some((expected, cluster_id)) = expected_peer {
            let (_, session) = stream.get_ref();
            let leaf = session.peer_certificates().and_then(<[_]>::first);
            let peer = self.check_peer(leaf, expected, cluster_id)?;
            self.record_reached(peer);
        }
        Ok(stream)
    }

    /// Notes that a manager responds at this address. `ExpectRole::Node` leads to another port.
    fn record_reached(&self, peer: NodeId) {
        if let Trust::NodeIdentity(tls, ExpectRole::Manager | ExpectRole::ManagerNode(_)) =
            &self.trust
            && let Ok(addr) = self.addr.parse()
        {
            tls.reached_managers.lock().insert(peer, addr);
        }
    }

    /// Checks the cluster and the node, which are not part of the name verification. Returns the ID
    /// of the node.
    fn check_peer(
        &self,
        leaf: Option<&CertificateDer<'_>>,
        expected: ExpectRole,
        cluster_id: ClusterId,
    ) -> Result<NodeId, Error> {
        let addr = || self.addr.to_string();
        // A missing certificate is reported as one that cannot be parsed.
        let der = leaf.map_or(&[][..], |der| der.as_ref());
        let found = NodeIdentity::from_certificate(der)
            .map_err(|source| Error::Certificate { addr: addr(), source })?;
        if expected.is_met_by(&found) && found.cluster_id == cluster_id {
            Ok(found.node_id)
        } else {
            Err(Error::WrongPeer { addr: addr(), found: Box::new(found), expected })
        }
    }
}
