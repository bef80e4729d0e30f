//! Publishes container logs to the leader's log broker: existing lines in the order of time, then
//! new ones as they arrive. For flow control, the broker grants each subscription credit in bytes,
//! which its lines use up.
//!
//! ```text
//! broker -> agent    Open(selector, options, credit), later Credit(bytes) and Close
//! agent  -> broker   tail_length (with a tail), lines, then done, or caught_up and new lines
//! ```

mod history;
mod tail;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use background::joined;
use futures::StreamExt;
use proto::logs as wire;
use proto::logs::broker_message::Message;
use proto::logs::log_broker_client::LogBrokerClient;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::{AbortHandle, JoinSet};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use types::logs::{LogLine, LogOptions, LogSelector, TaskLogLine};
use types::{NodeId, TaskState, TaskStatus, Timestamp};

use crate::tasks::{LogSource, Tasks};
use history::{History, TaskLog};

/// Maximum credit that a message costs, unless a single line costs more.
const MESSAGE_COST_MAX: usize = 32 << 10;
/// Maximum number of messages that wait for the connection.
const OUTGOING_MAX: usize = 16;
/// Delay before a broken stream is reopened within a session.
const REOPEN_DELAY: Duration = Duration::from_millis(250);

/// Publishes logs until the caller drops it at the end of the session.
pub(crate) async fn publish(channel: Channel, tasks: Tasks, node_id: NodeId) -> Infallible {
    loop {
        if let Err(status) = serve_stream(channel.clone(), &tasks, node_id).await {
            tracing::debug!(%status, "log stream failed");
        }
        tokio::time::sleep(REOPEN_DELAY).await;
    }
}

/// Opens one stream to the broker, and serves its subscriptions until the stream ends.
async fn serve_stream(
    channel: Channel,
    tasks: &Tasks,
    node_id: NodeId,
) -> Result<(), tonic::Status> {
    let (outgoing, outgoing_receiver) = mpsc::channel(OUTGOING_MAX);
    let client = LogBrokerClient::new(channel);
    let mut incoming = client.publish(ReceiverStream::new(outgoing_receiver)).await?;
    let mut publications = JoinSet::new();
    let mut subscriptions: BTreeMap<String, (AbortHandle, Arc<Semaphore>)> = BTreeMap::new();
    loop {
        let received = tokio::select! {
            result = incoming.message() => result?,
            Some(ended) = publications.join_next() => {
                // An aborted publication has no result, and was removed by its `Close`.
                if let Some(id) = joined(ended) {
                    subscriptions.remove::<String>(&id);
                }
                continue;
            }
        };
        let Some(wire::BrokerMessage { message }) = received else { return Ok(()) };
        match message {
            Some(Message::Open(subscription)) => {
                let id = subscription.id.clone();
                let credit = Arc::new(Semaphore::new(permits_for(subscription.credit)));
                let publication = Publication {
                    id: id.clone(),
                    node_id,
                    outgoing: outgoing.clone(),
                    credit: credit.clone(),
                };
                let handle = publications.spawn(publication.run(subscription, tasks.clone()));
                subscriptions.insert(id, (handle, credit));
            }
            Some(Message::Close(id)) => {
                if let Some((handle, _)) = subscriptions.remove(&id) {
                    handle.abort();
                }
            }
            Some(Message::Credit(grant)) => {
                if let Some((_, credit)) = subscriptions.get(&grant.subscription_id) {
                    let room = Semaphore::MAX_PERMITS - credit.available_permits();
                    credit.add_permits(permits_for(grant.bytes).min(room));
                }
            }
            // A message that only a newer broker knows.
            None => {}
        }
    }
}

fn has_started(status: &TaskStatus) -> bool {
    status.state >= TaskState::Starting
}

fn permits_for(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX).min(Semaphore::MAX_PERMITS)
}

/// The sending side of one subscription. `credit` has one permit for each byte that it may send.
#[derive(Clone)]
struct Publication {
    id: String,
    node_id: NodeId,
    outgoing: mpsc::Sender<wire::PublishMessage>,
    credit: Arc<Semaphore>,
}

impl Publication {
    /// Publishes the logs of all selected tasks, reports the end, and returns the subscription ID.
    /// With `follow` it runs until the subscription is closed, because new tasks can be added.
    async fn run(self, subscription: wire::Subscription, tasks: Tasks) -> String {
        let options = LogOptions::from(subscription.options.unwrap_or_default());
        let selector = LogSelector::from(subscription.selector.unwrap_or_default());
        // The signal for new tasks is reset before the tasks are listed, so that none is missed.
        let mut added = tasks.added();
        added.mark_unchanged();
        let mut sources = tasks.log_sources(&selector, self.node_id);
        let mut seen: BTreeSet<_> = sources.iter().map(|source| source.id).collect();
        if options.with_removed_tasks {
            // A task that is being removed can be in both lists.
            let removed = tasks.removed_log_sources(&selector).await;
            sources.extend(removed.into_iter().filter(|source| seen.insert(source.id)));
        }
        // With `follow`, tasks that have not started, and so have no logs yet, are read later.
        let is_read_now = |source: &LogSource| {
            let observed = source.observed.as_ref();
            !options.follow || observed.is_none_or(|status| has_started(&status.borrow()))
        };
        let (read_now, unstarted): (Vec<_>, Vec<_>) = sources.into_iter().partition(is_read_now);
        let (logs, problems) = self.publish_history(read_now, options, tasks.now()).await;
        let mut error = problems.into_iter().collect::<Vec<_>>().join("; ");
        if options.follow {
            let error = std::mem::take(&mut error);
            let caught_up = wire::PublishMessage { caught_up: true, error, ..self.empty_message() };
            self.send(caught_up).await;
            let mut readers = JoinSet::new();
            for log in logs {
                let publication = self.clone();
                readers.spawn(async move { publication.follow(log).await });
            }
            let mut new_sources = unstarted;
            loop {
                for source in new_sources {
                    let publication = self.clone();
                    readers.spawn(async move { publication.follow_new(source, options).await });
                }
                tokio::select! {
                    result = added.changed() => if result.is_err() { break },
                    Some(ended) = readers.join_next() => drop(joined(ended)),
                }
                new_sources = tasks.log_sources(&selector, self.node_id);
                new_sources.retain(|source| seen.insert(source.id));
            }
        }
        // With `follow`, the broker closes before this point.
        self.send(wire::PublishMessage { done: true, error, ..self.empty_message() }).await;
        self.id
    }

    /// Publishes the existing lines of these tasks. Returns the logs that have not ended, and an
    /// error message for each log that could not be read completely.
    async fn publish_history(
        &self,
        sources: Vec<LogSource>,
        options: LogOptions,
        opened_at: Timestamp,
    ) -> (Vec<TaskLog>, BTreeSet<String>) {
        let mut history = History::open(sources, options, opened_at).await;
        if let Some(length) = history.tail_length() {
            let message = wire::PublishMessage { tail_length: length, ..self.empty_message() };
            self.send(message).await;
        }
        let mut lines = LineBuffer::new(self);
        while let Some((source, line)) = history.next().await {
            lines.add(source, line).await;
        }
        lines.flush().await;
        history.finish()
    }

    /// Publishes the logs of a task that had not started yet.
    async fn follow_new(&self, mut source: LogSource, options: LogOptions) {
        // The wait fails if the task was removed. Its log is then empty, and ends at once.
        if let Some(observed) = &mut source.observed {
            drop(observed.wait_for(has_started).await);
        }
        // All its lines are new, so the tail does not limit them.
        let stream = (source.logs)(LogOptions { tail: None, ..options });
        self.follow(TaskLog { source, stream: Some(stream), lines: VecDeque::new() }).await;
    }

    /// Publishes new lines of a task until its log ends, or the error if it cannot be read.
    async fn follow(&self, log: TaskLog) {
        let mut lines = LineBuffer::new(self);
        for line in log.lines {
            lines.add(&log.source, line).await;
        }
        lines.flush().await;
        let Some(mut stream) = log.stream else { return };
        while let Some(result) = stream.next().await {
            let batch = match result {
                Ok(batch) => batch,
                Err(cause) => {
                    let error = format!("task {}: {cause}", log.source.id);
                    return self.send(wire::PublishMessage { error, ..self.empty_message() }).await;
                }
            };
            for line in batch {
                lines.add(&log.source, line).await;
            }
            lines.flush().await;
        }
    }

    /// Waits for credit. Spends it in parts, because a broker may grant less than a line costs.
    async fn take_credit(&self, mut cost: usize) {
        while cost > 0 {
            let part = cost.min(MESSAGE_COST_MAX);
            let permits = u32::try_from(part).expect("`MESSAGE_COST_MAX` fits");
            self.credit.acquire_many(permits).await.expect("credit is never closed").forget();
            cost -= part;
        }
    }

    async fn send(&self, message: wire::PublishMessage) {
        // If the stream is broken, `serve_stream` returns and thereby aborts this subscription.
        drop(self.outgoing.send(message).await);
    }

    fn empty_message(&self) -> wire::PublishMessage {
        wire::PublishMessage { subscription_id: self.id.clone(), ..Default::default() }
    }
}

/// Collects lines in a message, and sends it before it would cost more than [`MESSAGE_COST_MAX`].
struct LineBuffer<'a> {
    publication: &'a Publication,
    message: wire::PublishMessage,
    cost: usize,
}

impl<'a> LineBuffer<'a> {
    fn new(publication: &'a Publication) -> Self {
        Self { publication, message: publication.empty_message(), cost: 0 }
    }

    async fn add(&mut self, source: &LogSource, line: LogLine) {
        let cost = proto::log_line_cost(&line.text, &line.details);
        if self.cost + cost > MESSAGE_COST_MAX {
            self.flush().await;
        }
        let line = TaskLogLine {
            service_id: source.service,
            task_id: source.id,
            node_id: self.publication.node_id,
            slot: Some(source.slot),
            line,
        };
        self.message.lines.push(line.into());
        self.cost += cost;
    }

    async fn flush(&mut self) {
        if self.message.lines.is_empty() {
            return;
        }
        let message = std::mem::replace(&mut self.message, self.publication.empty_message());
        self.publication.take_credit(std::mem::take(&mut self.cost)).await;
        self.publication.send(message).await;
    }
}
