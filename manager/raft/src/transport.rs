//! Connections to other members, their errors, and the traits through which the daemon takes part.

pub(crate) mod server;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use proto::raft as pb;
use proto::raft::raft_client::RaftClient;
use tokio::time::Instant;
use tokio_util::task::TaskTracker;
use tonic::Code;
use tonic::transport::Channel;

use crate::{BoxError, Error};

/// Largest message: the largest proposal, or a batch of smaller ones.
pub(crate) const MESSAGE_BYTES_MAX: usize = 8 << 20;

/// Time limit for connecting to an unresponsive host.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The gRPC metadata that marks an error as "the caller was removed".
const REFUSAL_KEY: &str = "swarm-raft-refusal";
const REFUSAL_REMOVED: &str = "member-removed";

/// Opens connections to other managers. The daemon's implementation uses mutual TLS.
#[boxed::future]
pub trait Dialer: Send + Sync + 'static {
    /// Connects to the manager at `addr`. The channel may reconnect automatically. If calls fail,
    /// it is dropped and opened again.
    async fn dial(&self, addr: &str) -> Result<Channel, BoxError>;

    /// Incremented when existing connections must be replaced, because their credentials have
    /// changed. Running calls continue.
    fn generation(&self) -> u64 {
        0
    }
}

/// Decides on requests of new members to join the group.
#[boxed::future]
pub trait Admission: Send + Sync + 'static {
    /// Handles the request of member `id`, reachable at `addr`. `caller` holds the extensions of
    /// the request, which identify its sender. Success means that the member will be added later.
    async fn admit(&self, caller: &tonic::Extensions, id: u64, addr: &str) -> Result<(), Error>;
}

/// Purpose of a connection. Snapshots and entries must not delay heartbeats and votes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Lane {
    /// Small, urgent calls, such as heartbeats and votes.
    Control,
    /// Log entries, and forwarded proposals and membership changes.
    Entries,
    /// Snapshots for a member that lacks purged entries.
    Snapshot,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum CallError {
    /// The connection failed. Nothing was sent.
    #[error("cannot connect to {addr}: {reason}")]
    Connect { addr: String, reason: String },
    #[error("no response from {addr} within {waited:?}")]
    Timeout { addr: String, waited: Duration },
    #[error("{addr} reports that this member was removed from the Raft group")]
    Removed { addr: String },
    /// The peer rejected the certificate of this member before it read the request: its node was
    /// demoted or removed.
    #[error("{addr} denied the call: {reason}")]
    Denied { addr: String, reason: String },
    /// The connection broke, or the peer rejected the call.
    #[error("call to {addr} failed: {reason}")]
    Broken { addr: String, reason: String },
}

/// Connections of a member to the others.
#[derive(Clone)]
pub(crate) struct Peers {
    dialer: Arc<dyn Dialer>,
    connections: Arc<Mutex<HashMap<(String, Lane), Connection>>>,
    /// Owns the tasks of [`Self::spawn_call`].
    calls: TaskTracker,
}

/// A connection or a connection attempt.
///
/// Calls share the attempt, and it continues when they time out. Otherwise heartbeats could never
/// connect to a member whose latency exceeds their timeout, and an unresponsive member would
/// receive a new attempt with each heartbeat.
#[derive(Clone)]
struct Connection {
    /// The result of the attempt. Its error is a text, because a shared result must be `Clone`.
    channel: Shared<BoxFuture<'static, Result<Channel, String>>>,
    began_at: Instant,
    /// Generation of the dialer at the start of the attempt.
    generation: u64,
}

impl Connection {
    /// Whether the attempt is unfinished after its timeout. That happens if no call has waited for
    /// it, because only waiting calls poll it. Its socket may be dead by now.
    fn is_abandoned(&self) -> bool {
        self.channel.peek().is_none() && self.began_at.elapsed() > CONNECT_TIMEOUT
    }
}

impl Peers {
    pub(crate) fn new(dialer: Arc<dyn Dialer>) -> Self {
        Self { dialer, connections: Arc::default(), calls: TaskTracker::new() }
    }

    /// Returns a client for the member at `addr`, with an existing or a new connection.
    pub(crate) async fn client(&self, addr: &str, lane: Lane) -> Result<RaftClient, CallError> {
        let key = (addr.to_owned(), lane);
        let connection = self.connection(&key);
        let channel = connection.channel.clone().await.map_err(|reason| {
            // Removes the failed attempt, unless another call has already replaced it.
            let mut connections = self.connections.lock();
            let is_same = |stored: &Connection| stored.channel.ptr_eq(&connection.channel);
            if connections.get(&key).is_some_and(is_same) {
                connections.remove(&key);
            }
            CallError::Connect { addr: addr.to_owned(), reason }
        })?;
        Ok(RaftClient::new(channel)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX))
    }

    /// Returns the stored connection if it is still usable, and otherwise stores a new attempt.
    fn connection(&self, key @ (addr, _): &(String, Lane)) -> Connection {
        let generation = self.dialer.generation();
        let mut connections = self.connections.lock();
        if let Some(stored) = connections.get(key)
            && stored.generation == generation
            && !stored.is_abandoned()
        {
            return stored.clone();
        }
        let connection = self.connect(addr, generation);
        connections.insert(key.clone(), connection.clone());
        connection
    }

    /// Runs a call to its end or its timeout, also if its caller does not wait that long.
    pub(crate) fn spawn_call(&self, call: impl Future<Output = ()> + Send + 'static) {
        self.calls.spawn(call);
    }

    /// A number that changes whenever the credentials for connections do.
    pub(crate) fn generation(&self) -> u64 {
        self.dialer.generation()
    }

    /// Creates a connection attempt, which advances while any call waits for it.
    fn connect(&self, addr: &str, generation: u64) -> Connection {
        let dialer = Arc::clone(&self.dialer);
        let addr = addr.to_owned();
        let channel = async move {
            match tokio::time::timeout(CONNECT_TIMEOUT, dialer.dial(&addr)).await {
                Ok(dialed) => dialed.map_err(|error| failure::chain(error.as_ref())),
                Err(_) => Err(format!("no connection within {CONNECT_TIMEOUT:?}")),
            }
        };
        Connection { channel: channel.boxed().shared(), began_at: Instant::now(), generation }
    }

    /// Drops a connection after failed calls, so that the next call connects again. A running
    /// attempt continues.
    pub(crate) fn disconnect(&self, addr: &str, lane: Lane) {
        let mut connections = self.connections.lock();
        let key = (addr.to_owned(), lane);
        let is_finished = |connection: &Connection| connection.channel.peek().is_some();
        if connections.get(&key).is_some_and(is_finished) {
            connections.remove(&key);
        }
    }

    /// Sends a request, within `timeout` including the time to connect.
    pub(crate) async fn call<T, F>(
        &self,
        addr: &str,
        lane: Lane,
        timeout: Duration,
        send: impl FnOnce(RaftClient) -> F,
    ) -> Result<T, CallError>
    where
        F: Future<Output = Result<T, tonic::Status>>,
    {
        let connect_and_call = async {
            let client = self.client(addr, lane).await?;
            send(client).await.map_err(|status| self.handle_error(addr, lane, &status))
        };
        match tokio::time::timeout(timeout, connect_and_call).await {
            Ok(outcome) => outcome,
            Err(_) => {
                self.disconnect(addr, lane);
                Err(CallError::Timeout { addr: addr.to_owned(), waited: timeout })
            }
        }
    }

    /// Converts the status of a failed call, and drops the connection if it is the cause.
    pub(crate) fn handle_error(&self, addr: &str, lane: Lane, status: &tonic::Status) -> CallError {
        let addr = addr.to_owned();
        let refusal = status.metadata().get(REFUSAL_KEY);
        if refusal.is_some_and(|value| value.as_bytes() == REFUSAL_REMOVED.as_bytes()) {
            return CallError::Removed { addr };
        }
        let reason = failure::chain(status);
        // Local errors have a source; those sent by the peer have none.
        if std::error::Error::source(status).is_none() {
            return match status.code() {
                Code::PermissionDenied => CallError::Denied { addr, reason },
                _ => CallError::Broken { addr, reason },
            };
        }
        self.disconnect(&addr, lane);
        if is_connect_error(status) {
            CallError::Connect { addr, reason }
        } else {
            CallError::Broken { addr, reason }
        }
    }
}

/// The error with which this member responds to a removed one.
pub(crate) fn removed_status() -> tonic::Status {
    let mut status = tonic::Status::failed_precondition("member was removed from the group");
    let value = tonic::metadata::MetadataValue::from_static(REFUSAL_REMOVED);
    status.metadata_mut().insert(REFUSAL_KEY, value);
    status
}

/// Whether the request was not sent, so that a proposal can be repeated safely.
fn is_connect_error(status: &tonic::Status) -> bool {
    let mut causes =
        std::iter::successors(std::error::Error::source(status), |&cause| cause.source());
    causes.any(|cause| cause.is::<tonic::ConnectError>())
}

pub(crate) fn member_to_pb(id: u64, addr: &str) -> pb::Member {
    pb::Member { id, addr: addr.to_owned() }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::time::{sleep, timeout};
    use tonic::transport::Endpoint;

    use super::*;

    /// The time for which a heartbeat waits. With the pause, one is sent every 100 ms.
    const CALL_TIMEOUT: Duration = Duration::from_millis(75);
    const CALL_PAUSE: Duration = Duration::from_millis(25);

    struct SlowDialer {
        delay: Duration,
        attempts: AtomicUsize,
    }

    #[boxed::future]
    impl Dialer for SlowDialer {
        async fn dial(&self, _: &str) -> Result<Channel, BoxError> {
            self.attempts.fetch_add(1, Ordering::Relaxed);
            sleep(self.delay).await;
            Ok(Endpoint::from_static("http://member").connect_lazy())
        }
    }

    /// Requests a client `calls` times, as heartbeats do, while dialing takes `delay`. Returns how
    /// many calls got a connection, and how often the member was dialed.
    async fn simulate_heartbeats(delay: Duration, calls: usize) -> (usize, usize) {
        let dialer = Arc::new(SlowDialer { delay, attempts: AtomicUsize::new(0) });
        let peers = Peers::new(Arc::clone(&dialer) as Arc<dyn Dialer>);
        let mut connected = 0;
        for _ in 0..calls {
            match timeout(CALL_TIMEOUT, peers.client("member", Lane::Control)).await {
                Ok(client) => connected += usize::from(client.is_ok()),
                Err(_) => peers.disconnect("member", Lane::Control),
            }
            sleep(CALL_PAUSE).await;
        }
        (connected, dialer.attempts.load(Ordering::Relaxed))
    }

    #[tokio::test(start_paused = true)]
    async fn successive_calls_share_one_connection_attempt() {
        // The first two calls time out, and the other eight use the connection that they began.
        let (connected, attempts) = simulate_heartbeats(Duration::from_millis(200), 10).await;
        assert_eq!((connected, attempts), (8, 1));
        // The member never responds. In 10 s, five attempts time out, and a sixth may begin.
        let (connected, attempts) = simulate_heartbeats(Duration::from_secs(3600), 100).await;
        assert_eq!(connected, 0);
        assert!(attempts <= 6, "{attempts} attempts in 10 s");
    }
}
