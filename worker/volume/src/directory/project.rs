//! Directories for the files of projects that are not in a volume yet. All functions block.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use files::FileError;
use project_files::FileStore;

use super::{DATA, Directory, IMPORTS, WAITING, entry_names};

/// How long files wait for the first task of their volume. That can be the task of a monthly job.
const WAITING_MAX: Duration = Duration::from_secs(35 * 24 * 3600);

static DELIVERY_COUNT: AtomicU64 = AtomicU64::new(0);

impl Directory {
    pub(crate) fn file_store(&self, name: &str) -> FileStore {
        FileStore {
            volume: self.root.join(name).join(DATA),
            waiting: self.root.join(WAITING).join(name),
        }
    }

    /// An unused path for a transfer. The name of no imported volume starts with a dot.
    pub(crate) fn new_delivery(&self) -> PathBuf {
        let number = DELIVERY_COUNT.fetch_add(1, Ordering::Relaxed);
        self.root.join(IMPORTS).join(format!(".files-{number}"))
    }

    /// Removes the files of first deployments that were refused, or whose tasks never came.
    pub(crate) fn discard_expired_files(&self) -> Result<(), FileError> {
        let waiting = self.root.join(WAITING);
        if !waiting.exists() {
            return Ok(());
        }
        for name in entry_names(&waiting)? {
            let dir = waiting.join(name);
            let staged_at = dir.metadata().and_then(|metadata| metadata.modified());
            if staged_at.is_ok_and(|time| time.elapsed().is_ok_and(|age| age > WAITING_MAX)) {
                self.discard(&dir)?;
                self.delete_discarded();
            }
        }
        Ok(())
    }
}
