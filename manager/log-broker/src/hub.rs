//! State of publishers (the streams of nodes) and subscriptions behind one lock. No I/O.
//!
//! A subscription has a source for each node with selected tasks. A node spends credit with each
//! line, and receives it back after the reader has taken the line. If the stream of a node breaks,
//! a subscription with `follow` continues after the node's latest line on its next stream; any
//! other one reports that node as incomplete.
//!
//! ```text
//! broker -> node   Open(id, selector, options, credit 256 KiB)
//! node -> broker   lines, which cost credit
//! broker -> node   Credit, after the reader has taken half of the credit
//! node -> broker   caught_up with `follow`, otherwise done
//! broker -> node   Close(id), if the reader leaves before the node is done
//! ```

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use proto::logs::broker_message::Message;
use proto::logs::{self as wire};
use store::State;
use tokio::sync::{Notify, mpsc};
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::Status;
use types::logs::{LogBatch, LogOptions, LogSelector, TaskLogLine};
use types::{NodeId, Task, TaskState, Timestamp};

use crate::locate::locate;
use crate::subscriber::{Source, Subscriber};

/// Maximum number of unread bytes that a node can send for a subscription.
pub(crate) const CREDIT: u64 = 256 << 10;
/// Maximum number of queued messages per node. A node with more is stuck.
pub(crate) const MESSAGES_MAX: usize = 1024;
pub(crate) const SUBSCRIPTIONS_MAX: usize = 256;

/// Channel for messages to a node.
pub(crate) type MessageSender = mpsc::Sender<Result<wire::BrokerMessage, Status>>;

type Publishers = BTreeMap<NodeId, Publisher>;

/// Stream of a node. Dropping it closes the stream.
#[derive(Debug)]
struct Publisher {
    /// Distinguishes this stream from earlier and later ones of the same node.
    key: u64,
    messages: MessageSender,
    _alive: DropGuard,
}

/// State shared by streams and subscriptions.
#[derive(Debug, Default)]
pub(crate) struct Hub {
    inner: Mutex<Inner>,
}

/// State during one term as leader.
#[derive(Debug, Default)]
pub(crate) struct Inner {
    is_open: bool,
    /// The last number that was used as the key of a stream or the ID of a subscription.
    last_key: u64,
    publishers: Publishers,
    subscriptions: BTreeMap<u64, Subscriber>,
}

impl Hub {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }
}

impl Inner {
    pub(crate) fn open(&mut self) {
        self.is_open = true;
    }

    pub(crate) fn is_open(&self) -> bool {
        self.is_open
    }

    /// Number of messages that readers have not read yet.
    pub(crate) fn queue_length(&self) -> usize {
        let subscribers = self.subscriptions.values();
        let sources = subscribers.flat_map(|subscriber| subscriber.nodes.values());
        sources.map(Source::queue_length).sum()
    }

    /// Closes everything after this manager has lost leadership.
    pub(crate) fn close(&mut self) {
        self.is_open = false;
        for (_, publisher) in std::mem::take(&mut self.publishers) {
            let status = Status::unavailable("the manager lost leadership");
            // If the queue is full, the node only sees the stream end.
            drop(publisher.messages.try_send(Err(status)));
        }
        for subscriber in self.subscriptions.values_mut() {
            subscriber.incomplete.push("the manager lost leadership".to_owned());
            for source in subscriber.nodes.values_mut() {
                source.is_done = true;
            }
            subscriber.is_over = true;
            subscriber.wake.notify_one();
        }
    }

    /// Adds the stream of a node, closes its previous one, and requests logs for open
    /// subscriptions.
    ///
    /// Returns the key of the stream. `alive` is canceled when the stream must end.
    pub(crate) fn add_publisher(
        &mut self,
        node: NodeId,
        messages: MessageSender,
        alive: CancellationToken,
    ) -> u64 {
        self.last_key += 1;
        let key = self.last_key;
        let publisher = Publisher { key, messages, _alive: alive.drop_guard() };
        self.publishers.insert(node, publisher);
        for (id, subscriber) in &mut self.subscriptions {
            if let Some(source) = subscriber.nodes.get_mut(&node)
                && !source.is_done
            {
                let options = resume_options(subscriber.options, source);
                let selector = &subscriber.selector;
                request_logs(&mut self.publishers, *id, selector, options, node, source);
            }
        }
        key
    }

    /// Removes the closed stream of a node.
    pub(crate) fn publisher_gone(&mut self, node: NodeId, key: u64) {
        if self.publishers.get(&node).is_none_or(|current| current.key != key) {
            return;
        }
        self.publishers.remove(&node);
        for subscriber in self.subscriptions.values_mut() {
            let Some(source) = subscriber.nodes.get_mut(&node) else { continue };
            source.requested_on = None;
            // The lines of the other nodes no longer wait for the existing lines of this one.
            source.has_caught_up = true;
            source.tail_length = 0;
            subscriber.wake.notify_one();
            if !subscriber.options.follow && !source.is_done {
                source.is_done = true;
                subscriber.incomplete.push(format!("node {node}: the connection was lost"));
                subscriber.finish_if_done();
            }
        }
    }

    /// Adds a subscription and requests logs from all connected nodes. Returns its ID; `None` if
    /// there are too many.
    pub(crate) fn subscribe(
        &mut self,
        state: &State,
        selector: LogSelector,
        options: LogOptions,
        wake: Arc<Notify>,
    ) -> Option<u64> {
        if self.subscriptions.len() >= SUBSCRIPTIONS_MAX {
            return None;
        }
        self.last_key += 1;
        let id = self.last_key;
        let (nodes, unscheduled) = locate(&selector, state);
        let mut subscriber = Subscriber {
            selector,
            options,
            nodes: BTreeMap::new(),
            incomplete: vec![],
            is_over: false,
            wake,
        };
        if !options.follow {
            let not_scheduled = |task| format!("task {task} has not been scheduled");
            subscriber.incomplete.extend(unscheduled.into_iter().map(not_scheduled));
        }
        for node in nodes {
            let source = subscriber.nodes.entry(node).or_default();
            request_logs(&mut self.publishers, id, &subscriber.selector, options, node, source);
        }
        subscriber.finish_if_done();
        self.subscriptions.insert(id, subscriber);
        Some(id)
    }

    pub(crate) fn unsubscribe(&mut self, id: u64) {
        let Some(subscriber) = self.subscriptions.remove(&id) else { return };
        for (node, source) in subscriber.nodes {
            if !source.is_done && source.requested_on.is_some() {
                send_message(&mut self.publishers, node, Message::Close(id.to_string()));
            }
        }
    }

    /// Requests the logs of a newly assigned task for the subscriptions that follow it.
    pub(crate) fn follow_if_assigned(&mut self, task: &Task) {
        let Some(node) = task.node_id else { return };
        if task.status.state < TaskState::Assigned {
            return;
        }
        for (id, subscriber) in &mut self.subscriptions {
            if subscriber.options.follow
                && subscriber.selector.selects(task)
                && !subscriber.nodes.contains_key(&node)
            {
                let source = subscriber.nodes.entry(node).or_default();
                // The task was assigned after the subscription, so other nodes need not wait for
                // earlier lines of it.
                source.has_caught_up = true;
                let options = subscriber.options;
                let selector = &subscriber.selector;
                request_logs(&mut self.publishers, *id, selector, options, node, source);
            }
        }
    }

    /// Stops waiting for nodes without a stream and, without `follow`, reports them as unavailable.
    /// Called after a delay, because nodes need a moment to reconnect to a new leader.
    pub(crate) fn mark_absent_unavailable(&mut self, id: u64) {
        let Some(subscriber) = self.subscriptions.get_mut(&id) else { return };
        for (node, source) in &mut subscriber.nodes {
            if source.requested_on.is_some() || source.is_done {
                continue;
            }
            source.has_caught_up = true;
            if !subscriber.options.follow {
                source.is_done = true;
                subscriber.incomplete.push(format!("node {node} is not available"));
            }
        }
        subscriber.finish_if_done();
    }

    /// Stops holding back the lines of a subscription for nodes that send nothing.
    pub(crate) fn skip_silent(&mut self, id: u64) {
        if let Some(subscriber) = self.subscriptions.get_mut(&id) {
            let sources = subscriber.nodes.values_mut();
            sources.for_each(Source::skip_if_silent);
        }
    }

    /// Handles the lines of a node for a subscription. Lines of other nodes' tasks are dropped.
    pub(crate) fn receive(
        &mut self,
        state: &State,
        node: NodeId,
        message: wire::PublishMessage,
    ) -> Result<(), Status> {
        let Ok(id) = message.subscription_id.parse::<u64>() else { return Ok(()) };
        // The subscription may have been closed while the message was in transit.
        let Some(subscriber) = self.subscriptions.get_mut(&id) else { return Ok(()) };
        let Some(source) = subscriber.nodes.get_mut(&node) else { return Ok(()) };
        let spent = message.lines.iter().map(cost).sum();
        source.credit = source.credit.checked_sub(spent).ok_or_else(|| {
            Status::resource_exhausted("the node sent more lines than its credit allows")
        })?;
        let mut lines = VecDeque::with_capacity(message.lines.len());
        let node_id = node.to_string();
        for mut line in message.lines {
            line.node_id.clone_from(&node_id);
            let Ok(line) = TaskLogLine::try_from(line) else { continue };
            let task = state.task(line.task_id);
            let is_own = task.is_some_and(|task| {
                task.node_id == Some(node)
                    && task.service_id == line.service_id
                    && subscriber.selector.selects(task)
            });
            if is_own {
                source.latest = source.latest.max(line.line.timestamp);
                lines.push_back(line);
            }
        }
        source.push(lines, spent);
        source.tail_length += message.tail_length;
        source.has_caught_up |= message.caught_up;
        subscriber.wake.notify_one();
        if message.done {
            source.is_done = true;
            if !message.error.is_empty() {
                subscriber.incomplete.push(format!("node {node}: {}", message.error));
            }
            subscriber.finish_if_done();
        }
        Ok(())
    }

    /// Returns the next batch of a subscription.
    pub(crate) fn take(&mut self, id: u64) -> ReadResult {
        let Some(subscriber) = self.subscriptions.get_mut(&id) else { return ReadResult::End };
        let lines = subscriber.next();
        for (node, source) in &mut subscriber.nodes {
            // Granted in halves, because a grant per message would double the number of messages.
            if source.to_grant >= CREDIT / 2 && !source.is_done && source.requested_on.is_some() {
                let bytes = std::mem::take(&mut source.to_grant);
                source.credit += bytes;
                let credit = wire::Credit { subscription_id: id.to_string(), bytes };
                send_message(&mut self.publishers, *node, Message::Credit(credit));
            }
        }
        if !lines.is_empty() {
            return ReadResult::Batch(LogBatch { lines, incomplete: vec![] });
        }
        if !subscriber.is_over {
            return ReadResult::Nothing;
        }
        if subscriber.incomplete.is_empty() {
            return ReadResult::End;
        }
        let incomplete = std::mem::take(&mut subscriber.incomplete);
        ReadResult::Batch(LogBatch { lines: vec![], incomplete })
    }
}

/// Result of reading a subscription.
#[derive(Debug)]
pub(crate) enum ReadResult {
    Batch(LogBatch),
    /// No new lines yet.
    Nothing,
    /// The subscription has ended.
    End,
}

/// Options for resuming after a broken stream, one nanosecond after the node's latest line.
fn resume_options(options: LogOptions, source: &Source) -> LogOptions {
    if source.latest.is_set() {
        LogOptions { tail: None, since: Timestamp(source.latest.0 + 1), ..options }
    } else {
        options
    }
}

/// Credit that a line costs.
fn cost(line: &wire::LogLine) -> u64 {
    proto::log_line_cost(&line.line, &line.details) as u64
}

/// Requests logs from a node if it has a stream.
fn request_logs(
    publishers: &mut Publishers,
    id: u64,
    selector: &LogSelector,
    options: LogOptions,
    node: NodeId,
    source: &mut Source,
) {
    let subscription = wire::Subscription {
        id: id.to_string(),
        selector: Some(selector.into()),
        options: Some(options.into()),
        credit: CREDIT,
    };
    source.credit = CREDIT;
    source.to_grant = 0;
    source.requested_on = send_message(publishers, node, Message::Open(subscription));
}

/// Sends a message to a node, and returns the key of its stream. If the queue is full, the stream
/// is closed instead; the node opens a new one when it recovers.
fn send_message(publishers: &mut Publishers, node: NodeId, message: Message) -> Option<u64> {
    let publisher = publishers.get(&node)?;
    let key = publisher.key;
    if publisher.messages.try_send(Ok(wire::BrokerMessage { message: Some(message) })).is_err() {
        publishers.remove(&node);
        return None;
    }
    Some(key)
}

#[cfg(test)]
impl Inner {
    pub(crate) fn publishers_count(&self) -> usize {
        self.publishers.len()
    }

    pub(crate) fn subscriptions_count(&self) -> usize {
        self.subscriptions.len()
    }
}
