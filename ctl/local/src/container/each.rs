//! Requests for several containers at once. A key is the name, ID or ID prefix that the user gave.
//! It selects a local container, which has no service, or else the task of a service on any node.

use std::time::Duration;

use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_client::output;
use futures::StreamExt as _;
use proto::local::local_containers_client::LocalContainersClient;
use tonic::Status;
use types::container_spec::Signal;

use super::task::TaskContainer;

/// Maximum number of requests at the same time, as in Docker.
const CONCURRENT_REQUESTS_MAX: usize = 50;

/// The behavior of a command if a key selects no local container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fallback {
    /// Fails. If the key selects a task, the error says to change its service instead.
    Fail,
    /// Ignores a missing container, but fails like `Fail` if the key selects a task.
    SkipIfMissing,
    KillTask(Signal),
    /// Stops the task. A signal or a grace period overrides the task's own.
    StopTask(Option<Signal>, Option<Duration>),
}

/// Performs a request for each container, and prints the keys for which it succeeds, in the order
/// of `keys`. A failure does not prevent the other requests.
pub(super) async fn for_each_container<T>(
    connection: &Connection,
    keys: Vec<String>,
    fallback: Fallback,
    request: impl AsyncFn(LocalContainersClient, String) -> Result<T, Status>,
) -> Result<(), Error> {
    let requests = keys.iter().map(async |key| {
        let attempt = async { Ok(request(connection.local_containers()?, key.clone()).await?) };
        let is_done = match attempt.await {
            Ok(_) => true,
            Err(error) => fallback.apply(connection, key, error).await?,
        };
        Ok(is_done.then_some(key))
    });
    let mut results = futures::stream::iter(requests).buffered(CONCURRENT_REQUESTS_MAX);
    let mut errors = vec![];
    while let Some(result) = results.next().await {
        match result {
            Ok(Some(key)) => output::line(key)?,
            Ok(None) => {}
            Err(error) => errors.push(error),
        }
    }
    Error::join(errors)
}

impl Fallback {
    /// Handles the `error` of a request to the local containers. If the container is missing, or a
    /// remote client has none, the key can still select a task. Returns false if it is skipped.
    pub(super) async fn apply(
        self,
        connection: &Connection,
        key: &str,
        error: Error,
    ) -> Result<bool, Error> {
        if !error.is_missing() && !connection.is_remote() {
            return Err(error);
        }
        match (TaskContainer::find(connection, key).await?, self) {
            (None, Self::SkipIfMissing) if error.is_missing() => return Ok(false),
            (None, _) => return Err(error),
            (Some(task), Self::Fail | Self::SkipIfMissing) => return Err(task.refusal()),
            (Some(task), Self::KillTask(signal)) => task.kill(signal).await?,
            (Some(task), Self::StopTask(signal, grace)) => task.stop(signal, grace).await?,
        }
        Ok(true)
    }
}
