//! A dispatcher with a store without Raft, and scripted agents. Nodes and tasks have numbers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use proto::dispatcher::dispatcher_client::DispatcherClient;
use proto::dispatcher::{self as wire, agent_message, manager_message};
use proto::rpc::Streaming;
use store::testing::LocalProposer;
use store::{Action, LoopMonitor, Object, Propose, ProposeError, Store};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::transport::Channel;
use types::node::{NodeState, NodeStatus};
use types::{Cluster, Node, NodeId, Task, TaskId, TaskState, TaskStatus, Version};

use crate::{Dispatcher, Options};

/// Longer than anything a test waits for.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(120);
/// Address of the leader to which an inactive dispatcher redirects.
pub(super) const LEADER_ADDR: &str = "10.0.0.9:2377";
/// Number of the dispatcher's own node.
pub(super) const OWN_NODE: u128 = 1 << 32;

pub(super) struct Fixture {
    pub(super) store: Store,
    pub(super) proposer: Arc<LocalProposer>,
    pub(super) dispatcher: Dispatcher,
    /// Whether each machine answers gossip. A machine without an entry has never been reached.
    pub(super) gossip_answers: Arc<Mutex<BTreeMap<NodeId, bool>>>,
    shutdown: CancellationToken,
    spawned: JoinSet<()>,
}

impl Fixture {
    /// An inactive dispatcher for a cluster with these nodes.
    pub(super) async fn new(nodes: &[(u128, NodeState)]) -> Self {
        let store = Store::new();
        let proposer = Arc::new(LocalProposer::new(store.clone()));
        let mut actions = vec![Action::Create(Object::from(cluster()))];
        for (number, state) in nodes {
            actions.push(Action::Create(Object::from(node(*number, *state))));
        }
        proposer.propose(actions).await.unwrap();
        let gossip_answers: Arc<Mutex<BTreeMap<NodeId, bool>>> = Arc::default();
        let shared_answers = gossip_answers.clone();
        let dispatcher = Dispatcher::new(Options {
            own_node: NodeId::from_number(OWN_NODE),
            answers: Arc::new(move |node| shared_answers.lock().get(&node).copied()),
            store: store.clone(),
            proposer: proposer.clone(),
            leader_addr: Arc::new(|| Some(LEADER_ADDR.to_owned())),
            secret_drivers: Arc::default(),
            events: event_log::EventLog::default(),
            system: types::System::host(),
        });
        Self {
            store,
            proposer,
            dispatcher,
            gossip_answers,
            shutdown: CancellationToken::new(),
            spawned: JoinSet::new(),
        }
    }

    /// A running dispatcher on the leader of a cluster with these nodes.
    pub(super) async fn leading(nodes: &[(u128, NodeState)]) -> Self {
        let mut fixture = Self::new(nodes).await;
        fixture.lead();
        fixture.wait_until(|fixture| fixture.dispatcher.leadership().is_some()).await;
        fixture
    }

    pub(super) fn lead(&mut self) {
        let dispatcher = self.dispatcher.clone();
        let shutdown = self.shutdown.clone();
        self.spawned.spawn(async move { dispatcher.run(shutdown, LoopMonitor::default()).await });
    }

    pub(super) fn stop_leading(&self) {
        self.shutdown.cancel();
    }

    /// Opens a connection from 10.0.0.N as node N, whose number therefore must fit in a byte.
    pub(super) fn connect(&mut self, number: u8) -> Channel {
        let service = self.dispatcher.clone().into_service();
        transport::testing::connect(number, service, &mut self.spawned)
    }

    /// Opens a session as the node with this number.
    pub(super) async fn register(&mut self, number: u8) -> Result<Agent, Status> {
        Agent::register(self.connect(number)).await
    }

    pub(super) fn start_gossip(&self, number: u128) {
        self.gossip_answers.lock().insert(NodeId::from_number(number), true);
    }

    pub(super) fn stop_gossip(&self, number: u128) {
        self.gossip_answers.lock().insert(NodeId::from_number(number), false);
    }

    pub(super) async fn propose(&self, actions: Vec<Action>) {
        self.proposer.propose(actions).await.unwrap();
    }

    pub(super) fn node_status(&self, number: u128) -> NodeStatus {
        let state = self.store.state();
        state.node(NodeId::from_number(number)).unwrap().status.clone()
    }

    pub(super) fn node_state(&self, number: u128) -> NodeState {
        self.node_status(number).state
    }

    pub(super) async fn wait_until(&self, condition: impl Fn(&Self) -> bool) {
        let wait = async {
            while !condition(self) {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::time::timeout(WAIT_MAX, wait).await.expect("the condition is met in time");
    }
}

/// The node's end of a session, which a test drives message by message.
pub(super) struct Agent {
    /// `None` after [`Self::disconnect`].
    outgoing: Option<mpsc::Sender<wire::AgentMessage>>,
    incoming: Streaming<wire::ManagerMessage>,
    /// Decrypts the secrets that the agent receives.
    pub(super) key: seal::OpenKey,
}

impl Agent {
    pub(super) async fn register(channel: Channel) -> Result<Self, Status> {
        Self::register_in_boot(channel, "").await
    }

    pub(super) async fn register_in_boot(channel: Channel, boot_id: &str) -> Result<Self, Status> {
        Self::register_at_level(channel, boot_id, types::FEATURE_LEVEL).await
    }

    pub(super) async fn register_at_level(
        channel: Channel,
        boot_id: &str,
        feature_level: u32,
    ) -> Result<Self, Status> {
        let (outgoing, queue) = mpsc::channel(16); // Tests only send a few messages at a time.
        let key = seal::OpenKey::generate().unwrap();
        let hostname = "host".to_owned();
        let description =
            proto::objects::NodeDescription { hostname, feature_level, ..Default::default() };
        let register = wire::Register {
            description: Some(description),
            seal_key: key.seal_key().to_bytes(),
            boot_id: boot_id.to_owned(),
            ..Default::default()
        };
        send(&outgoing, agent_message::Message::Register(register)).await;
        let incoming = DispatcherClient::new(channel).session(ReceiverStream::new(queue)).await?;
        Ok(Self { outgoing: Some(outgoing), incoming, key })
    }

    pub(super) async fn send(&self, message: agent_message::Message) {
        send(self.outgoing.as_ref().expect("the agent is still connected"), message).await;
    }

    pub(super) async fn heartbeat(&self) {
        self.send(agent_message::Message::Heartbeat(wire::Heartbeat {})).await;
    }

    pub(super) async fn report(&self, sequence: u64, reports: &[(u128, TaskState)]) {
        let report = |(number, state): &(u128, TaskState)| wire::TaskReport {
            task_id: TaskId::from_number(*number).to_string(),
            status: Some((&status(*state)).into()),
        };
        let reports = reports.iter().map(report).collect();
        self.send(agent_message::Message::Statuses(wire::StatusBatch { sequence, reports })).await;
    }

    /// Closes the agent's side of the stream.
    pub(super) fn disconnect(&mut self) {
        self.outgoing = None;
    }

    /// Returns the next message, or the end of the session.
    pub(super) async fn receive(&mut self) -> Result<Option<manager_message::Message>, Status> {
        let received = tokio::time::timeout(WAIT_MAX, self.incoming.message())
            .await
            .expect("the dispatcher sends a message");
        Ok(received?.map(|envelope| envelope.message.expect("the message is not empty")))
    }

    /// Returns the next message with tasks, contents or endpoints; skips other messages.
    pub(super) async fn assignments(&mut self) -> wire::Assignments {
        loop {
            match self.receive().await {
                Ok(Some(manager_message::Message::Assignments(set))) => return set,
                Ok(Some(_)) => {}
                other => panic!("expected assignments, got {other:?}"),
            }
        }
    }

    /// Returns the next message about the node itself and the managers; skips other messages.
    pub(super) async fn notice(&mut self) -> wire::NodeNotice {
        loop {
            match self.receive().await {
                Ok(Some(manager_message::Message::Node(notice))) => return notice,
                Ok(Some(_)) => {}
                other => panic!("expected a notice, got {other:?}"),
            }
        }
    }

    /// Returns the next acknowledgment; skips other messages.
    pub(super) async fn ack(&mut self) -> u64 {
        loop {
            match self.receive().await {
                Ok(Some(manager_message::Message::Ack(ack))) => return ack.sequence,
                Ok(Some(_)) => {}
                other => panic!("expected an acknowledgment, got {other:?}"),
            }
        }
    }

    /// Skips all messages until the session ends. Returns the error with which it ended, if any.
    pub(super) async fn end(&mut self) -> Result<(), Status> {
        while self.receive().await?.is_some() {}
        Ok(())
    }
}

async fn send(outgoing: &mpsc::Sender<wire::AgentMessage>, message: agent_message::Message) {
    let message = wire::AgentMessage { message: Some(message) };
    // An ended session accepts no messages.
    drop(outgoing.send(message).await);
}

/// A proposer that records the number of actions of each transaction in `sizes`, and commits it
/// only when `gate` has a permit.
pub(super) struct GatedProposer {
    pub(super) inner: Arc<LocalProposer>,
    pub(super) gate: tokio::sync::Semaphore,
    pub(super) sizes: Mutex<Vec<usize>>,
}

#[boxed::future]
impl Propose for GatedProposer {
    async fn propose(&self, actions: Vec<Action>) -> Result<Version, ProposeError> {
        self.sizes.lock().push(actions.len());
        self.gate.acquire().await.unwrap().forget();
        self.inner.propose(actions).await
    }

    async fn read_barrier(&self) -> Result<(), ProposeError> {
        self.inner.read_barrier().await
    }
}

fn cluster() -> Cluster {
    let mut cluster = types::testing::cluster();
    // A test of the notices expects this text, and then replaces it.
    cluster.root_ca.cert_pem = "first root".to_owned();
    cluster
}

pub(crate) fn node(number: u128, state: NodeState) -> Node {
    Node {
        status: NodeStatus { state, ..NodeStatus::default() },
        ..Node::new(NodeId::from_number(number))
    }
}

pub(super) fn status(state: TaskState) -> TaskStatus {
    TaskStatus { state, message: state.to_string(), ..TaskStatus::default() }
}

/// The task with this `number`, on the node with the number `node`.
pub(crate) fn task(number: u128, node: u128, state: TaskState) -> Task {
    Task {
        node_id: Some(NodeId::from_number(node)),
        status: status(state),
        ..types::testing::task(number)
    }
}
