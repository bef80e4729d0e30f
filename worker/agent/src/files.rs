//! Files of the agent, on disk or in memory.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

/// A directory with small files. Clones share them.
///
/// Writes are atomic but not synced to disk: a machine that lost power receives its tasks and
/// endpoints from the managers again.
#[derive(Clone, Debug)]
pub struct Files(Storage);

#[derive(Clone, Debug)]
enum Storage {
    Directory(PathBuf),
    Memory(Arc<Mutex<BTreeMap<String, Vec<u8>>>>),
}

impl Files {
    /// Files in a directory, which the agent creates with mode 0700 if it is missing.
    #[must_use]
    pub fn in_dir(path: impl Into<PathBuf>) -> Self {
        Self(Storage::Directory(path.into()))
    }

    /// Files of a simulated node. They exist as long as one of the clones.
    #[must_use]
    pub fn in_memory() -> Self {
        Self(Storage::Memory(Arc::default()))
    }

    /// The directory, for messages.
    pub(crate) fn path(&self) -> &Path {
        match &self.0 {
            Storage::Directory(path) => path,
            Storage::Memory(_) => Path::new("memory"),
        }
    }

    /// Whether an access can block.
    pub(crate) fn is_on_disk(&self) -> bool {
        matches!(self.0, Storage::Directory(_))
    }

    pub(crate) fn create_dir(&self) -> io::Result<()> {
        match &self.0 {
            Storage::Directory(path) => files::create_private_dir(path),
            Storage::Memory(_) => Ok(()),
        }
    }

    pub(crate) fn names(&self) -> io::Result<Vec<String>> {
        match &self.0 {
            Storage::Directory(path) => std::fs::read_dir(path)?
                .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
                .collect(),
            Storage::Memory(files) => Ok(files.lock().keys().cloned().collect()),
        }
    }

    /// Reads a file; `None` if it does not exist.
    pub(crate) fn read(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        match &self.0 {
            Storage::Directory(path) => files::optional(std::fs::read(path.join(name))),
            Storage::Memory(files) => Ok(files.lock().get(name).cloned()),
        }
    }

    pub(crate) fn write(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        match &self.0 {
            Storage::Directory(path) => files::replace_volatile(&path.join(name), bytes),
            Storage::Memory(files) => {
                files.lock().insert(name.to_owned(), bytes.to_vec());
                Ok(())
            }
        }
    }

    /// Appends to an existing file. This is not atomic: a failure can leave a part of the bytes.
    pub(crate) fn append(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        match &self.0 {
            Storage::Directory(path) => {
                std::fs::File::options().append(true).open(path.join(name))?.write_all(bytes)
            }
            Storage::Memory(files) => {
                files.lock().entry(name.to_owned()).or_default().extend(bytes);
                Ok(())
            }
        }
    }

    pub(crate) fn remove(&self, name: &str) -> io::Result<()> {
        match &self.0 {
            Storage::Directory(path) => files::remove(&path.join(name)),
            Storage::Memory(files) => {
                files.lock().remove(name);
                Ok(())
            }
        }
    }
}
