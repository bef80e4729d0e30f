//! Processor time of the dispatcher with up to 10,000 sessions, over gRPC in memory: for small
//! changes, and for a change that concerns all nodes (`fanout`).
//!
//! The dispatcher and its store run on the measured thread, and the agents on another thread.
#![allow(clippy::cast_precision_loss, reason = "counts are far below 2^52")]

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use dispatcher::{Dispatcher, Options};
use futures::StreamExt as _;
use harness::Programs;
use hyper_util::rt::TokioIo;
use identity::NodeIdentity;
use proto::dispatcher::dispatcher_client::DispatcherClient;
use proto::dispatcher::{AgentMessage, Heartbeat, Register, agent_message::Message};
use rustix::time::{ClockId, clock_gettime};
use store::testing::LocalProposer;
use store::{Action, LoopMonitor, Propose as _, Store};
use tokio::io::DuplexStream;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::Request;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Endpoint, Server};
use transport::authorize::{CallerIdentity, Origin};
use types::network::NetworkAttachment;
use types::testing::{cluster, node, service, task};
use types::{ClusterId, Network, NetworkId, NodeId, NodeRole, Task, TaskState, Timestamp};

use crate::client::single_thread_runtime;
use crate::results::Results;

const RUNS_PER_CHANGE: u32 = 11;
/// The thread counts as idle when it works less than `IDLE_CPU_MS` within this time.
const IDLE_WINDOW: Duration = Duration::from_millis(100);
const IDLE_CPU_MS: f64 = 0.3;
const CONNECTION_BUFFER_BYTES: usize = 1 << 16;
/// The ID of the network with tasks on ten nodes.
const SMALL_NET: u128 = 1;
/// The ID of the network with a task on every node.
const LARGE_NET: u128 = 2;

pub(crate) fn dispatcher(_: &Programs, results: &mut Results) -> Result<()> {
    [1_000, 3_000, 10_000].into_iter().try_for_each(|count| run(count, Work::SmallChanges, results))
}

pub(crate) fn fanout(_: &Programs, results: &mut Results) -> Result<()> {
    run(1_000, Work::NetworkOfAllNodes, results)
}

#[derive(Clone, Copy, PartialEq)]
enum Work {
    SmallChanges,
    NetworkOfAllNodes,
}

fn run(node_count: u32, work: Work, results: &mut Results) -> Result<()> {
    let agent_runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let add = |name: &str, runs| results.add(&format!("sessions{node_count}.{name}"), "ms", runs);
    single_thread_runtime()?.block_on(measure(node_count, work, agent_runtime.handle(), add))
}

async fn measure(
    node_count: u32,
    work: Work,
    agent_runtime: &tokio::runtime::Handle,
    mut add: impl FnMut(&str, Vec<f64>),
) -> Result<()> {
    let mut background = JoinSet::new();
    let (proposer, connections) = start(node_count, &mut background).await?;
    let time_proposal = async |actions: Vec<Action>| {
        cpu_ms(async { Ok(proposer.propose(actions).await.map(drop)?) }).await
    };
    let mut senders = vec![];
    let registration = cpu_ms(async {
        for number in 1..=node_count {
            let (client, server) = tokio::io::duplex(CONNECTION_BUFFER_BYTES);
            connections.send(server).await?;
            let (sender, messages) = mpsc::channel(1);
            background.spawn_on(agent(number, client, messages), agent_runtime);
            let description = node(number.into()).description;
            let register = Register {
                description: description.as_ref().map(Into::into),
                ..Register::default()
            };
            sender.send(Message::Register(register)).await?;
            senders.push(sender);
        }
        Ok(())
    })
    .await?;
    if work == Work::NetworkOfAllNodes {
        let all = (1..=node_count).map(|number| create_task(number, number, LARGE_NET));
        add("network_of_all_nodes", vec![time_proposal(all.collect()).await?]);
        return Ok(());
    }
    add("registration", vec![registration / f64::from(node_count)]);
    let heartbeats = cpu_ms(async {
        for sender in &senders {
            sender.send(Message::Heartbeat(Heartbeat {})).await?;
        }
        Ok(())
    });
    add("heartbeat", vec![heartbeats.await? / f64::from(node_count)]);
    // Tasks 1 to 10 put their nodes on the small network. Its later tasks count from 101.
    time_proposal((1..=10).map(|number| create_task(number, number, SMALL_NET)).collect()).await?;
    let changes: [(&str, &dyn Fn(u32) -> Action); 3] = [
        ("other_commit", &|number| Action::Create(task((node_count + number).into()).into())),
        ("node_joins", &|number| Action::Create(node((node_count + number).into()).into())),
        ("task_on_10_nodes", &|number| create_task(100 + number, 1 + number % 10, SMALL_NET)),
    ];
    for (name, change) in changes {
        let mut runs = vec![];
        for number in 1..=RUNS_PER_CHANGE {
            runs.push(time_proposal(vec![change(number)]).await?);
        }
        add(name, runs);
    }
    Ok(())
}

/// Starts a dispatcher. Returns the proposer of its store, and a channel for new connections to it.
async fn start(
    node_count: u32,
    background: &mut JoinSet<Result<()>>,
) -> Result<(Arc<LocalProposer>, mpsc::Sender<DuplexStream>)> {
    let store = Store::new();
    let proposer = Arc::new(LocalProposer::new(store.clone()));
    let mut cluster = cluster();
    cluster.spec.disconnect_grace = Duration::from_hours(1); // The agents rarely send heartbeats.
    let network = |number| Network {
        id: NetworkId::from_number(number),
        meta: types::Meta::default(),
        spec: types::NetworkSpec { name: format!("net{number}"), ..types::NetworkSpec::default() },
        subnets: vec![],
    };
    let objects =
        [cluster.into(), service(1).into(), network(SMALL_NET).into(), network(LARGE_NET).into()];
    let nodes = (1..=node_count).map(|number| node(number.into()).into());
    proposer.propose(objects.into_iter().chain(nodes).map(Action::Create).collect()).await?;
    let dispatcher = Dispatcher::new(Options {
        store,
        proposer: proposer.clone(),
        leader_addr: Arc::new(|| None),
        own_node: types::NodeId::from_number(0),
        answers: Arc::new(|_| None),
        secret_drivers: Arc::default(),
        events: event_log::EventLog::default(),
        system: types::System::host(),
    });
    let grpc_service = InterceptedService::new(dispatcher.clone().into_service(), identify);
    background.spawn(async move {
        dispatcher.run(CancellationToken::new(), LoopMonitor::default()).await;
        Ok(())
    });
    let (connections, incoming) = mpsc::channel(1);
    let incoming = ReceiverStream::new(incoming).map(Ok::<_, std::io::Error>);
    let serving = Server::builder().add_service(grpc_service).serve_with_incoming(incoming);
    background.spawn(async { Ok(serving.await?) });
    wait_until_idle().await;
    Ok((proposer, connections))
}

/// Identifies the caller by the header `node`, because these connections have no certificates.
fn identify(mut request: Request<()>) -> Result<Request<()>, tonic::Status> {
    let number = request.metadata().get("node").and_then(|value| value.to_str().ok()?.parse().ok());
    let node_id = number.map(NodeId::from_number);
    let identity = NodeIdentity {
        node_id: node_id.ok_or_else(|| tonic::Status::unauthenticated("no node"))?,
        role: NodeRole::Worker,
        cluster_id: ClusterId::from_number(1),
        cert_not_before: Timestamp::default(),
        cert_not_after: Timestamp(u64::MAX),
    };
    request.extensions_mut().insert(Origin {
        peer: CallerIdentity::Node(identity),
        remote_addr: None,
        forwarded_by: None,
    });
    Ok(request)
}

/// Runs a session: sends `messages`, and discards everything that the dispatcher sends.
async fn agent(number: u32, stream: DuplexStream, messages: mpsc::Receiver<Message>) -> Result<()> {
    let mut connection = Some(TokioIo::new(stream));
    let connect = tower::service_fn(move |_| {
        std::future::ready(connection.take().context("the connection has ended"))
    });
    let channel = Endpoint::from_static("http://manager").connect_with_connector_lazy(connect);
    let messages =
        ReceiverStream::new(messages).map(|message| AgentMessage { message: Some(message) });
    let client = DispatcherClient::new(channel).with_metadata("node", number.into());
    let mut incoming = client.session(messages).await?;
    while incoming.message().await?.is_some() {}
    Ok(())
}

/// The action that creates the running task `number` on a node and a network.
fn create_task(number: u32, node_number: u32, network: u128) -> Action {
    let address = std::net::Ipv4Addr::from(u32::from_be_bytes([10, 0, 0, 0]) | number);
    let mut running = Task {
        node_id: Some(NodeId::from_number(node_number.into())),
        slot: number.into(),
        attachments: vec![NetworkAttachment {
            network: NetworkId::from_number(network),
            addresses: vec![std::net::IpAddr::from(address).into()],
            aliases: vec![],
        }],
        ..task(number.into())
    };
    running.status.state = TaskState::Running;
    Action::Create(running.into())
}

/// Milliseconds that this thread works for a change, until it is idle.
async fn cpu_ms(change: impl Future<Output = Result<()>>) -> Result<f64> {
    let start = thread_cpu_ms();
    change.await?;
    wait_until_idle().await;
    Ok(thread_cpu_ms() - start)
}

async fn wait_until_idle() {
    loop {
        let before = thread_cpu_ms();
        tokio::time::sleep(IDLE_WINDOW).await;
        if thread_cpu_ms() - before < IDLE_CPU_MS {
            return;
        }
    }
}

fn thread_cpu_ms() -> f64 {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    time.tv_sec as f64 * 1e3 + time.tv_nsec as f64 / 1e6
}
