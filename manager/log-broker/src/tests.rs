//! The broker over in-memory gRPC connections, with scripted nodes. An expected line is a pair of
//! the number of its node and its text.

use std::time::Duration;

use proto::logs::broker_message::Message;
use proto::logs::log_broker_client::LogBrokerClient;
use proto::logs::{self as wire};
use proto::rpc::Streaming;
use store::testing::LocalProposer;
use store::{Action, LoopMonitor, Propose, Store};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status};
use types::logs::{LogOptions, LogSelector, TaskLogLine};
use types::{NodeId, ServiceId, Task, TaskId, TaskState, TaskStatus, Timestamp};

use crate::hub::CREDIT;
use crate::*;

const LONG: Duration = Duration::from_secs(60);

struct Fixture {
    proposer: LocalProposer,
    broker: LogBroker,
    shutdown: CancellationToken,
    tasks: JoinSet<()>,
}

impl Fixture {
    async fn new(tasks: &[Task]) -> Self {
        let store = Store::new();
        let proposer = LocalProposer::new(store.clone());
        let broker = LogBroker::new(Options { store, system: types::System::host() });
        let mut fixture =
            Self { proposer, broker, shutdown: CancellationToken::new(), tasks: JoinSet::new() };
        for task in tasks {
            fixture.create(task.clone()).await;
        }
        let broker = fixture.broker.clone();
        let shutdown = fixture.shutdown.clone();
        fixture.tasks.spawn(async move { broker.run(shutdown, LoopMonitor::default()).await });
        until(|| fixture.broker.hub.lock().is_open()).await;
        fixture
    }

    async fn create(&self, task: Task) {
        self.proposer.propose(vec![Action::Create(task.into())]).await.unwrap();
    }

    /// Opens the stream of a node.
    async fn node(&mut self, number: u8) -> Node {
        let service = self.broker.clone().into_service();
        let channel = transport::testing::connect(number, service, &mut self.tasks);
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
        let message = tokio::time::timeout(LONG, self.incoming.message())
            .await
            .expect("the broker sends a message")?;
        Ok(message.ok_or(Status::cancelled("end"))?.message.expect("the message is not empty"))
    }

    async fn opened(&mut self) -> wire::Subscription {
        match self.receive().await.unwrap() {
            Message::Open(subscription) => subscription,
            other => panic!("expected a subscription, got {other:?}"),
        }
    }

    /// Sends lines of a task for the subscription `id`, with the times 100, 101 and so on.
    async fn send(&self, id: &str, task: u128, lines: &[&str]) {
        let lines: Vec<_> =
            lines.iter().enumerate().map(|(at, text)| (100 + at as u64, *text)).collect();
        self.send_at(id, task, &lines).await;
    }

    /// Sends lines with their times.
    async fn send_at(&self, id: &str, task: u128, lines: &[(u64, &str)]) {
        let line = |(at, text): &(u64, &str)| wire::LogLine {
            service_id: ServiceId::from_number(1).to_string(),
            task_id: TaskId::from_number(task).to_string(),
            node_id: "any node".to_owned(),
            timestamp: *at,
            stream: wire::LogStream::Stderr.into(),
            line: text.as_bytes().to_vec(),
            ..wire::LogLine::default()
        };
        let lines = lines.iter().map(line).collect();
        let message =
            wire::PublishMessage { subscription_id: id.to_owned(), lines, ..Default::default() };
        self.outgoing.send(message).await.unwrap();
    }

    async fn caught_up(&self, id: &str) {
        let message = wire::PublishMessage {
            subscription_id: id.to_owned(),
            caught_up: true,
            ..Default::default()
        };
        self.outgoing.send(message).await.unwrap();
    }

    async fn done(&self, id: &str, error: Option<&str>) {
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
    tokio::time::timeout(LONG, wait).await.expect("the condition is met in time");
}

/// Reads all lines with their nodes, then the missing output.
async fn read_all(mut subscription: Subscription) -> Read {
    let mut lines = vec![];
    let mut incomplete = vec![];
    while let Some((new_lines, missing)) = read(&mut subscription).await {
        assert!(incomplete.is_empty(), "missing logs are reported last");
        lines.extend(new_lines);
        incomplete.extend(missing);
    }
    (lines, incomplete)
}

/// Lines with the numbers of their nodes, and the reasons for missing output.
type Read = (Vec<(u128, String)>, Vec<String>);

async fn read(subscription: &mut Subscription) -> Option<Read> {
    let batch =
        tokio::time::timeout(LONG, subscription.next()).await.expect("a message arrives")?;
    let number = |node| (1..9).find(|n| NodeId::from_number(*n) == node).unwrap();
    let text =
        |line: TaskLogLine| (number(line.node_id), String::from_utf8_lossy(&line.line.text).into());
    Some((batch.lines.into_iter().map(text).collect(), batch.incomplete))
}

async fn read_lines(subscription: &mut Subscription) -> Vec<(u128, String)> {
    let (lines, _) = read(subscription).await.unwrap();
    lines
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
async fn logs_of_all_nodes_are_combined() {
    let mut fixture = Fixture::new(&[task(1, Some(1)), task(2, Some(2))]).await;
    let mut first = fixture.node(1).await;
    let mut second = fixture.node(2).await;
    let options = LogOptions { tail: Some(5), since: Timestamp(9), ..LogOptions::default() };
    let subscription = fixture.subscribe(options);
    let opened = first.opened().await;
    let wanted = opened.options.unwrap();
    assert_eq!((wanted.tail, wanted.since, wanted.follow), (Some(5), 9, false));
    assert_eq!(opened.selector.unwrap().service_ids, [ServiceId::from_number(1).to_string()]);
    first.send(&opened.id, 1, &["a", "b"]).await;
    // A task of another node, and one that does not exist.
    first.send(&opened.id, 2, &["forged"]).await;
    first.send(&opened.id, 7, &["forged"]).await;
    first.done(&opened.id, None).await;
    let opened = second.opened().await;
    second.done(&opened.id, Some("task x: no log")).await;
    let node = NodeId::from_number(2);
    let (received, missing) = read_all(subscription).await;
    assert_eq!(received, lines(&[(1, "a"), (1, "b")]));
    assert_eq!(missing, [format!("node {node}: task x: no log")]);
    assert_eq!(fixture.broker.hub.lock().subscriptions_count(), 0);
}

#[tokio::test]
async fn existing_lines_are_in_the_order_of_time() {
    let tasks = [task(1, Some(1)), task(2, Some(2)), task(3, Some(2))];
    let mut fixture = Fixture::new(&tasks).await;
    let mut first = fixture.node(1).await;
    let mut second = fixture.node(2).await;
    let sorted = [(2, "a"), (1, "b"), (2, "c"), (2, "d"), (1, "e"), (2, "f")];
    for (tail, follow) in [(None, false), (Some(4), false), (Some(4), true)] {
        let mut subscription =
            fixture.subscribe(LogOptions { tail, follow, ..LogOptions::default() });
        let on_first = first.opened().await;
        let on_second = second.opened().await;
        // Each node sends the tail of its own lines.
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
        let expected = &sorted[sorted.len() - tail.map_or(sorted.len(), |tail| tail as usize)..];
        if !follow {
            first.done(&on_first.id, None).await;
            second.done(&on_second.id, None).await;
            assert_eq!(read_all(subscription).await.0, lines(expected));
            continue;
        }
        first.caught_up(&on_first.id).await;
        second.caught_up(&on_second.id).await;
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

/// A node with an older daemon is silent, because it does not report that it has caught up.
#[tokio::test(start_paused = true)]
async fn silent_node_does_not_hide_the_lines_of_others() {
    let tasks = [task(1, Some(1)), task(2, Some(2))];
    let mut fixture = Fixture::new(&tasks).await;
    let mut first = fixture.node(1).await;
    let mut silent = fixture.node(2).await;
    let mut subscription = fixture.subscribe(LogOptions { follow: true, ..LogOptions::default() });
    let opened = first.opened().await;
    silent.opened().await;
    first.send(&opened.id, 1, &["a"]).await;
    assert_eq!(read_lines(&mut subscription).await, lines(&[(1, "a")]));
}

#[tokio::test(start_paused = true)]
async fn missing_logs_are_reported_at_the_end() {
    let tasks = [task(1, Some(1)), task(2, Some(2)), task(3, None)];
    let mut fixture = Fixture::new(&tasks).await;
    let mut lost = fixture.node(1).await;
    let mut subscription = fixture.subscribe(LogOptions::default());
    let opened = lost.opened().await;
    lost.send(&opened.id, 1, &["a"]).await;
    let began = tokio::time::Instant::now();
    assert_eq!(read_lines(&mut subscription).await, lines(&[(1, "a")]));
    drop(lost);
    let (received, mut missing) = read_all(subscription).await;
    assert!(received.is_empty());
    let mut reported = [
        format!("task {} has not been scheduled", TaskId::from_number(3)),
        format!("node {}: the connection was lost", NodeId::from_number(1)),
        format!("node {} is not available", NodeId::from_number(2)),
    ];
    missing.sort();
    reported.sort();
    assert_eq!(missing, reported);
    assert!(began.elapsed() >= Duration::from_millis(900), "the broker waits for absent nodes");
}

#[tokio::test(start_paused = true)]
async fn late_node_receives_subscription() {
    let mut fixture = Fixture::new(&[task(1, Some(1))]).await;
    let subscription = fixture.subscribe(LogOptions::default());
    let mut node = fixture.node(1).await;
    let opened = node.opened().await;
    node.done(&opened.id, None).await;
    assert_eq!(read_all(subscription).await, (vec![], vec![]));
}

#[tokio::test]
async fn follow_includes_new_nodes_and_survives_broken_streams() {
    let mut fixture = Fixture::new(&[task(1, Some(1))]).await;
    let mut first = fixture.node(1).await;
    let mut second = fixture.node(2).await;
    let options = LogOptions { follow: true, tail: Some(1), ..LogOptions::default() };
    let mut subscription = fixture.subscribe(options);
    let opened = first.opened().await;
    first.send(&opened.id, 1, &["a", "b"]).await;
    first.caught_up(&opened.id).await;
    assert_eq!(read_lines(&mut subscription).await, lines(&[(1, "a"), (1, "b")]));

    fixture.create(task(2, Some(2))).await;
    let on_second = second.opened().await;
    second.send(&on_second.id, 2, &["c"]).await;
    assert_eq!(read_lines(&mut subscription).await, lines(&[(2, "c")]));

    drop(first);
    until(|| fixture.broker.hub.lock().publishers_count() == 1).await;
    let mut first = fixture.node(1).await;
    let resumed = first.opened().await.options.unwrap();
    assert_eq!((resumed.since, resumed.tail), (102, None), "after the last line, at 101");

    drop(subscription);
    assert!(matches!(second.receive().await.unwrap(), Message::Close(id) if id == on_second.id));
    assert!(matches!(first.receive().await.unwrap(), Message::Close(_)));
}

#[tokio::test]
async fn credit_is_granted_as_lines_are_read() {
    let mut fixture = Fixture::new(&[task(1, Some(1))]).await;
    let mut node = fixture.node(1).await;
    let follow = LogOptions { follow: true, ..LogOptions::default() };
    let mut slow = fixture.subscribe(follow);
    let opened = node.opened().await;
    assert_eq!(opened.credit, CREDIT);
    // With the overhead of 64 bytes, each line costs a quarter of the credit.
    let line = "x".repeat(usize::try_from(CREDIT / 4).unwrap() - 64);
    for _ in 0..4 {
        node.send(&opened.id, 1, &[&line]).await;
    }
    // Other subscriptions of the same node work while the first one is not read.
    let mut quick = fixture.subscribe(follow);
    let other = node.opened().await;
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
    let mut node = fixture.node(1).await;
    let subscription = fixture.subscribe(LogOptions { follow: true, ..LogOptions::default() });
    node.opened().await;
    fixture.shutdown.cancel();
    assert_eq!(read_all(subscription).await.1, ["the manager lost leadership"]);
    assert_eq!(node.receive().await.unwrap_err().code(), Code::Unavailable);
    let refused = fixture.broker.subscribe(LogSelector::default(), LogOptions::default());
    assert_eq!(refused.map(drop).unwrap_err(), Error::NotLeading);
}
