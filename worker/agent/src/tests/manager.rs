//! Scripted managers, and an agent that can reach them.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use executor::testing::NoNetworks;
use futures::{StreamExt as _, TryStreamExt as _};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use proto::dispatcher::assignment_change::Change;
use proto::dispatcher::assignments::Kind;
use proto::dispatcher::dispatcher_server::{Dispatcher, DispatcherServer};
use proto::dispatcher::{self as wire, agent_message, manager_message};
use proto::logs::log_broker_server::{LogBroker, LogBrokerServer};
use proto::rpc::{Encode, Responses, Streaming, streamed};
use tokio::io::DuplexStream;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::transport::{Channel, Endpoint, Server};
use tonic::{Request, Response, Status};
use types::{Activity, NodeId, System, Task, TaskId, TaskState, TaskStatus};

use super::machine::{Machine, MachineExecutor};
use crate::{Agent, Announcement, DialError, Files, ManagerDialer, NodeNotice, Options};

pub(super) const NODE_NUMBER: u128 = 7;
/// Longer than anything a test waits for.
const WAIT_MAX: Duration = Duration::from_secs(60);
const HEARTBEAT_PERIOD_NANOS: u64 = 1_000_000_000;
const RECORDS_DIR: &str = "worker/tasks";
const QUEUE_CAPACITY: usize = 64;
const CONNECTION_BUFFER_BYTES: usize = 256 << 10;

/// The managers, by address.
#[derive(Clone, Default)]
pub(super) struct Network {
    listeners: Arc<Mutex<BTreeMap<String, mpsc::Sender<DuplexStream>>>>,
    /// The address of each connection that was opened.
    pub(super) dialed: Arc<Mutex<Vec<String>>>,
}

#[boxed::future]
impl ManagerDialer for Network {
    async fn dial(&self, addr: &str) -> Result<Channel, DialError> {
        let manager = self.listeners.lock().get(addr).cloned().ok_or("connection refused")?;
        let (client, server) = tokio::io::duplex(CONNECTION_BUFFER_BYTES);
        manager.send(server).await?;
        self.dialed.lock().push(addr.to_owned());
        // The stream exists only once, so the channel cannot reconnect.
        let mut client = Some(client);
        let connect = tower::service_fn(move |_| {
            let client = client.take();
            async move { client.map(TokioIo::new).ok_or_else(|| std::io::Error::other("once only")) }
        });
        Ok(Endpoint::from_static("http://manager").connect_with_connector(connect).await?)
    }
}

/// Only the leader accepts sessions.
#[derive(Clone, Copy)]
pub(super) enum Role {
    Leader,
    /// Redirects agents to the leader at this address.
    FollowerOf(&'static str),
    WithoutLeader,
}

pub(super) struct Manager {
    sessions: mpsc::Receiver<Session>,
    publishers: mpsc::Receiver<Publisher>,
    pub(super) role: watch::Sender<Role>,
    /// Time of the last recovery, in which one manager replaced all others; 0 without one.
    pub(super) recovered_at: u64,
    _server: JoinSet<()>,
}

#[derive(Clone)]
struct GrpcService {
    sessions: mpsc::Sender<Session>,
    publishers: mpsc::Sender<Publisher>,
    role: watch::Receiver<Role>,
}

/// Manager side of a session.
pub(super) struct Session {
    incoming: Streaming<wire::AgentMessage>,
    outgoing: mpsc::Sender<Result<wire::ManagerMessage, Status>>,
    /// Number of the last assignment set, to which the next incremental set refers.
    last_set: u64,
    /// The store index that the manager states in its assignments; 0 for unknown.
    pub(super) version: u64,
    answers_heartbeats: bool,
}

/// Manager side of a log stream.
pub(super) struct Publisher {
    pub(super) incoming: Streaming<proto::logs::PublishMessage>,
    pub(super) outgoing: mpsc::Sender<Result<proto::logs::BrokerMessage, Status>>,
}

impl Manager {
    pub(super) fn start(network: &Network, addr: &str) -> Self {
        let (listener, connections) = mpsc::channel(QUEUE_CAPACITY);
        network.listeners.lock().insert(addr.to_owned(), listener);
        let (sessions_tx, sessions) = mpsc::channel(QUEUE_CAPACITY);
        let (publishers_tx, publishers) = mpsc::channel(QUEUE_CAPACITY);
        let (role, role_rx) = watch::channel(Role::Leader);
        let service =
            GrpcService { sessions: sessions_tx, publishers: publishers_tx, role: role_rx };
        let mut server = JoinSet::new();
        server.spawn(async move {
            let incoming = ReceiverStream::new(connections).map(Ok::<_, std::io::Error>);
            let served = Server::builder()
                .add_service(DispatcherServer::new(service.clone()))
                .add_service(LogBrokerServer::new(service))
                .serve_with_incoming(incoming);
            // If the server fails, the test fails while it waits for a session.
            drop(served.await);
        });
        Self { sessions, publishers, role, recovered_at: 0, _server: server }
    }

    /// Accepts the next session: receives `Register`, and responds with `Started`.
    pub(super) async fn accept_session(&mut self) -> Session {
        let opened = tokio::time::timeout(WAIT_MAX, self.sessions.recv()).await;
        let mut session = opened.expect("a session is opened").unwrap();
        let received = session.incoming.message().await.expect("the stream works");
        let first = received.and_then(|first| first.message).expect("the agent sends a message");
        assert!(matches!(first, agent_message::Message::Register(_)), "{first:?}");
        let started = wire::SessionStarted {
            session_id: "s".to_owned(),
            heartbeat_period: HEARTBEAT_PERIOD_NANOS,
            recovered_at: self.recovered_at,
        };
        session.send(manager_message::Message::Started(started)).await;
        session
    }

    pub(super) async fn accept_publisher(&mut self) -> Publisher {
        let publisher = tokio::time::timeout(WAIT_MAX, self.publishers.recv()).await;
        publisher.expect("a stream of logs is opened").unwrap()
    }
}

#[boxed::future]
impl Dispatcher for GrpcService {
    async fn permit_container(
        &self,
        _: Request<wire::PermitContainerRequest>,
    ) -> Result<Response<wire::PermitContainerResponse>, Status> {
        Err(Status::unimplemented("agents do not send this"))
    }

    async fn session(
        &self,
        request: Request<Streaming<wire::AgentMessage>>,
    ) -> Result<Response<Responses<Box<dyn Encode>>>, Status> {
        let role = *self.role.borrow();
        if !matches!(role, Role::Leader) {
            let mut status = Status::failed_precondition("not the leader");
            if let Role::FollowerOf(leader) = role {
                status.metadata_mut().insert(proto::LEADER_KEY, leader.parse().unwrap());
            }
            return Err(status);
        }
        let (outgoing, stream) = mpsc::channel(QUEUE_CAPACITY);
        let session = Session {
            incoming: request.into_inner(),
            outgoing,
            last_set: 0,
            version: 0,
            answers_heartbeats: true,
        };
        self.sessions.send(session).await.map_err(|_| Status::unavailable("test is over"))?;
        let boxed = |message: wire::ManagerMessage| Box::new(message) as Box<dyn Encode>;
        Ok(streamed(ReceiverStream::new(stream).map_ok(boxed)))
    }
}

#[boxed::future]
impl LogBroker for GrpcService {
    async fn publish(
        &self,
        request: Request<Streaming<proto::logs::PublishMessage>>,
    ) -> Result<Response<Responses<proto::logs::BrokerMessage>>, Status> {
        let (outgoing, stream) = mpsc::channel(QUEUE_CAPACITY);
        let publisher = Publisher { incoming: request.into_inner(), outgoing };
        // Most tests never accept log streams, so a full queue is not an error.
        drop(self.publishers.try_send(publisher));
        Ok(streamed(ReceiverStream::new(stream)))
    }
}

impl Session {
    pub(super) async fn send(&self, message: manager_message::Message) {
        let message = wire::ManagerMessage { message: Some(message) };
        // The agent may have closed the session.
        drop(self.outgoing.send(Ok(message)).await);
    }

    pub(super) fn ignore_heartbeats(&mut self) {
        self.answers_heartbeats = false;
    }

    /// Sends the complete set of tasks.
    pub(super) async fn assign_all(&mut self, tasks: &[Task]) {
        let changes = tasks.iter().map(|task| Change::UpdateTask(Box::new(task.into()))).collect();
        self.assign(Kind::Complete, 0, changes).await;
    }

    /// Sends changes that follow the previous set.
    pub(super) async fn assign_changes(&mut self, changes: Vec<Change>) {
        self.assign(Kind::Incremental, self.last_set, changes).await;
    }

    /// Sends a set of changes that follows the set number `applies_to`. A complete set ignores it.
    pub(super) async fn assign(&mut self, kind: Kind, applies_to: u64, changes: Vec<Change>) {
        self.last_set += 1;
        let wrap = |change| wire::AssignmentChange { change: Some(change) };
        let set = wire::Assignments {
            kind: kind.into(),
            applies_to,
            results_in: self.last_set,
            changes: changes.into_iter().map(wrap).collect(),
            version: self.version,
            ..wire::Assignments::default()
        };
        self.send(manager_message::Message::Assignments(set)).await;
    }

    /// Returns the next message; `None` once the stream has ended or failed. It skips
    /// `EndpointsApplied` and heartbeats, which it answers unless they are ignored.
    pub(super) async fn receive(&mut self) -> Option<agent_message::Message> {
        loop {
            let message = tokio::time::timeout(WAIT_MAX, self.incoming.message())
                .await
                .expect("the agent sends a message")
                .ok()??;
            match message.message.unwrap() {
                agent_message::Message::EndpointsApplied(wire::EndpointsApplied {}) => {}
                agent_message::Message::Heartbeat(wire::Heartbeat {}) => {
                    if self.answers_heartbeats {
                        let ack = wire::HeartbeatAck { heartbeat_period: HEARTBEAT_PERIOD_NANOS };
                        self.send(manager_message::Message::Heartbeat(ack)).await;
                    }
                }
                other => return Some(other),
            }
        }
    }

    /// Returns the sequence number and the statuses of the next batch, without acknowledging it.
    pub(super) async fn batch(&mut self) -> (u64, Vec<(TaskId, TaskStatus)>) {
        match self.receive().await {
            Some(agent_message::Message::Statuses(batch)) => {
                let reports = batch.reports.into_iter().map(|report| {
                    let status = TaskStatus::try_from(report.status.unwrap()).unwrap();
                    (report.task_id.parse().unwrap(), status)
                });
                (batch.sequence, reports.collect())
            }
            other => panic!("expected statuses, got {other:?}"),
        }
    }

    pub(super) async fn acknowledge(&self, sequence: u64) {
        self.send(manager_message::Message::Ack(wire::StatusAck { sequence })).await;
    }

    /// Acknowledges reports until this task is in this state. Returns that status.
    pub(super) async fn wait_for_state(&mut self, task: u128, state: TaskState) -> TaskStatus {
        loop {
            let (sequence, reports) = self.batch().await;
            self.acknowledge(sequence).await;
            for (id, status) in reports {
                if id == TaskId::from_number(task) && status.state == state {
                    return status;
                }
            }
        }
    }
}

/// Starts a manager at the address `m1` and a node, and accepts the session of that node.
pub(super) async fn start_in_session() -> (Manager, Node, Session) {
    let network = Network::default();
    let mut manager = Manager::start(&network, "m1");
    let mut node = Node::new(&network);
    node.start(&["m1"]);
    let session = manager.accept_session().await;
    (manager, node, session)
}

/// A node: a machine, a directory and at most one agent.
pub(super) struct Node {
    pub(super) machine: Arc<Machine>,
    pub(super) notices: watch::Receiver<Option<NodeNotice>>,
    /// TLS information that the node reports.
    pub(super) tls: watch::Sender<types::node::TlsInfo>,
    pub(super) announcements: watch::Sender<Announcement>,
    dir: tempfile::TempDir,
    network: Network,
    /// The shutdown token and the async task of the agent, while it runs.
    agent: Option<(CancellationToken, JoinSet<()>)>,
}

impl Node {
    pub(super) fn new(network: &Network) -> Self {
        Self {
            machine: Arc::default(),
            notices: watch::channel(None).1,
            tls: watch::Sender::default(),
            announcements: watch::Sender::default(),
            dir: tempfile::tempdir().unwrap(),
            network: network.clone(),
            agent: None,
        }
    }

    pub(super) fn start(&mut self, managers: &[&str]) {
        let (notices, receiver) = watch::channel(None);
        self.notices = receiver;
        let options = Options {
            node_id: NodeId::from_number(NODE_NUMBER),
            boot_id: None,
            refused_as_copy: CancellationToken::new(),
            state: Files::in_dir(self.dir.path().join("worker")),
            records: Files::in_dir(self.dir.path().join(RECORDS_DIR)),
            dialer: Arc::new(self.network.clone()),
            managers: managers.iter().map(|addr| (*addr).to_owned()).collect(),
            announcements: self.announcements.clone(),
            executor: Arc::new(MachineExecutor(self.machine.clone())),
            networks: Arc::new(NoNetworks::default()),
            notices,
            permissions: crate::ContainerPermissions::default(),
            events: crate::NodeEvents::new(&events::Journal::default()),
            connected: watch::Sender::default(),
            activity: Activity::default(),
            tls: self.tls.subscribe(),
            system: System::host(),
        };
        let token = CancellationToken::new();
        let mut running = JoinSet::new();
        let shutdown = token.clone();
        running.spawn(async move { Agent::new(options).run(shutdown).await.unwrap() });
        self.agent = Some((token, running));
    }

    pub(super) async fn stop(&mut self) {
        let (token, mut running) = self.agent.take().expect("the agent runs");
        token.cancel();
        let stopped = tokio::time::timeout(WAIT_MAX, running.join_next()).await;
        stopped.expect("the agent stops").unwrap().unwrap();
    }

    /// Kills the agent, as with `kill -9`.
    pub(super) async fn kill(&mut self) {
        let (_, mut running) = self.agent.take().expect("the agent runs");
        running.shutdown().await;
    }

    pub(super) fn record_path(&self, task: u128) -> PathBuf {
        self.dir.path().join(RECORDS_DIR).join(TaskId::from_number(task).as_str())
    }

    pub(super) fn has_record(&self, task: u128) -> bool {
        self.record_path(task).exists()
    }

    /// Waits until the machine has received `request`, and clears the recorded requests.
    pub(super) async fn until_request(&self, request: &str) {
        self.until(|node| node.machine.take_requests().contains(&request.to_owned())).await;
    }

    pub(super) async fn until(&self, condition: impl Fn(&Self) -> bool) {
        let wait = async {
            while !condition(self) {
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        };
        tokio::time::timeout(WAIT_MAX, wait).await.expect("the condition is met in time");
    }
}
