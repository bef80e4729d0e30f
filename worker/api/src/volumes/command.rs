//! Runs the label `swarm.backup-command`, with which a task writes its data to the disk.

use std::time::Duration;

use types::TaskId;

use crate::ContainerParts;

const TIMEOUT: Duration = Duration::from_mins(30);

/// The failure of the command that prepares a task for a copy of its data.
#[derive(Debug, thiserror::Error)]
pub enum CommandError {
    #[error("the task has ended")]
    TaskEnded,
    #[error("it has not ended within {0:?}")]
    Timeout(Duration),
    #[error("{}", types::program_output::failure(*code, output))]
    Exit { code: i32, output: String },
    #[error(transparent)]
    Runtime(#[from] runtime::Error),
}

pub async fn run(parts: &ContainerParts, task: TaskId, command: &str) -> Result<(), CommandError> {
    let attached = parts.executor.runtime().attach(task.as_str()).await?;
    let container = attached.ok_or(CommandError::TaskEnded)?;
    let shell = ["/bin/sh", "-c", command].map(str::to_owned);
    let ended = container.exec(&shell, TIMEOUT).await?;
    match ended.code {
        _ if ended.timed_out => Err(CommandError::Timeout(TIMEOUT)),
        0 => Ok(()),
        code => Err(CommandError::Exit { code, output: ended.output.trim().to_owned() }),
    }
}
