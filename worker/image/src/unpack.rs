//! Unpacks a layer into a directory for overlayfs.
//!
//! The calling thread decompresses and hashes the layer, a second one writes the files. Each needs
//! about half of the time.

mod writer;

use std::io::Read;
use std::path::Path;
use std::sync::mpsc::{SyncSender, sync_channel};

use archive::{Entry, TarReader, Tree};

use crate::Error;
use crate::options::Limits;
use crate::progress::REPORT_EVERY_BYTES;
use writer::Writer;

/// Maximum size of a part of a file in bytes.
const CONTENT_BYTES_MAX: u64 = 128 * 1024;
/// Size in bytes at which a batch of [`Step`]s is sent to the writer. Small files are sent
/// together, because waking the other thread takes as long as creating a file.
const BATCH_BYTES: usize = 256 * 1024;
/// Maximum number of batches that wait for the writer.
const BATCHES_MAX: usize = 8;

/// Properties of an unpacked layer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Unpacked {
    /// Total size of its files in bytes.
    pub(crate) bytes: u64,
    pub(crate) entries: u64,
    /// Whether its root is opaque, so that it hides all layers below it. overlayfs ignores the
    /// attribute on a root directory, so the store must leave those layers out of the mount.
    pub(crate) is_opaque: bool,
}

/// A part of the archive.
enum Step {
    Entry(Entry),
    /// The next part of the file that was the last entry.
    Content(Vec<u8>),
}

/// Unpacks all entries of `tar` into the empty directory `into`. The caller reads the rest of the
/// stream. `trash` receives directories that later entries replace. `progress` receives the number
/// of bytes so far, and errors call the layer `what`.
pub(crate) fn unpack<R: Read>(
    tar: &mut TarReader<R>,
    into: &Path,
    trash: &Path,
    what: &str,
    limits: &Limits,
    progress: &mut dyn FnMut(u64),
) -> Result<Unpacked, Error> {
    let writer = Writer::new(Tree::new(into, trash, what)?, into, what);
    let (sender, steps) = sync_channel(BATCHES_MAX);
    let (read, written) = std::thread::scope(|scope| -> Result<_, Error> {
        let writing = std::thread::Builder::new()
            .name("unpack".to_owned())
            .spawn_scoped(scope, move || writer.run(&steps))
            .map_err(|e| Error::store("start a thread for", into, e))?;
        let read = Reader::new(sender, progress).run(tar, what, limits);
        let written = writing.join();
        Ok((read, written))
    })?;
    // If both threads failed, the writer's error is returned, because it concerns an earlier entry.
    let writer = written.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
    let unpacked = read?;
    Ok(Unpacked { is_opaque: writer.finish()?, ..unpacked })
}

/// Reads the archive and sends it to the writer.
struct Reader<'a> {
    sender: SyncSender<Vec<Step>>,
    batch: Vec<Step>,
    batch_bytes: usize,
    unpacked: Unpacked,
    progress: &'a mut dyn FnMut(u64),
}

impl<'a> Reader<'a> {
    fn new(sender: SyncSender<Vec<Step>>, progress: &'a mut dyn FnMut(u64)) -> Self {
        Self { sender, batch: Vec::new(), batch_bytes: 0, unpacked: Unpacked::default(), progress }
    }

    /// Returns early if the writer has failed.
    fn run<R: Read>(
        mut self,
        tar: &mut TarReader<R>,
        what: &str,
        limits: &Limits,
    ) -> Result<Unpacked, Error> {
        while let Some(entry) = tar.next_entry()? {
            self.unpacked.entries += 1;
            if self.unpacked.entries > limits.entries_max {
                return Err(Error::TooLarge {
                    what: what.to_owned(),
                    limit: format!("{} entries", limits.entries_max),
                });
            }
            let mut is_writer_alive = self.send(Step::Entry(entry));
            while is_writer_alive && tar.left() > 0 {
                let bytes = tar.left().min(CONTENT_BYTES_MAX);
                let mut content = vec![0; usize::try_from(bytes).unwrap_or_default()];
                tar.read_contents(&mut content)?;
                self.report(bytes);
                is_writer_alive = self.send(Step::Content(content));
            }
            if !is_writer_alive {
                return Ok(self.unpacked);
            }
        }
        // If the writer has failed, `unpack` returns its error.
        self.flush();
        Ok(self.unpacked)
    }

    fn report(&mut self, bytes: u64) {
        let earlier_reports = self.unpacked.bytes / REPORT_EVERY_BYTES;
        self.unpacked.bytes += bytes;
        if self.unpacked.bytes / REPORT_EVERY_BYTES > earlier_reports {
            (self.progress)(self.unpacked.bytes);
        }
    }

    /// Adds a step to the batch, and sends a full batch. Returns false if the writer has failed.
    fn send(&mut self, step: Step) -> bool {
        self.batch_bytes += step.bytes();
        self.batch.push(step);
        self.batch_bytes < BATCH_BYTES || self.flush()
    }

    fn flush(&mut self) -> bool {
        self.batch_bytes = 0;
        self.sender.send(std::mem::take(&mut self.batch)).is_ok()
    }
}

impl Step {
    /// Approximate size in memory.
    fn bytes(&self) -> usize {
        match self {
            Self::Entry(entry) => {
                let attributes = entry.xattrs.iter().map(|(name, value)| name.len() + value.len());
                size_of::<Entry>() + entry.path.len() + attributes.sum::<usize>()
            }
            Self::Content(content) => content.len(),
        }
    }
}
