//! Passes an archive that a client sends to code that blocks.

use std::fmt::Display;
use std::io::{self, Read};
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt as _};
use tokio::sync::mpsc;
use tokio::time::timeout;

/// Maximum number of chunks that wait for the reader.
const CHUNKS_MAX: usize = 8;
/// Time limit for the next chunk. It is long, because the client may be piping a slow download.
const CHUNK_TIMEOUT: Duration = Duration::from_mins(5);
/// How long the unread rest of an archive is drained. A client that cannot finish sending reports a
/// broken pipe instead of the response.
const REST_TIMEOUT: Duration = Duration::from_secs(5);

/// A blocking reader of an upload. An interrupted upload yields an error instead of end of file.
pub(crate) struct Upload {
    /// An empty chunk is the end.
    chunks: mpsc::Receiver<io::Result<Bytes>>,
    chunk: Bytes,
    is_complete: bool,
}

impl Read for Upload {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.chunk.is_empty() && !self.is_complete {
            let interrupted = || Err(io::Error::other("the client has disconnected"));
            self.chunk = self.chunks.blocking_recv().unwrap_or_else(interrupted)?;
            self.is_complete = self.chunk.is_empty();
        }
        let length = self.chunk.len().min(into.len());
        into[..length].copy_from_slice(&self.chunk.split_to(length));
        Ok(length)
    }
}

/// Passes `chunks` to the reader that `read` starts on another thread, and returns its result.
pub(crate) async fn receive<F: Future, E: Display>(
    chunks: impl Stream<Item = Result<Bytes, E>>,
    read: impl FnOnce(Upload) -> F,
) -> F::Output {
    let (sender, receiver) = mpsc::channel(CHUNKS_MAX);
    let mut chunks = pin!(chunks.fuse()); // `discard` polls it again after its end.
    let feeding = async {
        loop {
            let chunk = next_chunk(&mut chunks).await;
            let has_more = chunk.as_ref().is_ok_and(|chunk| !chunk.is_empty());
            if sender.send(chunk.map_err(io::Error::other)).await.is_err() || !has_more {
                // The result comes from the reader, so only that may end the `select!` below.
                return std::future::pending().await;
            }
        }
    };
    let reading = read(Upload { chunks: receiver, chunk: Bytes::new(), is_complete: false });
    let result = tokio::select! {
        result = reading => result,
        never = feeding => never,
    };
    discard(chunks).await;
    result
}

/// The next chunk of an archive; only the end is empty.
pub(crate) async fn next_chunk<E: Display>(
    chunks: &mut (impl Stream<Item = Result<Bytes, E>> + Unpin),
) -> Result<Bytes, String> {
    loop {
        match timeout(CHUNK_TIMEOUT, chunks.next()).await {
            Ok(Some(Ok(chunk))) if chunk.is_empty() => {}
            Ok(Some(chunk)) => return chunk.map_err(|error| error.to_string()),
            Ok(None) => return Ok(Bytes::new()),
            Err(_) => return Err(format!("the client sent nothing for {CHUNK_TIMEOUT:?}")),
        }
    }
}

/// Receives the rest of an archive that is not needed, and gives up after [`REST_TIMEOUT`].
pub(crate) async fn discard<E>(chunks: impl Stream<Item = Result<Bytes, E>>) {
    let mut chunks = pin!(chunks);
    let rest = async { while let Some(Ok(_)) = chunks.next().await {} };
    timeout(REST_TIMEOUT, rest).await.ok();
}

#[cfg(test)]
mod tests {
    use background::on_thread;
    use futures::stream;

    use super::*;

    fn read_all(mut upload: Upload) -> Result<String, String> {
        let mut text = String::new();
        let read = upload.read_to_string(&mut text);
        read.map(|_| text).map_err(|error| error.to_string())
    }

    #[tokio::test]
    async fn upload_fails_only_if_the_stream_fails() {
        for (end, expected) in [(None, Ok("ab")), (Some(Err("reset")), Err("reset"))] {
            let texts = stream::iter([Ok("a"), Ok(""), Ok("b")].into_iter().chain(end));
            let chunks = texts.map(|text| text.map(Bytes::from));
            let result = receive(chunks, |upload| on_thread(|| read_all(upload))).await;
            assert_eq!(result, expected.map(str::to_owned).map_err(str::to_owned));
        }
    }

    #[tokio::test]
    async fn upload_fails_if_the_request_is_dropped() {
        // Dropping the future, as the server does when a client leaves, must fail the reader.
        let (done, result) = tokio::sync::oneshot::channel();
        let silent = stream::pending::<Result<Bytes, &str>>();
        let receiving = receive(silent, |upload| on_thread(|| done.send(read_all(upload))));
        assert!(futures::poll!(Box::pin(receiving)).is_pending());
        assert!(result.await.unwrap().unwrap_err().contains("disconnected"));
    }
}
