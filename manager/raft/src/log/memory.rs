//! A disk in memory, for simulations.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Seek as _, Write as _};
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use rustix::fs::{MemfdFlags, memfd_create};

use super::{Backend, Durability, Op, ScanVisitor};

/// Time for which the log writer sleeps before each batch. A member stopped meanwhile loses it.
pub(crate) const WRITE_TIME: Duration = Duration::from_millis(1);

/// The log splits larger entries into several records. No proposal is this large.
const VALUE_BYTES_MAX: usize = 8 << 20;

/// Log and snapshot of a member in memory. Clones share them, so they survive the member.
#[derive(Clone, Debug, Default)]
pub struct MemoryDisk(Arc<Mutex<Content>>);

#[derive(Debug, Default)]
struct Content {
    records: BTreeMap<Vec<u8>, Vec<u8>>,
    /// Reverts the writes since the last sync, the latest last.
    unsynced: Vec<Undo>,
    snapshot: Option<Vec<u8>>,
    /// Incremented by each detach. Only an [`AttachedDisk`] with the current value has access.
    generation: u64,
}

#[derive(Debug)]
struct Undo {
    key: Vec<u8>,
    /// `None` if the record did not exist.
    previous: Option<Vec<u8>>,
}

impl MemoryDisk {
    /// Simulates the end of the member's process: it can no longer read or write.
    pub fn detach(&self) {
        self.0.lock().generation += 1;
    }

    /// Simulates a power failure: detaches the member, and reverts all writes since the last sync.
    pub fn lose_unsynced(&self) {
        let mut content = self.0.lock();
        content.generation += 1;
        for Undo { key, previous } in std::mem::take(&mut content.unsynced).into_iter().rev() {
            match previous {
                Some(value) => content.records.insert(key, value),
                None => content.records.remove(&key),
            };
        }
    }

    /// Opens the disk for a member. The previous `AttachedDisk` stops working.
    pub(crate) fn attach(&self) -> AttachedDisk {
        self.detach();
        let generation = self.0.lock().generation;
        AttachedDisk { generation, disk: self.clone() }
    }
}

/// The disk of a running member.
#[derive(Clone, Debug)]
pub(crate) struct AttachedDisk {
    disk: MemoryDisk,
    generation: u64,
}

impl AttachedDisk {
    fn content(&self) -> io::Result<MutexGuard<'_, Content>> {
        let content = self.disk.0.lock();
        if content.generation == self.generation {
            Ok(content)
        } else {
            Err(io::Error::other("the disk was detached"))
        }
    }

    /// Copies the snapshot, if there is one, to a memfd, because its reader needs a `File`.
    pub(crate) fn snapshot(&self) -> io::Result<Option<File>> {
        let content = self.content()?;
        let Some(bytes) = &content.snapshot else { return Ok(None) };
        let mut file = new_memfd()?;
        file.write_all(bytes)?;
        file.rewind()?;
        Ok(Some(file))
    }

    /// Replaces the snapshot with the content of a file.
    pub(crate) fn set_snapshot(&self, file: &File) -> io::Result<()> {
        let length = usize::try_from(file.metadata()?.len()).map_err(io::Error::other)?;
        let mut bytes = vec![0; length];
        file.read_exact_at(&mut bytes, 0)?;
        self.content()?.snapshot = Some(bytes);
        Ok(())
    }
}

pub(crate) fn new_memfd() -> io::Result<File> {
    Ok(memfd_create("raft-snapshot", MemfdFlags::CLOEXEC)?.into())
}

impl Backend for AttachedDisk {
    fn commit(&mut self, ops: Vec<Op>, durability: Durability) -> io::Result<()> {
        let mut content = self.content()?;
        for op in ops {
            let undo = match op {
                Op::Put(key, value) => {
                    Undo { previous: content.records.insert(key.clone(), value), key }
                }
                Op::Delete(key) => Undo { previous: content.records.remove(&key), key },
            };
            content.unsynced.push(undo);
        }
        if durability == Durability::Now {
            content.unsynced.clear();
        }
        Ok(())
    }

    fn scan(&self, prefix: &[u8], visit: &mut ScanVisitor<'_>) -> io::Result<()> {
        self.content()?
            .records
            .range(prefix.to_vec()..)
            .take_while(|(key, _)| key.starts_with(prefix))
            .try_for_each(|(key, value)| visit(key, value))
    }

    fn value_bytes_max(&self) -> usize {
        VALUE_BYTES_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: &str, value: &str) -> Op {
        Op::Put(key.into(), value.into())
    }

    /// Each record is the concatenation of its key and its value.
    fn records_with_prefix_a(disk: &mut AttachedDisk) -> Vec<String> {
        let mut found = vec![];
        disk.scan(b"a", &mut |key, value| {
            found.push(String::from_utf8([key, value].concat()).unwrap());
            Ok(())
        })
        .unwrap();
        found
    }

    #[test]
    fn only_unsynced_writes_are_lost() {
        let disk = MemoryDisk::default();
        let mut first_process = disk.attach();
        let batch = vec![put("a1", "x"), put("a2", "x"), put("b", "x")];
        first_process.commit(batch, Durability::Now).unwrap();
        let batch = vec![put("a1", "y"), Op::Delete("a2".into()), put("a3", "y")];
        first_process.commit(batch, Durability::Later).unwrap();
        first_process.commit(vec![put("a1", "z")], Durability::Later).unwrap();
        assert_eq!(records_with_prefix_a(&mut first_process), ["a1z", "a3y"]);

        let mut second_process = disk.attach();
        assert_eq!(records_with_prefix_a(&mut second_process), ["a1z", "a3y"], "nothing is lost");
        first_process.commit(vec![], Durability::Now).expect_err("it is detached");
        disk.lose_unsynced();
        assert_eq!(records_with_prefix_a(&mut disk.attach()), ["a1x", "a2x"]);
        second_process.commit(vec![], Durability::Now).expect_err("it is detached");
    }
}
