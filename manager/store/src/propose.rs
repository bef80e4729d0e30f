//! Interface for proposing transactions to the Raft group.

use types::Version;

use crate::{Action, EventRecord, Refusal};

/// Proposes transactions. Works on any manager; the leader commits them.
#[boxed::future]
pub trait Propose: Send + Sync + 'static {
    /// Commits the actions as a transaction. Returns after this manager's own store has applied it.
    ///
    /// # Errors
    /// After [`ProposeError::Refused`] and [`ProposeError::TooLarge`], nothing has changed. With
    /// other errors, it is unknown whether the transaction was committed.
    async fn propose(&self, actions: Vec<Action>) -> Result<Version, ProposeError>;

    /// Like [`Self::propose`], with an author and events for the event log. The default
    /// implementation ignores them, for proposers in tests.
    async fn propose_recorded(
        &self,
        actions: Vec<Action>,
        _record: EventRecord,
    ) -> Result<Version, ProposeError> {
        self.propose(actions).await
    }

    /// Returns once this manager's own store contains everything that was committed before the
    /// call. Until then, a missing object may only be missing on this manager.
    async fn read_barrier(&self) -> Result<(), ProposeError>;
}

/// The reason why a proposal or a read barrier failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// A check failed, and nothing changed.
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error("the swarm does not have a leader: too few managers are online to agree on a change")]
    NoLeader,
    /// The proposal timed out and may still be committed.
    #[error("the change was not confirmed in time and may still be applied")]
    Timeout,
    /// The encoded transaction has more than `max` bytes.
    #[error("the request is too large: {bytes} bytes, at most {max} are allowed")]
    TooLarge { bytes: usize, max: usize },
    #[error("this manager was demoted or is shutting down: use another manager")]
    Shutdown,
    /// The manager stopped during the proposal, which may still be committed.
    #[error(
        "this manager was demoted or is shutting down, and the change may still be applied: check it \
         through another manager"
    )]
    Interrupted,
}
