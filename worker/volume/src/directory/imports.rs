//! Directories of volumes that are being imported from archives: `begin_import`, extraction,
//! `sync_import`, `commit_volume`, `sync_root`, and always `end_import`. All functions block.

use std::io;
use std::path::{Path, PathBuf};

use files::{FileError, failed_to};
use rustix::fs::{CWD, RenameFlags};

use super::{
    DATA, Directory, IMPORTS, METADATA, REPLACED, SHADOWS, create_data_dir, entry_names,
    sync_file_system,
};
use crate::volume::Volume;

impl Directory {
    pub(crate) fn import_dir(&self, name: &str) -> PathBuf {
        self.root.join(IMPORTS).join(name)
    }

    /// Discards the remains of an interrupted import, and returns two empty directories: one for
    /// the files, and one that receives a directory if the archive has its path a second time.
    pub(crate) fn begin_import(&self, name: &str) -> Result<(PathBuf, PathBuf), FileError> {
        self.create_staging(&self.import_dir(name))
    }

    /// Like [`Self::begin_import`], for a copy that stays until [`Self::retain_shadows`].
    pub(crate) fn begin_shadow(&self, name: &str) -> Result<(PathBuf, PathBuf), FileError> {
        let dirs = self.create_staging(&self.root.join(SHADOWS).join(name));
        self.delete_discarded();
        dirs
    }

    /// Removes the lasting copies with all other names.
    pub(crate) fn retain_shadows(&self, is_kept: impl Fn(&str) -> bool) -> Result<(), FileError> {
        let shadows = self.root.join(SHADOWS);
        // The directory only exists after the first backup.
        let mut names = entry_names(&shadows).unwrap_or_default();
        names.retain(|name| !is_kept(name));
        self.remove_entries(&shadows, &names)
    }

    /// Removes the directories that passes have replaced in a lasting copy.
    pub(crate) fn trim_shadow(&self, name: &str) -> Result<(), FileError> {
        let replaced = self.root.join(SHADOWS).join(name).join(REPLACED);
        self.remove_entries(&replaced, &entry_names(&replaced)?)
    }

    /// Discards a lasting copy. A full disk can refuse even that, so it is then removed.
    pub(crate) fn discard_shadow(&self, name: &str) -> Result<(), FileError> {
        let path = self.root.join(SHADOWS).join(name);
        self.discard(&path)
            .or_else(|_| files::remove_tree(&path).map_err(failed_to("remove", &path)))
    }

    fn remove_entries(&self, dir: &Path, names: &[String]) -> Result<(), FileError> {
        names.iter().try_for_each(|name| self.discard(&dir.join(name)))?;
        if !names.is_empty() {
            self.delete_discarded();
        }
        Ok(())
    }

    pub(crate) fn sync_all(&self) -> Result<(), FileError> {
        sync_file_system(&self.root).map_err(failed_to("sync", &self.root))
    }

    fn create_staging(&self, dir: &Path) -> Result<(PathBuf, PathBuf), FileError> {
        self.discard(dir)?;
        let data = dir.join(DATA);
        let replaced = dir.join(REPLACED);
        files::create_private_dir(&replaced).map_err(failed_to("create", dir))?;
        create_data_dir(&data).map_err(failed_to("create", dir))?;
        Ok((data, replaced))
    }

    /// Makes the files of an import durable. [`REPLACED`] is no part of the volume, and is removed.
    pub(crate) fn sync_import(&self, name: &str) -> Result<(), FileError> {
        let dir = self.import_dir(name);
        self.discard(&dir.join(REPLACED))?;
        sync_file_system(&dir).map_err(failed_to("sync", &dir))
    }

    /// Turns `dir` into a volume in one step. If the volume `exists`, the two directories are
    /// swapped, so that `dir` then has the old files.
    pub(crate) fn commit_volume(
        &self,
        dir: &Path,
        volume: &Volume,
        exists: bool,
    ) -> Result<(), FileError> {
        let volume_dir = self.root.join(&volume.name);
        let flags = if exists { RenameFlags::EXCHANGE } else { RenameFlags::empty() };
        let commit = || -> io::Result<()> {
            files::replace(&dir.join(METADATA), &serde_json::to_vec(volume)?)?;
            super::owners::write(dir, &volume.owners)?;
            Ok(rustix::fs::renameat_with(CWD, dir, CWD, &volume_dir, flags)?)
        };
        commit().map_err(failed_to("create", &volume_dir))
    }

    /// Makes the names of all volumes durable.
    pub(crate) fn sync_root(&self) -> Result<(), FileError> {
        files::sync_dir(&self.root).map_err(failed_to("sync", &self.root))
    }

    /// Removes the files of a failed import, or the empty volume that it has replaced, in the background.
    pub(crate) fn end_import(&self, name: &str) -> Result<(), FileError> {
        self.discard(&self.import_dir(name))?;
        self.delete_discarded();
        Ok(())
    }
}
