//! Streams between clients and containers: exec, attach, forwarded ports and copies.

mod attach;
pub(crate) mod exec;
mod exit_code;
mod files;
mod forward;

use proto::rpc::Responses;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::TaskTracker;
use tonic::Status;
use worker_api::containers::Containers;

pub use exit_code::ExitCode;

/// Maximum number of responses that wait for the client.
const RESPONSES_MAX: usize = 4;

/// Connects clients to the containers that the API selects.
#[derive(Clone)]
pub(crate) struct Streams {
    api: Containers,
    /// They end with their requests.
    pub(crate) connections: TaskTracker,
}

impl Streams {
    pub(crate) fn new(api: Containers) -> Self {
        Self { api, connections: TaskTracker::new() }
    }
}

/// Sends responses from a task that ends with the request. It returns the last one.
pub(crate) fn respond<T, F>(
    connections: &TaskTracker,
    send: impl FnOnce(mpsc::Sender<Result<T, Status>>) -> F,
) -> Responses<T>
where
    T: Send + 'static,
    F: Future<Output = Result<Option<T>, Status>> + Send + 'static,
{
    let (responses, stream) = mpsc::channel(RESPONSES_MAX);
    let sending = send(responses.clone());
    connections.spawn(async move {
        let last = tokio::select! {
            last = sending => last,
            // The client has disconnected.
            () = responses.closed() => return,
        };
        if let Some(last) = last.transpose() {
            drop(responses.send(last).await);
        }
    });
    Box::pin(ReceiverStream::new(stream))
}
