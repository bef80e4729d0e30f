//! Directories of volumes that are being imported from archives. All functions block.

use std::io;
use std::path::PathBuf;

use files::{FileError, failed_to};
use rustix::fs::{CWD, RenameFlags};

use super::{DATA, Directory, IMPORTS, METADATA, REPLACED, make_dir};
use crate::volume::Volume;

impl Directory {
    fn import_dir(&self, name: &str) -> PathBuf {
        self.root.join(IMPORTS).join(name)
    }

    /// Creates and returns two empty directories: the first for the files of an import, the second
    /// for the directories that later entries of its archive replace.
    pub(crate) fn begin_import(&self, name: &str) -> Result<(PathBuf, PathBuf), FileError> {
        let staged = self.import_dir(name);
        self.discard(&staged)?;
        let data = staged.join(DATA);
        let replaced = staged.join(REPLACED);
        let created = files::create_private_dir(&replaced).and_then(|()| make_dir(&data));
        created.map_err(failed_to("create", &staged))?;
        Ok((data, replaced))
    }

    /// Makes the files of an import durable.
    pub(crate) fn sync_import(&self, name: &str) -> Result<(), FileError> {
        let staged = self.import_dir(name);
        self.discard(&staged.join(REPLACED))?;
        let sync = || -> io::Result<()> { Ok(rustix::fs::syncfs(std::fs::File::open(&staged)?)?) };
        sync().map_err(failed_to("sync", &staged))
    }

    /// Turns an import into a volume in one step. If the volume already `exists`, its directory is
    /// swapped with that of the import, where [`Self::end_import`] removes it.
    pub(crate) fn commit_import(&self, volume: &Volume, exists: bool) -> Result<(), FileError> {
        let staged = self.import_dir(&volume.name);
        let volume_dir = self.root.join(&volume.name);
        let flags = if exists { RenameFlags::EXCHANGE } else { RenameFlags::empty() };
        let commit = || -> io::Result<()> {
            files::replace(&staged.join(METADATA), &serde_json::to_vec(volume)?)?;
            Ok(rustix::fs::renameat_with(CWD, &staged, CWD, &volume_dir, flags)?)
        };
        commit().map_err(failed_to("create", &volume_dir))
    }

    /// Makes the names of all volumes durable.
    pub(crate) fn sync(&self) -> Result<(), FileError> {
        files::sync_dir(&self.root).map_err(failed_to("sync", &self.root))
    }

    /// Removes the files of a failed import, or those that an import has replaced.
    pub(crate) fn end_import(&self, name: &str) -> Result<(), FileError> {
        self.discard(&self.import_dir(name))?;
        self.empty_trash();
        Ok(())
    }
}
