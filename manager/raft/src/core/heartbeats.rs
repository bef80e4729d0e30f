//! The heartbeats for a member, on one stream. A separate call for each heartbeat would cost
//! several times as much, and its timeout would hide how long a late response takes. The member
//! responds in order, so each response belongs to the oldest unanswered heartbeat.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use parking_lot::Mutex;
use proto::raft as pb;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;

use super::shared_state::SharedState;
use crate::transport::{CallError, Lane, Peers};

/// Time without a response after which the connection is replaced, on a LAN.
const STALL_MAX: Duration = Duration::from_millis(1_500);
/// Upper limit of [`STALL_MAX`] when it is scaled for a slow network. TCP backs off its
/// retransmissions exponentially, so a new connection recovers sooner than a stalled one.
const SLOW_STALL_MAX: Duration = Duration::from_secs(6);

type Response = Result<pb::AppendEntriesResponse, CallError>;
type QueuedHeartbeat = (pb::AppendEntriesRequest, oneshot::Sender<Response>);

/// A stream of heartbeats. It connects in the background, and ends when it is dropped.
pub(super) struct Heartbeats {
    addr: String,
    peers: Peers,
    /// [`Peers::generation`] when the stream was opened. It changes with the TLS credentials.
    generation: u64,
    queue: mpsc::Sender<QueuedHeartbeat>,
    unanswered: Unanswered,
    /// Holds the [`StreamTask`], and aborts it on drop.
    task: JoinSet<()>,
}

/// Sent heartbeats, oldest first.
#[derive(Clone, Default)]
struct Unanswered(Arc<Mutex<VecDeque<SentHeartbeat>>>);

struct SentHeartbeat {
    sent_at: Instant,
    /// Whether its round trip is recorded. Only one unanswered heartbeat is measured, because a
    /// single stall delays all of them.
    is_measured: bool,
    reply: oneshot::Sender<Response>,
}

impl Unanswered {
    fn push(&self, reply: oneshot::Sender<Response>) {
        let mut heartbeats = self.0.lock();
        let is_measured = heartbeats.iter().all(|sent| !sent.is_measured);
        heartbeats.push_back(SentHeartbeat { sent_at: Instant::now(), is_measured, reply });
    }
}

impl Heartbeats {
    pub(super) fn open(peers: &Peers, shared: &Arc<SharedState>, member: u64, addr: &str) -> Self {
        let (queue, queued) = mpsc::channel(1);
        let stream_task = StreamTask {
            peers: peers.clone(),
            shared: Arc::clone(shared),
            member,
            addr: addr.to_owned(),
            unanswered: Unanswered::default(),
        };
        let unanswered = stream_task.unanswered.clone();
        let mut task = JoinSet::new();
        task.spawn(stream_task.run(queued));
        Self {
            addr: addr.to_owned(),
            peers: peers.clone(),
            generation: peers.generation(),
            queue,
            unanswered,
            task,
        }
    }

    /// Whether the stream works, with the current address and credentials. If it has stalled, this
    /// also drops its connection, so that the next stream gets a new one.
    pub(super) fn check_usable(&mut self, addr: &str, shared: &SharedState) -> bool {
        let limit = shared.timeouts.scaled(STALL_MAX).min(SLOW_STALL_MAX);
        let oldest = self.unanswered.0.lock().front().map(|heartbeat| heartbeat.sent_at);
        if oldest.is_some_and(|sent_at| sent_at.elapsed() > limit) {
            self.peers.disconnect(&self.addr, Lane::Control);
            return false;
        }
        // A task that has panicked is replaced like one that has returned. Joining empties the set.
        let has_ended = self.task.try_join_next().is_some() || self.task.is_empty();
        !has_ended && self.addr == addr && self.generation == self.peers.generation()
    }

    /// Sends a heartbeat and waits for its response.
    pub(super) async fn send(&self, request: pb::AppendEntriesRequest) -> Response {
        let (reply, response) = oneshot::channel();
        // If the task has ended, `reply` is dropped, and the next line returns the error.
        drop(self.queue.send((request, reply)).await);
        response.await.unwrap_or_else(|_| Err(stream_ended_error(&self.addr)))
    }
}

/// The background task that writes and reads the stream.
struct StreamTask {
    peers: Peers,
    shared: Arc<SharedState>,
    member: u64,
    addr: String,
    unanswered: Unanswered,
}

impl StreamTask {
    /// Sends the queued heartbeats and delivers their responses. The error that ends the stream
    /// goes to the oldest heartbeat, if its sender still waits. The others fail because their
    /// `reply` is dropped.
    async fn run(self, mut queued: mpsc::Receiver<QueuedHeartbeat>) {
        let client = match self.peers.client(&self.addr, Lane::Control).await {
            Ok(client) => client,
            Err(error) => {
                if let Ok((_, reply)) = queued.try_recv() {
                    drop(reply.send(Err(error)));
                }
                return;
            }
        };
        let unanswered = self.unanswered.clone();
        let requests = ReceiverStream::new(queued).map(move |(request, reply)| {
            unanswered.push(reply);
            request
        });
        let exchange = async {
            let mut responses = client.append_entries(requests).await?;
            while let Some(response) = responses.message().await? {
                self.deliver(response);
            }
            Ok::<_, tonic::Status>(())
        };
        let error = match exchange.await {
            Ok(()) => stream_ended_error(&self.addr),
            Err(status) => self.peers.handle_error(&self.addr, Lane::Control, &status),
        };
        let mut unanswered = std::mem::take(&mut *self.unanswered.0.lock());
        if let Some(oldest) = unanswered.pop_front() {
            drop(oldest.reply.send(Err(error)));
        }
    }

    /// Passes a response to the oldest unanswered heartbeat. Ignores it if there is none.
    fn deliver(&self, response: pb::AppendEntriesResponse) {
        let Some(oldest) = self.unanswered.0.lock().pop_front() else { return };
        let round_trip = oldest.is_measured.then(|| oldest.sent_at.elapsed());
        self.shared.timeouts.record_contact(self.member, round_trip);
        // This fails if the response is so late that the sender of the heartbeat no longer waits.
        drop(oldest.reply.send(Ok(response)));
    }
}

fn stream_ended_error(addr: &str) -> CallError {
    CallError::Broken {
        addr: addr.to_owned(),
        reason: "the stream of heartbeats has ended".to_owned(),
    }
}
