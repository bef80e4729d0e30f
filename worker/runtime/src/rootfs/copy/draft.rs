//! Fills a volume completely or not at all, also if several nodes try at once or crash.
//!
//! Locks do not work on all network file systems, so directories in the volume record the progress:
//!
//! 1. Each container copies the files to its own *draft*. A volume with only drafts is still empty.
//! 2. It renames the draft to [`COMPLETE_DIR`]. Only the first one succeeds.
//! 3. Each container that finds this directory removes all drafts, so that none can be renamed to
//!    it later, and then moves the files from it to the root of the volume.

use std::ffi::{CStr, CString};
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};

use files::remove_tree_at;
use rustix::fs::{AtFlags, Dir, Mode, fstat, futimens, mkdirat, openat, renameat, statat, syncfs};
use rustix::io::Errno;
use types::Timestamp;

use super::{DIRECTORY_FLAGS, copy_attributes, copy_tree, is_child, times};

/// Start of the names of drafts.
pub(super) const DRAFT_PREFIX: &str = ".swarm-copying-";
/// End of the names of drafts that are being removed.
const DISCARDED_SUFFIX: &[u8] = b"-discarded";
/// The directory with a complete copy.
pub(super) const COMPLETE_DIR: &str = ".swarm-copied";

/// Whether a copy is written to disk before other containers can use it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Syncing {
    Required,
    Skipped,
}

/// Copies the attributes and the content of the directory `image` to `volume`, if that is empty.
pub(crate) fn fill_empty(image: &OwnedFd, volume: &OwnedFd, syncing: Syncing) -> io::Result<()> {
    // The descriptor of a mount cannot be used to read or change its directory.
    let volume = openat(volume, c".", DIRECTORY_FLAGS, Mode::empty())?;
    if is_empty_except_drafts(&volume)? {
        // An empty directory of the image has only attributes to copy.
        if is_empty_except_drafts(image)? {
            return copy_attributes(image, &volume);
        }
        if let Err(error) = write_draft(image, &volume, syncing) {
            // The drafts of containers that have crashed may fill the disk.
            let discarded = discard_drafts(&volume);
            // Only a volume that is still empty means failure. Else another container was faster.
            if is_empty_except_drafts(&volume)? {
                return Err(error);
            }
            discarded?;
        }
    }
    publish(image, &volume)
}

/// Steps 1 and 2: copies `image` to a new draft, and renames that to [`COMPLETE_DIR`].
fn write_draft(image: &OwnedFd, volume: &OwnedFd, syncing: Syncing) -> io::Result<()> {
    let name = loop {
        // The name uses the time, because random numbers can need `/dev`, which is not mounted yet.
        let Timestamp(now_ns) = Timestamp::now();
        let name = format!("{DRAFT_PREFIX}{now_ns}");
        match mkdirat(volume, &name, Mode::from_raw_mode(0o700)) {
            Err(Errno::EXIST) => {}
            created => break created.map(|()| name)?,
        }
    };
    // Another container may have filled the volume before this draft existed, and so has not
    // discarded it. Completing this draft would then copy the files a second time.
    if !is_empty_except_drafts(volume)? {
        return Err(io::ErrorKind::DirectoryNotEmpty.into());
    }
    let draft = openat(volume, &name, DIRECTORY_FLAGS, Mode::empty())?;
    copy_tree(image, &draft)?;
    if syncing == Syncing::Required {
        syncfs(&draft)?;
    }
    Ok(renameat(volume, &name, volume, COMPLETE_DIR)?)
}

/// Step 3: moves the files in [`COMPLETE_DIR`], if any, to the volume's root. Existing files stay.
fn publish(image: &OwnedFd, volume: &OwnedFd) -> io::Result<()> {
    let complete = match openat(volume, COMPLETE_DIR, DIRECTORY_FLAGS, Mode::empty()) {
        Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => return Ok(()),
        opened => opened?,
    };
    discard_drafts(volume)?;
    for name in names(&complete, |_| true)? {
        let moved = match statat(volume, &name, AtFlags::SYMLINK_NOFOLLOW) {
            Err(Errno::NOENT) => renameat(&complete, &name, volume, &name),
            found => found.map(drop),
        };
        ignore_missing(moved)?;
    }
    copy_attributes(image, volume)?;
    match remove_tree_at(volume.as_fd(), COMPLETE_DIR) {
        // A stale NFS handle means that another container has removed the directory first.
        Err(error) if error.kind() == io::ErrorKind::StaleNetworkFileHandle => {}
        result => result?,
    }
    // The removal has changed the times of the volume's root.
    Ok(futimens(volume, &times(&fstat(image)?))?)
}

/// Removes all drafts. They are renamed first, so that none is completed with a part of its files.
fn discard_drafts(volume: &OwnedFd) -> io::Result<()> {
    for name in names(volume, is_draft)? {
        let name = name.to_bytes();
        let stem = name.strip_suffix(DISCARDED_SUFFIX).unwrap_or(name);
        let discarded = [stem, DISCARDED_SUFFIX].concat();
        ignore_missing(renameat(volume, name, volume, discarded.as_slice()))?;
        // This fails while another container still writes to the draft. That container removes it.
        drop(remove_tree_at(volume.as_fd(), discarded.as_slice()));
    }
    Ok(())
}

/// Ignores that another container has moved or removed a file first.
fn ignore_missing(result: rustix::io::Result<()>) -> rustix::io::Result<()> {
    match result {
        Err(Errno::NOENT | Errno::STALE) => Ok(()),
        result => result,
    }
}

fn is_draft(name: &CStr) -> bool {
    name.to_bytes().starts_with(DRAFT_PREFIX.as_bytes())
}

fn is_empty_except_drafts(dir: &OwnedFd) -> rustix::io::Result<bool> {
    for entry in Dir::read_from(dir)? {
        let entry = entry?;
        if is_child(entry.file_name()) && !is_draft(entry.file_name()) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The selected names in a directory; none if the directory was removed in the meantime.
fn names(dir: &OwnedFd, is_selected: impl Fn(&CStr) -> bool) -> rustix::io::Result<Vec<CString>> {
    let mut names = vec![];
    let mut read = || {
        for entry in Dir::read_from(dir)? {
            let name = entry?.file_name().to_owned();
            if is_child(&name) && is_selected(&name) {
                names.push(name);
            }
        }
        Ok(())
    };
    ignore_missing(read())?;
    Ok(names)
}
