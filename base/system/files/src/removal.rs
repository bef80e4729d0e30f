//! Removal of directory trees that containers and images control.
//!
//! A container can create a tree that is deeper than any stack, path or descriptor table allows.
//! Removal therefore works with a fixed number of descriptors and a fixed amount of memory: it
//! descends at most [`DEPTH_MAX`] levels, moves deeper directories to the top of the tree, and
//! continues there. It never follows a symbolic link and never enters another mount.

use std::ffi::{CStr, CString};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, Dir, FileType, Mode, OFlags, openat, renameat, statat, unlinkat};
#[cfg(target_os = "linux")]
use rustix::fs::{IFlags, ResolveFlags, ioctl_getflags, ioctl_setflags, openat2};
use rustix::io::Errno;
use rustix::path::Arg;

/// Maximum number of directories that are open at the same time.
const DEPTH_MAX: usize = 32;

const OPEN_DIRECTORY: OFlags =
    OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

/// Removes a file or a directory with everything in it. Succeeds if there is nothing at `path`.
///
/// # Errors
/// Contains the file name of the first entry that cannot be removed. The others are still removed,
/// unless reading a directory cannot start.
pub fn remove_tree(path: &Path) -> io::Result<()> {
    remove_tree_at(CWD, path)
}

/// Like [`remove_tree`], for a path relative to an open directory.
///
/// # Errors
/// See [`remove_tree`].
pub fn remove_tree_at(dir: BorrowedFd<'_>, path: impl Arg + Copy) -> io::Result<()> {
    let top = match openat(dir, path, OPEN_DIRECTORY, Mode::empty()) {
        Ok(top) => top,
        Err(Errno::NOENT) => return Ok(()),
        // `path` is a file or a symbolic link.
        Err(Errno::NOTDIR | Errno::LOOP) => return Ok(unlinkat(dir, path, AtFlags::empty())?),
        Err(errno) => return Err(errno.into()),
    };
    let mut moved_count = 0;
    loop {
        let mut pass =
            Pass { top: top.as_fd(), moved_count, has_progress: false, first_failure: None };
        pass.run()?;
        moved_count = pass.moved_count;
        match unlinkat(dir, path, AtFlags::REMOVEDIR) {
            Ok(()) | Err(Errno::NOENT) => return Ok(()),
            Err(Errno::NOTEMPTY | Errno::EXIST) if pass.has_progress => {}
            Err(errno) => return Err(pass.first_failure.unwrap_or_else(|| errno.into())),
        }
    }
}

/// A directory that is removed with everything in it when this value is dropped.
#[derive(Debug)]
pub struct RemoveOnDrop(PathBuf);

impl RemoveOnDrop {
    /// Takes ownership of an existing directory.
    #[must_use]
    pub fn new(path: PathBuf) -> Self {
        Self(path)
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Removes the directory now and, unlike a drop, returns the result.
    pub fn close(mut self) -> io::Result<()> {
        remove_tree(&std::mem::take(&mut self.0))
    }
}

impl Drop for RemoveOnDrop {
    fn drop(&mut self) {
        // `close` has taken the path if it is empty. A drop cannot return an error.
        if !self.0.as_os_str().is_empty() {
            let _ = remove_tree(&self.0);
        }
    }
}

/// One traversal of the tree. Directories that it moves to the top are left for the next pass.
struct Pass<'a> {
    top: BorrowedFd<'a>,
    /// Number of directories moved to the top in all passes, which makes their new names unique.
    moved_count: u64,
    /// Whether this pass has removed or moved an entry, so that another pass can get further.
    has_progress: bool,
    first_failure: Option<io::Error>,
}

/// An open directory and its name in the directory above. The name of the top level is empty.
struct Level {
    dir: Dir,
    name: CString,
}

impl Pass<'_> {
    fn run(&mut self) -> io::Result<()> {
        let mut levels = vec![Level { dir: Dir::read_from(self.top)?, name: CString::default() }];
        while let Some(level) = levels.last_mut() {
            match level.dir.read() {
                Some(Ok(entry)) => {
                    let name = entry.file_name();
                    if matches!(name.to_bytes(), b"." | b"..") {
                        continue;
                    }
                    if let Some(child) = self.remove_entry(&levels, name, entry.file_type()) {
                        levels.push(Level { dir: Dir::new(child)?, name: name.to_owned() });
                    }
                }
                Some(Err(errno)) => {
                    let name = level.name.clone();
                    levels.pop();
                    self.record_result(&name, Err(errno));
                }
                None => {
                    let Level { name, .. } = levels.pop().expect("the loop has a last level");
                    if let Some(parent) = levels.last() {
                        let removed = unlink(parent.dir.fd()?, &name, AtFlags::REMOVEDIR);
                        self.record_result(&name, removed);
                    }
                }
            }
        }
        Ok(())
    }

    /// Removes one entry of the last level. If it is a directory and the depth limit allows another
    /// level, returns it opened instead, so that the caller empties it first.
    fn remove_entry(&mut self, levels: &[Level], name: &CStr, kind: FileType) -> Option<OwnedFd> {
        // Neither `?` returns: `run` has just read from the last level, so that is open.
        let dir = levels.last()?.dir.fd().ok()?;
        if kind != FileType::Directory {
            match unlink(dir, name, AtFlags::empty()) {
                // The file system did not report the type.
                Err(Errno::ISDIR) => {}
                removed => {
                    self.record_result(name, removed);
                    return None;
                }
            }
        }
        if levels.len() == DEPTH_MAX {
            let removed = match unlink(dir, name, AtFlags::REMOVEDIR) {
                Err(Errno::NOTEMPTY | Errno::EXIST) => self.move_to_top(dir, name),
                removed => removed,
            };
            self.record_result(name, removed);
            return None;
        }
        match open_child(dir, name) {
            Ok(child) => Some(child),
            Err(errno) => {
                self.record_result(name, Err(errno));
                None
            }
        }
    }

    fn move_to_top(&mut self, dir: BorrowedFd<'_>, name: &CStr) -> Result<(), Errno> {
        loop {
            self.moved_count += 1;
            // The PID keeps the name unique if another process is removing the same tree.
            let target = format!(".moved-{}-{}", std::process::id(), self.moved_count);
            match with_flags_cleared(dir, name, || renameat(dir, name, self.top, target.as_str())) {
                // The name is in use, so the loop tries the next number.
                Err(Errno::EXIST | Errno::NOTEMPTY | Errno::NOTDIR) => {}
                moved => return moved,
            }
        }
    }

    /// Records the result of a removal: progress, or the first failure.
    fn record_result(&mut self, name: &CStr, removed: Result<(), Errno>) {
        match removed {
            Ok(()) => self.has_progress = true,
            Err(Errno::NOENT) => {}
            // Either the failure of an entry inside is recorded, or the next pass removes the rest.
            Err(Errno::NOTEMPTY | Errno::EXIST) => {}
            Err(errno) => {
                let reason = match errno {
                    Errno::XDEV | Errno::BUSY => "something is mounted on it".to_owned(),
                    errno => io::Error::from(errno).to_string(),
                };
                let text = format!("{name:?}: {reason}");
                let kind = io::Error::from(errno).kind();
                self.first_failure.get_or_insert(io::Error::new(kind, text));
            }
        }
    }
}

#[cfg(target_os = "linux")]
fn open_child(dir: BorrowedFd<'_>, name: &CStr) -> Result<OwnedFd, Errno> {
    let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV;
    openat2(dir, name, OPEN_DIRECTORY, Mode::empty(), resolve)
}

/// Other systems only run `swarmctl`, whose trees contain no mounts.
#[cfg(not(target_os = "linux"))]
fn open_child(dir: BorrowedFd<'_>, name: &CStr) -> Result<OwnedFd, Errno> {
    openat(dir, name, OPEN_DIRECTORY, Mode::empty())
}

fn unlink(dir: BorrowedFd<'_>, name: &CStr, flags: AtFlags) -> Result<(), Errno> {
    with_flags_cleared(dir, name, || unlinkat(dir, name, flags))
}

/// Makes a change. If it is not permitted, clears the flags "immutable" and "append-only" of the
/// entry and its directory, and tries again. A container with `CAP_LINUX_IMMUTABLE` can set them.
fn with_flags_cleared(
    dir: BorrowedFd<'_>,
    name: &CStr,
    change: impl Fn() -> Result<(), Errno>,
) -> Result<(), Errno> {
    let result = change();
    if result != Err(Errno::PERM) {
        return result;
    }
    clear_flags(dir);
    // Other kinds of files have no flags, and opening a device may have effects.
    let can_have_flags = statat(dir, name, AtFlags::SYMLINK_NOFOLLOW).is_ok_and(|stat| {
        let kind = FileType::from_raw_mode(stat.st_mode);
        matches!(kind, FileType::RegularFile | FileType::Directory)
    });
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    if can_have_flags && let Ok(file) = openat(dir, name, flags, Mode::empty()) {
        clear_flags(file.as_fd());
    }
    change()
}

/// Clears "immutable" and "append-only". Errors are ignored: the retried change then fails itself.
#[cfg(target_os = "linux")]
fn clear_flags(file: BorrowedFd<'_>) {
    let protections = IFlags::IMMUTABLE | IFlags::APPEND;
    if let Ok(flags) = ioctl_getflags(file)
        && flags.intersects(protections)
    {
        let _ = ioctl_setflags(file, flags - protections);
    }
}

#[cfg(not(target_os = "linux"))]
fn clear_flags(_: BorrowedFd<'_>) {}

#[cfg(test)]
mod tests;
