//! Removes the directories of containers in a separate process.
//!
//! A container determines the content of its directory, such as millions of files or a very deep
//! tree. The directory is therefore moved to the trash first, which is fast, and then removed by
//! the shim program, whose failure does not affect the daemon. Directories that cannot be removed
//! remain in the trash and are logged; the next daemon tries again.

use super::Error;
use super::program::ShimProgram;
use files::failed_to;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::time::Duration;

/// Name of the trash in the directory of all containers. Container IDs never start with a dot.
const DIR: &str = ".trash";
/// How long a caller waits for a removal, which then continues in the background.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// The directories of removed containers.
#[derive(Debug)]
pub(super) struct Trash {
    dir: PathBuf,
    program: Arc<ShimProgram>,
}

impl Trash {
    /// Opens the trash of a directory of containers and removes what is still in it, in the
    /// background.
    pub(super) fn open(state_dir: &Path, program: Arc<ShimProgram>) -> Result<Self, Error> {
        let dir = state_dir.join(DIR);
        // Created now, because a full disk may have no space for it later.
        match std::fs::create_dir(&dir) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                return Err(failed_to("create", dir)(error).into());
            }
            Ok(()) | Err(_) => {}
        }
        let entries = std::fs::read_dir(&dir).map_err(failed_to("read", &dir))?;
        let left: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
        let trash = Self { dir, program };
        if !left.is_empty() {
            drop(trash.remove(left));
        }
        Ok(trash)
    }

    /// Removes the directory of a container. Blocks until it is removed, with a time limit.
    pub(super) fn discard(&self, dir: &Path) {
        let name = dir.file_name().unwrap_or_default().to_string_lossy();
        // The ID may be reused before the directory is removed.
        let moved = self
            .dir
            .join(format!("{name}-{}", crate::syscall::now_ns()));
        let removed = match std::fs::rename(dir, &moved) {
            Ok(()) => moved,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return,
            // If the disk has no space for another name, the directory is removed in place.
            Err(_) => dir.to_owned(),
        };
        // An error means that the removal takes longer, or that the thread could not start, which
        // is logged.
        let _ = self.remove(vec![removed]).recv_timeout(WAIT_MAX);
    }

    /// Removes directories in the background. The receiver is notified when that has finished.
    fn remove(&self, dirs: Vec<PathBuf>) -> mpsc::Receiver<()> {
        let (ended, end) = mpsc::sync_channel(1);
        let program = Arc::clone(&self.program);
        let removal = move || {
            for dir in dirs {
                if let Err(reason) = program.run(crate::shim::REMOVE, &dir, &[]) {
                    tracing::error!(
                        dir = %dir.display(),
                        reason,
                        "failed to remove the files of a container: remove them manually"
                    );
                }
            }
            // The caller may have stopped waiting.
            let _ = ended.send(());
        };
        let thread = std::thread::Builder::new()
            .name("removal".to_owned())
            .spawn(removal);
        if let Err(error) = thread {
            tracing::error!(%error, "files of removed containers stay until the daemon restarts");
        }
        end
    }
}
