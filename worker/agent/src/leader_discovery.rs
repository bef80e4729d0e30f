//! Finds the leader among the managers and opens a session with it.
//!
//! Attempts overlap, so that an unresponsive manager does not delay the others. Only the leader
//! accepts a session, so at most one attempt succeeds. The connection to a manager that has answered
//! is used again, because the TLS handshakes of all nodes would overload a busy manager further.
//!
//! ```text
//! 0 ms    agent -> m1   Register    no response yet
//! 40 ms   agent -> m2   Register    rejected: m3 is the leader
//! 41 ms   agent -> m3   Register    Started: the attempt at m1 is canceled
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error as _;
use std::sync::Arc;
use std::time::Duration;

use background::joined;
use failure::Backoff;
use proto::dispatcher as wire;
use proto::dispatcher::dispatcher_client::DispatcherClient;
use proto::dispatcher::{agent_message, manager_message};
use proto::rpc::Streaming;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Status};
use types::{System, Timestamp};

use crate::{DialError, ManagerDialer};

const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
/// After a lost session a new leader usually appears soon. During this time the managers are
/// contacted in quick succession.
const QUICK_PHASE: Duration = Duration::from_secs(5);
/// Mean delay between two attempts during this time.
const QUICK_DELAY: Duration = Duration::from_millis(40);
/// First mean delay after [`QUICK_PHASE`]. It doubles each time that all managers are contacted.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
/// It must stay below [`proto::SESSION_RETRY_MAX`], for which a new leader waits for all agents.
const BACKOFF_MAX: Duration = Duration::from_secs(5);
/// Maximum number of messages that wait for the connection.
const OUTGOING_MAX: usize = 16;

/// Largest message from a manager. One message can contain all tasks of the node.
const MESSAGE_BYTES_MAX: usize = 256 << 20;

/// A session that the leader has accepted with the message `started`.
pub(crate) struct Established {
    pub(crate) addr: String,
    pub(crate) channel: Channel,
    pub(crate) outgoing: mpsc::Sender<wire::AgentMessage>,
    pub(crate) incoming: Streaming<wire::ManagerMessage>,
    pub(crate) started: wire::SessionStarted,
}

/// The leader has a session with another running machine that has the identity of this node.
pub(crate) struct RefusedAsCopy;

#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("it is not the leader")]
    NotLeader { leader: Option<String> },
    #[error("failed to connect: {0}")]
    Dial(DialError),
    #[error("{}: {}", .0.code(), .0.message())]
    Refused(Status),
    #[error("unexpected first message")]
    Protocol,
    #[error("it was replaced in a recovery of the swarm")]
    Obsolete,
    #[error("no response within {} s", ATTEMPT_TIMEOUT.as_secs())]
    Timeout,
}

impl Failure {
    /// Whether a manager has accepted the connection, and may soon accept a session on it.
    fn is_temporary_answer(&self) -> bool {
        match self {
            Self::NotLeader { .. } => true,
            // A status that the manager has not sent has the error of the transport as its source.
            Self::Refused(status) => {
                status.code() == Code::Unavailable && status.source().is_none()
            }
            Self::Dial(_) | Self::Protocol | Self::Obsolete | Self::Timeout => false,
        }
    }
}

/// A manager, and the connection to it once there is one.
struct Target {
    addr: String,
    channel: Option<Channel>,
}

/// Contacts managers until one accepts a session. Cancel safe. A manager is refused if its state is
/// older than `recovered_at`, the last recovery (zero if none), in which one replaced all others.
pub(crate) async fn search(
    dialer: &Arc<dyn ManagerDialer>,
    addrs: &[String],
    register: &(impl Fn() -> wire::Register + Sync),
    recovered_at: Timestamp,
    system: &System,
) -> Result<Established, RefusedAsCopy> {
    let began = Instant::now();
    let mut attempts: JoinSet<(Target, Result<Established, Failure>)> = JoinSet::new();
    let mut channels = BTreeMap::new();
    let mut addrs_in_progress = BTreeSet::new();
    let mut turn = 0;
    let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
    let attempt_at = |addr: String, channels: &mut BTreeMap<String, Channel>| {
        let target = Target { channel: channels.remove(&addr), addr };
        attempt(dialer.clone(), target, register(), recovered_at)
    };
    loop {
        // At first, one manager is contacted in each turn. From the turn of the last one, and once
        // `QUICK_PHASE` has passed, all are contacted at once. An empty list has no turns to take.
        let is_quick = turn + 1 < addrs.len() || began.elapsed() < QUICK_PHASE;
        let due = if is_quick && !addrs.is_empty() {
            std::slice::from_ref(&addrs[turn % addrs.len()])
        } else {
            addrs
        };
        for addr in due {
            if addrs_in_progress.insert(addr.clone()) {
                attempts.spawn(attempt_at(addr.clone(), &mut channels));
            }
        }
        turn += 1;
        let random = system.random_u32();
        let delay = if is_quick {
            failure::jittered(QUICK_DELAY, random)
        } else {
            backoff.next_delay(random)
        };
        let pause = tokio::time::sleep(delay);
        tokio::pin!(pause);
        loop {
            let ended = tokio::select! {
                () = &mut pause => break,
                Some(ended) = attempts.join_next() => ended,
            };
            let Some((Target { addr, channel }, result)) = joined(ended) else { continue };
            if result.as_ref().is_err_and(Failure::is_temporary_answer) {
                channels.extend(channel.map(|channel| (addr.clone(), channel)));
            }
            addrs_in_progress.remove(&addr);
            match result {
                Ok(session) => return Ok(session),
                Err(Failure::Refused(status)) if status.code() == Code::AlreadyExists => {
                    return Err(RefusedAsCopy);
                }
                // A manager that names itself as the leader would be contacted in a tight loop.
                Err(Failure::NotLeader { leader: Some(leader) }) if leader != addr => {
                    if addrs_in_progress.insert(leader.clone()) {
                        attempts.spawn(attempt_at(leader, &mut channels));
                    }
                }
                Err(reason) => log_failure(&addr, &reason, is_quick),
            }
        }
    }
}

/// Failures in the quick phase are normal during an election, so they are not warnings.
fn log_failure(addr: &str, failure: &Failure, is_quick: bool) {
    if is_quick {
        tracing::debug!(addr, %failure, "failed to open session with manager");
    } else {
        tracing::warn!(addr, %failure, "failed to open session with manager");
    }
}

async fn attempt(
    dialer: Arc<dyn ManagerDialer>,
    mut target: Target,
    register: wire::Register,
    recovered_at: Timestamp,
) -> (Target, Result<Established, Failure>) {
    let opening = open(&*dialer, &mut target, register, recovered_at);
    let result = tokio::time::timeout(ATTEMPT_TIMEOUT, opening).await;
    (target, result.unwrap_or(Err(Failure::Timeout)))
}

async fn open(
    dialer: &dyn ManagerDialer,
    target: &mut Target,
    register: wire::Register,
    recovered_at: Timestamp,
) -> Result<Established, Failure> {
    let channel = match target.channel.clone() {
        Some(channel) => channel,
        None => dialer.dial(&target.addr).await.map_err(Failure::Dial)?,
    };
    target.channel = Some(channel.clone());
    let (outgoing, queue) = mpsc::channel(OUTGOING_MAX);
    let message = wire::AgentMessage { message: Some(agent_message::Message::Register(register)) };
    outgoing.try_send(message).expect("a new queue has capacity");
    let client =
        DispatcherClient::new(channel.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX);
    let mut incoming = client.session(ReceiverStream::new(queue)).await.map_err(failure_of)?;
    let first = incoming.message().await.map_err(failure_of)?.and_then(|first| first.message);
    let Some(manager_message::Message::Started(started)) = first else {
        return Err(Failure::Protocol);
    };
    if Timestamp(started.recovered_at) < recovered_at {
        return Err(Failure::Obsolete);
    }
    Ok(Established { addr: target.addr.clone(), channel, outgoing, incoming, started })
}

fn failure_of(status: Status) -> Failure {
    if status.code() == Code::FailedPrecondition {
        let leader = status.metadata().get(proto::LEADER_KEY).and_then(|value| value.to_str().ok());
        Failure::NotLeader { leader: leader.map(str::to_owned) }
    } else {
        Failure::Refused(status)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_leaders_wait_longer_than_agents() {
        let longest = failure::jittered(BACKOFF_MAX, u32::MAX);
        // A new leader waits `SESSION_RETRY_MAX` for agents, which also need time to connect.
        let reserve = Duration::from_secs(2);
        assert!(longest + reserve <= proto::SESSION_RETRY_MAX, "{longest:?}");
    }
}
