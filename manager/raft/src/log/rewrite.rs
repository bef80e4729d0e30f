//! Replacement of the log's files during a key rotation.
//!
//! Append-only storage keeps overwritten values in its files, so a new key needs new files. They
//! are written to `log.new` and synced, `log` is renamed to `log.old`, `log.new` to `log`, and
//! `log.old` is removed. After a crash, the existing directories show how far this had come. Tests
//! simulate a crash at each call of `progress`.
//!
//! ```text
//! found at the start   action
//! log, log.new         the copy may be incomplete: remove log.new
//! log.old, log.new     the copy is complete: rename log.new to log, remove log.old
//! log, log.old         remove log.old
//! ```

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use files::failed_to;

use super::sled::SledLog;
use super::{ALL_NAMES, Backend, Durability, Op, ProgressHook, Reseal, ScanVisitor};
use crate::Error;

const CURRENT: &str = "log";
const NEW: &str = "log.new";
const OLD: &str = "log.old";

/// Approximate size of a batch when copying.
const BATCH_BYTES_MAX: usize = 4 << 20;
/// How long the files of a closed log may stay in use.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
const CLOSE_POLL_PERIOD: Duration = Duration::from_millis(2);

/// Files of the log, locked against other processes.
pub(super) struct LogFiles {
    dir: PathBuf,
    /// `None` only after a failed replacement; nothing can be written then.
    log: Option<SledLog>,
    _lock: File,
}

impl LogFiles {
    /// Opens the log in `dir`, and completes or reverts an interrupted replacement.
    pub(super) fn open(dir: &Path, lock: File) -> Result<Self, Error> {
        let mut this = Self { dir: dir.to_owned(), log: None, _lock: lock };
        this.clean_up_replacement().map_err(failed_to("open the log in", dir))?;
        this.log = Some(SledLog::open(&this.dir.join(CURRENT))?);
        Ok(this)
    }

    fn clean_up_replacement(&self) -> io::Result<()> {
        let current = self.dir.join(CURRENT);
        let new = self.dir.join(NEW);
        let old = self.dir.join(OLD);
        if !current.exists() && new.exists() && old.exists() {
            // The old files are only renamed after the new ones are complete.
            tracing::info!("resuming interrupted Raft log rewrite");
            self.rename_and_sync(&new, &current)?;
        }
        files::remove_tree(&new)?;
        files::remove_tree(&old)?;
        Ok(())
    }

    fn rename_and_sync(&self, from: &Path, to: &Path) -> io::Result<()> {
        std::fs::rename(from, to)?;
        files::sync_dir(&self.dir)
    }

    fn log(&mut self) -> io::Result<&mut SledLog> {
        self.log.as_mut().ok_or_else(replacement_error)
    }

    /// Copies all records to `log.new`, re-encrypted by `reseal`, and syncs it.
    fn write_copy(&mut self, reseal: &mut Reseal<'_>, progress: &ProgressHook) -> io::Result<()> {
        let new = self.dir.join(NEW);
        files::remove_tree(&new)?;
        let batches = reseal_all(&*self.log()?, reseal)?;
        let mut target = SledLog::open(&new).map_err(io::Error::other)?;
        progress("new log created");
        for ops in batches {
            target.commit(ops, Durability::Now)?;
            progress("batch of the new log written");
        }
        drop(target);
        wait_closed(&new);
        sync_tree(&new)?;
        // Unlike `files::sync_dir`, this names the directory in its error.
        super::sync_dir(&self.dir).map_err(io::Error::other)?;
        progress("new log synced");
        Ok(())
    }
}

impl Backend for LogFiles {
    fn commit(&mut self, ops: Vec<Op>, durability: Durability) -> io::Result<()> {
        self.log()?.commit(ops, durability)
    }

    fn commit_in_order(&mut self, ops: Vec<Op>) -> io::Result<()> {
        self.log()?.commit_in_order(ops)
    }

    fn scan(&self, prefix: &[u8], visit: &mut ScanVisitor<'_>) -> io::Result<()> {
        self.log.as_ref().ok_or_else(replacement_error)?.scan(prefix, visit)
    }

    fn rewrite(&mut self, reseal: &mut Reseal<'_>, progress: &ProgressHook) -> io::Result<()> {
        let current = self.dir.join(CURRENT);
        let new = self.dir.join(NEW);
        let old = self.dir.join(OLD);
        self.write_copy(reseal, progress)?;
        // The log is closed before the rename, because sled may access its files by name.
        self.log = None;
        wait_closed(&current);
        self.rename_and_sync(&current, &old)?;
        progress("old log renamed");
        self.rename_and_sync(&new, &current)?;
        progress("new log renamed");
        self.log = Some(SledLog::open(&current).map_err(io::Error::other)?);
        files::remove_tree(&old)?;
        files::sync_dir(&self.dir)?;
        progress("old log removed");
        Ok(())
    }

    fn value_bytes_max(&self) -> usize {
        // Without a log, any size will do, because the commit that follows reports the failure.
        self.log.as_ref().map_or(usize::MAX, Backend::value_bytes_max)
    }
}

/// Re-encrypts all records of `log`. Returns the operations that store them, in limited batches.
pub(super) fn reseal_all(
    log: &(impl Backend + ?Sized),
    reseal: &mut Reseal<'_>,
) -> io::Result<Vec<Vec<Op>>> {
    let mut batches: Vec<Vec<Op>> = Vec::new();
    let mut last_batch_bytes = 0;
    log.scan(ALL_NAMES, &mut |name, old_value| {
        let new_value = reseal(name, old_value)?;
        if batches.is_empty() || last_batch_bytes + new_value.len() > BATCH_BYTES_MAX {
            batches.push(Vec::new());
            last_batch_bytes = 0;
        }
        last_batch_bytes += new_value.len();
        batches.last_mut().expect("a batch was added").push(Op::Put(name.to_vec(), new_value));
        Ok(())
    })?;
    Ok(batches)
}

fn replacement_error() -> io::Error {
    io::Error::other("the log's files could not be replaced")
}

/// Waits until the threads of a closed sled database have released the lock on its file `db`. Gives
/// up after [`CLOSE_TIMEOUT`]: opening the database then reports a lock that is still held.
fn wait_closed(path: &Path) {
    let started = Instant::now();
    while File::open(path.join("db")).is_ok_and(|file| file.try_lock().is_err())
        && started.elapsed() < CLOSE_TIMEOUT
    {
        std::thread::sleep(CLOSE_POLL_PERIOD);
    }
}

/// Syncs a file, or a directory with its content.
fn sync_tree(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        for entry in std::fs::read_dir(path)? {
            sync_tree(&entry?.path())?;
        }
    }
    File::open(path)?.sync_all()
}
