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
pub(super) struct ChunkSender {
    sender: mpsc::Sender<Vec<u8>>,
    pub(super) counter: ByteCounter,
}

/// The receiving side. Blocking code uses `Read`, and async code only the field `receiver`.
#[derive(Debug)]
pub(super) struct ChunkReceiver {
    pub(super) receiver: mpsc::Receiver<Vec<u8>>,
    /// Rest of the last chunk that was read.
    rest: io::Cursor<Vec<u8>>,
}

pub(super) fn channel() -> (ChunkSender, ChunkReceiver) {
    let (sender, receiver) = mpsc::channel(QUEUED_CHUNKS_MAX);
    let counter = ByteCounter::default();
    let rest = io::Cursor::default();
    (ChunkSender { sender, counter }, ChunkReceiver { receiver, rest })
}

impl ChunkSender {
    /// Returns false if the destination has failed, and has therefore dropped the receiver.
    pub(super) async fn send(&self, chunk: Vec<u8>) -> bool {
        self.counter.add(&chunk);
        self.sender.send(chunk).await.is_ok()
    }

    /// Waits until the destination has dropped the receiver.
    pub(super) async fn closed(&self) {
        self.sender.closed().await;
    }
}

impl Write for ChunkSender {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.counter.add(bytes);
        self.sender.blocking_send(bytes.to_vec()).map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Read for ChunkReceiver {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let count = self.rest.read(buffer)?;
            if count > 0 || buffer.is_empty() {
                return Ok(count);
            }
            let Some(chunk) = self.receiver.blocking_recv() else { return Ok(0) };
            self.rest = io::Cursor::new(chunk);
        }
    }
}
