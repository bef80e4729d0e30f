//! The tasks that produce streams of responses.

use background::caught;
use proto::rpc::Responses;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::TaskTracker;
use tonic::Status;

/// Runs the responding tasks of a service. Each ends with its request, so none is awaited.
#[derive(Clone)]
pub(crate) struct Responder {
    tasks: TaskTracker,
    /// Names the operations in the error after a panic, for example "image".
    subject: &'static str,
    /// Maximum number of responses that wait for a client.
    responses_max: usize,
}

impl Responder {
    pub(crate) fn new(subject: &'static str, responses_max: usize) -> Self {
        Self { tasks: TaskTracker::new(), subject, responses_max }
    }

    /// Runs `produce` in a task, until it returns or the client disconnects. The response or error
    /// that it returns is the last item of the stream; `Ok(None)` adds no item.
    pub(crate) fn respond<T, F>(
        &self,
        produce: impl FnOnce(mpsc::Sender<Result<T, Status>>) -> F,
    ) -> Responses<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<Option<T>, Status>> + Send + 'static,
    {
        let (sender, stream) = mpsc::channel(self.responses_max);
        let producing = catch_panic(self.subject, Box::pin(produce(sender.clone())));
        self.tasks.spawn(async move {
            let result = tokio::select! {
                result = producing => result,
                () = sender.closed() => return,
            };
            if let Some(last_item) = result.transpose() {
                drop(sender.send(last_item).await);
            }
        });
        Box::pin(ReceiverStream::new(stream))
    }
}

/// Turns a panic into an error for the client, which would otherwise mistake the end of the
/// responses for success.
pub(crate) async fn catch_panic<T>(
    subject: &'static str,
    work: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    caught(work).await.unwrap_or_else(|| {
        Err(Status::internal(format!("the {subject} operation panicked: see the daemon's log")))
    })
}

#[cfg(test)]
mod tests {
    use futures::StreamExt as _;
    use tonic::Code;

    use super::*;

    #[tokio::test]
    async fn panicked_transfer_ends_with_an_error() {
        let responses_max = 1;
        let transfer = Responder::new("image", responses_max).respond(|chunks| async move {
            chunks.send(Ok(7_u8)).await.unwrap();
            panic!("on purpose")
        });
        let responses: Vec<_> = transfer.collect().await;
        assert!(responses[0].is_ok());
        // Without the error, a partial archive would look complete.
        assert_eq!(responses[1].as_ref().unwrap_err().code(), Code::Internal);
    }
}
