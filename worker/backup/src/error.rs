//! The reasons for which a backup fails. Users see their texts in `swarmctl backup ls`.

use std::time::Duration;

use crate::restic;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(
        "the repository {0} does not exist: bring it back, or repeat `swarmctl backup setup` to begin a new one"
    )]
    RepositoryGone(String),
    #[error("the task has ended")]
    TaskEnded,
    #[error("nothing can be saved: {0}")]
    OnlyRefusedPaths(String),
    #[error("the command in swarm.backup-command has failed")]
    Command(#[from] worker_api::volumes::command::CommandError),
    #[error(
        "the disk has no room for a second copy of the volumes: free some, save them during a \
         longer pause with copy=off,pause=5m, or leave out an absolute path with exclude=PATH"
    )]
    NoRoom,
    #[error(
        "the changed files need {needed:.1?} to copy, but the pause ends after {limit:?}: raise \
         `pause`, or keep the volumes on XFS or Btrfs"
    )]
    CopyTooSlow { needed: Duration, limit: Duration },
    #[error("restic cannot save the volumes within a pause of {0:?}: raise `pause`")]
    ReadingTooSlow(Duration),
    #[error(transparent)]
    Restic(#[from] restic::Error),
    #[error(transparent)]
    Volume(#[from] volume::Error),
    /// The node cannot tell which containers use the volumes.
    #[error(transparent)]
    Users(#[from] executor::Error),
    /// The containers cannot be paused or continued.
    #[error(transparent)]
    Pause(#[from] worker_api::Error),
}
