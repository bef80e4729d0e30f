//! Interface for replicated state.

use crate::BoxError;

/// Replicated state. All members apply the same bytes at the same indexes.
pub trait StateMachine: Send + Sync + 'static {
    /// Applies the committed `data` of entry `index` and returns the result for the proposer.
    ///
    /// Must only depend on the state and the arguments. Calls are sequential with increasing
    /// indexes. Those of Raft's own entries, such as membership changes, are skipped.
    ///
    /// # Errors
    /// If the entry cannot be applied, for example because it is from a newer daemon. The member
    /// stops, because its state would differ from that of the others.
    fn apply(&self, index: u64, data: &[u8]) -> Result<Vec<u8>, BoxError>;

    /// Checks a proposal of another member before this one, as the leader, writes it to the log.
    fn check(&self, _data: &[u8]) -> Result<(), BoxError> {
        Ok(())
    }

    /// Captures the state in constant time. The returned closure encodes it later on another
    /// thread, while further entries are applied.
    fn snapshot(&self) -> Box<dyn FnOnce() -> Vec<u8> + Send>;

    /// Entries after which a snapshot is taken, if the state has a setting for it; otherwise
    /// [`Options::snapshot_interval`](crate::Options::snapshot_interval) applies. Read after every
    /// entry, so that a change takes effect at once.
    fn snapshot_interval(&self) -> Option<u64> {
        None
    }

    /// The stored factor by which this member extends its timeouts at the start, for a slow
    /// network. With `None`, the timeouts never adapt to the network, as in older daemons.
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
