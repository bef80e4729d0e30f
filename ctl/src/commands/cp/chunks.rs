//! Passes an archive in chunks between the source and the destination of a copy.

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::mpsc;

const QUEUED_CHUNKS_MAX: usize = 4;

/// A shared counter of the bytes sent so far, for the progress display.
#[derive(Clone, Debug, Default)]
pub(super) struct ByteCounter(Arc<AtomicU64>);

impl ByteCounter {
    pub(super) fn bytes(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    fn add(&self, chunk: &[u8]) {
        self.0.fetch_add(chunk.len() as u64, Ordering::Relaxed);
    }
}

/// The sending side. Dropping it ends the archive. Its `Write` implementation blocks.
#[derive(Debug)]
pub(super) struct Feed {
    sender: mpsc::Sender<Vec<u8>>,
    copied: ByteCounter,
}

/// The receiving side. Its `Read` implementation blocks.
#[derive(Debug)]
pub(super) struct Chunks {
    pub(super) receiver: mpsc::Receiver<Vec<u8>>,
    /// Rest of the last chunk that was read.
    rest: io::Cursor<Vec<u8>>,
}

pub(super) fn channel() -> (Feed, Chunks) {
    let (sender, receiver) = mpsc::channel(QUEUED_CHUNKS_MAX);
    let copied = ByteCounter::default();
    let rest = io::Cursor::default();
    (Feed { sender, copied }, Chunks { receiver, rest })
}

impl Feed {
    pub(super) fn copied(&self) -> ByteCounter {
        self.copied.clone()
    }

    /// Returns false if the destination has failed.
    pub(super) async fn send(&self, chunk: Vec<u8>) -> bool {
        self.copied.add(&chunk);
        self.sender.send(chunk).await.is_ok()
    }

    /// Waits until the destination has failed.
    pub(super) async fn closed(&self) {
        self.sender.closed().await;
    }
}

impl Write for Feed {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.copied.add(bytes);
        let sent = self.sender.blocking_send(bytes.to_vec());
        sent.map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Read for Chunks {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.rest.read(buffer)? {
                0 if !buffer.is_empty() => match self.receiver.blocking_recv() {
                    Some(chunk) => self.rest = io::Cursor::new(chunk),
                    None => return Ok(0),
                },
                count => return Ok(count),
            }
        }
    }
}
