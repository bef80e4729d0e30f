//! Tests the broker over in-memory gRPC connections, with scripted nodes. An expected line has the
//! number of its node and its text. `task(3, Some(2))` is task 3 of service 1 on node 2.

use std::time::Duration;

use proto::logs as wire;
use proto::logs::broker_message::Message;
use proto::logs::log_broker_client::LogBrokerClient;
use proto::rpc::Streaming;
use store::testing::LocalProposer;
use store::{Action, LoopMonitor, Propose, Store};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status};
use types::logs::{LogOptions, LogSelector, TaskLogLine};
use types::node::NodeState;
use types::{NodeId, ServiceId, Task, TaskId, TaskState, TaskStatus, Timestamp};

use crate::hub::CREDIT;
use crate::*;

const TIMEOUT: Duration = Duration::from_secs(60);

struct Fixture {
    store: Store,
    proposer: LocalProposer,
    broker: LogBroker,
    shutdown: CancellationToken,
    spawned: JoinSet<()>,
}

impl Fixture {
    async fn new(tasks: &[Task]) -> Self {
        let store = Store::new();
        let proposer = LocalProposer::new(store.clone());
        let broker =
            LogBroker::new(Options { store: store.clone(), system: types::System::host() });
        let mut fixture = Self {
            store,
            proposer,
            broker,
            shutdown: CancellationToken::new(),
            spawned: JoinSet::new(),
        };
        for task in tasks {
            fixture.create(task.clone()).await;
        }
        let broker = fixture.broker.clone();
        let shutdown = fixture.shutdown.clone();
        fixture.spawned.spawn(async move { broker.run(shutdown, LoopMonitor::default()).await });
        until(|| fixture.broker.hub.lock().is_open()).await;
        fixture
    }

    /// Also creates the node of the task, if that is missing.
    async fn create(&self, task: Task) {
        if let Some(id) = task.node_id.filter(|id| self.store.state().node(*id).is_none()) {
            self.proposer.propose(vec![Action::Create(types::Node::new(id).into())]).await.unwrap();
        }
        self.proposer.propose(vec![Action::Create(task.into())]).await.unwrap();
    }

    async fn connect_node(&mut self, number: u8) -> Node {
        let service = self.broker.clone().into_service();
        let channel = transport::testing::connect(number, service, &mut self.spawned);
        let (outgoing, queue) = mpsc::channel(16);
        let count_before = self.broker.hub.lock().publishers_count();
        let incoming =
            LogBrokerClient::new(channel).publish(ReceiverStream::new(queue)).await.unwrap();
        until(|| self.broker.hub.lock().publishers_count() > count_before).await;
        Node { outgoing, incoming }
    }

    fn subscribe(&self, options: LogOptions) -> Subscription {
        let services = [ServiceId::from_number(1)].into();
        let selector = LogSelector { services, ..LogSelector::default() };
        self.broker.subscribe(selector, options).unwrap()
    }
}

struct Node {
    outgoing: mpsc::Sender<wire::PublishMessage>,
    incoming: Streaming<wire::BrokerMessage>,
}

impl Node {
    async fn receive(&mut self) -> Result<Message, Status> {
        let message = tokio::time::timeout(TIMEOUT, self.incoming.message())
            .await
            .expect("the broker sends a message")?;
        Ok(message.ok_or(Status::cancelled("end"))?.message.expect("the message is not empty"))
    }

    async fn expect_open(&mut self) -> wire::Subscription {
        match self.receive().await.unwrap() {
            Message::Open(subscription) => subscription,
            other => panic!("expected a subscription, got {other:?}"),
        }
    }

    /// Sends lines of a task for the subscription `id`, with the times 100, 101 and so on.
    async fn send(&self, id: &str, task: u128, texts: &[&str]) {
        let lines: Vec<(u64, &str)> = (100..).zip(texts.iter().copied()).collect();
        self.send_at(id, task, &lines).await;
    }

    /// Sends lines with their times.
    async fn send_at(&self, id: &str, task: u128, lines: &[(u64, &str)]) {
        let line = |(time, text): &(u64, &str)| wire::LogLine {
            service_id: ServiceId::from_number(1).to_string(),
            task_id: TaskId::from_number(task).to_string(),
            node_id: "overwritten by the broker".to_owned(),
            timestamp: *time,
            stream: wire::LogStream::Stderr.into(),
            line: text.as_bytes().to_vec(),
            ..wire::LogLine::default()
        };
        let lines = lines.iter().map(line).collect();
        let message =
            wire::PublishMessage { subscription_id: id.to_owned(), lines, ..Default::default() };
        self.outgoing.send(message).await.unwrap();
    }

    async fn send_caught_up(&self, id: &str) {
        let message = wire::PublishMessage {
            subscription_id: id.to_owned(),
            caught_up: true,
            ..Default::default()
        };
        self.outgoing.send(message).await.unwrap();
    }

    async fn send_done(&self, id: &str, error: Option<&str>) {
        let message = wire::PublishMessage {
            subscription_id: id.to_owned(),
            done: true,
            error: error.unwrap_or_default().to_owned(),
            ..Default::default()
        };
        self.outgoing.send(message).await.unwrap();
    }
}

async fn until(condition: impl Fn() -> bool) {
    let wait = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, wait).await.expect("the condition is met in time");
}

/// The output of a subscription: lines with the numbers of their nodes, and what is missing.
#[derive(Debug, Default, PartialEq)]
struct Output {
    lines: Vec<(u128, String)>,
    incomplete: Vec<String>,
}

async fn read_all(mut subscription: Subscription) -> Output {
    let mut all = Output::default();
    while let Some(batch) = read(&mut subscription).await {
        assert!(all.incomplete.is_empty(), "missing logs are reported last");
        all.lines.extend(batch.lines);
        all.incomplete.extend(batch.incomplete);
    }
    all
}

async fn read(subscription: &mut Subscription) -> Option<Output> {
    let batch =
        tokio::time::timeout(TIMEOUT, subscription.next()).await.expect("a message arrives")?;
    let number_of = |node| (1..=2).find(|number| NodeId::from_number(*number) == node).unwrap();
    let text = |line: TaskLogLine| {
        (number_of(line.node_id), String::from_utf8_lossy(&line.line.text).into())
    };
    Some(Output {
        lines: batch.lines.into_iter().map(text).collect(),
        incomplete: batch.incomplete,
    })
}

async fn read_lines(subscription: &mut Subscription) -> Vec<(u128, String)> {
    read(subscription).await.unwrap().lines
}

fn lines(list: &[(u128, &str)]) -> Vec<(u128, String)> {
    list.iter().map(|(node, text)| (*node, (*text).to_owned())).collect()
}

fn task(number: u128, node: Option<u128>) -> Task {
    let state = if node.is_some() { TaskState::Running } else { TaskState::Pending };
    Task {
        node_id: node.map(NodeId::from_number),
        status: TaskStatus { state, ..TaskStatus::default() },
        ..types::testing::task(number)
    }
}

#[tokio::test]
async fn removed_tasks_are_requested_from_all_nodes_that_can_answer() {
    let mut fixture = Fixture::new(&[]).await;
    // Only the first node has a task. The third is lost, and the fourth has never registered.
    let [ready, down] = [NodeState::Ready, NodeState::Down];
    for (number, state) in [(1, ready), (2, ready), (3, down), (4, NodeState::Unknown)] {
        let mut node = types::testing::node(number);
        node.status.state = state;
        node.description.take_if(|_| number == 4);
        fixture.proposer.propose(vec![Action::Create(node.into())]).await.unwrap();
    }
    fixture.create(task(1, Some(1))).await;
    let mut nodes = [fixture.connect_node(1).await, fixture.connect_node(2).await];
    let subscription =
        fixture.subscribe(LogOptions { with_removed_tasks: true, ..LogOptions::default() });
    for node in &mut nodes {
        let id = node.expect_open().await.id;
        node.send(&id, 1, &["running"]).await;
        node.send_at(&id, 9, &[(200, "removed")]).await;
        let other_service = wire::LogLine {
            service_id: ServiceId::from_number(2).to_string(),
            task_id: TaskId::from_number(8).to_string(),
            ..wire::LogLine::default()
        };
        let lines = vec![other_service];
        let last =
            wire::PublishMessage { subscription_id: id, lines, done: true, ..Default::default() };
        node.outgoing.send(last).await.unwrap();
    }
    let expected = Output {
        lines: lines(&[(1, "running"), (1, "removed"), (2, "removed")]),
        incomplete: vec!["node n3 is down, and may have lines of removed tasks".to_owned()],
    };
    assert_eq!(read_all(subscription).await, expected);
}

#[tokio::test]
async fn logs_of_all_nodes_are_combined() {
    let mut fixture = Fixture::new(&[task(1, Some(1)), task(2, Some(2))]).await;
    let mut first = fixture.connect_node(1).await;
    let mut second = fixture.connect_node(2).await;
    let options = LogOptions { tail: Some(5), since: Timestamp(9), ..LogOptions::default() };
    let subscription = fixture.subscribe(options);
    let opened = first.expect_open().await;
    let wanted = opened.options.unwrap();
    assert_eq!((wanted.tail, wanted.since, wanted.follow), (Some(5), 9, false));
    assert_eq!(opened.selector.unwrap().service_ids, [ServiceId::from_number(1).to_string()]);
    first.send(&opened.id, 1, &["a", "b"]).await;
    // The broker drops the lines of task 2, which is on another node, and of the unknown task 7.
    first.send(&opened.id, 2, &["forged"]).await;
    first.send(&opened.id, 7, &["forged"]).await;
    first.send_done(&opened.id, None).await;
    let opened = second.expect_open().await;
    second.send_done(&opened.id, Some("task x: no log")).await;
    let node = NodeId::from_number(2);
    let output = read_all(subscription).await;
    assert_eq!(output.lines, lines(&[(1, "a"), (1, "b")]));
    assert_eq!(output.incomplete, [format!("node {node}: task x: no log")]);
    assert_eq!(fixture.broker.hub.lock().subscriptions_count(), 0);
}

#[tokio::test]
async fn existing_lines_are_in_the_order_of_time() {
    let tasks = [task(1, Some(1)), task(2, Some(2)), task(3, Some(2))];
    let mut fixture = Fixture::new(&tasks).await;
    let mut first = fixture.connect_node(1).await;
    let mut second = fixture.connect_node(2).await;
    let sorted = [(2, "a"), (1, "b"), (2, "c"), (2, "d"), (1, "e"), (2, "f")];
    for (tail, follow) in [(None, false), (Some(4), false), (Some(4), true)] {
        let mut subscription =
            fixture.subscribe(LogOptions { tail, follow, ..LogOptions::default() });
        let on_first = first.expect_open().await;
        let on_second = second.expect_open().await;
        // With `tail`, each node announces the number of lines that it sends below.
        for (node, id, length) in [(&first, &on_first.id, 2), (&second, &on_second.id, 4)] {
            let message = wire::PublishMessage {
                subscription_id: id.clone(),
                tail_length: tail.map_or(0, |_| length),
                ..Default::default()
            };
            node.outgoing.send(message).await.unwrap();
        }
        first.send_at(&on_first.id, 1, &[(2, "b"), (5, "e")]).await;
        second.send_at(&on_second.id, 2, &[(1, "a"), (3, "c")]).await;
        second.send_at(&on_second.id, 3, &[(4, "d"), (6, "f")]).await;
        let count = tail.map_or(sorted.len(), |tail| tail as usize);
        let expected = &sorted[sorted.len() - count..];
        if !follow {
            first.send_done(&on_first.id, None).await;
            second.send_done(&on_second.id, None).await;
            assert_eq!(read_all(subscription).await.lines, lines(expected));
            continue;
        }
        first.send_caught_up(&on_first.id).await;
        second.send_caught_up(&on_second.id).await;
        let mut received = vec![];
        while received.len() < expected.len() {
            received.extend(read_lines(&mut subscription).await);
        }
        assert_eq!(received, lines(expected));
        // New lines do not wait for a silent node.
        first.send_at(&on_first.id, 1, &[(9, "new")]).await;
        assert_eq!(read_lines(&mut subscription).await, lines(&[(1, "new")]));
    }
}

/// A silent node does not report that it has caught up.
#[tokio::test(start_paused = true)]
async fn silent_node_does_not_hide_the_lines_of_others() {
    let tasks = [task(1, Some(1)), task(2, Some(2))];
    let mut fixture = Fixture::new(&tasks).await;
    let mut first = fixture.connect_node(1).await;
    let mut silent = fixture.connect_node(2).await;
    let mut subscription = fixture.subscribe(LogOptions { follow: true, ..LogOptions::default() });
    let opened = first.expect_open().await;
    silent.expect_open().await;
    first.send(&opened.id, 1, &["a"]).await;
    assert_eq!(read_lines(&mut subscription).await, lines(&[(1, "a")]));
}

#[tokio::test(start_paused = true)]
async fn missing_logs_are_reported_at_the_end() {
    let tasks = [task(1, Some(1)), task(2, Some(2)), task(3, None)];
    let mut fixture = Fixture::new(&tasks).await;
    let mut lost = fixture.connect_node(1).await;
    let mut subscription = fixture.subscribe(LogOptions::default());
    let opened = lost.expect_open().await;
    lost.send(&opened.id, 1, &["a"]).await;
    let began = tokio::time::Instant::now();
    assert_eq!(read_lines(&mut subscription).await, lines(&[(1, "a")]));
    drop(lost);
    let mut output = read_all(subscription).await;
    assert!(output.lines.is_empty());
    let mut expected = [
        format!("task {} has not been scheduled", TaskId::from_number(3)),
        format!("node {}: the connection was lost", NodeId::from_number(1)),
        format!("node {} is not available", NodeId::from_number(2)),
    ];
    output.incomplete.sort();
    expected.sort();
    assert_eq!(output.incomplete, expected);
    assert!(began.elapsed() >= Duration::from_millis(900), "node 2 has about a second to connect");
}

#[tokio::test(start_paused = true)]
async fn node_that_has_left_the_swarm_is_not_missed() {
    let fixture = Fixture::new(&[]).await;
    fixture.proposer.propose(vec![Action::Create(task(1, Some(1)).into())]).await.unwrap();
    let output = read_all(fixture.subscribe(LogOptions::default())).await;
    assert_eq!(output, Output { lines: vec![], incomplete: vec![] });
}

#[tokio::test(start_paused = true)]
async fn late_node_receives_subscription() {
    let mut fixture = Fixture::new(&[task(1, Some(1))]).await;
    let subscription = fixture.subscribe(LogOptions::default());
    let mut node = fixture.connect_node(1).await;
    let opened = node.expect_open().await;
    node.send_done(&opened.id, None).await;
    assert_eq!(read_all(subscription).await, Output::default());
}

#[tokio::test]
async fn follow_includes_new_nodes_and_survives_broken_streams() {
    let mut fixture = Fixture::new(&[task(1, Some(1))]).await;
    let mut first = fixture.connect_node(1).await;
    let mut second = fixture.connect_node(2).await;
    let options = LogOptions { follow: true, tail: Some(1), ..LogOptions::default() };
    let mut subscription = fixture.subscribe(options);
    let opened = first.expect_open().await;
    first.send(&opened.id, 1, &["a", "b"]).await;
    first.send_caught_up(&opened.id).await;
    assert_eq!(read_lines(&mut subscription).await, lines(&[(1, "a"), (1, "b")]));

    fixture.create(task(2, Some(2))).await;
    let on_second = second.expect_open().await;
    second.send(&on_second.id, 2, &["c"]).await;
    assert_eq!(read_lines(&mut subscription).await, lines(&[(2, "c")]));

    drop(first);
    until(|| fixture.broker.hub.lock().publishers_count() == 1).await;
    let mut first = fixture.connect_node(1).await;
    let resumed = first.expect_open().await.options.unwrap();
    assert_eq!((resumed.since, resumed.tail), (102, None), "after the last line, at 101");

    drop(subscription);
    assert!(matches!(second.receive().await.unwrap(), Message::Close(id) if id == on_second.id));
    assert!(matches!(first.receive().await.unwrap(), Message::Close(_)));
}

#[tokio::test]
async fn credit_is_granted_as_lines_are_read() {
    let mut fixture = Fixture::new(&[task(1, Some(1))]).await;
    let mut node = fixture.connect_node(1).await;
    let follow = LogOptions { follow: true, ..LogOptions::default() };
    let mut slow = fixture.subscribe(follow);
    let opened = node.expect_open().await;
    assert_eq!(opened.credit, CREDIT);
    // With the overhead of 64 bytes, each line costs a quarter of the credit.
    let line = "x".repeat(usize::try_from(CREDIT / 4).unwrap() - 64);
    for _ in 0..4 {
        node.send(&opened.id, 1, &[&line]).await;
    }
    // Other subscriptions of the same node work while the first one is not read.
    let mut quick = fixture.subscribe(follow);
    let other = node.expect_open().await;
    node.send(&other.id, 1, &["b"]).await;
    assert_eq!(read_lines(&mut quick).await, lines(&[(1, "b")]));

    // Each read takes one line, so two of them free half of the credit.
    read(&mut slow).await;
    read(&mut slow).await;
    match node.receive().await.unwrap() {
        Message::Credit(credit) => {
            assert_eq!((credit.subscription_id, credit.bytes), (opened.id.clone(), CREDIT / 2));
        }
        other => panic!("expected credit, got {other:?}"),
    }
    for _ in 0..3 {
        node.send(&opened.id, 1, &[&line]).await;
    }
    let code = node.receive().await.unwrap_err().code();
    assert_eq!(code, Code::ResourceExhausted, "the credit covers only two of these lines");
}

#[tokio::test]
async fn subscriptions_end_with_leadership() {
    let mut fixture = Fixture::new(&[task(1, Some(1))]).await;
    let mut node = fixture.connect_node(1).await;
    let subscription = fixture.subscribe(LogOptions { follow: true, ..LogOptions::default() });
    node.expect_open().await;
    fixture.shutdown.cancel();
    assert_eq!(read_all(subscription).await.incomplete, ["the manager lost leadership"]);
    assert_eq!(node.receive().await.unwrap_err().code(), Code::Unavailable);
    let refused = fixture.broker.subscribe(LogSelector::default(), LogOptions::default());
    assert_eq!(refused.map(drop).unwrap_err(), Error::NotLeading);
}

#[tokio::test]
async fn follower_learns_of_a_damaged_log_and_keeps_the_others() {
    let mut fixture = Fixture::new(&[task(1, Some(1))]).await;
    let mut node = fixture.connect_node(1).await;
    let mut subscription = fixture.subscribe(LogOptions { follow: true, ..LogOptions::default() });
    let opened = node.expect_open().await;
    let message = wire::PublishMessage {
        subscription_id: opened.id.clone(),
        error: "task x: damaged".to_owned(),
        caught_up: true,
        ..Default::default()
    };
    node.outgoing.send(message).await.unwrap();
    let reason = format!("node {}: task x: damaged", NodeId::from_number(1));
    assert_eq!(read(&mut subscription).await.unwrap().incomplete, [reason]);
    node.send(&opened.id, 1, &["a"]).await;
    let next = Output { lines: lines(&[(1, "a")]), incomplete: vec![] };
    assert_eq!(read(&mut subscription).await, Some(next));
}
