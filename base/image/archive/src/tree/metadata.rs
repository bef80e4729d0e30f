//! Sets the owners, modes, times and extended attributes of extracted entries.

use std::fs::File;
use std::os::fd::{AsFd as _, AsRawFd, BorrowedFd};

use oci::printable;
use rustix::fs::{AtFlags, Gid, Mode, Timespec, Timestamps, Uid, XattrFlags};
use rustix::io::Errno;

use super::{NO_FOLLOW, Replaced, Tree};
use crate::reader::{Entry, Kind, ModifiedAt, PERMISSION_BITS};
use crate::{Error, xattrs};

/// Number of user and group IDs, without the one that means "do not change".
const ALL_IDS: u32 = u32::MAX;

/// Maps the user and group IDs of an archive to those on disk, which differ for a user namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ids {
    /// The ID on disk for ID 0.
    pub first: u32,
    /// The number of mapped IDs.
    pub count: u32,
}

impl Default for Ids {
    fn default() -> Self {
        Self { first: 0, count: ALL_IDS }
    }
}

impl Ids {
    /// The ID on disk, if there is one.
    fn on_disk(self, id: u32) -> Option<u32> {
        (id < self.count).then(|| self.first.saturating_add(id))
    }

    /// The ID in an archive for an ID on disk. An unmapped ID becomes the kernel's overflow ID.
    pub(crate) fn in_archive(self, id: u32) -> u32 {
        const OVERFLOW: u32 = 65534;
        let inside = id.checked_sub(self.first).filter(|id| *id < self.count);
        inside.unwrap_or(OVERFLOW)
    }
}

impl Tree {
    /// Sets the metadata of a complete file.
    pub fn finish_file(&mut self, file: &File, entry: &Entry) -> Result<(), Error> {
        // The order matters: changing the owner clears setuid bits and capabilities, and every
        // change updates the time.
        self.remove_other_xattrs(file.as_fd(), entry)?;
        let (uid, gid) = self.owner(entry)?;
        let change_owner = |stat: rustix::fs::Stat| {
            let is_same = uid.is_none_or(|uid| uid == Uid::from_raw(stat.st_uid))
                && gid.is_none_or(|gid| gid == Gid::from_raw(stat.st_gid));
            // Setting the same owner again would write the inode.
            if is_same { Ok(()) } else { rustix::fs::fchown(file, uid, gid) }
        };
        rustix::fs::fstat(file)
            .and_then(change_owner)
            .and_then(|()| rustix::fs::fchmod(file, to_mode(entry.mode)))
            .map_err(|error| self.failed("set the owner of a file in", error))?;
        for (name, value) in &entry.xattrs {
            let set = rustix::fs::fsetxattr(file, &name[..], value, XattrFlags::empty());
            self.check_xattr(name, set, entry)?;
        }
        rustix::fs::futimens(file, &times(entry.modified_at))
            .map_err(|error| self.failed("set the time of a file in", error))
    }

    pub(super) fn set_owner_and_xattrs(
        &self,
        fd: BorrowedFd<'_>,
        entry: &Entry,
    ) -> Result<(), Error> {
        self.remove_other_xattrs(fd, entry)?;
        let (uid, gid) = self.owner(entry)?;
        rustix::fs::fchown(fd, uid, gid)
            .map_err(|error| self.failed("set the owner of a directory in", error))?;
        for (name, value) in &entry.xattrs {
            let set = rustix::fs::fsetxattr(fd, &name[..], value, XattrFlags::empty());
            self.check_xattr(name, set, entry)?;
        }
        Ok(())
    }

    /// If the tree is an exact copy, removes inherited and earlier attributes that `entry` lacks.
    fn remove_other_xattrs(&self, fd: BorrowedFd<'_>, entry: &Entry) -> Result<(), Error> {
        if !self.is_exact {
            return Ok(());
        }
        let failed = |error: Errno| self.failed("remove an extended attribute in", error);
        for name in xattrs::names(fd).map_err(failed)? {
            if xattrs::is_portable(&name) && !entry.xattrs.contains_key(&name) {
                rustix::fs::fremovexattr(fd, name.as_slice()).map_err(failed)?;
            }
        }
        Ok(())
    }

    /// Sets the metadata of a symbolic link, device or named pipe, which must not be opened.
    pub(super) fn finish_special(&self, name: &[u8], entry: &Entry) -> Result<(), Error> {
        let dir = self.current();
        let (uid, gid) = self.owner(entry)?;
        rustix::fs::chownat(dir, name, uid, gid, NO_FOLLOW)
            .map_err(|error| self.failed("set the owner of a file in", error))?;
        // `chmodat` follows links, so it is only safe in a tree where no other program can replace
        // the entry with one. A symbolic link has no mode of its own.
        let is_link = matches!(entry.kind, Kind::Symlink { .. });
        let is_private_tree = matches!(self.replaced, Replaced::Moved(_));
        if !is_link && is_private_tree {
            rustix::fs::chmodat(dir, name, to_mode(entry.mode), AtFlags::empty())
                .map_err(|error| self.failed("set the mode of a file in", error))?;
        }
        for (attribute, value) in &entry.xattrs {
            // `lsetxattr` takes no directory descriptor, so the path leads through `/proc`.
            let proc_path =
                [format!("/proc/self/fd/{}/", dir.as_raw_fd()).as_bytes(), name].concat();
            let set = rustix::fs::lsetxattr(&proc_path, &attribute[..], value, XattrFlags::empty());
            self.check_xattr(attribute, set, entry)?;
        }
        rustix::fs::utimensat(dir, name, &times(entry.modified_at), NO_FOLLOW)
            .map_err(|error| self.failed("set the time of a file in", error))
    }

    /// The owner on disk; `None` for the user of this process.
    fn owner(&self, entry: &Entry) -> Result<(Option<Uid>, Option<Gid>), Error> {
        let Some(ids) = self.owners else { return Ok((None, None)) };
        if let Some(last) = this_process::last_id().filter(|last| entry.uid.max(entry.gid) > *last)
        {
            let reason = format!(
                "belongs to {}:{}, but this user namespace has the IDs 0 to {last}",
                entry.uid, entry.gid
            );
            return Err(self.bad_entry(&entry.path, &reason));
        }
        match (ids.on_disk(entry.uid), ids.on_disk(entry.gid)) {
            (Some(uid), Some(gid)) => Ok((Some(Uid::from_raw(uid)), Some(Gid::from_raw(gid)))),
            _ => {
                let Entry { uid, gid, .. } = entry;
                let last = ids.count - 1;
                let reason = format!("belongs to {uid}:{gid}, but the IDs here are 0 to {last}");
                Err(self.bad_entry(&entry.path, &reason))
            }
        }
    }

    /// Checks the result of setting an attribute. As in Docker, unsupported attributes are dropped:
    /// archives from macOS contain some. Lost capabilities are an error: programs need them.
    fn check_xattr(&self, name: &[u8], set: Result<(), Errno>, entry: &Entry) -> Result<(), Error> {
        // Linux permits user attributes on files and directories only.
        let is_misplaced =
            name.starts_with(b"user.") && !matches!(entry.kind, Kind::File | Kind::Directory);
        // Only the host's root may set trusted attributes.
        let needs_host_root = name.starts_with(b"trusted.") && this_process::is_in_user_namespace();
        match set {
            Ok(()) => Ok(()),
            Err(error)
                if (error == Errno::OPNOTSUPP && name != b"security.capability")
                    || (error == Errno::PERM && (is_misplaced || needs_host_root)) =>
            {
                tracing::debug!(
                    attribute = printable(name),
                    entry = printable(&entry.path),
                    "extended attribute is not supported"
                );
                Ok(())
            }
            // A full disk is a problem of the machine, so the error does not blame the entry.
            Err(error @ (Errno::NOSPC | Errno::DQUOT)) => {
                Err(self.failed("set an extended attribute in", error))
            }
            Err(error) => {
                let name = printable(name);
                let reason = format!("has the attribute {name}, which cannot be set: {error}");
                Err(self.bad_entry(&entry.path, &reason))
            }
        }
    }
}

/// Converts the permissions of an entry. The type of a mode has only 16 bits on macOS.
pub(super) fn to_mode(permissions: u32) -> Mode {
    Mode::from_raw_mode(u16::try_from(permissions & PERMISSION_BITS).unwrap_or_default().into())
}

pub(super) fn times(at: ModifiedAt) -> Timestamps {
    let time = Timespec { tv_sec: at.secs, tv_nsec: at.nanos.into() };
    Timestamps { last_access: time, last_modification: time }
}
