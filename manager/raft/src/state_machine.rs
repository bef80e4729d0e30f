//! Interface for replicated state.

use crate::BoxError;

/// Replicated state. All members apply the same bytes at the same indexes.
pub trait StateMachine: Send + Sync + 'static {
    /// Applies the committed `data` of entry `index` and returns the result for the proposer.
    ///
    /// Must only depend on the state and the arguments. Calls are sequential. The indexes increase,
    /// with gaps, because Raft's own entries, such as membership changes, are not passed here.
    ///
    /// # Errors
    /// If the entry cannot be applied, for example because it is from a newer daemon. The member
    /// stops, because its state would differ from that of the others.
    fn apply(&self, index: u64, data: &[u8]) -> Result<Vec<u8>, BoxError>;

    /// Checks a proposal of another member before this one, as the leader, writes it to the log.
    ///
    /// # Errors
    /// If [`apply`](Self::apply) would fail. The proposal is then refused, and no member stops.
    fn check(&self, _data: &[u8]) -> Result<(), BoxError> {
        Ok(())
    }

    /// Captures the state in constant time. The returned closure encodes it later on another
    /// thread, while further entries are applied.
    fn snapshot(&self) -> Box<dyn FnOnce() -> Vec<u8> + Send>;

    /// Number of entries after which a snapshot is taken, if the state has a setting for it;
    /// otherwise [`Options::snapshot_interval`](crate::Options::snapshot_interval) applies. Read
    /// after every entry, so that a change takes effect at once.
    fn snapshot_interval(&self) -> Option<u64> {
        None
    }

    /// The factor by which a leader has extended the timeouts on a slow network, as recorded in the
    /// state. A restarted member begins with it, and then adapts it to the network. `None` keeps
    /// the configured timeouts, which is necessary while some members cannot extend theirs.
    fn timeout_factor(&self) -> Option<u32> {
        None
    }

    /// Replaces the state with an encoded snapshot that includes all entries up to `index`.
    ///
    /// # Errors
    /// If the bytes are not a valid snapshot. The member stops, because it can no longer follow the
    /// others.
    fn restore(&self, index: u64, data: &[u8]) -> Result<(), BoxError>;
}
