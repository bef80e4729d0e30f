//! Removes the directories of containers in the background.
//!
//! A directory is first moved to the trash, which is fast. Most are small, and a thread of the
//! daemon removes them. But a container can create millions of files or a very deep tree. Such a
//! directory is removed by the shim program, whose failure does not affect the daemon.
//!
//! Directories that cannot be removed remain in the trash, and the next daemon tries again.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use files::failed_to;

use super::Error;
use super::program::ShimProgram;

/// Name of the trash in the directory of all containers. Container IDs never start with a dot.
const DIR: &str = ".trash";
/// How long a caller waits for a removal, which then continues in the background.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// Size up to which a directory is small: the daemon removes it itself, and callers do not wait.
const SMALL_BYTES_MAX: u64 = 256 << 10;
/// Minimum size that each entry counts as, so that many or deeply nested empty files are not small.
const ENTRY_BYTES_MIN: u64 = 4 << 10;
/// The unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;

/// The directories of removed containers.
#[derive(Debug)]
pub(super) struct Trash {
    dir: PathBuf,
    program: Arc<ShimProgram>,
}

impl Trash {
    /// Opens the trash in `containers_dir`, and removes what is still in it in the background.
    pub(super) fn open(containers_dir: &Path, program: Arc<ShimProgram>) -> Result<Self, Error> {
        let dir = containers_dir.join(DIR);
        // Created now, because a full disk may have no space for it later.
        if let Err(error) = std::fs::create_dir(&dir)
            && error.kind() != io::ErrorKind::AlreadyExists
        {
            return Err(failed_to("create", dir)(error).into());
        }
        let entries = std::fs::read_dir(&dir).map_err(failed_to("read", &dir))?;
        // An unreadable entry stays for the next daemon.
        let leftovers: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
        let trash = Self { dir, program };
        if !leftovers.is_empty() {
            drop(trash.remove_in_background(leftovers));
        }
        Ok(trash)
    }

    /// Removes the directory of a container. Waits for a large one, at most [`WAIT_MAX`].
    pub(super) fn discard(&self, dir: &Path) {
        let name = dir.file_name().unwrap_or_default().to_string_lossy();
        // The ID may be reused before the directory is removed.
        let moved = self.dir.join(format!("{name}-{}", crate::syscall::now_ns()));
        let to_remove = match std::fs::rename(dir, &moved) {
            Ok(()) => moved,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return,
            // If the disk has no space for another name, the directory is removed in place.
            Err(_) => dir.to_owned(),
        };
        // An error means that the removal takes longer, or that the thread could not start, which
        // is logged.
        let _ = self.remove_in_background(vec![to_remove]).recv_timeout(WAIT_MAX);
    }

    /// Removes directories on a new thread. The returned receiver, which can be dropped, is
    /// notified at the end, or as soon as a directory in the trash turns out to be small.
    fn remove_in_background(&self, dirs: Vec<PathBuf>) -> mpsc::Receiver<()> {
        let (notify, notified) = mpsc::sync_channel(1);
        let program = Arc::clone(&self.program);
        let trash = self.dir.clone();
        let removal = move || {
            // Sending fails if the caller was already notified, or has stopped waiting.
            let notify_caller = || notify.try_send(()).unwrap_or(());
            for dir in dirs {
                if is_small(&dir) {
                    // The caller need not wait for so little space. But it must wait for a
                    // directory outside of the trash, which still occupies the ID of its container.
                    if dir.starts_with(&trash) {
                        notify_caller();
                    }
                    if files::remove_tree(&dir).is_ok() {
                        continue;
                    }
                }
                if let Err(reason) = program.run(crate::shim::REMOVE, &dir, &[]) {
                    tracing::error!(
                        dir = %dir.display(),
                        reason,
                        "failed to remove the files of a container: remove them manually"
                    );
                }
            }
            notify_caller();
        };
        let thread = std::thread::Builder::new().name("removal".to_owned()).spawn(removal);
        if let Err(error) = thread {
            tracing::error!(%error, "files of removed containers stay until the daemon restarts");
        }
        notified
    }
}

fn is_small(dir: &Path) -> bool {
    room_after(dir, SMALL_BYTES_MAX).is_some()
}

/// `room` minus the size of a directory's content; `None` as soon as it is used up, or on errors.
fn room_after(dir: &Path, room: u64) -> Option<u64> {
    std::fs::read_dir(dir).ok()?.try_fold(room, |room, entry| {
        let entry = entry.ok()?;
        let metadata = entry.metadata().ok()?;
        let room = room.checked_sub(ENTRY_BYTES_MIN.max(metadata.blocks() * BLOCK_BYTES))?;
        if metadata.is_dir() { room_after(&entry.path(), room) } else { Some(room) }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_depth_and_number_of_files_count() {
        let many = (0..100).map(|number| (number.to_string(), 0)).collect();
        for (name, file_sizes, is_expected_small) in [
            ("few", vec![("a/b".to_owned(), 5000), ("c".to_owned(), 1)], true),
            ("large", vec![("a/b".to_owned(), 300_000)], false),
            ("deep", vec![("d/".repeat(100) + "f", 0)], false),
            ("many", many, false),
        ] {
            let dir = tempfile::tempdir().unwrap();
            // The link is not followed, or no directory would be small.
            std::os::unix::fs::symlink("/", dir.path().join("link")).unwrap();
            for (path, bytes) in file_sizes {
                let path = dir.path().join(path);
                std::fs::create_dir_all(path.parent().unwrap()).unwrap();
                std::fs::write(path, vec![1; bytes]).unwrap();
            }
            assert_eq!(is_small(dir.path()), is_expected_small, "{name}");
        }
    }
}
