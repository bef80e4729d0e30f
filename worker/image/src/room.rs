//! Lets the writers of images and builds ask the node's collector for disk space.

use std::io::{self, Read};
use std::sync::{Arc, OnceLock};

/// A stream of unknown size asks for room each time it has delivered this much.
const STEP_BYTES: u64 = 1 << 20;

type Collector = dyn Fn(u64) -> bool + Send + Sync;

/// The connection to the collector. Clones share it. Without a collector, requests do nothing.
#[derive(Clone, Default)]
pub struct Room(Arc<OnceLock<Box<Collector>>>);

impl Room {
    /// Sets the function that serves [`Self::make`]. Only the first call has an effect.
    pub fn set_collector(&self, collector: impl Fn(u64) -> bool + Send + Sync + 'static) {
        drop(self.0.set(Box::new(collector)));
    }

    /// Frees space if the disk would be nearly full after a write of `bytes`. Returns false if that
    /// is still so, although the write may fit. Blocks, and the store must not be locked.
    pub fn make(&self, bytes: u64) -> bool {
        self.0.get().is_none_or(|collector| collector(bytes))
    }

    /// Makes room for the data of a stream while it is read.
    pub fn for_stream<R: Read>(&self, inner: R) -> impl Read + use<R> {
        RoomReader { inner, room: self.clone(), granted_bytes: 0 }
    }
}

struct RoomReader<R> {
    inner: R,
    room: Room,
    /// The amount that can be read before the next request.
    granted_bytes: u64,
}

impl<R: Read> Read for RoomReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.granted_bytes == 0 {
            // A layer is written twice, as its archive and as files. Once the collector has nothing
            // left to remove, further requests would only slow the stream down.
            self.granted_bytes = if self.room.make(2 * STEP_BYTES) { STEP_BYTES } else { u64::MAX };
        }
        let count = self.inner.read(buffer)?;
        self.granted_bytes = self.granted_bytes.saturating_sub(count as u64);
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;

    #[test]
    fn a_stream_asks_for_room_until_there_is_none() {
        let requests = Arc::new(AtomicU32::new(0));
        let counter = Arc::clone(&requests);
        let room = Room::default();
        room.set_collector(move |_bytes| counter.fetch_add(1, Ordering::Relaxed) < 3);
        let mut stream = room.for_stream(io::repeat(0).take(10 * STEP_BYTES));
        assert_eq!(io::copy(&mut stream, &mut io::sink()).unwrap(), 10 * STEP_BYTES);
        assert_eq!(requests.load(Ordering::Relaxed), 4);
    }
}
