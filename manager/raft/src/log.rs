//! Storage of the log: the interface to a key-value store, whose keys are called *names*.

pub(crate) mod encryption;
pub(crate) mod memory;
pub(crate) mod record;
pub(crate) mod recover;
pub(crate) mod reserve;
mod rewrite;
mod sled;
pub(crate) mod tail;
#[cfg(test)]
mod tests;
pub(crate) mod wal;

use std::fs::File;
use std::io;
use std::path::Path;

use files::{FileError, failed_to};

use crate::Error;

/// Receives the name and the value of each record. An error stops the scan.
pub(crate) type ScanVisitor<'a> = dyn FnMut(&[u8], &[u8]) -> io::Result<()> + 'a;

/// Receives the name and the value of a record, and returns the re-encrypted value.
pub(crate) type Reseal<'a> = dyn FnMut(&[u8], &[u8]) -> io::Result<Vec<u8>> + 'a;

/// Test hook that is called after each change on disk during a key rotation.
pub(crate) type ProgressHook = std::sync::Arc<dyn Fn(&'static str) + Send + Sync>;

/// An operation in a batch.
pub(crate) enum Op {
    /// Stores a record: its name and its value.
    Put(Vec<u8>, Vec<u8>),
    /// Removes the record with this name, which does not have to exist.
    Del(Vec<u8>),
}

/// When a batch must be durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Durability {
    /// When `commit` returns, together with all earlier batches.
    Now,
    /// With the next durable batch.
    Later,
}

/// A key-value store for the records of the log. Owned by one thread.
pub(crate) trait Backend: Send {
    /// Applies all operations atomically.
    fn commit(&mut self, ops: Vec<Op>, durability: Durability) -> io::Result<()>;

    /// Like a durable commit, but a crash may leave only the first operations, which can be faster.
    fn commit_in_order(&mut self, ops: Vec<Op>) -> io::Result<()> {
        self.commit(ops, Durability::Now)
    }

    /// Calls `each` for every record whose name has this prefix, in the order of the names.
    fn scan(&self, prefix: &[u8], each: &mut ScanVisitor<'_>) -> io::Result<()>;

    /// Replaces every value with the result of `seal`. A backend with files must override this, so
    /// that the change is atomic and no old value remains in them.
    fn rewrite(&mut self, seal: &mut Reseal<'_>, _progress: &ProgressHook) -> io::Result<()> {
        let mut copies = rewrite::Batches::default();
        self.scan(b"", &mut |name, old| seal(name, old).map(|copy| copies.push(name, copy)))?;
        for ops in copies.batches {
            self.commit(ops, Durability::Now)?;
        }
        Ok(())
    }

    /// Maximum size of a value; larger records are split.
    fn value_bytes_max(&self) -> usize;
}

/// Opens or creates the log in `dir`, with an exclusive lock.
pub(crate) fn open(dir: &Path) -> Result<Box<dyn Backend>, Error> {
    private_dir(dir)?;
    let lock = lock(dir)?;
    Ok(Box::new(rewrite::LogFiles::open(dir, lock)?))
}

fn lock(dir: &Path) -> Result<File, Error> {
    let path = dir.join("lock");
    let file = files::lock(&path).map_err(failed_to("lock", &path))?;
    file.ok_or_else(|| Error::InUse { dir: dir.to_owned() })
}

/// Creates `dir` with mode 0700, or changes its mode.
pub(crate) fn private_dir(dir: &Path) -> Result<(), FileError> {
    files::create_private_dir(dir).map_err(failed_to("create directory", dir))
}

/// Syncs the entries of `dir`.
pub(crate) fn sync_dir(dir: &Path) -> Result<(), FileError> {
    files::sync_dir(dir).map_err(failed_to("sync directory", dir))
}
