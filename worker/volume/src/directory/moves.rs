//! Directories of volumes that move between nodes. A *fence* is a file that forbids containers to
//! use such a volume. All functions block.

use std::io::{self, ErrorKind};
use std::path::PathBuf;

use files::{FileError, failed_to};

use super::{Directory, FENCE, REPLACED, save_json};
use crate::shadow::space::Space;
use crate::volume::Fence;

impl Directory {
    /// Reads the fence of a volume. An unreadable one matches no move, so the volume stays locked.
    pub(super) fn read_fence(&self, name: &str) -> Option<Fence> {
        match std::fs::read(self.root.join(name).join(FENCE)) {
            Ok(text) => Some(serde_json::from_slice(&text).unwrap_or_default()),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(_) => Some(Fence::default()),
        }
    }

    /// Stores the fence of a volume durably.
    pub(crate) fn set_fence(&self, name: &str, fence: Fence) -> Result<(), FileError> {
        save_json(&self.root.join(name).join(FENCE), &fence)
    }

    /// Removes the fence of a volume durably, and the directory of [`Self::create_replaced`].
    pub(crate) fn remove_fence(&self, name: &str) -> Result<(), FileError> {
        let dir = self.root.join(name);
        self.discard(&dir.join(REPLACED))?;
        let removed = files::remove(&dir.join(FENCE)).and_then(|()| files::sync_dir(&dir));
        removed.map_err(failed_to("unlock", &dir))?;
        self.delete_discarded();
        Ok(())
    }

    /// Creates the directory that receives directories which a later pass of a move removes again.
    pub(crate) fn create_replaced(&self, name: &str) -> Result<PathBuf, FileError> {
        let path = self.root.join(name).join(REPLACED);
        files::create_private_dir(&path).map_err(failed_to("create", &path))?;
        Ok(path)
    }

    fn mark(&self, id: u64) -> PathBuf {
        self.root.join(format!(".return-{id:016x}.json"))
    }

    /// Durably marks the duplicates of a return as complete. `linked` names those of hard links.
    pub(crate) fn set_mark(&self, id: u64, linked: &[String]) -> Result<(), FileError> {
        save_json(&self.mark(id), &linked)
    }

    pub(crate) fn has_mark(&self, id: u64) -> bool {
        self.mark(id).exists()
    }

    /// The list of [`Self::set_mark`]; `None` if the move is no return from the trash.
    pub(crate) fn read_mark(&self, id: u64) -> Result<Option<Vec<String>>, FileError> {
        let path = self.mark(id);
        let json = files::optional(std::fs::read(&path)).map_err(failed_to("read", &path))?;
        let parsed = json.map(|json| serde_json::from_slice(&json).map_err(std::io::Error::from));
        parsed.transpose().map_err(failed_to("read", &path))
    }

    pub(crate) fn remove_mark(&self, id: u64) -> Result<(), FileError> {
        files::remove(&self.mark(id)).map_err(failed_to("remove", &self.mark(id)))
    }

    /// Renames a volume. [`Self::sync_root`] makes this durable.
    pub(crate) fn rename(&self, name: &str, new_name: &str) -> Result<(), FileError> {
        let dir = self.root.join(name);
        std::fs::rename(&dir, self.root.join(new_name)).map_err(failed_to("rename", &dir))
    }

    pub(crate) fn space(&self) -> Result<Space, FileError> {
        let statistics = rustix::fs::statvfs(&self.root)
            .map_err(io::Error::from)
            .map_err(failed_to("measure", &self.root))?;
        let bytes = |blocks: u64| blocks.saturating_mul(statistics.f_frsize);
        Ok(Space {
            free_bytes: bytes(statistics.f_bavail),
            bytes: bytes(statistics.f_blocks),
            free_inodes: statistics.f_ffree,
            inodes: statistics.f_files,
        })
    }
}
