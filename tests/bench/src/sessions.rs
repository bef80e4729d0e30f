//! Processor time of the dispatcher with 1,000, 3,000 and 10,000 sessions, over gRPC in memory.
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

use crate::results::Results;

const RUNS_PER_EVENT: u32 = 11;
/// The thread counts as idle when it works less than this within 100 ms.
const IDLE_CPU_MS: f64 = 0.3;
/// IDs of the network with tasks on ten nodes, and of the one with a task on every node.
const SMALL_NET: u128 = 1;
const LARGE_NET: u128 = 2;

pub(crate) fn dispatcher(_: &Programs, results: &mut Results) -> Result<()> {
    [1_000, 3_000, 10_000].into_iter().try_for_each(|nodes| run(nodes, Work::SmallChanges, results))
}

pub(crate) fn fanout(_: &Programs, results: &mut Results) -> Result<()> {
    run(1_000, Work::NetworkOfAllNodes, results)
}

#[derive(Clone, Copy, PartialEq)]
enum Work {
    SmallChanges,
    NetworkOfAllNodes,
}

fn run(nodes: u32, work: Work, results: &mut Results) -> Result<()> {
    let mut dispatcher_runtime = tokio::runtime::Builder::new_current_thread();
    let mut agent_runtime = tokio::runtime::Builder::new_multi_thread();
    let agents = agent_runtime.worker_threads(1).enable_all().build()?;
    let add = |name: &str, runs| results.add(&format!("sessions{nodes}.{name}"), "ms", runs);
    let measuring = measure(nodes, work, agents.handle(), add);
    dispatcher_runtime.enable_all().build()?.block_on(measuring)
}

async fn measure(
    nodes: u32,
    work: Work,
    agents: &tokio::runtime::Handle,
    mut add: impl FnMut(&str, Vec<f64>),
) -> Result<()> {
    let mut tasks = JoinSet::new();
    let (proposer, connections) = start(nodes, &mut tasks).await?;
    let propose = async |actions: Vec<Action>| {
        cpu_ms(async { Ok(proposer.propose(actions).await.map(drop)?) }).await
    };
    let mut senders = vec![];
    let registration = cpu_ms(async {
        for number in 1..=nodes {
            let (client, server) = tokio::io::duplex(1 << 16);
            connections.send(server).await?;
            let (sender, messages) = mpsc::channel(1);
            tasks.spawn_on(agent(number, client, messages), agents);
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
        let all = (1..=nodes).map(|number| create_task(number, number, LARGE_NET));
        add("network_of_all_nodes", vec![propose(all.collect()).await?]);
        return Ok(());
    }
    add("registration", vec![registration / f64::from(nodes)]);
    let heartbeats = cpu_ms(async {
        for sender in &senders {
            sender.send(Message::Heartbeat(Heartbeat {})).await?;
        }
        Ok(())
    });
    add("heartbeat", vec![heartbeats.await? / f64::from(nodes)]);
    propose((1..=10).map(|number| create_task(number, number, SMALL_NET)).collect()).await?;
    let events: [(&str, &dyn Fn(u32) -> Action); 3] = [
        ("other_commit", &|number| Action::Create(task((nodes + number).into()).into())),
        ("node_joins", &|number| Action::Create(node((nodes + number).into()).into())),
        ("task_on_10_nodes", &|number| create_task(100 + number, 1 + number % 10, SMALL_NET)),
    ];
    for (name, event) in events {
        let mut runs = vec![];
        for number in 1..=RUNS_PER_EVENT {
            runs.push(propose(vec![event(number)]).await?);
        }
        add(name, runs);
    }
    Ok(())
}

/// Starts a dispatcher. Returns the proposer of its store, and a channel for new connections to it.
async fn start(
    nodes: u32,
    tasks: &mut JoinSet<Result<()>>,
) -> Result<(Arc<LocalProposer>, mpsc::Sender<DuplexStream>)> {
    let store = Store::new();
    let proposer = Arc::new(LocalProposer::new(store.clone()));
    let mut cluster = cluster();
    cluster.spec.disconnect_grace = Duration::from_hours(1);
    let network = |number| Network {
        id: NetworkId::from_number(number),
        meta: types::Meta::default(),
        spec: types::NetworkSpec { name: format!("net{number}"), ..types::NetworkSpec::default() },
        subnets: vec![],
    };
    let objects =
        [cluster.into(), service(1).into(), network(SMALL_NET).into(), network(LARGE_NET).into()];
    let nodes = (1..=nodes).map(|number| node(number.into()).into());
    let objects = objects.into_iter().chain(nodes);
    proposer.propose(objects.map(Action::Create).collect()).await?;
    let dispatcher = Dispatcher::new(Options {
        store,
        proposer: proposer.clone(),
        leader_addr: Arc::new(|| None),
        answers: Arc::new(|_| None),
        secret_drivers: Arc::default(),
        events: event_log::EventLog::default(),
        system: types::System::host(),
    });
    let grpc_service = InterceptedService::new(dispatcher.clone().into_service(), identify);
    tasks.spawn(async move {
        dispatcher.run(CancellationToken::new(), LoopMonitor::default()).await;
        Ok(())
    });
    let (connections, incoming) = mpsc::channel(1);
    let incoming = ReceiverStream::new(incoming).map(Ok::<_, std::io::Error>);
    let serving = Server::builder().add_service(grpc_service).serve_with_incoming(incoming);
    tasks.spawn(async { Ok(serving.await?) });
    // Waits until the dispatcher is idle.
    cpu_ms(async { Ok(()) }).await?;
    Ok((proposer, connections))
}

/// Identifies the caller by the header `node`, because these connections have no certificates.
fn identify(mut request: Request<()>) -> Result<Request<()>, tonic::Status> {
    let number = request.metadata().get("node").and_then(|value| value.to_str().ok()?.parse().ok());
    let identity = NodeIdentity {
        node_id: NodeId::from_number(
            number.ok_or_else(|| tonic::Status::unauthenticated("no node"))?,
        ),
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
async fn agent(
    number: u32,
    connection: DuplexStream,
    messages: mpsc::Receiver<Message>,
) -> Result<()> {
    let mut connection = Some(TokioIo::new(connection));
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
fn create_task(number: u32, node: u32, network: u128) -> Action {
    let mut task = Task {
        node_id: Some(NodeId::from_number(node.into())),
        slot: number.into(),
        attachments: vec![NetworkAttachment {
            network: NetworkId::from_number(network),
            addresses: vec![std::net::IpAddr::from((10 << 24 | number).to_be_bytes()).into()],
            aliases: vec![],
        }],
        ..task(number.into())
    };
    task.status.state = TaskState::Running;
    Action::Create(task.into())
}

/// Milliseconds that this thread works for a change, until it is idle.
async fn cpu_ms(change: impl Future<Output = Result<()>>) -> Result<f64> {
    let used = || {
        let time = clock_gettime(ClockId::ThreadCPUTime);
        time.tv_sec as f64 * 1e3 + time.tv_nsec as f64 / 1e6
    };
    let start = used();
    change.await?;
    loop {
        let before = used();
        tokio::time::sleep(Duration::from_millis(100)).await;
        if used() - before < IDLE_CPU_MS {
            return Ok(used() - start);
        }
    }
}
