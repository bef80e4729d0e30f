//! Directories that containers can change at the same time. Each call takes one name in an open
//! directory and follows no link, so nothing outside is read or written.

use std::fs::{File, Metadata, OpenOptions, Permissions};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::os::unix::fs::{PermissionsExt as _, fchown};
use std::path::Path;

use files::optional;
use rustix::fs::{AtFlags, Gid, Mode, OFlags, Uid};

use crate::{FilePath, Owner};

/// Mode of a directory that no listing describes.
pub(super) const DIRECTORY_MODE: u32 = 0o755;
/// Limit for a listing or a record, which an imported archive can also contain.
const DOCUMENT_BYTES_MAX: u64 = 256 << 20;
const TEMPORARY: &[u8] = b"temporary";

impl Owner {
    /// Gives an open file to this owner.
    pub(super) fn take(self, file: &File, mode: u32) -> io::Result<()> {
        fchown(file, Some(self.uid), Some(self.gid))?;
        file.set_permissions(Permissions::from_mode(mode))
    }
}

#[derive(Debug)]
pub(super) struct Dir(pub(super) File);

impl Dir {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        File::open(path).map(Self)
    }

    fn open_at(&self, name: &[u8], flags: OFlags) -> io::Result<File> {
        let flags = flags | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        Ok(rustix::fs::openat(&self.0, name, flags, Mode::RUSR | Mode::WUSR)?.into())
    }

    /// For a link, as for a file, the error is `NotADirectory`.
    pub(super) fn child(&self, name: &[u8]) -> io::Result<Self> {
        self.open_at(name, OFlags::DIRECTORY).map(Self)
    }

    /// Opens a directory. If it is missing, it is created for this process alone.
    pub(super) fn ensure_child(&self, name: &[u8]) -> io::Result<Self> {
        match rustix::fs::mkdirat(&self.0, name, Mode::RWXU) {
            Ok(()) | Err(rustix::io::Errno::EXIST) => self.child(name),
            Err(error) => Err(error.into()),
        }
    }

    pub(super) fn descend(&self, path: &FilePath) -> io::Result<Self> {
        path.names().try_fold(self.child(b".")?, |dir, name| dir.child(name))
    }

    /// Like [`Self::descend`], but creates missing directories.
    pub(super) fn ensure_path(&self, path: &FilePath, owner: Owner) -> io::Result<Self> {
        path.names().try_fold(self.child(b".")?, |dir, name| {
            if let Some(child) = optional(dir.child(name))? {
                return Ok(child);
            }
            let child = dir.ensure_child(name)?;
            owner.take(&child.0, DIRECTORY_MODE)?;
            Ok(child)
        })
    }

    pub(super) fn parent_of(&self, path: &FilePath) -> io::Result<Self> {
        self.descend(&path.parent().unwrap_or_default())
    }

    pub(super) fn metadata(&self, name: &[u8]) -> io::Result<Option<Metadata>> {
        optional(self.open_at(name, OFlags::PATH).and_then(|handle| handle.metadata()))
    }

    /// The metadata of a path; `None` also if a file or a link is on the way to it.
    pub(super) fn find(&self, path: &FilePath) -> io::Result<Option<Metadata>> {
        match optional(self.parent_of(path)) {
            Ok(Some(parent)) => parent.metadata(path.name()),
            Err(error) if error.kind() != ErrorKind::NotADirectory => Err(error),
            Ok(None) | Err(_) => Ok(None),
        }
    }

    pub(super) fn names(&self) -> io::Result<impl Iterator<Item = io::Result<Vec<u8>>> + use<>> {
        let entries = rustix::fs::Dir::read_from(&self.0)?;
        Ok(entries.filter_map(|entry| match entry {
            Ok(entry) if matches!(entry.file_name().to_bytes(), b"." | b"..") => None,
            Ok(entry) => Some(Ok(entry.file_name().to_bytes().to_vec())),
            Err(error) => Some(Err(io::Error::from(error))),
        }))
    }

    /// Opens a regular file or a directory. A device is never opened, since that can have effects.
    pub(super) fn file(&self, name: &[u8]) -> io::Result<File> {
        self.file_with(name, File::options().read(true))
    }

    pub(super) fn file_with(&self, name: &[u8], options: &OpenOptions) -> io::Result<File> {
        let handle = self.open_at(name, OFlags::PATH)?;
        let metadata = handle.metadata()?;
        if !metadata.is_file() && !metadata.is_dir() {
            return Err(io::Error::other("not a regular file"));
        }
        options.open(format!("/proc/self/fd/{}", handle.as_raw_fd()))
    }

    pub(super) fn create(&self, name: &[u8]) -> io::Result<File> {
        self.open_at(name, OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)
    }

    pub(super) fn create_link(&self, name: &[u8], target: &[u8], owner: Owner) -> io::Result<()> {
        rustix::fs::symlinkat(target, &self.0, name)?;
        let uid = Some(Uid::from_raw_unchecked(owner.uid));
        let gid = Some(Gid::from_raw_unchecked(owner.gid));
        Ok(rustix::fs::chownat(&self.0, name, uid, gid, AtFlags::SYMLINK_NOFOLLOW)?)
    }

    pub(super) fn read_link(&self, name: &[u8]) -> io::Result<Vec<u8>> {
        Ok(rustix::fs::readlinkat(&self.0, name, Vec::new())?.into_bytes())
    }

    pub(super) fn read(&self, name: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let Some(file) = optional(self.file(name))? else { return Ok(None) };
        let mut bytes = vec![];
        file.take(DOCUMENT_BYTES_MAX).read_to_end(&mut bytes)?;
        Ok(Some(bytes))
    }

    /// Replaces a file durably and in one step.
    pub(super) fn replace(&self, name: &[u8], bytes: &[u8]) -> io::Result<()> {
        self.remove_tree(TEMPORARY)?;
        let mut file = self.create(TEMPORARY)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        self.rename(TEMPORARY, self, name)?;
        self.0.sync_all()
    }

    pub(super) fn rename(&self, name: &[u8], target: &Self, new_name: &[u8]) -> io::Result<()> {
        Ok(rustix::fs::renameat(&self.0, name, &target.0, new_name)?)
    }

    pub(super) fn link(&self, name: &[u8], target: &Self, new_name: &[u8]) -> io::Result<()> {
        target.remove_tree(new_name)?;
        Ok(rustix::fs::linkat(&self.0, name, &target.0, new_name, AtFlags::empty())?)
    }

    /// Removes anything but a directory with entries. Returns whether the name is free now.
    pub(super) fn remove(&self, name: &[u8]) -> io::Result<bool> {
        let Some(metadata) = self.metadata(name)? else { return Ok(true) };
        let flags = if metadata.is_dir() { AtFlags::REMOVEDIR } else { AtFlags::empty() };
        match rustix::fs::unlinkat(&self.0, name, flags) {
            Ok(()) => Ok(true),
            Err(rustix::io::Errno::NOTEMPTY) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    pub(super) fn remove_tree(&self, name: &[u8]) -> io::Result<()> {
        files::remove_tree_at(self.0.as_fd(), name)
    }

    /// Syncs the whole file system, which is faster than syncing thousands of files.
    pub(super) fn sync_file_system(&self) -> io::Result<()> {
        Ok(rustix::fs::syncfs(&self.0)?)
    }

    /// Whether the directory at `path` contains, at any depth, something that `matches`. A path
    /// that no listing can have always does.
    pub(super) fn contains(
        &self,
        path: &FilePath,
        matches: &dyn Fn(&FilePath, &Metadata) -> bool,
    ) -> io::Result<bool> {
        let mut pending = vec![path.clone()];
        while let Some(path) = pending.pop() {
            let Some(dir) = optional(self.descend(&path))? else { continue };
            for name in dir.names()? {
                let Ok(child) = path.join(&name?) else { return Ok(true) };
                let Some(metadata) = dir.metadata(child.name())? else { continue };
                if matches(&child, &metadata) {
                    return Ok(true);
                }
                if metadata.is_dir() {
                    pending.push(child);
                }
            }
        }
        Ok(false)
    }
}
