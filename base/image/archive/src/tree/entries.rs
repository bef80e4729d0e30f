//! Creates and replaces entries in the current directory of a [`Tree`]. [`Replaced`] is the policy
//! for an existing directory in the place of a file, and the reverse. In an image layer, a
//! *whiteout* hides a file of lower layers, and an *opaque* directory hides what they have in it.

use std::fs::File;
use std::os::fd::{AsFd, BorrowedFd};

#[cfg(target_os = "linux")]
use rustix::fs::mknodat;
use rustix::fs::{AtFlags, Dev, FileType, Mode, OFlags, XattrFlags, makedev};
use rustix::io::Errno;

use super::metadata::to_mode;
use super::{Missing, NO_FOLLOW, Replaced, Tree, is_whiteout};
use crate::Error;
use crate::entry_path::confined;
use crate::reader::{Entry, Kind};

/// The device number 0:0. Named pipes have it, and a character device with it is a whiteout.
const NO_DEVICE: Dev = 0;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RemovedKind {
    Whiteout,
    Other,
}

impl Tree {
    /// Creates any entry except a regular file in the current directory, whose path is `parents`.
    pub fn create_other(
        &mut self,
        parents: &[&[u8]],
        name: &[u8],
        entry: &Entry,
    ) -> Result<(), Error> {
        match &entry.kind {
            Kind::File => Err(self.bad_entry(&entry.path, "is a file")),
            Kind::Directory => self.create_directory(name, entry),
            Kind::Symlink { target } if target.is_empty() => {
                Err(self.bad_entry(&entry.path, "is a symbolic link without a target"))
            }
            Kind::Symlink { target } => self.create_symlink(name, target, entry),
            Kind::Hardlink { target } => match confined(target) {
                Ok(target) => self.create_hardlink(parents, name, &target, entry),
                Err(error) => {
                    let reason = format!("is a hard link whose target {}", error.reason());
                    Err(self.bad_entry(&entry.path, &reason))
                }
            },
            &Kind::CharDevice { major, minor } => {
                let device = makedev(major, minor);
                self.create_special(name, FileType::CharacterDevice, device, entry)
            }
            &Kind::BlockDevice { major, minor } => {
                self.create_special(name, FileType::BlockDevice, makedev(major, minor), entry)
            }
            Kind::Fifo => self.create_special(name, FileType::Fifo, NO_DEVICE, entry),
        }
    }

    /// Creates a directory or uses an existing one. Its mode and time are set after its children.
    fn create_directory(&mut self, name: &[u8], entry: &Entry) -> Result<(), Error> {
        // Most directories are new, so look for an existing one only if this fails.
        let fd = match self.make_dir(name) {
            Err(Errno::EXIST) => match self.open_directory(name) {
                Err(Errno::NOTDIR | Errno::LOOP) if matches!(self.replaced, Replaced::Kept) => {
                    let reason = "cannot overwrite a non-directory with a directory";
                    return Err(self.bad_entry(&self.path_of(name), reason));
                }
                Err(Errno::NOTDIR | Errno::LOOP) => match self.remove_entry(name)? {
                    // The whiteout has hidden the lower layers, so its replacement must do so too.
                    RemovedKind::Whiteout => self.make_opaque_dir(name)?,
                    RemovedKind::Other => self.make_implied_dir(name)?,
                },
                opened => opened.map_err(|error| self.failed("open a directory in", error))?,
            },
            made => made.map_err(|error| self.failed("create a directory in", error))?,
        };
        self.finish_later(self.path_of(name), entry.mode, Some(entry.modified_at))?;
        self.set_owner_and_xattrs(fd.as_fd(), entry)
    }

    /// Sets the metadata of the root directory.
    pub fn root_directory(&mut self, entry: &Entry) -> Result<(), Error> {
        self.finish_later(Vec::new(), entry.mode, Some(entry.modified_at))?;
        self.set_owner_and_xattrs(self.root.as_fd(), entry)
    }

    /// Creates an empty file. Call [`Tree::finish_file`] after writing it.
    pub fn file(&mut self, name: &[u8]) -> Result<File, Error> {
        let flags =
            OFlags::CREATE | OFlags::EXCL | OFlags::RDWR | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        // An exact tree is read back to verify it, and a new access time would write the inode.
        #[cfg(target_os = "linux")]
        let flags = if self.is_exact { flags | OFlags::NOATIME } else { flags };
        self.create(name, "create a file in", |dir| {
            rustix::fs::openat(dir, name, flags, Mode::RUSR | Mode::WUSR)
        })
        .map(File::from)
    }

    /// Like [`Tree::file`], but takes the file `old_name` from another directory.
    #[cfg(target_os = "linux")]
    pub(crate) fn moved_file(
        &mut self,
        from: BorrowedFd<'_>,
        old_name: &str,
        name: &[u8],
    ) -> Result<File, Error> {
        self.create(name, "move a file into", |dir| {
            rustix::fs::renameat_with(from, old_name, dir, name, rustix::fs::RenameFlags::NOREPLACE)
        })?;
        self.existing_file(name)
    }

    /// Creates a hard link to the file `path` of another directory.
    #[cfg(target_os = "linux")]
    pub(crate) fn linked_file(
        &mut self,
        from: BorrowedFd<'_>,
        path: &[u8],
        name: &[u8],
    ) -> Result<(), Error> {
        self.create(name, "link a file into", |dir| {
            rustix::fs::linkat(from, path, dir, name, rustix::fs::AtFlags::empty())
        })
    }

    /// Opens a file that [`Tree::file`] has created, to change it.
    pub(crate) fn existing_file(&self, name: &[u8]) -> Result<File, Error> {
        // The type is checked first, because opening a device can have effects.
        let stat = rustix::fs::statat(self.current(), name, NO_FOLLOW)
            .map_err(|error| self.failed("look into", error))?;
        if FileType::from_raw_mode(stat.st_mode) != FileType::RegularFile {
            return Err(self.bad_entry(&self.path_of(name), "is not a regular file"));
        }
        let flags = OFlags::RDWR | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        rustix::fs::openat(self.current(), name, flags, Mode::empty())
            .map(File::from)
            .map_err(|error| self.failed("open a file in", error))
    }

    /// Creates a symbolic link. Any target is safe, because links are resolved within the root.
    fn create_symlink(&mut self, name: &[u8], target: &[u8], entry: &Entry) -> Result<(), Error> {
        self.create(name, "create a symbolic link in", |dir| {
            rustix::fs::symlinkat(target, dir, name)
        })?;
        self.finish_special(name, entry)
    }

    /// Creates a device or named pipe.
    fn create_special(
        &mut self,
        name: &[u8],
        kind: FileType,
        device: Dev,
        entry: &Entry,
    ) -> Result<(), Error> {
        let made = self.create(name, "create a device in", |dir| {
            mknodat(dir, name, kind, to_mode(entry.mode), device)
        });
        match made {
            Err(error) if error.os_error() == Some(Errno::PERM.raw_os_error()) => {
                // As in Docker, a daemon in a user namespace omits the devices of images. Only
                // layers and exact trees (see `Tree::exact`) move replaced directories away.
                let is_layer = matches!(self.replaced, Replaced::Moved(_)) && !self.is_exact;
                if is_layer && this_process::is_in_user_namespace() {
                    return Ok(());
                }
                Err(self.bad_entry(&entry.path, "is a device, which only root may create"))
            }
            made => made.and_then(|()| self.finish_special(name, entry)),
        }
    }

    /// Creates the hard link `name` in the directory `parents`. The target must be in this tree.
    fn create_hardlink(
        &mut self,
        parents: &[&[u8]],
        name: &[u8],
        target: &[&[u8]],
        entry: &Entry,
    ) -> Result<(), Error> {
        let reason = "is a hard link to something that no earlier entry has created";
        let missing = self.bad_entry(&entry.path, reason);
        let Some((&target_name, target_parents)) = target.split_last() else { return Err(missing) };
        // This changes to the target's directory if it exists. `enter` below changes back.
        if !self.walk_from_start(target_parents, Missing::Stop)? {
            return Err(missing);
        }
        let stat = match rustix::fs::statat(self.current(), target_name, NO_FOLLOW) {
            Ok(stat) if !is_whiteout(&stat) => stat,
            Ok(_) | Err(Errno::NOENT) => return Err(missing),
            Err(error) => return Err(self.failed("look into", error)),
        };
        if FileType::from_raw_mode(stat.st_mode) == FileType::Directory {
            return Err(self.bad_entry(&entry.path, "is a hard link to a directory"));
        }
        let cloned = self.current().try_clone_to_owned();
        let target_dir = cloned.map_err(|error| Error::file("open", &self.path, error))?;
        self.enter(parents)?;
        let existing = rustix::fs::statat(self.current(), name, NO_FOLLOW);
        // The name already refers to the target. Replacing it could remove the target itself.
        if existing.is_ok_and(|old| old.st_ino == stat.st_ino && old.st_dev == stat.st_dev) {
            return Ok(());
        }
        self.create(name, "create a hard link in", |current| {
            rustix::fs::linkat(&target_dir, target_name, current, name, AtFlags::empty())
        })
    }

    /// Hides `name` in lower layers, but keeps an entry of this layer.
    pub fn whiteout(&mut self, name: &[u8]) -> Result<(), Error> {
        let kind = FileType::CharacterDevice;
        match mknodat(self.current(), name, kind, Mode::empty(), NO_DEVICE) {
            // This layer already has the name. A directory must become opaque, or overlayfs would
            // merge it with lower ones. Any other entry hides them by itself.
            Err(Errno::EXIST) => match self.open_directory(name) {
                Ok(fd) => self.set_opaque(fd.as_fd()),
                Err(Errno::NOTDIR | Errno::LOOP) => Ok(()),
                Err(error) => Err(self.failed("open a directory in", error)),
            },
            made => made.map_err(|error| self.failed("create a whiteout in", error)),
        }
    }

    /// Hides the content of the current directory in lower layers.
    pub fn opaque(&mut self) -> Result<(), Error> {
        self.set_opaque(self.current())
    }

    /// Creates an entry with `make`, replacing one with the same name. `action` is for the error.
    fn create<T>(
        &mut self,
        name: &[u8],
        action: &'static str,
        make: impl Fn(BorrowedFd<'_>) -> Result<T, Errno>,
    ) -> Result<T, Error> {
        match make(self.current()) {
            Err(Errno::EXIST) => {
                self.remove_entry(name)?;
                make(self.current()).map_err(|error| self.failed(action, error))
            }
            made => made.map_err(|error| self.failed(action, error)),
        }
    }

    /// Removes an entry of the current directory.
    pub fn remove(&mut self, name: &[u8]) -> Result<(), Error> {
        self.remove_entry(name).map(drop)
    }

    /// Removes the entry `name`, and reports whether it was a whiteout.
    pub(super) fn remove_entry(&mut self, name: &[u8]) -> Result<RemovedKind, Error> {
        let stat = rustix::fs::statat(self.current(), name, NO_FOLLOW)
            .map_err(|error| self.failed("look into", error))?;
        if FileType::from_raw_mode(stat.st_mode) == FileType::Directory {
            self.remove_directory(name)?;
            self.forget_directories(&self.path_of(name));
            return Ok(RemovedKind::Other);
        }
        rustix::fs::unlinkat(self.current(), name, AtFlags::empty())
            .map_err(|error| self.failed("replace a file in", error))?;
        Ok(if is_whiteout(&stat) { RemovedKind::Whiteout } else { RemovedKind::Other })
    }

    fn remove_directory(&mut self, name: &[u8]) -> Result<(), Error> {
        const ACTION: &str = "replace a directory in";
        match &self.replaced {
            Replaced::Moved(trash) => {
                self.trashed += 1;
                let trash_name = self.trashed.to_string();
                rustix::fs::renameat(self.current(), name, trash, trash_name.as_str())
                    .map_err(|error| self.failed(ACTION, error))
            }
            Replaced::Removed => files::remove_tree_at(self.current(), name)
                .map_err(|error| Error::file(ACTION, &self.path, error)),
            Replaced::Kept => {
                let reason = "cannot overwrite a directory with a non-directory";
                Err(self.bad_entry(&self.path_of(name), reason))
            }
        }
    }

    /// Gives a complete file its name. A program that has opened the previous file keeps it.
    #[cfg_attr(not(target_os = "linux"), expect(unused_variables, reason = "for mount points"))]
    pub(crate) fn rename_file(&mut self, file: &File, from: &[u8], to: &[u8]) -> Result<(), Error> {
        let rename = |dir: BorrowedFd<'_>| rustix::fs::renameat(dir, from, dir, to);
        let renamed = match rename(self.current()) {
            Err(Errno::ISDIR) => {
                self.remove_entry(to)?;
                rename(self.current())
            }
            // A mount point, such as a container's `/etc/hosts`, cannot be replaced by a rename.
            #[cfg(target_os = "linux")]
            Err(Errno::BUSY) => {
                self.overwrite(file, to)
                    .map_err(|error| Error::file("replace a file in", &self.path, error))?;
                rustix::fs::unlinkat(self.current(), from, AtFlags::empty())
            }
            renamed => renamed,
        };
        renamed.map_err(|error| self.failed("replace a file in", error))
    }

    pub(super) fn set_opaque(&self, fd: BorrowedFd<'_>) -> Result<(), Error> {
        rustix::fs::fsetxattr(fd, crate::opaque_attribute(), b"y", XattrFlags::empty())
            .map_err(|error| self.failed("hide lower layers in", error))
    }
}

/// Older versions of macOS lack this call, so devices and named pipes cannot be extracted there.
#[cfg(not(target_os = "linux"))]
fn mknodat(_: BorrowedFd<'_>, _: &[u8], _: FileType, _: Mode, _: Dev) -> Result<(), Errno> {
    Err(Errno::NOTSUP)
}
