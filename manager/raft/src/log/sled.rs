//! Log storage with sled 0.34.7, with workarounds for its defects. sled keeps a tree of values in
//! one file, which it divides into *segments* of equal size.
//!
//! - `flush()` only requests writeback of a range (`sync_file_range`), which makes neither the
//!   file's size nor the disk's cache durable: our own `fdatasync` follows.
//! - `flush_async()` deadlocks with several callers and is never used.
//! - A crash while sled writes its own snapshot leaves `snap.*.generating`, which prevents later
//!   starts: it is removed before opening.
//! - Values or tree nodes larger than a quarter of a segment become separate files that are never
//!   synced. [`VALUE_BYTES_MAX`] keeps both smaller.
//! - Closing panics if the last sync fails, so a log on a failed disk is never closed.

use std::fs::File;
use std::io::{self, Seek as _, SeekFrom};
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
use std::path::Path;
use std::time::{Duration, Instant};

use files::failed_to;

use super::reserve::{Reserve, is_disk_full, release_spare};
use super::{Backend, Durability, Op, ScanVisitor, create_private_dir, sync_dir};
use crate::Error;

/// Size of sled's page cache, which is small because the log is only read at startup.
const CACHE_BYTES: u64 = 4 << 20;
/// sled's default segment size, on which [`VALUE_BYTES_MAX`] depends.
const SEGMENT_BYTES: usize = 512 << 10;
/// Keeps a tree node below a quarter of a segment: it has 16 values, up to 10 more that are not
/// merged yet, and their names.
const VALUE_BYTES_MAX: usize = 4 << 10;
/// How long a previous owner may still be closing the files.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);
const LOCK_RETRY_PAUSE: Duration = Duration::from_millis(5);

pub(super) struct SledLog {
    db: sled::Db,
    /// sled's own file, for the additional sync.
    file: File,
    /// Size of `file` at the last sync, if there was one.
    synced_size: Option<u64>,
    /// Blocks allocated beyond the end of `file`, so that the log can grow on a full disk.
    reserve: Reserve,
}

impl SledLog {
    pub(super) fn open(dir: &Path) -> Result<Self, Error> {
        create_private_dir(dir)?;
        remove_unfinished_snapshots(dir).map_err(failed_to("clean", dir))?;
        let config = sled::Config::new()
            .path(dir)
            .cache_capacity(CACHE_BYTES)
            .segment_size(SEGMENT_BYTES)
            .flush_every_ms(None);
        let opened = match open_when_unlocked(&config) {
            // sled writes a new file when it opens. On a full disk, deleting the spare file, which
            // `Reserve` keeps for this purpose, makes room.
            Err(sled::Error::Io(error)) if is_disk_full(&error) && release_spare(dir) => {
                remove_unfinished_snapshots(dir).map_err(failed_to("clean", dir))?;
                open_when_unlocked(&config)
            }
            opened => opened,
        };
        let db = opened.map_err(|error| match error {
            sled::Error::Io(source) => failed_to("open log in", dir)(source).into(),
            other => Error::corrupt_log(dir, other.to_string()),
        })?;
        restrict_files(dir).map_err(failed_to("restrict files of", dir))?;
        let path = dir.join("db");
        let file = File::options().write(true).open(&path).map_err(failed_to("open", &path))?;
        let mut reserve = Reserve::new(dir);
        reserve.refill(&file);
        file.sync_all().map_err(failed_to("sync", &path))?;
        sync_dir(dir)?;
        Ok(Self { db, file, synced_size: None, reserve })
    }

    fn sync(&mut self) -> io::Result<()> {
        self.db.flush()?;
        // The size is read with `seek`, not `stat`. After a `stat`, the kernel updates the mtime at
        // the next write, and the sync would have to wait for the inode too.
        let size = self.file.seek(SeekFrom::End(0))?;
        // If the padding fails, the next syncs are only slower, so the error is ignored.
        drop(self.pad_segment(size));
        self.file.sync_data()?;
        // Only a growing file uses up the reserve. A refill that has failed is repeated.
        if self.synced_size != Some(size) || !self.reserve.is_complete() {
            self.reserve.refill(&self.file);
        }
        self.synced_size = Some(size);
        Ok(())
    }

    /// Pads the file with zeros to a whole segment, so that later writes do not change its size and
    /// their syncs need not wait for the inode. sled reads zeros as the end of a segment. This is
    /// safe after a flush, because sled writes nothing until the next change.
    fn pad_segment(&self, size: u64) -> io::Result<()> {
        let padded_size = size.next_multiple_of(SEGMENT_BYTES as u64);
        let padding_bytes = usize::try_from(padded_size - size).map_err(io::Error::other)?;
        self.file.write_all_at(&vec![0; padding_bytes], size)
    }
}

impl Drop for SledLog {
    fn drop(&mut self) {
        // Linux reports a passing error only once. After a lasting one, such as that of a file
        // system that has become read-only, the log cannot be opened again until the next mount.
        let has_failed = || self.file.sync_data().is_err();
        if has_failed() && has_failed() {
            std::mem::forget(self.db.clone());
        }
    }
}

impl Backend for SledLog {
    fn commit(&mut self, ops: Vec<Op>, durability: Durability) -> io::Result<()> {
        let mut batch = sled::Batch::default();
        for op in ops {
            match op {
                Op::Put(key, value) => batch.insert(key, value),
                Op::Delete(key) => batch.remove(key),
            }
        }
        self.db.apply_batch(batch)?;
        if durability == Durability::Now {
            self.sync()?;
        }
        Ok(())
    }

    /// Avoids sled's atomic batch, whose header costs another wait for the disk. After a crash,
    /// sled recovers a prefix of the single operations.
    fn commit_in_order(&mut self, ops: Vec<Op>) -> io::Result<()> {
        for op in ops {
            match op {
                Op::Put(key, value) => self.db.insert(key, value)?,
                Op::Delete(key) => self.db.remove(key)?,
            };
        }
        self.sync()
    }

    fn scan(&self, prefix: &[u8], visit: &mut ScanVisitor<'_>) -> io::Result<()> {
        for item in self.db.scan_prefix(prefix) {
            let (key, value) = item?;
            visit(&key, &value)?;
        }
        Ok(())
    }

    fn value_bytes_max(&self) -> usize {
        VALUE_BYTES_MAX
    }
}

/// Opens the database, with retries: if this process has just closed it, its background threads
/// hold the lock a little longer.
fn open_when_unlocked(config: &sled::Config) -> sled::Result<sled::Db> {
    let started = Instant::now();
    loop {
        // sled has no kind of error for a locked file, only a text.
        match config.open() {
            Err(sled::Error::Io(error))
                if error.to_string().starts_with("could not acquire lock")
                    && started.elapsed() < LOCK_TIMEOUT =>
            {
                std::thread::sleep(LOCK_RETRY_PAUSE);
            }
            outcome => return outcome,
        }
    }
}

fn remove_unfinished_snapshots(dir: &Path) -> io::Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        if name.starts_with("snap.") && name.ends_with(".generating") {
            tracing::warn!(path = %path.display(), "removing unfinished snapshot of the log");
            std::fs::remove_file(&path)?;
        }
    }
    Ok(())
}

/// Sets mode 0600 on the existing files, which sled creates with the process's umask. Files that it
/// creates later are only protected by the mode of the directory.
fn restrict_files(dir: &Path) -> io::Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_file() {
            std::fs::set_permissions(entry.path(), std::fs::Permissions::from_mode(0o600))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use test_machine::disk::{Disk, FileSystem};

    use super::*;

    #[test]
    fn log_on_a_failed_disk_is_dropped_without_a_panic() {
        let dir = tempfile::tempdir().unwrap();
        let Some(disk) = Disk::mount(dir.path(), FileSystem::Ext4, 64).unwrap() else { return };
        let mut log = SledLog::open(&disk.path().join("log")).unwrap();
        log.commit_in_order(vec![Op::Put(vec![1], vec![1])]).unwrap();
        disk.abort().unwrap();
        assert!(log.sync().is_err());
        drop(log);
    }

    #[test]
    fn file_grows_by_segments_and_keeps_all_values() {
        let dir = tempfile::tempdir().unwrap();
        let value = |number: u8| vec![number; VALUE_BYTES_MAX];
        // The log is opened again for each range.
        for numbers in [0..100, 100..101, 101..255] {
            let mut log = SledLog::open(dir.path()).unwrap();
            for number in numbers {
                let put = Op::Put(vec![number], value(number));
                log.commit_in_order(vec![put]).unwrap();
                let size = log.file.metadata().unwrap().len();
                assert_eq!(size % SEGMENT_BYTES as u64, 0, "after value {number}");
            }
        }
        let log = SledLog::open(dir.path()).unwrap();
        let values = log.db.iter().values().map(|stored| stored.unwrap().to_vec());
        assert!(values.eq((0..255).map(value)));
    }
}
