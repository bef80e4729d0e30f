//! Copies large files within one file system without reading them. A *clone*, or reflink, shares
//! the blocks of its original until one of the two changes (`ioctl_ficlone(2)`).
//!
//! The sender clones a file into a directory that both ends have, and sends its number in the place
//! of its blocks. The receiver renames it into the copy.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::path::Path;
use std::sync::Arc;

use rustix::fs::{
    AtFlags, CWD, IFlags, Mode, OFlags, ioctl_ficlone, ioctl_getflags, ioctl_setflags, openat,
    unlinkat,
};
use rustix::io::Errno;

use crate::Node;

/// The numbers of XFS and Btrfs in `linux/magic.h`. ZFS has clones too, but one of a changed file
/// has to wait for the next transaction group, which takes seconds.
const FILE_SYSTEMS: [u64; 2] = [0x5846_5342, 0x9123_683e];

/// The directory through which clones pass from the sender to the receiver.
#[derive(Clone)]
pub struct Clones {
    directory: Arc<OwnedFd>,
}

impl Clones {
    /// Smaller files are copied, because a clone first writes the changes of its file to the disk.
    pub const FILE_BYTES_MIN: u64 = 1 << 20;

    /// Uses `directory`, which is beside the copy. `None` if the files in `source` cannot be cloned
    /// there, as on an XFS that was made without `reflink=1`.
    pub fn open(source: &Path, directory: &Path) -> io::Result<Option<Self>> {
        let node = Node::at(CWD, directory)?;
        let is_same_device = Node::at(CWD, source)?.stat().st_dev == node.stat().st_dev;
        if !is_same_device || !FILE_SYSTEMS.contains(&node.file_system_magic()?) {
            return Ok(None);
        }
        let clones = Self { directory: Arc::new(node.open_directory()?) };
        let unnamed = || clones.create(".", OFlags::TMPFILE);
        let is_supported = share_blocks(&unnamed()?, &unnamed()?)?;
        Ok(is_supported.then_some(clones))
    }

    /// Clones a file under a number. Returns false if the kernel refuses that for this file.
    pub(super) fn add(&self, original: &File, number: u64) -> io::Result<bool> {
        let name = Self::name(number);
        let is_cloned =
            share_blocks(original, &self.create(&name, OFlags::CREATE | OFlags::EXCL)?)?;
        if !is_cloned {
            unlinkat(self.directory(), name, AtFlags::empty())?;
        }
        Ok(is_cloned)
    }

    pub(super) fn name(number: u64) -> String {
        format!("clone-{number}")
    }

    pub(super) fn directory(&self) -> BorrowedFd<'_> {
        self.directory.as_fd()
    }

    fn create(&self, name: &str, flags: OFlags) -> io::Result<File> {
        let access = OFlags::RDWR | OFlags::CLOEXEC;
        Ok(openat(self.directory(), name, flags | access, Mode::RUSR | Mode::WUSR)?.into())
    }
}

/// Turns an empty file into a clone. Returns false if the file system cannot do that.
fn share_blocks(original: &File, clone: &File) -> io::Result<bool> {
    // Databases on Btrfs often have `chattr +C`, on which both files must agree.
    let flags = ioctl_getflags(clone)?;
    if flags.contains(IFlags::NOCOW) != ioctl_getflags(original)?.contains(IFlags::NOCOW) {
        // If this fails, the kernel refuses the clone.
        let _ = ioctl_setflags(clone, flags ^ IFlags::NOCOW);
    }
    match ioctl_ficlone(clone, original) {
        Ok(()) => Ok(true),
        Err(Errno::OPNOTSUPP | Errno::INVAL | Errno::XDEV | Errno::TXTBSY) => Ok(false),
        Err(errno) => Err(errno.into()),
    }
}
