//! Connections between simulated nodes: pairs of in-memory streams with latency and partitions.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use identity::NodeIdentity;
use parking_lot::Mutex;
use tokio::io::{
    AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, DuplexStream, ReadBuf,
};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::service::Routes;
use tonic::transport::server::Connected;
use tonic::transport::{Channel, Endpoint, Server};
use transport::authorize::{CallerIdentity, Origin};
use types::NodeId;

use super::quality::LinkQuality;

/// Data is delayed and lost in packets of at most this size.
const PACKET_BYTES: usize = 16 << 10;
/// Maximum number of packets on the way in one direction.
const PACKETS_MAX: usize = 64;
/// Size of the buffer at each end of a connection.
const BUFFER_BYTES: usize = 64 << 10;
/// Maximum number of connections that a node has not accepted yet.
const BACKLOG_MAX: usize = 64;
/// Time limit for connecting to an unreachable node, as between daemons.
const CONNECT_TIMEOUT: Duration = transport::tls::CONNECT_TIMEOUT;
/// The interval of keepalive pings, and also their timeout, as between daemons.
pub(super) const KEEPALIVE: Duration = Duration::from_secs(3);
/// The source address of machines that have no socket address of their own.
const CLIENT_ADDR: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 0, 1, 1)), 40_000);

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The network of a simulated cluster. Clones share it.
#[derive(Clone, Default)]
pub struct Network {
    listeners: Arc<Mutex<BTreeMap<String, Listener>>>,
    /// The side of the partition on which each node is. All missing nodes share another side.
    sides: Arc<watch::Sender<BTreeMap<NodeId, usize>>>,
    /// Whether a machine is on. Only those that take part in gossip have an entry.
    is_powered: Arc<Mutex<BTreeMap<NodeId, bool>>>,
    quality: LinkQuality,
    /// The tasks that forward the data of open connections.
    forwarders: TaskTracker,
}

struct Listener {
    node_id: NodeId,
    unplugged: CancellationToken,
    connections: mpsc::Sender<io::Result<Connection>>,
}

/// A node's access to the network, like a port of a switch (not a TCP port). Clones share it.
#[derive(Clone)]
pub struct Port {
    network: Network,
    identity: Option<NodeIdentity>,
    addr: Option<SocketAddr>,
    /// Canceled when the node is disconnected permanently.
    unplugged: CancellationToken,
}

impl Network {
    /// Splits the network: nodes on different sides cannot communicate. Nodes that are not listed
    /// form another side. Open connections stall. An empty list ends the partition.
    pub fn partition(&self, nodes_by_side: &[&[NodeId]]) {
        let numbered = (1..).zip(nodes_by_side);
        let sides = numbered.flat_map(|(side, nodes)| nodes.iter().map(move |node| (*node, side)));
        self.sides.send_replace(sides.collect());
    }

    /// Separates one node from all others.
    pub fn isolate(&self, node: NodeId) {
        self.partition(&[&[node]]);
    }

    /// Ends the partition.
    pub fn heal(&self) {
        self.partition(&[]);
    }

    /// Sets the round-trip time and the percentage of lost packets of all links.
    pub fn set_quality(&self, round_trip: Duration, loss_percent: u64) {
        self.quality.set(round_trip, loss_percent);
    }

    /// Attaches a node that accepts no connections.
    pub(super) fn port(&self, identity: NodeIdentity) -> Port {
        Port { identity: Some(identity), ..self.anonymous_port() }
    }

    /// Attaches a machine without a certificate.
    pub(super) fn anonymous_port(&self) -> Port {
        Port {
            network: self.clone(),
            identity: None,
            addr: None,
            unplugged: CancellationToken::new(),
        }
    }

    /// Attaches a node that listens at `addr`. Returns its port and its incoming connections.
    pub(super) fn listen(
        &self,
        identity: NodeIdentity,
        addr: &str,
    ) -> (Port, mpsc::Receiver<io::Result<Connection>>) {
        let port = Port { addr: addr.parse().ok(), ..self.port(identity) };
        let incoming = port.listen(addr);
        (port, incoming)
    }
}

impl Port {
    /// Closes all connections of the node, and rejects new ones.
    pub(super) fn unplug(&self) {
        self.unplugged.cancel();
    }

    /// The node, unless the machine has no certificate.
    pub(super) fn node_id(&self) -> Option<NodeId> {
        self.identity.map(|identity| identity.node_id)
    }

    /// Accepts connections at `addr`: `ip:port` for a manager and the node ID for a worker.
    pub(super) fn listen(&self, addr: &str) -> mpsc::Receiver<io::Result<Connection>> {
        let node_id = self.node_id().expect("only nodes with a certificate listen");
        let (connections, incoming) = mpsc::channel(BACKLOG_MAX);
        let listener = Listener { node_id, unplugged: self.unplugged.clone(), connections };
        self.network.listeners.lock().insert(addr.to_owned(), listener);
        incoming
    }

    /// Turns the machine of this node on or off. Its gossip does not depend on its daemon.
    pub(super) fn set_power(&self, is_on: bool) {
        if let Some(node) = self.node_id() {
            self.network.is_powered.lock().insert(node, is_on);
        }
    }

    /// Whether the machine of another node answers gossip; `None` if it takes no part in gossip.
    pub(super) fn answers_gossip(&self, node: NodeId) -> Option<bool> {
        let is_on = *self.network.is_powered.lock().get(&node)?;
        let sides = self.network.sides.borrow();
        let own = self.node_id()?;
        Some(is_on && sides.get(&own) == sides.get(&node))
    }

    /// Connects to a listener, after simulated handshakes. A task then forwards the data.
    async fn connect(&self, addr: &str) -> io::Result<DuplexStream> {
        let refused = || io::Error::from(io::ErrorKind::ConnectionRefused);
        let (link, connections, unplug_tokens) = {
            let listeners = self.network.listeners.lock();
            let listener = listeners.get(addr).ok_or_else(refused)?;
            let link = Link {
                sides: self.network.sides.subscribe(),
                nodes: [self.node_id(), Some(listener.node_id)],
                quality: self.network.quality.clone(),
            };
            let unplug_tokens = [self.unplugged.clone(), listener.unplugged.clone()];
            (link, listener.connections.clone(), unplug_tokens)
        };
        let handshakes = async {
            link.clone().wait_until_open().await;
            // Four one-way delays: one round trip for TCP and one for TLS.
            tokio::time::sleep((0..4).map(|_| link.quality.delay()).sum()).await;
        };
        tokio::time::timeout(CONNECT_TIMEOUT, handshakes).await?;
        if unplug_tokens.iter().any(CancellationToken::is_cancelled) {
            return Err(refused());
        }
        let (client, near_end) = tokio::io::duplex(BUFFER_BYTES);
        let (far_end, server) = tokio::io::duplex(BUFFER_BYTES);
        let connection = Connection {
            stream: server,
            origin: Origin {
                peer: self.identity.map_or(CallerIdentity::Anonymous, CallerIdentity::Node),
                remote_addr: Some(self.addr.unwrap_or(CLIENT_ADDR)),
                forwarded_by: None,
            },
        };
        connections.send(Ok(connection)).await.map_err(|_| refused())?;
        self.network.forwarders.spawn(async move {
            let (from_client, to_client) = tokio::io::split(near_end);
            let (from_server, to_server) = tokio::io::split(far_end);
            let [client_unplugged, server_unplugged] = &unplug_tokens;
            let requests = forward(from_client, to_server, link.clone());
            let responses = forward(from_server, to_client, link);
            tokio::select! {
                ((), ()) = async { tokio::join!(requests, responses) } => {}
                () = client_unplugged.cancelled() => {}
                () = server_unplugged.cancelled() => {}
            }
        });
        Ok(client)
    }
}

/// The path between two nodes. A machine without a certificate has no node ID.
#[derive(Clone)]
struct Link {
    sides: watch::Receiver<BTreeMap<NodeId, usize>>,
    nodes: [Option<NodeId>; 2],
    quality: LinkQuality,
}

impl Link {
    /// Waits until both nodes are on the same side of the partition.
    async fn wait_until_open(mut self) {
        let nodes = self.nodes;
        let is_open = |sides: &BTreeMap<NodeId, usize>| {
            let [one_side, other_side] = nodes.map(|end| end.and_then(|node| sides.get(&node)));
            one_side == other_side
        };
        // Waiting only fails if the network is dropped, which outlives its connections.
        drop(self.sides.wait_for(is_open).await);
    }
}

/// Forwards data until one end closes.
async fn forward(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin, link: Link) {
    let (packet_sender, mut packets) = mpsc::channel(PACKETS_MAX);
    let quality = link.quality.clone();
    let send = async move {
        let mut buffer = vec![0; PACKET_BYTES];
        while let Ok(length @ 1..) = from.read(&mut buffer).await {
            let packet = (Instant::now() + quality.delay(), buffer[..length].to_vec());
            if packet_sender.send(packet).await.is_err() {
                return;
            }
        }
    };
    let deliver = async move {
        while let Some((arrival, bytes)) = packets.recv().await {
            // Even a sleep that is already due could last until the next tick of the timer.
            if arrival > Instant::now() {
                tokio::time::sleep_until(arrival).await;
            }
            link.clone().wait_until_open().await;
            if to.write_all(&bytes).await.is_err() {
                return;
            }
        }
        // The other end may be closed already.
        drop(to.shutdown().await);
    };
    tokio::join!(send, deliver);
}

#[boxed::future]
impl raft::Dialer for Port {
    async fn dial(&self, addr: &str) -> Result<Channel, BoxError> {
        let port = self.clone();
        let addr = addr.to_owned();
        let connect = tower::service_fn(move |_| {
            let port = port.clone();
            let addr = addr.clone();
            async move { port.connect(&addr).await.map(TokioIo::new) }
        });
        let endpoint = Endpoint::from_static("http://node") // The connector ignores this URL.
            .http2_keep_alive_interval(KEEPALIVE)
            .keep_alive_timeout(KEEPALIVE)
            .keep_alive_while_idle(true);
        Ok(endpoint.connect_with_connector(connect).await?)
    }
}

/// A simulated worker listens with its node ID as address, so the IP address is unused.
#[boxed::future]
impl manager::NodeDialer for Port {
    async fn dial_node(&self, node: NodeId, _: IpAddr) -> Result<Channel, BoxError> {
        raft::Dialer::dial(self, node.as_str()).await
    }
}

/// The server's end of a connection, with the identity of the client.
pub(super) struct Connection {
    stream: DuplexStream,
    origin: Origin,
}

/// The server adds the origin to each request, as the authorization layer does after its checks.
impl Connected for Connection {
    type ConnectInfo = Origin;

    fn connect_info(&self) -> Origin {
        self.origin
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// Serves the services of a node to others, until the task is canceled or its listener is replaced.
pub(super) async fn serve(
    routes: Routes,
    incoming: mpsc::Receiver<io::Result<Connection>>,
) -> Result<(), String> {
    let served = Server::builder()
        .http2_keepalive_interval(Some(KEEPALIVE))
        .http2_keepalive_timeout(Some(KEEPALIVE))
        .add_routes(routes)
        .serve_with_incoming(ReceiverStream::new(incoming));
    served.await.map_err(|error| error.to_string())
}
