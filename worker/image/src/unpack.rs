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

/// Maximum size in bytes of the part of a file that is sent to the writer in one [`Step`].
const PART_BYTES_MAX: u64 = 128 * 1024;
/// Size in bytes at which a batch of [`Step`]s is sent to the writer. Small files are sent
/// together, because waking the other thread takes as long as creating a file.
const BATCH_BYTES: usize = 256 * 1024;
/// Maximum number of batches that wait for the writer.
const BATCHES_MAX: usize = 8;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Unpacked {
    /// Total size of its files in bytes.
    pub(crate) bytes: u64,
    pub(crate) entries: u64,
    /// Whether its root is opaque, so that it hides all layers below it. overlayfs ignores the
    /// attribute on a root directory, so the store must leave those layers out of the mount.
    pub(crate) is_opaque: bool,
}

/// A unit of work for the writer.
enum Step {
    Entry(Entry),
    /// The next part of the file that was the last entry.
    Content(Vec<u8>),
}

/// Unpacks all entries of `tar` into the empty directory `into`. The caller reads the rest of the
/// stream. `trash` receives directories that later entries replace. `progress` receives the number
/// of bytes so far. `what` names the layer in error messages.
pub(crate) fn unpack<R: Read>(
    tar: &mut TarReader<R>,
    into: &Path,
    trash: &Path,
    what: &str,
    limits: &Limits,
    progress: &mut dyn FnMut(u64),
) -> Result<Unpacked, Error> {
    let writer = Writer::new(Tree::new(into, trash, what)?, into, what);
    let (sender, batches) = sync_channel(BATCHES_MAX);
    let (read, written) = std::thread::scope(|scope| -> Result<_, Error> {
        let writing = std::thread::Builder::new()
            .name("unpack".to_owned())
            .spawn_scoped(scope, move || writer.run(&batches))
            .map_err(Error::failed_to("start a thread for", into))?;
        let read = Reader::new(sender, progress).run(tar, what, limits);
        let written = writing.join();
        Ok((read, written))
    })?;
    // If both threads failed, the writer's error is returned, because it concerns an earlier entry.
    let writer = written.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
    let unpacked = read?;
    let is_opaque = writer.finish()?;
    Ok(Unpacked { is_opaque, ..unpacked })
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

    /// If the writer has failed, returns `Ok` with partial counts: [`unpack`] has the error.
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
                let bytes = tar.left().min(PART_BYTES_MAX);
                let mut content = vec![0; usize::try_from(bytes).expect("`PART_BYTES_MAX` fits")];
                tar.read_contents(&mut content)?;
                self.count_and_report(bytes);
                is_writer_alive = self.send(Step::Content(content));
            }
            if !is_writer_alive {
                return Ok(self.unpacked);
            }
        }
        self.flush();
        Ok(self.unpacked)
    }

    fn count_and_report(&mut self, bytes: u64) {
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
        if self.batch_bytes < BATCH_BYTES {
            return true;
        }
        self.flush()
    }

    /// Sends the batch. Returns false if the writer has failed.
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
