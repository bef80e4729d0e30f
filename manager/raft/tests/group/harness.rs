//! A Raft group in one process, over gRPC on loopback, with members that can be partitioned.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use swarm_raft::{
    BoxError, DataKey, Dialer, Member, MemberState, Options, Raft, StateMachine, Status,
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::TcpListenerStream;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tonic::service::InterceptorLayer;
use tonic::transport::{Channel, Endpoint, Server};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

/// Time limit for every operation.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(90);
/// An ID that is larger than those which [`Group::add_voter`] assigns in any test.
pub(crate) const UNJOINED_ID: u64 = 9;
pub(crate) const POLL_PERIOD: Duration = Duration::from_millis(5);
const ECHOED_BYTES_MAX: usize = 20;

/// Keeps all applied commands in order, and responds with the position and the first bytes of each:
/// `3. x`. It rejects forwarded commands that start with `unknown`, as if from a newer daemon.
#[derive(Default)]
pub(crate) struct Journal {
    commands: Mutex<Vec<Vec<u8>>>,
    snapshots_restored: AtomicUsize,
}

impl Journal {
    pub(crate) fn commands(&self) -> Vec<String> {
        let commands = self.commands.lock();
        commands.iter().map(|command| String::from_utf8_lossy(command).into_owned()).collect()
    }

    pub(crate) fn len(&self) -> usize {
        self.commands.lock().len()
    }

    pub(crate) fn restores(&self) -> usize {
        self.snapshots_restored.load(Ordering::Relaxed)
    }
}

impl StateMachine for Journal {
    fn apply(&self, _index: u64, data: &[u8]) -> Result<Vec<u8>, BoxError> {
        let mut commands = self.commands.lock();
        commands.push(data.to_vec());
        let text = String::from_utf8_lossy(&data[..data.len().min(ECHOED_BYTES_MAX)]);
        Ok(format!("{}. {text}", commands.len()).into_bytes())
    }

    fn check(&self, data: &[u8]) -> Result<(), BoxError> {
        if data.starts_with(b"unknown") { Err("it is from a newer version".into()) } else { Ok(()) }
    }

    /// Encodes each command as its length (4 bytes) and its content.
    fn snapshot(&self) -> Box<dyn FnOnce() -> Vec<u8> + Send> {
        let commands = self.commands.lock().clone();
        Box::new(move || {
            let mut bytes = Vec::new();
            for command in commands {
                bytes.extend_from_slice(&u32::try_from(command.len()).unwrap().to_be_bytes());
                bytes.extend_from_slice(&command);
            }
            bytes
        })
    }

    fn restore(&self, _index: u64, mut data: &[u8]) -> Result<(), BoxError> {
        let mut commands = Vec::new();
        while let Some((length, rest)) = data.split_first_chunk::<4>() {
            let (command, rest) = rest
                .split_at_checked(u32::from_be_bytes(*length) as usize)
                .ok_or("the snapshot is cut")?;
            commands.push(command.to_vec());
            data = rest;
        }
        self.snapshots_restored.fetch_add(1, Ordering::Relaxed);
        *self.commands.lock() = commands;
        Ok(())
    }
}

/// The network between the members, which can partition, delay and deny their connections.
#[derive(Clone, Default)]
pub(crate) struct Net {
    /// A token per address that is canceled while the address is partitioned.
    partitions: Arc<Mutex<BTreeMap<SocketAddr, CancellationToken>>>,
    /// The members that deny all calls.
    denying: Arc<Mutex<BTreeSet<SocketAddr>>>,
    dials: Arc<AtomicUsize>,
    latency_ms: Arc<AtomicU64>,
}

impl Net {
    /// Number of connection attempts of all members.
    pub(crate) fn dials(&self) -> usize {
        self.dials.load(Ordering::Relaxed)
    }

    /// From now on, new connections take this long.
    pub(crate) fn delay_connects(&self, latency: Duration) {
        let latency = u64::try_from(latency.as_millis()).unwrap();
        self.latency_ms.store(latency, Ordering::Relaxed);
    }

    fn partition_token(&self, addr: SocketAddr) -> CancellationToken {
        self.partitions.lock().entry(addr).or_default().clone()
    }

    /// From now on, the member at this address denies all calls, as if each caller were demoted.
    pub(crate) fn deny(&self, addr: SocketAddr) {
        self.denying.lock().insert(addr);
    }

    pub(crate) fn heal(&self, addr: SocketAddr) {
        self.partitions.lock().remove(&addr);
    }
}

struct NetDialer {
    net: Net,
    own_addr: SocketAddr,
}

#[boxed::future]
impl Dialer for NetDialer {
    async fn dial(&self, addr: &str) -> Result<Channel, BoxError> {
        let to: SocketAddr = addr.parse()?;
        let net = self.net.clone();
        let own_addr = self.own_addr;
        net.dials.fetch_add(1, Ordering::Relaxed);
        let latency = Duration::from_millis(net.latency_ms.load(Ordering::Relaxed));
        tokio::time::sleep(latency).await;
        let connect = tower::service_fn(move |_| {
            let net = net.clone();
            async move {
                if [own_addr, to].iter().any(|end| net.partition_token(*end).is_cancelled()) {
                    return Err(io::Error::from(io::ErrorKind::ConnectionRefused));
                }
                let stream = TcpStream::connect(to).await?;
                stream.set_nodelay(true)?;
                Ok(TokioIo::new(Link::new(stream, &net, [own_addr, to])))
            }
        });
        let endpoint = Endpoint::from_shared(format!("http://{addr}"))?;
        Ok(endpoint.connect_with_connector(connect).await?)
    }
}

/// A connection that breaks when one of its ends is partitioned.
struct Link {
    stream: TcpStream,
    partitioned: [Pin<Box<WaitForCancellationFutureOwned>>; 2],
}

impl Link {
    fn new(stream: TcpStream, net: &Net, ends: [SocketAddr; 2]) -> Self {
        let partitioned = ends.map(|end| Box::pin(net.partition_token(end).cancelled_owned()));
        Self { stream, partitioned }
    }

    /// Fails if an end is partitioned. Otherwise a later partition wakes the task.
    fn check(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        if self.partitioned.iter_mut().any(|end| end.as_mut().poll(cx).is_ready()) {
            return Err(io::Error::from(io::ErrorKind::ConnectionReset));
        }
        Ok(())
    }
}

impl tonic::transport::server::Connected for Link {
    type ConnectInfo = ();

    fn connect_info(&self) {}
}

impl AsyncRead for Link {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check(cx)?;
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for Link {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.check(cx)?;
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check(cx)?;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// A running member and its server.
pub(crate) struct Node {
    pub(crate) raft: Raft,
    pub(crate) journal: Arc<Journal>,
    pub(crate) addr: SocketAddr,
    pub(crate) options: Options,
    net: Net,
    server: JoinSet<()>,
}

impl Node {
    pub(crate) async fn start(options: Options, net: Net) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        Self::start_at(options, net, listener).await
    }

    async fn start_at(options: Options, net: Net, listener: TcpListener) -> Self {
        let addr = listener.local_addr().unwrap();
        let journal = Arc::new(Journal::default());
        let dialer = Arc::new(NetDialer { net: net.clone(), own_addr: addr });
        let raft = Raft::start(options.clone(), journal.clone(), dialer).await.unwrap();
        let mut server = JoinSet::new();
        let admission = None;
        let service = raft.grpc_service(admission);
        // The caller's address is unknown here, so both ends get this member's. If the caller is
        // partitioned, the `Link` that its dialer has created breaks.
        let server_net = net.clone();
        let links = TcpListenerStream::new(listener).map(move |accepted| -> io::Result<Link> {
            let stream = accepted?;
            stream.set_nodelay(true)?;
            Ok(Link::new(stream, &server_net, [addr; 2]))
        });
        let denying = Arc::clone(&net.denying);
        let authorize = InterceptorLayer::new(move |request| {
            if denying.lock().contains(&addr) {
                Err(tonic::Status::permission_denied("a worker may not call"))
            } else {
                Ok(request)
            }
        });
        server.spawn(async move {
            let router = Server::builder().layer(authorize).add_service(service);
            router.serve_with_incoming(links).await.unwrap();
        });
        Self { raft, journal, addr, options, net, server }
    }

    pub(crate) fn id(&self) -> u64 {
        self.raft.member_id()
    }

    pub(crate) fn status(&self) -> Status {
        self.raft.status().borrow().clone()
    }

    /// Waits for a status that satisfies `condition`. `what` describes it if the wait fails.
    pub(crate) async fn wait(&self, what: &str, condition: impl FnMut(&Status) -> bool) -> Status {
        let mut status = self.raft.status();
        match tokio::time::timeout(TIMEOUT, status.wait_for(condition)).await {
            Ok(Ok(status)) => status.clone(),
            _ => panic!("{what}: {:?}", self.status()),
        }
    }

    pub(crate) async fn wait_unreachable(&self, id: u64) {
        let is_unreachable = |member: &Member| member.id == id && !member.reachable;
        self.wait("loses a member", |status| status.members.iter().any(is_unreachable)).await;
    }

    pub(crate) async fn wait_removed(&self) -> Status {
        self.wait("learns of its removal", |status| status.condition == MemberState::Removed).await
    }

    pub(crate) async fn wait_applied(&self, len: usize) {
        let deadline = Instant::now() + TIMEOUT;
        while self.journal.len() < len {
            let applied = self.journal.len();
            assert!(Instant::now() < deadline, "{applied} of {len} applied, {:?}", self.status());
            tokio::time::sleep(POLL_PERIOD).await;
        }
    }

    pub(crate) async fn propose(&self, data: &str) -> String {
        let committed = self.raft.propose(data.as_bytes().to_vec()).await.unwrap();
        String::from_utf8(committed.response).unwrap()
    }

    pub(crate) fn partition(&self) {
        self.net.partition_token(self.addr).cancel();
    }

    pub(crate) fn heal(&self) {
        self.net.heal(self.addr);
    }

    /// Partitions and stops the member.
    pub(crate) async fn kill(mut self) -> KilledNode {
        self.partition();
        self.server.shutdown().await;
        self.raft.shutdown().await;
        KilledNode { options: self.options, addr: self.addr, net: self.net }
    }

    pub(crate) async fn restart(killed: KilledNode) -> Self {
        killed.net.heal(killed.addr);
        Self::start_at(killed.options, killed.net, listen_again(killed.addr)).await
    }
}

#[derive(Clone)]
pub(crate) struct KilledNode {
    pub(crate) options: Options,
    pub(crate) addr: SocketAddr,
    pub(crate) net: Net,
}

/// Listens at the address of a killed member, whose connections may still be closing.
pub(crate) fn listen_again(addr: SocketAddr) -> TcpListener {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind(addr).unwrap();
    let backlog = 64;
    socket.listen(backlog).unwrap()
}

pub(crate) struct Group {
    pub(crate) nodes: Vec<Node>,
    pub(crate) net: Net,
    dir: tempfile::TempDir,
    configure: fn(&mut Options),
}

impl Group {
    /// Creates a group with `count` voters, of which the first was bootstrapped.
    pub(crate) async fn new(count: u64) -> Self {
        Self::with_options(count, |_| {}).await
    }

    pub(crate) async fn with_options(count: u64, configure: fn(&mut Options)) -> Self {
        init_logging();
        let dir = tempfile::tempdir().unwrap();
        let mut group = Self { nodes: Vec::new(), net: Net::default(), dir, configure };
        for _ in 0..count {
            group.add_voter().await;
        }
        group
    }

    fn options(&self, id: u64) -> Options {
        // Each member has its own key.
        let key = DataKey::new([u8::try_from(id % 256).unwrap(); 32]);
        let mut options = Options::new(self.dir.path().join(id.to_string()), id, key);
        // With the defaults, a stall of half a second on a busy machine would replace the leader.
        options.election_min_ms *= 2;
        options.election_max_ms *= 2;
        options.leader_wait_ms *= 2;
        (self.configure)(&mut options);
        options
    }

    /// Creates a member that is in no group.
    pub(crate) async fn unjoined_node(&self, id: u64) -> Node {
        Node::start(self.options(id), self.net.clone()).await
    }

    /// Adds a voter, and returns its ID.
    pub(crate) async fn add_voter(&mut self) -> u64 {
        let id = 1 + self.nodes.iter().map(Node::id).max().unwrap_or(0);
        let node = self.unjoined_node(id).await;
        match self.nodes.first() {
            None => node.raft.bootstrap(&node.addr.to_string()).await.unwrap(),
            Some(first) => {
                node.raft.join(&first.addr.to_string(), &node.addr.to_string()).await.unwrap();
            }
        }
        self.nodes.push(node);
        id
    }

    /// Waits until all members agree on a leader, and returns its position in `nodes`.
    pub(crate) async fn wait_for_leader(&self) -> usize {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let statuses: Vec<Status> = self.nodes.iter().map(Node::status).collect();
            let leaders: BTreeSet<_> = statuses.iter().map(|status| status.leader).collect();
            let leader_position = statuses.iter().position(|status| status.is_leader);
            if leaders.len() == 1
                && let Some(position) = leader_position
            {
                return position;
            }
            assert!(Instant::now() < deadline, "no leader: {statuses:?}");
            tokio::time::sleep(POLL_PERIOD).await;
        }
    }

    /// Removes the leader from `nodes` and returns it. It keeps running and stays connected.
    pub(crate) async fn take_leader(&mut self) -> Node {
        let position = self.wait_for_leader().await;
        self.nodes.remove(position)
    }

    /// The position in `nodes` of a member other than that at the position `leader`.
    pub(crate) fn follower_of(&self, leader: usize) -> usize {
        (leader + 1) % self.nodes.len()
    }

    pub(crate) async fn take_follower(&mut self) -> Node {
        let position = self.follower_of(self.wait_for_leader().await);
        self.nodes.remove(position)
    }

    /// Waits until all members have applied `len` commands, which must be equal, and returns them.
    pub(crate) async fn wait_converged(&self, len: usize) -> Vec<String> {
        for node in &self.nodes {
            node.wait_applied(len).await;
        }
        let commands = self.nodes[0].journal.commands();
        for node in &self.nodes[1..] {
            assert_eq!(node.journal.commands(), commands, "member {} differs", node.id());
        }
        commands
    }
}

/// Prints the logs that `RUST_LOG` selects, for debugging.
fn init_logging() {
    let filter = std::env::var("RUST_LOG").unwrap_or_default();
    let levels: Targets = filter.parse().expect("RUST_LOG lists targets and levels");
    let output = tracing_subscriber::fmt::layer().with_test_writer();
    // This fails if another test has already installed the subscriber.
    drop(tracing_subscriber::registry().with(levels).with(output).try_init());
}
