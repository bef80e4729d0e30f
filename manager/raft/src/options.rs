//! Options of a member, with defaults and validation.

use std::path::PathBuf;

use crate::{DataKey, Error, MemoryDisk};

/// Upper limit of [`Options::proposal_bytes_max`]. The rest of a message is left for overhead.
const PROPOSAL_BYTES_LIMIT: usize = 3 << 20;

/// Settings of a member. Values of SwarmKit, which implements Docker's swarm mode, are quoted for
/// comparison.
#[derive(Clone, Debug)]
pub struct Options {
    /// Directory for log and snapshot, created with mode 0700.
    pub dir: PathBuf,
    /// Random 64-bit ID for a new directory. An existing directory keeps its ID, see
    /// [`Raft::member_id`](crate::Raft::member_id). The caller must not reuse a removed ID.
    pub member_id: u64,
    /// Heartbeat interval of the leader, which it can double while nothing is written. On slow
    /// networks, it and the election timeouts are multiplied by a factor that the leader measures.
    pub heartbeat_ms: u64,
    /// Minimum of the random election timeout.
    pub election_min_ms: u64,
    /// Maximum election timeout. After a heartbeat, a follower first waits this long, and then for
    /// an election timeout. So an election starts at most twice this long after a heartbeat.
    pub election_max_ms: u64,
    /// Number of entries between snapshots (10,000 in SwarmKit).
    pub snapshot_interval: u64,
    /// Total size of the entries after which a snapshot is taken early, to limit memory.
    pub snapshot_interval_bytes: u64,
    /// Number of entries kept after a snapshot for slow followers (500 in SwarmKit).
    pub snapshot_keep_entries: u64,
    /// Largest proposal (1.5 MiB in SwarmKit).
    pub proposal_bytes_max: usize,
    /// Time limit for a proposal, a read barrier or the removal of a member, including retries.
    pub proposal_timeout_ms: u64,
    /// How long a call waits for a leader before it returns [`Error::NoLeader`].
    pub leader_wait_ms: u64,
    /// How long [`Raft::add_member`](crate::Raft::add_member) waits for a response of the new
    /// member (5 s in SwarmKit).
    pub health_check_ms: u64,
    /// How long [`Raft::add_member`](crate::Raft::add_member) waits for the new member to catch up.
    /// After that it remains a learner (it has no vote), until the call is repeated.
    pub catch_up_timeout_ms: u64,
    /// Replaces [`Self::dir`] in simulations.
    pub disk: Option<MemoryDisk>,
    /// Decrypts existing records, and encrypts new ones unless there is a pending key.
    pub key: DataKey,
    /// The key of an unfinished rotation. Encrypts new records and decrypts those written with it.
    pub pending_key: Option<DataKey>,
}

impl Options {
    /// Default options for a directory, member ID and key.
    #[must_use]
    pub fn new(dir: PathBuf, member_id: u64, key: DataKey) -> Self {
        Self {
            dir,
            member_id,
            heartbeat_ms: 100,
            election_min_ms: 250,
            election_max_ms: 400,
            snapshot_interval: 10_000,
            snapshot_interval_bytes: 64 << 20,
            snapshot_keep_entries: 500,
            proposal_bytes_max: 1_536 << 10,
            proposal_timeout_ms: 20_000,
            leader_wait_ms: 3_000,
            health_check_ms: 5_000,
            catch_up_timeout_ms: 60_000,
            disk: None,
            key,
            pending_key: None,
        }
    }

    /// Default options for a member on a simulated disk. [`Self::dir`] only appears in errors then.
    #[must_use]
    pub fn in_memory(disk: MemoryDisk, member_id: u64, key: DataKey) -> Self {
        Self { disk: Some(disk), ..Self::new(PathBuf::from("memory"), member_id, key) }
    }

    pub(crate) fn check(&self) -> Result<(), Error> {
        let refuse = |name, reason: &str| Err(Error::Options { name, reason: reason.to_owned() });
        if self.member_id == 0 {
            return refuse("member_id", "must not be zero");
        }
        if self.heartbeat_ms == 0 || self.heartbeat_ms >= self.election_min_ms {
            return refuse("heartbeat_ms", "must be positive and below election_min_ms");
        }
        if self.election_min_ms >= self.election_max_ms {
            return refuse("election_min_ms", "must be below election_max_ms");
        }
        if self.snapshot_interval == 0 {
            return refuse("snapshot_interval", "must be positive");
        }
        if self.proposal_bytes_max > PROPOSAL_BYTES_LIMIT {
            return refuse("proposal_bytes_max", "must fit a message of 4 MiB");
        }
        Ok(())
    }

    /// All keys that may have encrypted data on disk. New records use the first one.
    pub(crate) fn keys(&self) -> Vec<DataKey> {
        self.pending_key.iter().chain([&self.key]).cloned().collect()
    }
}
