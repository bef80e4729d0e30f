//! The shared state of the log broker, behind one lock. No I/O.
//!
//! A *publisher* is the stream of a node. A *subscriber* is the state for one reader of logs, and
//! has a *source* for each node with selected tasks. The lines that existed before a subscription
//! are merged by time, so each source holds back the others until it has sent its own. A node
//! spends credit with each line, and receives it back after the reader has taken the line. If its
//! stream breaks, a subscription with `follow` continues on the next one; others report the node.
//!
//! ```text
//! broker -> node   Open(id, selector, options, credit 256 KiB)
//! node -> broker   lines, which cost credit
//! broker -> node   Credit, after the reader has taken half of the credit
//! node -> broker   caught_up with `follow` (all existing lines are sent), otherwise done
//! broker -> node   Close(id), if the reader leaves before the node is done
//! ```

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;
use proto::logs as wire;
use proto::logs::broker_message::Message;
use store::State;
use tokio::sync::{Notify, mpsc};
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::Status;
use types::logs::{LogBatch, LogOptions, LogSelector, TaskLogLine};
use types::node::NodeState;
use types::{NodeId, Task, TaskState, Timestamp};

use crate::locate::{keeping_nodes, locate};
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
    stream_id: u64,
    messages: MessageSender,
    /// Cancels the token of the stream when it is dropped.
    _evict_on_drop: DropGuard,
}

/// State shared by streams and subscriptions.
pub(crate) type Hub = Mutex<HubState>;

/// State during one term as leader.
#[derive(Debug, Default)]
pub(crate) struct HubState {
    /// Whether this manager leads.
    is_open: bool,
    /// The last number that was used as the ID of a stream or a subscription.
    last_id: u64,
    publishers: Publishers,
    subscribers: BTreeMap<u64, Subscriber>,
}

impl HubState {
    pub(crate) fn open(&mut self) {
        self.is_open = true;
    }

    pub(crate) fn is_open(&self) -> bool {
        self.is_open
    }

    /// Number of messages that readers have not read yet.
    pub(crate) fn queue_length(&self) -> usize {
        let sources = self.subscribers.values().flat_map(|subscriber| subscriber.sources.values());
        sources.map(Source::queue_length).sum()
    }

    /// Closes everything after this manager has lost leadership.
    pub(crate) fn close(&mut self) {
        self.is_open = false;
        let reason = "the manager lost leadership";
        for (_, publisher) in std::mem::take(&mut self.publishers) {
            // If the queue is full, the node only sees the stream end.
            drop(publisher.messages.try_send(Err(Status::unavailable(reason))));
        }
        for subscriber in self.subscribers.values_mut() {
            subscriber.incomplete_reasons.push(reason.to_owned());
            for source in subscriber.sources.values_mut() {
                source.is_done = true;
            }
            subscriber.is_over = true;
            subscriber.wake.notify_one();
        }
    }

    /// Adds the stream of a node, closes its previous one, and requests logs for open
    /// subscriptions. Returns the ID of the stream. `evicted` is canceled when the stream must end.
    pub(crate) fn add_publisher(
        &mut self,
        node: NodeId,
        messages: MessageSender,
        evicted: CancellationToken,
    ) -> u64 {
        self.last_id += 1;
        let stream_id = self.last_id;
        let publisher = Publisher { stream_id, messages, _evict_on_drop: evicted.drop_guard() };
        self.publishers.insert(node, publisher);
        for (id, subscriber) in &mut self.subscribers {
            if let Some(source) = subscriber.sources.get_mut(&node)
                && !source.is_done
            {
                let options = resume_options(subscriber.options, source);
                let selector = &subscriber.selector;
                request_logs(&mut self.publishers, *id, selector, options, node, source);
            }
        }
        stream_id
    }

    /// Removes the closed stream of a node, unless a newer one has already replaced it.
    pub(crate) fn remove_publisher(&mut self, node: NodeId, stream_id: u64) {
        if self.publishers.get(&node).is_none_or(|current| current.stream_id != stream_id) {
            return;
        }
        self.publishers.remove(&node);
        for subscriber in self.subscribers.values_mut() {
            let Some(source) = subscriber.sources.get_mut(&node) else { continue };
            source.requested_on_stream = None;
            // The lines of the other nodes no longer wait for the existing lines of this one.
            source.has_caught_up = true;
            source.unread_tail_lines = 0;
            subscriber.wake.notify_one();
            if !subscriber.options.follow && !source.is_done {
                source.is_done = true;
                subscriber.incomplete_reasons.push(format!("node {node}: the connection was lost"));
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
        if self.subscribers.len() >= SUBSCRIPTIONS_MAX {
            return None;
        }
        self.last_id += 1;
        let id = self.last_id;
        let (mut nodes, unscheduled) = locate(&selector, state);
        let mut subscriber = Subscriber {
            selector,
            options,
            sources: BTreeMap::new(),
            incomplete_reasons: vec![],
            is_over: false,
            wake,
        };
        if !options.follow {
            let not_scheduled = |task| format!("task {task} has not been scheduled");
            subscriber.incomplete_reasons.extend(unscheduled.into_iter().map(not_scheduled));
        }
        for node in keeping_nodes(state).filter(|_| options.with_removed_tasks) {
            if node.status.state != NodeState::Down {
                nodes.insert(node.id);
            } else if !nodes.contains(&node.id) {
                // Waiting for it would delay every reader for as long as the node is away.
                let name = node.hostname();
                let reason = format!("node {name} is down, and may have lines of removed tasks");
                subscriber.incomplete_reasons.push(reason);
            }
        }
        for node in nodes {
            let source = subscriber.sources.entry(node).or_default();
            request_logs(&mut self.publishers, id, &subscriber.selector, options, node, source);
        }
        subscriber.finish_if_done();
        self.subscribers.insert(id, subscriber);
        Some(id)
    }

    pub(crate) fn unsubscribe(&mut self, id: u64) {
        let Some(subscriber) = self.subscribers.remove(&id) else { return };
        for (node, source) in subscriber.sources {
            if !source.is_done && source.requested_on_stream.is_some() {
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
        for (id, subscriber) in &mut self.subscribers {
            if subscriber.options.follow
                && subscriber.selector.selects(task)
                && !subscriber.sources.contains_key(&node)
            {
                let source = subscriber.sources.entry(node).or_default();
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
    pub(crate) fn mark_unconnected_unavailable(&mut self, id: u64) {
        let Some(subscriber) = self.subscribers.get_mut(&id) else { return };
        for (node, source) in &mut subscriber.sources {
            if source.requested_on_stream.is_some() || source.is_done {
                continue;
            }
            source.has_caught_up = true;
            if !subscriber.options.follow {
                source.is_done = true;
                subscriber.incomplete_reasons.push(format!("node {node} is not available"));
            }
        }
        subscriber.finish_if_done();
    }

    /// Stops holding back the lines of a subscription for nodes that send nothing.
    pub(crate) fn skip_silent(&mut self, id: u64) {
        if let Some(subscriber) = self.subscribers.get_mut(&id) {
            let sources = subscriber.sources.values_mut();
            sources.for_each(Source::skip_if_silent);
        }
    }

    /// Handles the lines of a node for a subscription. Nodes are not trusted: anything invalid or
    /// not requested is dropped, as are the lines of other nodes' tasks. Nothing shows on which node
    /// a removed task ran, so its lines are accepted from any, under the ID of that node.
    pub(crate) fn receive(
        &mut self,
        state: &State,
        node: NodeId,
        message: wire::PublishMessage,
    ) -> Result<(), Status> {
        let Ok(id) = message.subscription_id.parse::<u64>() else { return Ok(()) };
        // The subscription may have been closed while the message was in transit.
        let Some(subscriber) = self.subscribers.get_mut(&id) else { return Ok(()) };
        let Some(source) = subscriber.sources.get_mut(&node) else { return Ok(()) };
        let spent = message.lines.iter().map(cost).sum();
        source.credit = source.credit.checked_sub(spent).ok_or_else(|| {
            Status::resource_exhausted("the node sent more lines than its credit allows")
        })?;
        let mut lines = VecDeque::with_capacity(message.lines.len());
        let node_id = node.to_string();
        for mut line in message.lines {
            // The ID from the node's certificate replaces the one that it claims.
            line.node_id.clone_from(&node_id);
            let Ok(mut line) = TaskLogLine::try_from(line) else { continue };
            let is_own = match state.task(line.task_id) {
                Some(task) => {
                    line.slot = None;
                    task.node_id == Some(node)
                        && task.service_id == line.service_id
                        && subscriber.selector.selects(task)
                }
                None => {
                    subscriber.options.with_removed_tasks
                        && subscriber.selector.selects_removed(line.service_id, line.task_id)
                }
            };
            if is_own {
                source.latest = source.latest.max(Some(line.line.timestamp));
                lines.push_back(line);
            }
        }
        source.push(lines, spent);
        source.unread_tail_lines += message.tail_length;
        source.has_caught_up |= message.caught_up;
        source.is_done |= message.done;
        subscriber.wake.notify_one();
        if !message.error.is_empty() {
            subscriber.note_error(node, &message.error);
        }
        if message.done {
            subscriber.finish_if_done();
        }
        Ok(())
    }

    /// Returns the next batch of a subscription.
    pub(crate) fn next_batch(&mut self, id: u64) -> ReadResult {
        let Some(subscriber) = self.subscribers.get_mut(&id) else { return ReadResult::End };
        let lines = subscriber.next_lines();
        for (node, source) in &mut subscriber.sources {
            let is_sending = !source.is_done && source.requested_on_stream.is_some();
            // Granted in halves, because a grant per message would double the number of messages.
            if is_sending && source.to_grant >= CREDIT / 2 {
                let bytes = std::mem::take(&mut source.to_grant);
                source.credit += bytes;
                let credit = wire::Credit { subscription_id: id.to_string(), bytes };
                send_message(&mut self.publishers, *node, Message::Credit(credit));
            }
        }
        // A reader that follows would never see reasons that wait for the end.
        let reports_now =
            if subscriber.is_over { lines.is_empty() } else { subscriber.options.follow };
        let incomplete =
            if reports_now { std::mem::take(&mut subscriber.incomplete_reasons) } else { vec![] };
        if !lines.is_empty() || !incomplete.is_empty() {
            ReadResult::Batch(LogBatch { lines, incomplete })
        } else if subscriber.is_over {
            ReadResult::End
        } else {
            ReadResult::Nothing
        }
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
    match source.latest {
        Some(latest) if latest.is_set() => {
            LogOptions { tail: None, since: Timestamp(latest.0 + 1), ..options }
        }
        _ => options,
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
    source.requested_on_stream = send_message(publishers, node, Message::Open(subscription));
}

/// Sends a message to a node, and returns the ID of its stream. If the queue is full, the stream
/// is closed instead; the node opens a new one when it recovers.
fn send_message(publishers: &mut Publishers, node: NodeId, message: Message) -> Option<u64> {
    let publisher = publishers.get(&node)?;
    if publisher.messages.try_send(Ok(wire::BrokerMessage { message: Some(message) })).is_ok() {
        return Some(publisher.stream_id);
    }
    publishers.remove(&node);
    None
}

#[cfg(test)]
impl HubState {
    pub(crate) fn publishers_count(&self) -> usize {
        self.publishers.len()
    }

    pub(crate) fn subscriptions_count(&self) -> usize {
        self.subscribers.len()
    }
}
