//! Detects a log that has lost its end.
//!
//! sled, which stores the log, drops damaged records at the end of its file silently, as after a
//! crash. The member would forget entries and votes that it has acknowledged. A separate file
//! therefore contains the last index and the term of the last vote. It never promises more than the
//! log contains: when the log grows, the file is written after the log was synced; when the log
//! shrinks, the file is synced first.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;

use files::failed_to;

use super::recover::Recovered;
use crate::Error;

const FILE: &str = "tail";
/// "swarmlog" in ASCII. Part of the checksum, so that a file of zeros is not valid.
const CHECKSUM_SEED: u64 = 0x7377_6172_6d6c_6f67;

/// The end of a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct End {
    /// Index of the last entry, even if a snapshot has replaced it.
    pub(crate) index: u64,
    /// Term of the last vote.
    pub(crate) term: u64,
}

impl End {
    /// The end of the log that was read at startup. Without entries, the last purged one counts.
    pub(crate) fn of(recovered: &Recovered) -> Self {
        let last = recovered.entries.last().and_then(|entry| entry.log_id).or(recovered.purged);
        Self {
            index: last.map_or(0, |id| id.index),
            term: recovered.vote.map_or(0, |vote| vote.term),
        }
    }

    fn checksum(self) -> u64 {
        self.index ^ self.term ^ CHECKSUM_SEED
    }
}

/// The file with the end of the log.
pub(crate) struct Tail {
    file: File,
    /// The content of the file.
    written: End,
}

impl Tail {
    /// Opens the file and compares it with the log.
    pub(crate) fn open(dir: &Path, recovered: &Recovered) -> Result<Self, Error> {
        let path = dir.join(FILE);
        let mut options = File::options();
        options.read(true).write(true).create(true).truncate(false).mode(0o600);
        let file = options.open(&path).map_err(failed_to("open", &path))?;
        // A file that is new, torn or unreadable promises nothing.
        let written = read(&file).unwrap_or_default();
        let end = End::of(recovered);
        if end.index < written.index || end.term < written.term {
            let reason = format!(
                "it ends at entry {} instead of {}, or has lost a vote",
                end.index, written.index
            );
            return Err(Error::corrupt_log(dir, reason));
        }
        Ok(Self { file, written })
    }

    /// Must be called before a batch is written. If the batch shortens the log, because entries of
    /// a previous leader are replaced, this records the earlier end first.
    ///
    /// # Errors
    /// If the file cannot be written. The caller must then not write the batch, because the log
    /// would seem to be damaged after a power failure.
    pub(crate) fn before_write(&mut self, end: End) -> io::Result<()> {
        if end.index >= self.written.index {
            return Ok(());
        }
        self.write(End { index: end.index, ..self.written })?;
        // The kernel writes files back in any order, so this one is synced before the log changes.
        self.file.sync_data()
    }

    /// Must be called after a batch was synced.
    pub(crate) fn after_sync(&mut self, end: End) {
        // An error is not fatal: an outdated file only fails to detect a loss of the last entries.
        if end != self.written
            && let Err(error) = self.write(end)
        {
            tracing::debug!(%error, "failed to record the end of the Raft log");
        }
    }

    fn write(&mut self, end: End) -> io::Result<()> {
        let fields = [end.index, end.term, end.checksum()].map(u64::to_be_bytes);
        self.file.write_all_at(fields.as_flattened(), 0)?;
        self.written = end;
        Ok(())
    }
}

/// Reads the file. Returns `None` if it is empty, torn or unreadable.
fn read(file: &File) -> Option<End> {
    let mut fields = [[0_u8; size_of::<u64>()]; 3];
    file.read_exact_at(fields.as_flattened_mut(), 0).ok()?;
    let [index, term, checksum] = fields.map(u64::from_be_bytes);
    let end = End { index, term };
    (checksum == end.checksum()).then_some(end)
}
