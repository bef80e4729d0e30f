//! Layers that are being received. Other nodes can already read what has arrived, so that a layer
//! flows through a chain of nodes without waiting at each of them.
//!
//! A [`Recorder`] writes the archive of a layer to a file and counts its bytes in a
//! [`GrowingArchive`]. Each [`LayerReader`] reads that file, and waits whenever it has caught up:
//!
//! ```text
//! pull                                    reader for another node
//! Receiving::start_layer                  Receiving::open returns
//! Recorder writes 64 KiB                  reads 64 KiB, then waits
//! Recorder::finish                        reads to the end of the file
//! moves the layer, Receiving::end_layer   later readers open the stored archive
//! ```
//!
//! If the pull fails before the archive is complete, its readers return an error.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use oci::{Digest, Hasher};
use parking_lot::{Condvar, Mutex};

use crate::Error;
use crate::documents::Documents;

/// The images and layers that are being received.
#[derive(Default)]
pub(crate) struct Receiving {
    state: Mutex<ReceivingState>,
    changed: Condvar,
}

#[derive(Default)]
struct ReceivingState {
    /// Manifests, indexes and configuration of each image, by the digests of the first two.
    images: BTreeMap<Digest, Arc<Documents>>,
    /// By the digest of the uncompressed archive.
    layers: BTreeMap<Digest, Arc<GrowingArchive>>,
}

/// The archive of a layer that is being received.
pub(crate) struct GrowingArchive {
    path: PathBuf,
    growth: Mutex<Growth>,
    changed: Condvar,
}

#[derive(Clone, Copy, Default)]
struct Growth {
    bytes: u64,
    /// `None` while the archive is being received.
    outcome: Option<Outcome>,
}

#[derive(Clone, Copy)]
pub(crate) enum Outcome {
    Complete,
    Failed,
}

/// The part of an archive that can be read without waiting.
enum Readable {
    FirstBytes(u64),
    All,
}

impl Receiving {
    pub(crate) fn start_image(&self, documents: &Arc<Documents>) {
        let digests = documents.digests();
        let images = digests.map(|digest| (digest, documents.clone()));
        self.state.lock().images.extend(images);
        self.changed.notify_all();
    }

    /// Unregisters an image. After a success, store the image first, so that readers still find it.
    pub(crate) fn end_image(&self, documents: &Documents) {
        let mut state = self.state.lock();
        for digest in documents.digests() {
            state.images.remove(&digest);
        }
        drop(state);
        self.changed.notify_all();
    }

    /// Finds the documents of an image. `stored` looks among the complete images. Waits up to
    /// `timeout` for an image whose transfer has not started.
    pub(crate) fn documents(
        &self,
        image: Digest,
        timeout: Duration,
        stored: impl Fn() -> Result<Option<Arc<Documents>>, Error>,
    ) -> Result<Option<Arc<Documents>>, Error> {
        self.wait(timeout, |state| match state.images.get(&image) {
            Some(documents) => Ok(Some(documents.clone())),
            None => stored(),
        })
    }

    pub(crate) fn has_image(&self, image: Digest) -> bool {
        self.state.lock().images.contains_key(&image)
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.state.lock().images.is_empty()
    }

    /// Announces a layer whose archive is written to `path`.
    pub(crate) fn start_layer(&self, layer: Digest, path: &Path) -> Arc<GrowingArchive> {
        let growing = Arc::new(GrowingArchive {
            path: path.to_owned(),
            growth: Mutex::default(),
            changed: Condvar::new(),
        });
        self.state.lock().layers.insert(layer, growing.clone());
        self.changed.notify_all();
        growing
    }

    /// Unregisters a layer and wakes its readers. After a success, move the layer first, so that
    /// new readers still find it.
    pub(crate) fn end_layer(&self, layer: Digest, outcome: Outcome) {
        let ended = self.state.lock().layers.remove(&layer);
        if let Some(growing) = ended {
            // A complete archive stays complete for its readers, even if the layer fails later.
            growing.growth.lock().outcome.get_or_insert(outcome);
            growing.changed.notify_all();
        }
        self.changed.notify_all();
    }

    /// Opens the archive of a layer. `stored` opens it if the layer is complete. Waits up to
    /// `timeout` for a layer whose transfer has not started.
    pub(crate) fn open(
        &self,
        layer: Digest,
        timeout: Duration,
        stored: impl Fn() -> Result<Option<File>, Error>,
    ) -> Result<Option<LayerReader>, Error> {
        self.wait(timeout, |state| {
            let reader = |file, growing| LayerReader { file, position: 0, growing };
            // A complete layer is moved before it leaves the list. So after any error of opening
            // its file, the search continues with `stored`.
            if let Some(growing) = state.layers.get(&layer)
                && let Ok(file) = File::open(&growing.path)
            {
                return Ok(Some(reader(file, Some(growing.clone()))));
            }
            Ok(stored()?.map(|file| reader(file, None)))
        })
    }

    fn wait<T>(
        &self,
        timeout: Duration,
        find: impl Fn(&ReceivingState) -> Result<Option<T>, Error>,
    ) -> Result<Option<T>, Error> {
        let until = Instant::now() + timeout;
        let mut state = self.state.lock();
        loop {
            if let Some(found) = find(&state)? {
                return Ok(Some(found));
            }
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Ok(None);
            }
            self.changed.wait_for(&mut state, left);
        }
    }
}

/// Reads the archive of a layer, and waits for parts that have not arrived. It needs no timeout,
/// because the pull that receives the layer fails if its source stops.
pub struct LayerReader {
    file: File,
    position: u64,
    /// `None` if the archive was already stored when it was opened.
    growing: Option<Arc<GrowingArchive>>,
}

impl LayerReader {
    pub fn seek(&mut self, position: u64) {
        self.position = position;
    }

    /// Waits until [`Self::read`] returns immediately. Returns false after `timeout`.
    ///
    /// # Errors
    /// If the layer could not be received.
    pub fn wait_readable(&self, timeout: Duration) -> io::Result<bool> {
        Ok(self.available(timeout)?.is_some())
    }

    /// `None` if nothing beyond the current position arrives within `timeout`.
    fn available(&self, timeout: Duration) -> io::Result<Option<Readable>> {
        match &self.growing {
            Some(growing) => growing.wait_beyond(self.position, timeout),
            None => Ok(Some(Readable::All)),
        }
    }
}

impl Read for LayerReader {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        // `available` needs a timeout, but a read has none, so it never gives up.
        let available = loop {
            if let Some(available) = self.available(Duration::MAX)? {
                break available;
            }
        };
        let length = match available {
            Readable::All => buf.len(),
            Readable::FirstBytes(bytes) => {
                let unread = bytes.saturating_sub(self.position);
                usize::try_from(unread).unwrap_or(usize::MAX).min(buf.len())
            }
        };
        let bytes_read = self.file.read_at(&mut buf[..length], self.position)?;
        self.position += bytes_read as u64;
        Ok(bytes_read)
    }
}

impl GrowingArchive {
    fn advance(&self, bytes: u64) {
        self.growth.lock().bytes += bytes;
        self.changed.notify_all();
    }

    /// Lets readers reach the end of the archive before the layer is verified and moved.
    fn mark_complete(&self) {
        self.growth.lock().outcome = Some(Outcome::Complete);
        self.changed.notify_all();
    }

    /// Waits for bytes after `position`, or for the end of the transfer. `None` after `timeout`.
    fn wait_beyond(&self, position: u64, timeout: Duration) -> io::Result<Option<Readable>> {
        let is_waiting = |growth: &mut Growth| growth.outcome.is_none() && growth.bytes <= position;
        let mut growth = self.growth.lock();
        self.changed.wait_while_for(&mut growth, is_waiting, timeout);
        match growth.outcome {
            Some(Outcome::Complete) => Ok(Some(Readable::All)),
            Some(Outcome::Failed) => Err(io::Error::other("the layer could not be received")),
            None => Ok((growth.bytes > position).then_some(Readable::FirstBytes(growth.bytes))),
        }
    }
}

/// Writes everything that it reads to a file, and computes its digest.
pub(crate) struct Recorder<R> {
    inner: R,
    file: File,
    hasher: Hasher,
    /// `None` if no reader follows the file.
    growing: Option<Arc<GrowingArchive>>,
    /// Kept here because the caller of `read` cannot distinguish it from an error of `inner`.
    write_error: Option<io::Error>,
}

impl<R: Read> Recorder<R> {
    pub(crate) fn new(inner: R, file: File, growing: Option<Arc<GrowingArchive>>) -> Self {
        Self { inner, file, hasher: Hasher::default(), growing, write_error: None }
    }

    /// Reads the rest. Returns digest and size of the file.
    pub(crate) fn finish(&mut self) -> io::Result<(Digest, u64)> {
        io::copy(self, &mut io::sink())?;
        if let Some(growing) = &self.growing {
            growing.mark_complete();
        }
        Ok(std::mem::take(&mut self.hasher).finish())
    }

    pub(crate) fn take_write_error(&mut self) -> Option<io::Error> {
        self.write_error.take()
    }
}

impl<R: Read> Read for Recorder<R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let bytes_read = self.inner.read(buf)?;
        if let Err(error) = self.file.write_all(&buf[..bytes_read]) {
            let kind = error.kind();
            self.write_error = Some(error);
            return Err(kind.into());
        }
        self.hasher.update(&buf[..bytes_read]);
        if let Some(growing) = &self.growing {
            growing.advance(bytes_read as u64);
        }
        Ok(bytes_read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readers_follow_a_layer_that_is_being_received() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("archive");
        let receiving = Arc::new(Receiving::default());
        let layer = Digest::of(b"layer");
        let (pipe_reader, mut pipe_writer) = io::pipe().expect("a pipe");
        let (open_sender, open_receiver) = std::sync::mpsc::sync_channel(1);
        let reading = {
            let receiving = receiving.clone();
            std::thread::spawn(move || {
                let not_stored = || Ok(None);
                let opened = receiving.open(layer, Duration::from_secs(20), not_stored);
                let mut reader = opened.expect("readable").expect("announced");
                open_sender.send(()).expect("the test waits");
                let mut text = String::new();
                reader.read_to_string(&mut text).map(|_| text)
            })
        };
        let file = File::create(&path).expect("a file");
        let growing = receiving.start_layer(layer, &path);
        let mut recorder = Recorder::new(pipe_reader, file, Some(growing));
        let writer = std::thread::spawn(move || {
            for part in ["one ", "two ", "three"] {
                pipe_writer.write_all(part.as_bytes()).expect("writable");
            }
        });
        let (digest, bytes) = recorder.finish().expect("complete");
        open_receiver.recv().expect("the reader has opened the layer");
        receiving.end_layer(layer, Outcome::Complete);
        writer.join().expect("written");
        assert_eq!((digest, bytes), (Digest::of(b"one two three"), 13));
        let text = reading.join().expect("read").expect("complete");
        assert_eq!(text, "one two three");
    }

    #[test]
    fn readers_notice_a_failed_transfer() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("archive");
        std::fs::write(&path, "").expect("a file");
        let receiving = Receiving::default();
        let layer = Digest::of(b"layer");
        receiving.start_layer(layer, &path);
        let not_stored = || Ok(None);
        let opened = receiving.open(layer, Duration::ZERO, not_stored);
        let mut reader = opened.expect("readable").expect("announced");
        receiving.end_layer(layer, Outcome::Failed);
        assert!(reader.read(&mut [0; 1]).is_err());
        let opened = receiving.open(layer, Duration::ZERO, not_stored);
        assert!(opened.expect("no error").is_none());
    }
}
