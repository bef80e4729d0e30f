//! Directories of volumes that move between nodes. A *fence* is a file that forbids containers to
//! use such a volume. All functions block.

use std::io::{self, ErrorKind};
use std::path::PathBuf;

use files::{FileError, failed_to};

use super::{COPYING, Directory, MOVING, REPLACED, USED};
use crate::volume::Fence;

impl Directory {
    /// Reads the fence of a volume. An unreadable one matches no move, so the volume stays locked.
    pub(super) fn read_fence(&self, name: &str) -> Option<Fence> {
        match std::fs::read(self.root.join(name).join(MOVING)) {
            Ok(text) => Some(serde_json::from_slice(&text).unwrap_or_default()),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(_) => Some(Fence::default()),
        }
    }

    /// Stores the fence of a volume durably.
    pub(crate) fn set_fence(&self, name: &str, fence: Fence) -> Result<(), FileError> {
        let path = self.root.join(name).join(MOVING);
        let text = serde_json::to_vec(&fence).map_err(io::Error::from);
        let saved = text.and_then(|text| files::replace(&path, &text));
        saved.map_err(failed_to("write", &path))
    }

    /// Removes the fence of a volume durably, and the directories that its move has replaced.
    pub(crate) fn remove_fence(&self, name: &str) -> Result<(), FileError> {
        let dir = self.root.join(name);
        self.discard(&dir.join(REPLACED))?;
        let removed = files::remove(&dir.join(MOVING)).and_then(|()| files::sync_dir(&dir));
        removed.map_err(failed_to("unlock", &dir))?;
        self.empty_trash();
        Ok(())
    }

    /// Creates the trash for the directories that a move has copied, and later removes again.
    pub(crate) fn create_replaced(&self, name: &str) -> Result<PathBuf, FileError> {
        let path = self.root.join(name).join(REPLACED);
        files::create_private_dir(&path).map_err(failed_to("create", &path))?;
        Ok(path)
    }

    /// Whether a volume has only a part of the files of an image, which its next container would
    /// discard. The marker `COPYING` contains `USED` instead if a program may have written to it.
    pub(crate) fn has_partial_copy(&self, name: &str) -> bool {
        std::fs::read(self.root.join(name).join(COPYING)).is_ok_and(|text| text != USED)
    }

    /// Renames a volume. [`Self::sync`] makes this durable.
    pub(crate) fn rename(&self, name: &str, new_name: &str) -> Result<(), FileError> {
        let dir = self.root.join(name);
        std::fs::rename(&dir, self.root.join(new_name)).map_err(failed_to("rename", &dir))
    }

    /// Free space for volumes, and the size of their file system, in bytes.
    pub(crate) fn space(&self) -> Result<(u64, u64), FileError> {
        let statistics = rustix::fs::statvfs(&self.root)
            .map_err(io::Error::from)
            .map_err(failed_to("measure", &self.root))?;
        let bytes = |blocks: u64| blocks.saturating_mul(statistics.f_frsize);
        Ok((bytes(statistics.f_bavail), bytes(statistics.f_blocks)))
    }
}
