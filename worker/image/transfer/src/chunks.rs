//! Passes chunks from an async task to a blocking reader.

use std::io::{self, Read};

use bytes::Bytes;
use tokio::sync::mpsc;

const CHUNKS_MAX: usize = 8;

/// Creates a channel. The reader ends when the sender is dropped. An error from the sender becomes
/// an error of the reader, so that partial data is not accepted.
#[must_use]
pub fn channel() -> (mpsc::Sender<io::Result<Bytes>>, ChunkReader) {
    let (sender, chunks) = mpsc::channel(CHUNKS_MAX);
    let reader = ChunkReader { chunks, chunk: Bytes::new() };
    (sender, reader)
}

pub struct ChunkReader {
    chunks: mpsc::Receiver<io::Result<Bytes>>,
    /// The unread rest of the current chunk.
    chunk: Bytes,
}

impl Read for ChunkReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() {
            match self.chunks.blocking_recv() {
                Some(chunk) => self.chunk = chunk?,
                None => return Ok(0),
            }
        }
        let length = self.chunk.len().min(buffer.len());
        buffer[..length].copy_from_slice(&self.chunk.split_to(length));
        Ok(length)
    }
}
