//! Answers that report the progress of long work, as one JSON object per line.

use background::caught;
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::Error;
use crate::response::{self, Answer};

/// Maximum number of messages that wait for the client.
const MESSAGES_MAX: usize = 64;

#[derive(Clone)]
pub(crate) struct Progress(mpsc::Sender<Result<Value, Error>>);

impl Progress {
    /// Waits for a slow client.
    pub(crate) async fn send(&self, message: Value) {
        // If the client has disconnected, the work is about to be aborted.
        drop(self.0.send(Ok(message)).await);
    }

    /// Sends a message without waiting, or drops it if the client's queue is full.
    pub(crate) fn offer(&self, message: Value) {
        drop(self.0.try_send(Ok(message)));
    }
}

/// Streams the messages of `work`, and aborts it if the client leaves. As in Docker, an error
/// before the first message becomes the HTTP status, and a later one is the last message.
pub(crate) async fn answer<F>(work: impl FnOnce(Progress) -> F) -> Answer
where
    F: Future<Output = Result<(), Error>> + Send + 'static,
{
    let (sender, mut messages) = mpsc::channel(MESSAGES_MAX);
    let working = caught(work(Progress(sender.clone()))); // It yields `None` after a panic.
    // The work has its own task, which the `JoinSet` aborts when dropped. If the response polled
    // the work, a client that does not read would stall a download that other requests share.
    let mut task = JoinSet::new();
    task.spawn(async move {
        let panicked = || Err(Error::internal("the request panicked: see the daemon's log"));
        if let Err(error) = working.await.unwrap_or_else(panicked) {
            drop(sender.send(Err(error)).await); // The client may have left.
        }
    });
    let first = messages.recv().await.transpose()?;
    let later_messages = stream::poll_fn(move |context| {
        // The stream owns the task, so that the end of the response aborts the work.
        let _owned = &task;
        messages.poll_recv(context)
    });
    let results = stream::iter(first.map(Ok)).chain(later_messages);
    let lines = results.map(|result| {
        let message = result.unwrap_or_else(|error| failure_message(&error.message, None));
        Ok(Bytes::from(format!("{message}\r\n")))
    });
    Ok(response::stream(Some("application/json"), lines))
}

/// The last message of work that has failed. Clients exit with `code`, or else with their default.
pub(crate) fn failure_message(text: &str, code: Option<u8>) -> Value {
    let mut message = json!({"errorDetail": {"message": text}, "error": text});
    if let Some(code) = code {
        message["errorDetail"]["code"] = code.into();
    }
    message
}
