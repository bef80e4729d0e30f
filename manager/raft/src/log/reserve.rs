//! Reserved disk space for the log.
//!
//! Containers can fill the file system that contains the log. A manager that cannot write its log
//! stops, and then no one can remove these containers. Blocks are therefore allocated beyond the
//! end of the log file, where only the log can use them. Opening the log also writes a new file,
//! which cannot use these blocks. A *spare file* is kept, and deleted to make room for that one.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::fs::{FallocateFlags, fallocate};

/// The reserve is the size of the file system divided by this, within the following limits.
const RESERVE_DIVISOR: u64 = 32;
const RESERVE_BYTES_MIN: u64 = 4 << 20;
const RESERVE_BYTES_MAX: u64 = 32 << 20;
/// Size of the spare file; opening the log writes some hundred kilobytes.
const SPARE_BYTES: u64 = 2 << 20;
const SPARE_FILE: &str = "spare";
/// Pause between two attempts on a full disk.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The space reserved for one file.
pub(super) struct Reserve {
    bytes: u64,
    spare_path: PathBuf,
    has_spare: bool,
    /// Set while the last refill has failed.
    retry_at: Option<Instant>,
    /// The file system cannot allocate blocks in advance.
    is_unsupported: bool,
}

impl Reserve {
    pub(super) fn new(dir: &Path) -> Self {
        // If the size is unknown, the minimum applies.
        let disk_bytes = rustix::fs::statvfs(dir).map_or(0, |stat| stat.f_blocks * stat.f_frsize);
        Self {
            bytes: (disk_bytes / RESERVE_DIVISOR).clamp(RESERVE_BYTES_MIN, RESERVE_BYTES_MAX),
            spare_path: dir.join(SPARE_FILE),
            has_spare: false,
            retry_at: None,
            is_unsupported: false,
        }
    }

    /// Whether the last refill has succeeded.
    pub(super) fn is_complete(&self) -> bool {
        self.retry_at.is_none()
    }

    /// Restores the reserve beyond the end of `file` once half of it is used, and creates the spare
    /// file. On a full disk this fails, and the log continues with the rest of the reserve.
    pub(super) fn refill(&mut self, file: &File) {
        if self.is_unsupported || self.retry_at.is_some_and(|retry_at| Instant::now() < retry_at) {
            return;
        }
        let refilled = self.refill_file(file).and_then(|()| self.ensure_spare());
        self.retry_at = None;
        if let Err(error) = refilled {
            self.is_unsupported = error.kind() == ErrorKind::Unsupported;
            self.retry_at = Some(Instant::now() + RETRY_PAUSE);
            tracing::debug!(%error, "failed to reserve disk space for the log");
        }
    }

    fn refill_file(&self, file: &File) -> io::Result<()> {
        let metadata = file.metadata()?;
        // `stat` counts blocks of 512 bytes on every file system.
        let allocated = metadata.blocks() * 512;
        if allocated < metadata.len() + self.bytes / 2 {
            fallocate(file, FallocateFlags::KEEP_SIZE, metadata.len(), self.bytes)?;
        }
        Ok(())
    }

    fn ensure_spare(&mut self) -> io::Result<()> {
        if !self.has_spare {
            let mut options = File::options();
            options.write(true).create(true).truncate(false).mode(0o600);
            let file = options.open(&self.spare_path)?;
            fallocate(file, FallocateFlags::empty(), 0, SPARE_BYTES)?;
            self.has_spare = true;
        }
        Ok(())
    }
}

/// Deletes the spare file, so that the log can be opened on a full disk. Returns whether it did.
pub(super) fn release_spare(dir: &Path) -> bool {
    std::fs::remove_file(dir.join(SPARE_FILE)).is_ok()
}

/// Whether an operation failed because the disk is full.
pub(crate) fn is_disk_full(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

#[cfg(test)]
mod tests;
