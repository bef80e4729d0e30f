//! Publishing logs. All tasks belong to service 1, and `machine` gives each ten 1000-byte lines.

use std::sync::Arc;
use std::time::Duration;

use executor::RemovedTask;
use proto::logs as wire;
use proto::logs::broker_message::Message;
use types::logs::{LogLine, LogStreamName};
use types::{ServiceId, TaskId, TaskState, Timestamp};

use super::manager::{Publisher, start_in_session};
use super::task;

/// Credit is the number of bytes that the broker permits. No subscription here uses this much.
const AMPLE_CREDIT: u64 = 1 << 20;

impl Publisher {
    async fn send(&self, message: Message) {
        let message = wire::BrokerMessage { message: Some(message) };
        self.outgoing.send(Ok(message)).await.unwrap();
    }

    async fn subscribe(&self, id: &str, credit: u64, options: wire::LogOptions) {
        let selector = wire::LogSelector {
            service_ids: vec![ServiceId::from_number(1).to_string()],
            ..Default::default()
        };
        let subscription = wire::Subscription {
            id: id.to_owned(),
            selector: Some(selector),
            options: Some(options),
            credit,
        };
        self.send(Message::Open(subscription)).await;
    }

    async fn next(&mut self) -> wire::PublishMessage {
        let timeout = Duration::from_secs(30);
        let received = tokio::time::timeout(timeout, self.incoming.message()).await;
        received.expect("a line is published").expect("the stream works").expect("it is open")
    }
}

#[tokio::test]
async fn logs_are_published_within_credit() {
    let (mut manager, _node, mut session) = start_in_session().await;
    let mut publisher = manager.accept_publisher().await;
    session.assign_all(&[task(1)]).await;
    session.wait_for_state(1, TaskState::Running).await;

    let last_three = wire::LogOptions { tail: Some(3), ..Default::default() };
    publisher.subscribe("a", AMPLE_CREDIT, last_three).await;
    assert_eq!(publisher.next().await.tail_length, 3, "the length is announced first");
    let batch = publisher.next().await;
    assert_eq!((batch.subscription_id.as_str(), batch.lines.len()), ("a", 3));
    assert_eq!(batch.lines[0].task_id, TaskId::from_number(1).to_string());
    let end = publisher.next().await;
    assert!(end.done);
    assert_eq!(end.error, "");

    // Ten lines cost 10 * (1000 + 64 of overhead). "b" waits for credit, and does not delay "c".
    publisher.subscribe("b", 10_000, Default::default()).await;
    publisher.subscribe("c", AMPLE_CREDIT, Default::default()).await;
    assert_eq!(publisher.next().await.subscription_id, "c");
    assert!(publisher.next().await.done);
    let more = wire::Credit { subscription_id: "b".to_owned(), bytes: 10_000 };
    publisher.send(Message::Credit(more)).await;
    let batch = publisher.next().await;
    assert_eq!((batch.subscription_id.as_str(), batch.lines.len()), ("b", 10));
}

#[tokio::test]
async fn removed_tasks_are_merged_on_request_and_only_once() {
    let (mut manager, node, mut session) = start_in_session().await;
    let mut publisher = manager.accept_publisher().await;
    session.assign_all(&[task(1)]).await;
    session.wait_for_state(1, TaskState::Running).await;
    let removed = |(number, service)| RemovedTask {
        id: TaskId::from_number(number),
        service: ServiceId::from_number(service),
        slot: 7,
        first_line_at: Timestamp(150),
        logs: Arc::new(|_| {
            let line = LogLine {
                timestamp: Timestamp(150),
                stream: LogStreamName::Stdout,
                text: b"kept".to_vec(),
                is_partial: false,
                details: Default::default(),
            };
            Box::pin(futures::stream::iter([Ok(vec![line])]))
        }),
    };
    // Task 1 is just being removed, and task 3 belongs to another service.
    *node.machine.kept_logs.lock() = [(1, 1), (2, 1), (3, 2)].map(removed).into();
    for (with_removed_tasks, expected) in [(false, vec![]), (true, vec![(4, Some(7))])] {
        let options = wire::LogOptions { with_removed_tasks, ..Default::default() };
        publisher.subscribe(&with_removed_tasks.to_string(), AMPLE_CREDIT, options).await;
        let lines = publisher.next().await.lines.into_iter().enumerate();
        let kept = lines.filter(|(_, line)| line.line == b"kept");
        assert_eq!(kept.map(|(index, line)| (index, line.slot)).collect::<Vec<_>>(), expected);
        assert!(publisher.next().await.done);
    }
}

#[tokio::test]
async fn follow_includes_later_tasks() {
    let (mut manager, _node, mut session) = start_in_session().await;
    let mut publisher = manager.accept_publisher().await;
    let follow = wire::LogOptions { follow: true, ..Default::default() };
    publisher.subscribe("a", AMPLE_CREDIT, follow).await;
    assert!(publisher.next().await.caught_up);
    session.assign_all(&[task(1)]).await;
    assert_eq!(publisher.next().await.lines.len(), 10);
    publisher.send(Message::Close("a".to_owned())).await;
    // The first subscription is closed; another one shows that the stream still works.
    publisher.subscribe("b", AMPLE_CREDIT, Default::default()).await;
    assert_eq!(publisher.next().await.subscription_id, "b");
}

#[tokio::test]
async fn lines_of_several_tasks_are_in_the_order_of_time() {
    let (mut manager, node, mut session) = start_in_session().await;
    let mut publisher = manager.accept_publisher().await;
    session.assign_all(&[task(1), task(2), task(3)]).await;
    // The agent sends "wait" to the machine for each container that runs.
    node.until(|node| {
        let requests = node.machine.take_requests();
        requests.iter().filter(|request| request.starts_with("wait")).count() == 3
    })
    .await;
    // Each task has two lines at each of the times 0, 100, 200, 300 and 400, plus its own number.
    let times_at = |base: u64| [1, 1, 2, 2, 3, 3].map(|task_number| base + task_number);
    let all_times = [0, 100, 200, 300, 400].map(times_at).concat();
    for follow in [false, true] {
        for tail in [None, Some(0), Some(1), Some(7), Some(30), Some(1000), Some(u64::MAX)] {
            let options = wire::LogOptions { follow, tail, ..Default::default() };
            let id = format!("{follow} {tail:?}");
            publisher.subscribe(&id, AMPLE_CREDIT, options).await;
            let mut times = vec![];
            let mut announced_length = 0;
            loop {
                let message = publisher.next().await;
                assert_eq!(message.subscription_id, id);
                times.extend(message.lines.iter().map(|line| line.timestamp));
                announced_length += message.tail_length;
                if message.done || message.caught_up {
                    break;
                }
            }
            let total = all_times.len();
            let count = tail.map_or(total, |tail| tail.min(total as u64) as usize);
            assert_eq!(times, all_times[total - count..], "{id}");
            // A tail of `u64::MAX` exceeds `LINES_MAX` and counts as no tail, so no length is sent.
            let is_limited = tail.is_some_and(|tail| tail != u64::MAX);
            assert_eq!(announced_length, if is_limited { count as u64 } else { 0 }, "{id}");
        }
    }
}

#[tokio::test]
async fn follow_reports_damaged_logs_of_new_and_existing_tasks() {
    let (mut manager, node, mut session) = start_in_session().await;
    let mut publisher = manager.accept_publisher().await;
    let follow = wire::LogOptions { follow: true, ..Default::default() };
    let damage = || node.machine.fail_next("logs", executor::Error::Fatal("damaged".to_owned()));
    let expected = format!("task {}: damaged", TaskId::from_number(1));
    publisher.subscribe("a", AMPLE_CREDIT, follow).await;
    assert!(publisher.next().await.caught_up);
    damage();
    session.assign_all(&[task(1)]).await;
    assert_eq!(publisher.next().await.error, expected);

    damage();
    publisher.subscribe("b", AMPLE_CREDIT, follow).await;
    let message = publisher.next().await;
    assert_eq!((message.error, message.caught_up, message.done), (expected, true, false));
}
