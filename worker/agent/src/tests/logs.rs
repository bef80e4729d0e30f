//! Publishing logs. All tasks belong to service 1, and each has ten lines of 1000 bytes.

use proto::logs as wire;
use proto::logs::broker_message::Message;
use types::{ServiceId, TaskId, TaskState};

use super::manager::{Publisher, start_in_session};
use super::task;

/// More credit, in bytes, than any subscription of these tests uses.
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
        let time = std::time::Duration::from_secs(30);
        let message = tokio::time::timeout(time, self.incoming.message()).await;
        message.expect("a line is published").unwrap().unwrap()
    }
}

#[tokio::test]
async fn logs_are_published_within_credit() {
    let (mut manager, _node, mut session) = start_in_session().await;
    let mut publisher = manager.publisher().await;
    session.assign_all(&[task(1)]).await;
    session.wait_for_state(1, TaskState::Running).await;

    let last_three = wire::LogOptions { tail: Some(3), ..Default::default() };
    publisher.subscribe("a", AMPLE_CREDIT, last_three).await;
    assert_eq!(publisher.next().await.tail_length, 3);
    let lines = publisher.next().await;
    assert_eq!((lines.subscription_id.as_str(), lines.lines.len()), ("a", 3));
    assert_eq!(lines.lines[0].task_id, TaskId::from_number(1).to_string());
    let end = publisher.next().await;
    assert!(end.done && end.error.is_empty());

    // Ten lines cost 10,640 bytes with overhead. "b" must wait for credit, and does not delay "c".
    publisher.subscribe("b", 10_000, Default::default()).await;
    publisher.subscribe("c", AMPLE_CREDIT, Default::default()).await;
    assert_eq!(publisher.next().await.subscription_id, "c");
    assert!(publisher.next().await.done);
    let more = wire::Credit { subscription_id: "b".to_owned(), bytes: 10_000 };
    publisher.send(Message::Credit(more)).await;
    let lines = publisher.next().await;
    assert_eq!((lines.subscription_id.as_str(), lines.lines.len()), ("b", 10));
}

#[tokio::test]
async fn follow_includes_later_tasks() {
    let (mut manager, _node, mut session) = start_in_session().await;
    let mut publisher = manager.publisher().await;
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
    let mut publisher = manager.publisher().await;
    session.assign_all(&[task(1), task(2), task(3)]).await;
    // The agent sends "wait" to the machine for each container that runs.
    node.until(|node| {
        let requests = node.machine.take_requests();
        requests.iter().filter(|request| request.starts_with("wait")).count() == 3
    })
    .await;
    // Each of the three tasks has two lines at 0, 100, 200, 300 and 400, plus its number.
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
            let count = tail.map_or(30, |tail| tail.min(30)) as usize;
            assert_eq!(times, all_times[30 - count..], "{id}");
            // A tail of `u64::MAX` exceeds the limit and counts as no tail, so no length is sent.
            let is_limited = tail.is_some_and(|tail| tail <= 1000);
            assert_eq!(announced_length, if is_limited { count as u64 } else { 0 }, "{id}");
        }
    }
}
