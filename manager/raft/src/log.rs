//! Storage of the log: the interface to a key-value store. A key is called a *name*, and a name
//! with its value a *record*. A Raft entry occupies one or more records.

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

/// The empty prefix, with which a scan visits every record.
pub(crate) const ALL_NAMES: &[u8] = b"";

/// Receives the name and the value of each record. An error stops the scan.
pub(crate) type ScanVisitor<'a> = dyn FnMut(&[u8], &[u8]) -> io::Result<()> + 'a;

/// Receives the name and the value of a record, and returns the re-encrypted value.
pub(crate) type Reseal<'a> = dyn FnMut(&[u8], &[u8]) -> io::Result<Vec<u8>> + 'a;

/// Test hook that receives a description of each change on disk during a key rotation.
pub(crate) type ProgressHook = std::sync::Arc<dyn Fn(&'static str) + Send + Sync>;

/// An operation in a batch.
pub(crate) enum Op {
    /// Stores a record: its name and its value.
    Put(Vec<u8>, Vec<u8>),
    /// Removes the record with this name, which does not have to exist.
    Delete(Vec<u8>),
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

    /// A durable commit that is not atomic, and can be faster. A crash may leave only a prefix.
    fn commit_in_order(&mut self, ops: Vec<Op>) -> io::Result<()> {
        self.commit(ops, Durability::Now)
    }

    /// Calls `visit` for every record whose name has this prefix, in the order of the names.
    fn scan(&self, prefix: &[u8], visit: &mut ScanVisitor<'_>) -> io::Result<()>;

    /// Replaces every value with the result of `reseal`. A backend with files must override this,
    /// so that the change is atomic and no old value remains in them.
    fn rewrite(&mut self, reseal: &mut Reseal<'_>, _progress: &ProgressHook) -> io::Result<()> {
        for ops in rewrite::reseal_all(&*self, reseal)? {
            self.commit(ops, Durability::Now)?;
        }
        Ok(())
    }

    /// Maximum size of a value; larger records are split.
    fn value_bytes_max(&self) -> usize;
}

/// Opens or creates the log in `dir`, with an exclusive lock.
pub(crate) fn open(dir: &Path) -> Result<Box<dyn Backend>, Error> {
    create_private_dir(dir)?;
    let lock = lock(dir)?;
    Ok(Box::new(rewrite::LogFiles::open(dir, lock)?))
}

fn lock(dir: &Path) -> Result<File, Error> {
    let path = dir.join("lock");
    let file = files::lock(&path).map_err(failed_to("lock", &path))?;
    file.ok_or_else(|| Error::InUse { dir: dir.to_owned() })
}

/// Creates `dir` with mode 0700, or changes its mode.
pub(crate) fn create_private_dir(dir: &Path) -> Result<(), FileError> {
    files::create_private_dir(dir).map_err(failed_to("create directory", dir))
}

pub(crate) fn sync_dir(dir: &Path) -> Result<(), FileError> {
    files::sync_dir(dir).map_err(failed_to("sync directory", dir))
}
