//! Errors of a manager.

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The log is unusable, or the first election failed.
    #[error("Raft: {0}")]
    Raft(#[from] raft::Error),
    /// The first transaction of a new cluster failed.
    #[error("failed to write the initial cluster state")]
    Propose(#[from] store::ProposeError),
}
