//! Writes and verifies the files on the receiving side of a mirrored directory. This has its own
//! thread, because filling a small file takes as long as creating it, which the first thread does.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use oci::printable;

use super::blocks::Blocks;
use super::frame::{Block, Key};
use crate::{Entry, Error, Tree};

/// Limits of a batch. They bound memory and open files, because at most three batches exist: one is
/// filled, one is queued, and one is written.
const BATCH_STEPS_MAX: usize = 96;
const BATCH_BYTES_MAX: usize = 256 << 10;

pub(super) enum Step {
    /// Sets the key for the tags (keyed hashes) with which the following blocks are verified.
    Begin(Key),
    /// Selects the file of the following blocks. `known_size` is its current size, if known.
    Open { file: File, entry: Entry, known_size: Option<u64> },
    /// Writes and verifies a block of `length` bytes. Without `data`, it is only verified.
    Block { block: Block, length: usize, data: Option<Vec<u8>> },
    /// Sets the size and the metadata of the file.
    Close { final_size: u64 },
}

/// Passes steps to the [`Writer`] in batches, because waking a thread costs more than a step.
pub(super) struct Queue {
    batches: SyncSender<Vec<Step>>,
    steps: Vec<Step>,
    bytes: usize,
}

impl Queue {
    /// Returns the queue, and its other end for [`Writer::run`].
    pub(super) fn new() -> (Self, Receiver<Vec<Step>>) {
        let (batches, received) = sync_channel(1);
        (Self { batches, steps: vec![], bytes: 0 }, received)
    }

    pub(super) fn push(&mut self, step: Step) -> Result<(), Error> {
        self.bytes += match &step {
            Step::Block { length, .. } => *length,
            Step::Open { entry, .. } => {
                entry.xattrs.iter().map(|(name, value)| name.len() + value.len()).sum()
            }
            Step::Begin(_) | Step::Close { .. } => 0,
        };
        self.steps.push(step);
        if self.steps.len() < BATCH_STEPS_MAX && self.bytes < BATCH_BYTES_MAX {
            return Ok(());
        }
        self.flush()
    }

    /// Sends the collected steps. This only fails after the writer has failed, so the caller
    /// reports the error of the writer instead.
    pub(super) fn flush(&mut self) -> Result<(), Error> {
        self.bytes = 0;
        let sent = self.batches.send(std::mem::take(&mut self.steps));
        sent.map_err(|_| write_error("the copy", ErrorKind::BrokenPipe.into()))
    }
}

fn write_error(copy_name: &str, error: io::Error) -> Error {
    Error::file("write a file of", Path::new(copy_name), error)
}

pub(super) struct Writer {
    /// Sets the metadata of files that are already open. The writer opens no paths through it.
    pub(super) tree: Tree,
    /// The name of the copy in error messages.
    pub(super) what: String,
}

impl Writer {
    /// Carries out steps until their queue is dropped, or one fails.
    pub(super) fn run(&mut self, batches: Receiver<Vec<Step>>) -> Result<(), Error> {
        let failed = |error: io::Error| write_error(&self.what, error);
        // This key is never used, because the first step is `Step::Begin`.
        let mut blocks = Blocks::new(&Key::default());
        let mut open_file = None;
        for step in batches.into_iter().flatten() {
            match step {
                Step::Begin(key) => blocks = Blocks::new(&key),
                Step::Open { file, entry, known_size } => {
                    open_file = Some((file, entry, known_size));
                }
                Step::Block { block, length, data } => {
                    let (file, entry, known_size) = open_file.as_mut().expect("`Open` came first");
                    if let Some(data) = data {
                        file.write_all_at(&data, block.offset).map_err(failed)?;
                        let end = block.offset.saturating_add(length as u64);
                        *known_size = known_size.map(|size| size.max(end));
                    }
                    if !blocks.file_has_block(file, block, length).map_err(failed)? {
                        return Err(Error::BadEntry {
                            what: self.what.clone(),
                            entry: printable(&entry.path),
                            reason: "differs from the original".to_owned(),
                        });
                    }
                }
                Step::Close { final_size } => {
                    let (file, entry, known_size) = open_file.take().expect("`Open` came first");
                    if known_size != Some(final_size) {
                        file.set_len(final_size).map_err(failed)?;
                    }
                    self.tree.finish_file(&file, &entry)?;
                }
            }
        }
        Ok(())
    }
}
