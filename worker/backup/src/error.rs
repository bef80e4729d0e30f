//! The reasons for which a backup fails. Users see their texts in `swarmctl backup ls`.

use std::time::Duration;

use crate::restic;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the task has ended")]
    TaskEnded,
    #[error("the command in swarm.backup-command has failed")]
    Command(#[from] CommandError),
    #[error("the disk has no room for a copy of the volumes: free some, or use pause=off")]
    NoRoom,
    #[error(
        "the changed files cannot be copied within a pause of {0:?}: raise `pause`, or use pause=off"
    )]
    PauseTooShort(Duration),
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

/// The failure of the command that prepares a task for its backup.
#[derive(Debug, thiserror::Error)]
pub enum CommandError {
    #[error("the task has ended")]
    TaskEnded,
    #[error("it has not ended within {0:?}")]
    Timeout(Duration),
    #[error("exit code {code}: {output}")]
    Exit { code: i32, output: String },
    #[error(transparent)]
    Runtime(#[from] runtime::Error),
}
