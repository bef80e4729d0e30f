//! Copies a directory of an image to an empty volume. The module `draft` makes the copy atomic.
//!
//! Owners, modes, times, extended attributes and hard links are preserved. Every file is opened by
//! name in its open parent directory, without following links. Sockets and devices are left out: a
//! volume must not provide devices to other containers.

mod draft;

use std::collections::BTreeMap;
use std::ffi::{CStr, CString};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};

use rustix::fs::{
    AtFlags, Dir, FileType, Gid, Mode, OFlags, ResolveFlags, Stat, Timespec, Timestamps, Uid,
    XattrFlags, chownat, fchmod, fchown, fgetxattr, flistxattr, fsetxattr, fstat, futimens, linkat,
    mkdirat, mknodat, openat, openat2, readlinkat, statat, symlinkat, utimensat,
};
use rustix::io::Errno;

pub(super) use self::draft::{Syncing, fill_empty};

const DIRECTORY_FLAGS: OFlags =
    OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);
/// The mode of a new directory or file until its attributes are copied.
const PRIVATE_DIR: Mode = Mode::RWXU;
const PRIVATE_FILE: Mode = Mode::RUSR.union(Mode::WUSR);

/// Maximum size of the names of all extended attributes of a file, and of a value
/// (`XATTR_SIZE_MAX`).
const XATTR_BYTES_MAX: usize = 64 << 10;

/// A directory that is being copied: one level of the depth-first walk.
struct Level {
    entries: Dir,
    from: OwnedFd,
    to: OwnedFd,
    /// Its path in the volume, with a slash at the end; empty for the root.
    path: Vec<u8>,
}

impl Level {
    fn new(from: OwnedFd, to: OwnedFd, path: Vec<u8>) -> rustix::io::Result<Self> {
        Ok(Self { entries: Dir::read_from(&from)?, from, to, path })
    }
}

/// Whether a directory entry is neither `.` nor `..`.
fn is_child(name: &CStr) -> bool {
    !matches!(name.to_bytes(), b"." | b"..")
}

/// Copies the attributes and the content of `from` to the empty directory `to`.
fn copy_tree(from: &OwnedFd, to: &OwnedFd) -> io::Result<()> {
    let mut tree = TreeCopy { volume: to.try_clone()?, hard_links: BTreeMap::new() };
    let mut levels = vec![Level::new(from.try_clone()?, to.try_clone()?, vec![])?];
    while let Some(level) = levels.last_mut() {
        match level.entries.read() {
            Some(entry) => {
                let entry = entry?;
                if is_child(entry.file_name()) {
                    let subdirectory = tree.copy_entry(level, entry.file_name())?;
                    levels.extend(subdirectory);
                }
            }
            // The attributes are copied last, because new entries change the time of a directory.
            None => {
                copy_attributes(&level.from, &level.to)?;
                levels.pop();
            }
        }
    }
    Ok(())
}

/// The state of copying a tree into the directory `volume`.
struct TreeCopy {
    volume: OwnedFd,
    /// For each file with several hard links, by its device and inode in the image: the directory
    /// in the volume and the name of its first copy.
    hard_links: BTreeMap<(u64, u64), (CString, CString)>,
}

impl TreeCopy {
    /// Copies an entry. If it is a directory, returns it, because its content must be copied next.
    fn copy_entry(&mut self, level: &Level, name: &CStr) -> io::Result<Option<Level>> {
        let from = &level.from;
        let to = &level.to;
        let stat = statat(from, name, AtFlags::SYMLINK_NOFOLLOW)?;
        match FileType::from_raw_mode(stat.st_mode) {
            FileType::Directory => {
                mkdirat(to, name, PRIVATE_DIR)?;
                let path = [&level.path, name.to_bytes(), b"/"].concat();
                let source = openat(from, name, DIRECTORY_FLAGS, Mode::empty())?;
                let target = openat(to, name, DIRECTORY_FLAGS, Mode::empty())?;
                return Ok(Some(Level::new(source, target, path)?));
            }
            FileType::RegularFile => self.copy_file(level, name, &stat)?,
            FileType::Symlink => {
                symlinkat(readlinkat(from, name, Vec::new())?, to, name)?;
                copy_owner_and_times(to, name, &stat)?;
            }
            FileType::Fifo => {
                let no_device = 0;
                mknodat(to, name, FileType::Fifo, Mode::from_raw_mode(stat.st_mode), no_device)?;
                copy_owner_and_times(to, name, &stat)?;
            }
            FileType::Socket
            | FileType::CharacterDevice
            | FileType::BlockDevice
            | FileType::Unknown => {}
        }
        Ok(None)
    }

    fn copy_file(&mut self, level: &Level, name: &CStr, stat: &Stat) -> io::Result<()> {
        let inode = (stat.st_dev, stat.st_ino);
        if let Some((path, first_name)) = self.hard_links.get(&inode) {
            let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
            let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
            let dir = openat2(&self.volume, path.as_c_str(), flags, Mode::empty(), resolve)?;
            // The link is made by name: before Linux 6.10, only root of the host can link a
            // descriptor.
            return Ok(linkat(dir, first_name, &level.to, name, AtFlags::empty())?);
        }
        // `NONBLOCK` keeps the call from waiting if the file has been replaced by a named pipe.
        let read_flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let mut from = File::from(openat(&level.from, name, read_flags, Mode::empty())?);
        let create_flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let mut to = File::from(openat(&level.to, name, create_flags, PRIVATE_FILE)?);
        io::copy(&mut from, &mut to)?;
        copy_attributes(&from, &to)?;
        if stat.st_nlink > 1 {
            // The `.` makes the empty path of the root a valid one.
            let dir = CString::new([level.path.as_slice(), b"."].concat())?;
            self.hard_links.insert(inode, (dir, name.to_owned()));
        }
        Ok(())
    }
}

fn copy_attributes(from: impl AsFd, to: impl AsFd) -> io::Result<()> {
    let stat = fstat(&from)?;
    fchown(&to, Some(Uid::from_raw(stat.st_uid)), Some(Gid::from_raw(stat.st_gid)))?;
    // The mode is set after the owner, whose change removes set-user-ID bits and file capabilities.
    fchmod(&to, Mode::from_raw_mode(stat.st_mode))?;
    copy_xattrs(&from, &to)?;
    futimens(&to, &times(&stat))?;
    Ok(())
}

fn copy_xattrs(from: impl AsFd, to: impl AsFd) -> rustix::io::Result<()> {
    let mut names = vec![0; XATTR_BYTES_MAX];
    let names_length = match flistxattr(&from, &mut names) {
        Ok(0) | Err(Errno::OPNOTSUPP) => return Ok(()),
        listed => listed?,
    };
    let mut value = vec![0; XATTR_BYTES_MAX];
    for name in names[..names_length].split(|byte| *byte == 0) {
        // The SELinux label depends on the machine, and `trusted.overlay.*` belongs to overlayfs.
        let is_reserved = name == b"security.selinux" || name.starts_with(b"trusted.overlay.");
        if name.is_empty() || is_reserved {
            continue;
        }
        let value_length = fgetxattr(&from, name, &mut value)?;
        match fsetxattr(&to, name, &value[..value_length], XattrFlags::empty()) {
            // Not every file system has attributes of all kinds.
            Ok(()) | Err(Errno::OPNOTSUPP) => {}
            Err(errno) => return Err(errno),
        }
    }
    Ok(())
}

/// Copies the owner and the times of a link or a named pipe without opening it.
fn copy_owner_and_times(dir: &OwnedFd, name: &CStr, stat: &Stat) -> rustix::io::Result<()> {
    let uid = Uid::from_raw(stat.st_uid);
    let gid = Gid::from_raw(stat.st_gid);
    chownat(dir, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)?;
    utimensat(dir, name, &times(stat), AtFlags::SYMLINK_NOFOLLOW)
}

fn times(stat: &Stat) -> Timestamps {
    let time = |seconds, nanoseconds: u64| Timespec {
        tv_sec: seconds,
        tv_nsec: i64::try_from(nanoseconds).unwrap_or_default(),
    };
    Timestamps {
        last_access: time(stat.st_atime, stat.st_atime_nsec),
        last_modification: time(stat.st_mtime, stat.st_mtime_nsec),
    }
}

#[cfg(test)]
mod tests;
