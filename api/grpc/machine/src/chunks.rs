//! Connects streams of messages to the blocking readers and writers of archives.

use std::io::{self, Write};

use bytes::Bytes;
use futures::{Stream, StreamExt as _};
use tokio::sync::mpsc;
use tonic::Status;

/// Maximum size of a chunk that is sent, in bytes.
pub(crate) const CHUNK_BYTES: usize = 256 << 10;

/// Passes the chunks of an archive to its reader. `first` is a message that was already received.
/// A failure of the stream becomes a read error, so that the partial archive of a disconnected
/// client is not accepted.
pub(crate) async fn feed_archive<M>(
    feed: mpsc::Sender<io::Result<Bytes>>,
    first: Option<M>,
    rest: impl Stream<Item = Result<M, Status>> + Unpin,
    chunk_of: fn(M) -> Vec<u8>,
) {
    let mut messages = futures::stream::iter(first.map(Ok)).chain(rest);
    while let Some(message) = messages.next().await {
        let chunk = message
            .map(|message| chunk_of(message).into())
            .map_err(|status| io::Error::other(status.message().to_owned()));
        // A failed send means that the reader has ended, and has the result.
        if feed.send(chunk).await.is_err() {
            break;
        }
    }
}

/// Sends an archive in chunks. It blocks, so it must not be used on a thread of the async runtime.
pub(crate) struct ChunkWriter<T, F> {
    pub(crate) responses: mpsc::Sender<Result<T, Status>>,
    /// Wraps a chunk in a response.
    pub(crate) message: F,
}

impl<T, F: Fn(Vec<u8>) -> T> Write for ChunkWriter<T, F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let chunk = &bytes[..bytes.len().min(CHUNK_BYTES)];
        if !chunk.is_empty() {
            let sent = self.responses.blocking_send(Ok((self.message)(chunk.to_vec())));
            sent.map_err(|_| io::ErrorKind::BrokenPipe)?;
        }
        Ok(chunk.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
