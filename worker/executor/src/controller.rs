//! Interface for running a single task.

use std::pin::Pin;
use std::sync::Arc;

use futures::Stream;
use tokio::sync::watch;
use types::logs::{LogLine, LogOptions};
use types::task::ContainerStatus;
use types::{ServiceId, Task, TaskId, Timestamp};

use crate::Error;

/// Batches of log lines in order.
pub type LogStream = Pin<Box<dyn Stream<Item = Result<Vec<LogLine>, Error>> + Send>>;

/// Reads the log of one task, like [`Controller::logs`].
pub type LogReader = Arc<dyn Fn(LogOptions) -> LogStream + Send + Sync>;

/// A task whose container is removed, and whose log the node has kept.
#[derive(Clone)]
pub struct RemovedTask {
    pub id: TaskId,
    pub service: ServiceId,
    pub slot: u64,
    pub first_line_at: Timestamp,
    pub logs: LogReader,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Exit {
    /// Exit code, or 128 + signal number.
    pub code: i32,
    /// Additional reason, such as "out of memory"; can be empty.
    pub reason: String,
}

/// Runs a single task. Calls are sequential, except for `status`, `problem` and `logs`.
///
/// All calls are idempotent: the work may already have been done, even by another controller before
/// a crash. When a task is shut down, the future of a call can be dropped at any await point.
/// `shutdown` and `remove` must then clean up whatever exists.
#[boxed::future]
pub trait Controller: Send + Sync + 'static {
    /// Applies a new version of the task. Only its stop grace period and its networks can change.
    async fn update(&self, task: Arc<Task>) -> Result<(), Error>;

    /// Prepares the image, mounts and container, so that `start` is fast.
    async fn prepare(&self) -> Result<(), Error>;

    /// Starts the prepared container, and waits until it runs and passes its health check, if any.
    /// An earlier exit is `Ok` too, and [`Self::status`] then has the exit code.
    async fn start(&self) -> Result<(), Error>;

    /// Waits for the container to exit. Cancel safe.
    async fn wait(&self) -> Result<Exit, Error>;

    /// Stops the container, and kills it after the grace period. Succeeds if there is no container.
    async fn shutdown(&self) -> Result<(), Error>;

    /// Kills the container. Succeeds if there is no container.
    async fn terminate(&self) -> Result<(), Error>;

    /// Removes the container and all other resources of the task. Succeeds if there are none.
    async fn remove(&self) -> Result<(), Error>;

    /// Current status of the container; `None` if the controller knows of no container.
    fn status(&self) -> Option<ContainerStatus>;

    /// The reason why the current call waits, or a problem of the running container, such as a
    /// failing health check. The text is empty if there is none.
    fn problem(&self) -> watch::Receiver<String>;

    /// Logs of the container, ignoring `options.tail`, which the caller applies. Without a
    /// container, they are the lines that the node has kept. With `options.follow`, an empty batch
    /// marks the end of the existing lines.
    fn logs(&self, options: LogOptions) -> LogStream;
}
