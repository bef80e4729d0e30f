//! Adapter for openraft. Only this module and its submodules refer to that library.
//!
//! Its interfaces use only bytes, the messages in `proto::raft` and types of this crate, so
//! replacing or upgrading openraft only affects this directory.

mod clock;
pub(crate) mod codec;
mod heartbeats;
mod log_store;
mod observe;
mod outage;
mod peer_client;
mod serve;
mod shared_state;
mod state_machine;
#[cfg(test)]
mod suite;
mod timeouts;
mod types;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::error::{
    ChangeMembershipError, ClientWriteError, Fatal, ForwardReason, ForwardToLeader,
    InitializeError, LinearizableReadError, RaftError,
};
use openraft::{BasicNode, ChangeMembers, Config, ReadPolicy, SnapshotPolicy};
use tokio::time::Instant;

pub(crate) use shared_state::SharedState;

use self::log_store::LogStore;
use self::peer_client::PeerFactory;
use self::state_machine::StateMachineAdapter;
use self::types::{Command, TypeConfig};
use crate::log::recover::Recovered;
use crate::log::wal::Wal;
use crate::snapshot::SnapshotFile;
use crate::transport::Peers;
use crate::{Committed, Error, Options, StateMachine};

/// Log filter that hides the warnings of openraft about every failed call, including heartbeats.
/// [`outage`] logs unreachable members instead.
pub const LOG_DIRECTIVE: &str = "openraft=error";

/// Errors of operations that only the leader can perform.
#[derive(Debug)]
pub(crate) enum CoreError {
    /// Another member is the leader, as far as known. Nothing was written.
    NotLeader(Option<crate::Member>),
    /// This member is the leader but has no quorum. Nothing was written.
    NoQuorum,
    /// The leader changed before the commit: the entry may or may not be committed.
    Indeterminate,
    /// Another membership change is in progress.
    InProgress,
    /// openraft rejected the request as invalid.
    Invalid(String),
    /// The member has stopped.
    Failed(String),
}

/// A single step that changes the members of the group.
#[derive(Clone, Debug)]
pub(crate) enum MembershipChange {
    AddLearner {
        id: u64,
        addr: String,
    },
    /// Promotes a learner to a voter.
    Promote {
        id: u64,
    },
    /// Changes the address of a member.
    Readdress {
        id: u64,
        addr: String,
    },
    RemoveVoter {
        id: u64,
    },
    RemoveLearner {
        id: u64,
    },
    /// Ends a joint consensus (old and new voters both decide) that a previous leader began.
    Complete,
}

/// The round of an election.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Ballot {
    /// Asks whether the candidate would win, without starting a new term.
    PreVote,
    Vote,
}

/// The openraft instance of one member.
#[derive(Clone)]
pub(crate) struct Core {
    raft: openraft::Raft<TypeConfig, StateMachineAdapter>,
    shared: Arc<SharedState>,
}

impl Core {
    /// Starts openraft with the state from disk. `state_machine` receives the committed entries.
    pub(crate) async fn start(
        options: &Options,
        shared: Arc<SharedState>,
        recovered: Recovered,
        wal: Wal,
        snapshots: SnapshotFile,
        state_machine: Arc<dyn StateMachine>,
        peers: Peers,
    ) -> Result<Self, Error> {
        let config = config(options)?;
        let member_id = recovered.member_id;
        let store = LogStore::new(recovered, wal)
            .map_err(|error| Error::corrupt_log(&options.dir, error.to_string()))?;
        let adapter = StateMachineAdapter::new(
            state_machine,
            snapshots.clone(),
            Arc::clone(&shared),
            options.snapshot_interval,
        );
        let network = PeerFactory::new(peers, snapshots, Arc::clone(&shared));
        let starting = openraft::Raft::new(member_id, config, network, store, adapter);
        let started = shared.timeouts.clock.scope(Box::pin(starting)).await;
        let raft = started.map_err(|fatal| {
            // openraft only returns a text, so the state machine stores its own error in `shared`.
            shared.take_fault().unwrap_or_else(|| Error::Failed { reason: fatal.to_string() })
        })?;
        Ok(Self { raft, shared })
    }

    /// Whether the member has a log or was contacted by a group.
    pub(crate) async fn is_initialized(&self) -> Result<bool, Error> {
        self.raft.is_initialized().await.map_err(|fatal| fatal_error(&fatal))
    }

    /// Whether this member is the only voter.
    pub(crate) async fn votes_alone(&self) -> Result<bool, Error> {
        let own_id = self.shared.member_id();
        let is_only_voter = move |state: &openraft::RaftState<TypeConfig>| {
            state.membership_state.effective().voter_ids().eq([own_id])
        };
        self.raft.with_raft_state(is_only_voter).await.map_err(|fatal| fatal_error(&fatal))
    }

    /// Creates a group with this member.
    pub(crate) async fn initialize(&self, addr: &str) -> Result<(), Error> {
        let members = BTreeMap::from([(self.shared.member_id(), BasicNode::new(addr))]);
        self.raft.initialize(members).await.map_err(|error| match error {
            RaftError::APIError(InitializeError::NotAllowed(_)) => Error::AlreadyInitialized,
            RaftError::APIError(cause) => Error::Failed { reason: cause.to_string() },
            RaftError::Fatal(fatal) => fatal_error(&fatal),
        })
    }

    /// Starts an election. Only valid for a single voter.
    pub(crate) async fn elect(&self) -> Result<(), Error> {
        let pre_vote = false;
        self.raft.trigger().elect(pre_vote).await.map_err(|fatal| fatal_error(&fatal))
    }

    /// Enables or disables openraft's timer, which starts elections.
    pub(crate) fn set_election_timer_enabled(&self, enabled: bool) {
        let switches = self.raft.runtime_config();
        // Setting a switch wakes openraft, even if the value stays the same.
        if switches.is_elect_enabled() != enabled {
            switches.elect(enabled);
        }
    }

    /// Sends a heartbeat to all members, as leader.
    pub(crate) async fn send_heartbeat(&self) {
        // This only fails if the member has stopped, which its status shows.
        drop(self.raft.trigger().heartbeat().await);
    }

    /// Proposes `data` as leader. Returns after it was applied locally.
    pub(crate) async fn write(&self, data: Bytes) -> Result<Committed, CoreError> {
        let started_at = Instant::now();
        let written = self.raft.client_write(Command(data)).await.map_err(write_error)?;
        self.shared.record_write(started_at.elapsed());
        Ok(Committed { index: written.log_id.index, response: written.data.0 })
    }

    /// Returns an index that includes all earlier commits, after applying it. Only on the leader.
    pub(crate) async fn read_index(&self) -> Result<u64, CoreError> {
        match self.raft.ensure_linearizable(ReadPolicy::ReadIndex).await {
            Ok(read) => Ok(read.index()),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
                Err(forward_error(forward))
            }
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => {
                Err(CoreError::NoQuorum)
            }
            Err(RaftError::Fatal(fatal)) => Err(CoreError::Failed(fatal.to_string())),
        }
    }

    /// Changes the membership as leader. Returns after the commit.
    pub(crate) async fn change(&self, change: MembershipChange) -> Result<(), CoreError> {
        let id_set = |id| BTreeSet::from([id]);
        let nodes = |id, addr: &str| BTreeMap::from([(id, BasicNode::new(addr))]);
        let members = match change {
            MembershipChange::AddLearner { id, addr } => ChangeMembers::AddNodes(nodes(id, &addr)),
            MembershipChange::Promote { id } => ChangeMembers::AddVoterIds(id_set(id)),
            MembershipChange::Readdress { id, addr } => ChangeMembers::SetNodes(nodes(id, &addr)),
            MembershipChange::RemoveVoter { id } => ChangeMembers::RemoveVoters(id_set(id)),
            MembershipChange::RemoveLearner { id } => ChangeMembers::RemoveNodes(id_set(id)),
            // Any change ends a joint consensus, even an empty one.
            MembershipChange::Complete => ChangeMembers::AddVoterIds(BTreeSet::new()),
        };
        let keep_removed_voters_as_learners = false;
        let changing = self.raft.change_membership(members, keep_removed_voters_as_learners);
        changing.await.map(drop).map_err(write_error)
    }

    /// Requests that member `to` becomes the leader.
    pub(crate) async fn transfer_leader(&self, to: u64) -> Result<(), Error> {
        self.raft.trigger().transfer_leader(to).await.map_err(|fatal| fatal_error(&fatal))
    }

    /// Starts a snapshot unless one is in progress.
    pub(crate) async fn snapshot(&self) -> Result<(), Error> {
        self.raft.trigger().snapshot().await.map_err(|fatal| fatal_error(&fatal))
    }

    /// Stops all tasks of openraft.
    pub(crate) async fn shutdown(&self) {
        if let Err(error) = self.raft.try_shutdown().await {
            tracing::warn!(%error, "Raft member did not stop cleanly");
        }
    }
}

fn config(options: &Options) -> Result<Arc<Config>, Error> {
    let config = Config {
        cluster_name: "swarm".to_owned(),
        heartbeat_interval: options.heartbeat_ms,
        election_timeout_min: options.election_min_ms,
        election_timeout_max: options.election_max_ms,
        // The module `observer` sends the heartbeats, and enables elections when they are needed.
        enable_tick: false,
        enable_elect: false,
        // Prevents a member that returns after a partition from disturbing the others.
        enable_pre_vote: Some(true),
        // A restarted leader must be elected again: only an entry of its new term proves which
        // entries on its disk are committed.
        enable_leader_restore: Some(false),
        // The cluster's snapshot interval can change while this member runs, but openraft's
        // cannot. `SharedState` therefore requests the snapshots.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: options.snapshot_keep_entries,
        // A follower that lacks more entries counts as lagging. openraft wants this to exceed the
        // snapshot interval, so that a follower no longer lags after receiving a snapshot.
        replication_lag_threshold: options.snapshot_interval * 2,
        // Short initial delays, for a peer that has restarted.
        backoff: Some("20ms 50ms 100ms ...500ms".to_owned()),
        ..Config::default()
    };
    // Of the values above, openraft only checks how the minimum election timeout relates to others.
    let invalid = |reason| Error::Options { name: "election_min_ms", reason };
    config.validate().map(Arc::new).map_err(|error| invalid(error.to_string()))
}

fn fatal_error(fatal: &Fatal<TypeConfig>) -> Error {
    match fatal {
        Fatal::Stopped => Error::Stopped,
        Fatal::Panicked | Fatal::StorageError(_) => Error::Failed { reason: fatal.to_string() },
    }
}

/// Converts openraft's advice to forward a request to the leader.
fn forward_error(forward: ForwardToLeader<TypeConfig>) -> CoreError {
    match forward.reason {
        ForwardReason::LeaseExpired => CoreError::NoQuorum,
        // During a leadership transfer the new leader is not known yet.
        ForwardReason::NotLeader | ForwardReason::LeadershipTransfer => {
            // A leader is always a voter. Callers only use its ID and its address.
            let leader = forward.leader_id.zip(forward.leader_node).map(|(id, node)| {
                crate::Member { id, addr: node.addr, voter: true, reachable: true }
            });
            CoreError::NotLeader(leader)
        }
    }
}

fn write_error(error: RaftError<TypeConfig, ClientWriteError<TypeConfig>>) -> CoreError {
    let error = match error {
        RaftError::APIError(error) => error,
        RaftError::Fatal(fatal) => return CoreError::Failed(fatal.to_string()),
    };
    match error {
        ClientWriteError::ForwardToLeader(forward) => forward_error(forward),
        ClientWriteError::LogEntryDiscarded(_) => CoreError::Indeterminate,
        ClientWriteError::ChangeMembershipError(
            ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_),
        ) => CoreError::InProgress,
        ClientWriteError::ChangeMembershipError(cause) => CoreError::Invalid(cause.to_string()),
        ClientWriteError::PreconditionFailed(cause) => CoreError::Invalid(cause.to_string()),
    }
}

/// Limits the duration of `work`. After a timeout, its outcome is unknown.
pub(crate) async fn with_timeout<T>(
    timeout: Duration,
    work: impl Future<Output = Result<T, CoreError>>,
) -> Result<T, CoreError> {
    tokio::time::timeout(timeout, work).await.unwrap_or(Err(CoreError::Indeterminate))
}
