//! Files that survive crashes, private directories, locks, format checks, and removal of trees.
//!
//! New content is first written to a temporary file in the same directory, so that readers see
//! either the old or the new content. A crash can leave such a file: `.NAME.PID-NUMBER.tmp`.
//! Paths are never made absolute, so a write succeeds even if the working directory is renamed.

mod error;
mod format;
mod removal;

use std::fs::{DirBuilder, File, OpenOptions, Permissions, TryLockError};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

pub use error::{FileError, failed_to};
pub use format::require_format;
pub use removal::{RemoveOnDrop, remove_tree, remove_tree_at};

/// Only the owner can read and write.
const FILE_MODE: u32 = 0o600;
/// Only the owner can list and enter.
const DIR_MODE: u32 = 0o700;

/// Creates a directory and its missing parents with mode 0700. If the directory exists, it gets
/// this mode as well. Existing parents keep theirs.
pub fn create_private_dir(dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(DIR_MODE).create(dir)?;
    // Setting the mode fails on a read-only file system, even if it is already right.
    if std::fs::metadata(dir)?.permissions().mode() & 0o777 == DIR_MODE {
        return Ok(());
    }
    std::fs::set_permissions(dir, Permissions::from_mode(DIR_MODE))
}

/// Replaces a file atomically, with mode 0600. The new content survives a crash of the machine.
///
/// # Errors
/// The file cannot be written, and the old content remains. Or the directory cannot be synced, and
/// the new content may not survive a crash.
pub fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    let temporary = write_temporary(path, content, Durability::Synced)?;
    remove_on_error(&temporary, std::fs::rename(&temporary, path))?;
    sync_dir(parent(path))
}

/// Like [`replace`], but without `fsync`: for content that is obsolete after a reboot anyway.
///
/// # Errors
/// The file cannot be written. The old content remains.
pub fn replace_volatile(path: &Path, content: &[u8]) -> io::Result<()> {
    let temporary = write_temporary(path, content, Durability::Volatile)?;
    remove_on_error(&temporary, std::fs::rename(&temporary, path))
}

/// Like [`replace`], but fails with `AlreadyExists` instead of replacing a file.
pub fn create(path: &Path, content: &[u8]) -> io::Result<()> {
    let temporary = write_temporary(path, content, Durability::Synced)?;
    // Unlike a rename, a hard link fails if the target exists.
    let linked = std::fs::hard_link(&temporary, path);
    std::fs::remove_file(&temporary)?;
    linked?;
    sync_dir(parent(path))
}

/// Removes a file if it exists.
pub fn remove(path: &Path) -> io::Result<()> {
    optional(std::fs::remove_file(path)).map(drop)
}

/// Turns the error for a missing file into `None`.
pub fn optional<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

/// Makes changes of a directory's entries durable.
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Locks a file, which is created if missing, until it is closed. `None` if it is already locked.
pub fn lock(path: &Path) -> io::Result<Option<File>> {
    let file =
        OpenOptions::new().create(true).truncate(false).write(true).mode(FILE_MODE).open(path)?;
    match file.try_lock() {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => Ok(None),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

/// The directory that contains `path`; `.` for a bare file name.
fn parent(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if parent != Path::new("") => parent,
        Some(_) | None => Path::new("."),
    }
}

/// Like [`replace`], for content that arrives in parts. If this value is dropped before
/// [`Self::finish`], the old content remains.
pub struct Replacement {
    path: PathBuf,
    temporary: PathBuf,
    file: File,
}

impl Replacement {
    pub fn new(path: &Path) -> io::Result<Self> {
        let (temporary, file) = create_temporary(path)?;
        let path = path.to_owned();
        Ok(Self { path, temporary, file })
    }

    pub fn append(&mut self, content: &[u8]) -> io::Result<()> {
        self.file.write_all(content)
    }

    /// Replaces the file, and returns its size in bytes.
    pub fn finish(self) -> io::Result<u64> {
        self.file.sync_all()?;
        let size = self.file.metadata()?.len();
        std::fs::rename(&self.temporary, &self.path)?;
        sync_dir(parent(&self.path))?;
        Ok(size)
    }
}

impl Drop for Replacement {
    fn drop(&mut self) {
        // After `finish`, the temporary file no longer exists.
        drop(std::fs::remove_file(&self.temporary));
    }
}

/// Creates a file next to `path`. Its name is unique, because `path` can have concurrent writers.
fn create_temporary(path: &Path) -> io::Result<(PathBuf, File)> {
    static WRITES: AtomicU64 = AtomicU64::new(0);
    let name = path.file_name().ok_or(ErrorKind::InvalidInput)?;
    let number = WRITES.fetch_add(1, Ordering::Relaxed);
    let mut temporary_name = std::ffi::OsString::from(".");
    temporary_name.push(name);
    temporary_name.push(format!(".{}-{number}.tmp", std::process::id()));
    let temporary = path.with_file_name(temporary_name);
    // An earlier process with the same ID may have left the file.
    remove(&temporary)?;
    let file = OpenOptions::new().create_new(true).write(true).mode(FILE_MODE).open(&temporary)?;
    Ok((temporary, file))
}

/// Whether a write waits for the disk.
#[derive(Clone, Copy)]
enum Durability {
    Synced,
    Volatile,
}

fn write_temporary(path: &Path, content: &[u8], durability: Durability) -> io::Result<PathBuf> {
    let (temporary, mut file) = create_temporary(path)?;
    let written = file.write_all(content).and_then(|()| match durability {
        Durability::Synced => file.sync_all(),
        Durability::Volatile => Ok(()),
    });
    remove_on_error(&temporary, written)?;
    Ok(temporary)
}

/// Removes the temporary file after an error.
fn remove_on_error(temporary: &Path, result: io::Result<()>) -> io::Result<()> {
    if result.is_err() {
        // A failure of the cleanup is ignored, so that the caller receives the original error.
        drop(std::fs::remove_file(temporary));
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mode(path: &Path) -> u32 {
        std::fs::metadata(path).unwrap().permissions().mode() & 0o777
    }

    #[test]
    fn directories_are_private_even_if_they_exist() {
        let dir = tempfile::tempdir().unwrap();
        let public = dir.path().join("public");
        std::fs::create_dir(&public).unwrap();
        std::fs::set_permissions(&public, Permissions::from_mode(0o755)).unwrap();
        let new = public.join("a/b");
        create_private_dir(&new).unwrap();
        assert_eq!((mode(&new), mode(&public.join("a"))), (0o700, 0o700));
        assert_eq!(mode(&public), 0o755);
        create_private_dir(&public).unwrap();
        assert_eq!(mode(&public), 0o700);
    }

    #[test]
    fn files_are_replaced_removed_and_created_as_a_whole() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        std::fs::write(&path, "old").unwrap();
        std::fs::set_permissions(&path, Permissions::from_mode(0o644)).unwrap();
        let mut reader = File::open(&path).unwrap();
        replace(&path, b"new").unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), b"new");
        assert_eq!(mode(&path), 0o600);
        assert_eq!(io::read_to_string(&mut reader).unwrap(), "old", "an open file is unchanged");
        replace_volatile(&path, b"newer").unwrap();
        assert_eq!(create(&path, b"").unwrap_err().kind(), ErrorKind::AlreadyExists);
        assert_eq!(std::fs::read(&path).unwrap(), b"newer");
        remove(&path).unwrap();
        remove(&path).expect("a missing file is not an error");
        create(&path, b"first").unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), b"first");
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1, "no temporary file remains");
    }

    #[test]
    fn failed_replacement_leaves_nothing_behind() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("directory");
        std::fs::create_dir(&path).unwrap();
        replace(&path, b"x").unwrap_err();
        replace_volatile(&path, b"x").unwrap_err();
        create(&path, b"x").unwrap_err();
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1, "no temporary file remains");
    }

    #[test]
    fn lock_is_exclusive_until_closed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("lock");
        let first = lock(&path).unwrap();
        assert!(first.is_some());
        assert!(lock(&path).unwrap().is_none());
        drop(first);
        assert!(lock(&path).unwrap().is_some());
    }
}
