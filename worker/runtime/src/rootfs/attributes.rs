//! Changes the attributes of mounts, such as read-only, and their propagation.
//!
//! Since Linux 5.12, `mount_setattr` changes a detached mount with all mounts below it. Older
//! kernels only have `mount`, which changes one attached mount at a path. There a [`DetachedMount`]
//! remembers its changes, and applies them as soon as it is attached. Its path is then `self/fd/N`
//! in a new procfs, so that the container controls no part of the path. The mounts below it are
//! found in `self/mountinfo`.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};

use rustix::fs::{AtFlags, CWD, Mode, OFlags, ResolveFlags, StatxFlags, fstatvfs, openat2, statx};
use rustix::io::Errno;
use rustix::mount::{
    MountAttrFlags, MountFlags, MountPropagationFlags, mount_change, mount_remount,
};
use rustix::process::fchdir;
use this_process::mounts::{self, Mount};

use super::mount::{NewMount, attach};
use crate::container_root::Leaf;
use crate::syscall::{MountAttributes, Scope, mount_setattr};

/// Bits of read-only, nosuid, nodev and noexec, equal in `statvfs`, `mount` and `mount_setattr`.
const RESTRICTIONS: u64 = libc::MS_RDONLY | libc::MS_NOSUID | libc::MS_NODEV | libc::MS_NOEXEC;
/// From `linux/statfs.h`.
const ST_NOSYMFOLLOW: u64 = 0x2000;

/// A mount that is ready to be attached.
pub(super) struct DetachedMount {
    mount: OwnedFd,
    /// Whether it needs a file or a directory as mount point.
    pub(super) leaf: Leaf,
    /// Changes that the kernel only accepts for an attached mount.
    pending: Vec<(MountAttributes, Scope)>,
}

impl DetachedMount {
    pub(super) fn new(mount: OwnedFd, leaf: Leaf) -> Self {
        Self { mount, leaf, pending: Vec::new() }
    }

    /// Applies a change, or on an old kernel defers it to [`Self::attach`].
    pub(super) fn change(
        &mut self,
        attributes: MountAttributes,
        scope: Scope,
    ) -> rustix::io::Result<()> {
        match mount_setattr(&self.mount, attributes, scope) {
            Err(Errno::NOSYS) => self.pending.push((attributes, scope)),
            changed => changed?,
        }
        Ok(())
    }

    pub(super) fn attach(&self, mount_point: impl AsFd) -> io::Result<()> {
        attach(&self.mount, mount_point)?;
        for (attributes, scope) in &self.pending {
            change_by_path(&self.mount, *attributes, *scope)?;
        }
        Ok(())
    }
}

/// A change that adds these attributes.
pub(super) fn adding(attributes: MountAttrFlags) -> MountAttributes {
    MountAttributes { set: u64::from(attributes.bits()), ..MountAttributes::default() }
}

/// A change that write-protects a mount.
pub(super) fn write_protection() -> MountAttributes {
    adding(MountAttrFlags::MOUNT_ATTR_RDONLY)
}

/// Changes an attached mount, but none below it.
pub(super) fn change_attached(mount: &OwnedFd, attributes: MountAttributes) -> io::Result<()> {
    match mount_setattr(mount, attributes, Scope::Mount) {
        Err(Errno::NOSYS) => change_by_path(mount, attributes, Scope::Mount),
        changed => Ok(changed?),
    }
}

/// Replaces `mount_setattr` on old kernels, but only sets the propagation and [`RESTRICTIONS`]. The
/// working directory is temporarily a new procfs.
fn change_by_path(mount: &OwnedFd, attributes: MountAttributes, scope: Scope) -> io::Result<()> {
    let previous_cwd = rustix::fs::open(".", OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
    fchdir(NewMount::new("proc", MountAttrFlags::empty()).make()?)?;
    let changed = change_in_proc(mount, attributes, scope);
    fchdir(previous_cwd)?;
    changed
}

/// Does the work of [`change_by_path`]. The working directory must be a procfs.
fn change_in_proc(mount: &OwnedFd, attributes: MountAttributes, scope: Scope) -> io::Result<()> {
    // This comes first, so that a private mount receives no further mounts of the host.
    if attributes.propagation != 0 {
        let bits = u32::try_from(attributes.propagation).map_err(|_| Errno::INVAL)?;
        let mut propagation = MountPropagationFlags::from_bits_retain(bits);
        propagation.set(MountPropagationFlags::REC, scope == Scope::Tree);
        mount_change(path_in_proc(mount), propagation)?;
    }
    if attributes.set == 0 {
        return Ok(());
    }
    restrict(mount, attributes.set)?;
    if scope == Scope::Tree {
        restrict_below(mount_id(mount)?, attributes.set)?;
    }
    Ok(())
}

/// Adds restrictions to those that a mount has.
fn restrict(mount: &OwnedFd, added: u64) -> rustix::io::Result<()> {
    let current_flags = fstatvfs(mount)?.f_flag.bits();
    let bits = u32::try_from((current_flags | added) & RESTRICTIONS).map_err(|_| Errno::INVAL)?;
    let mut flags = MountFlags::BIND | MountFlags::from_bits_retain(bits);
    // A remount would clear this flag, whose bit differs between `statvfs` and `mount`.
    flags.set(MountFlags::NOSYMFOLLOW, current_flags & ST_NOSYMFOLLOW != 0);
    mount_remount(path_in_proc(mount), flags, "")
}

/// Restricts the mounts below the mount `top_id`. A mount that is not found at its path is skipped
/// if another mount covers it. Otherwise this fails, because a running container could have hidden
/// the mount by renaming a directory.
fn restrict_below(top_id: u64, added: u64) -> io::Result<()> {
    let table: BTreeMap<u64, Mount> =
        mounts::read("self/mountinfo")?.into_iter().map(|entry| (entry.id, entry)).collect();
    let ancestors = |id: u64| -> Vec<u64> {
        let parent = |id: &u64| table.get(id).map(|entry| entry.parent_id);
        // The limit ends a cycle, such as a root mount that is its own parent.
        std::iter::successors(parent(&id), parent).take(table.len()).collect()
    };
    let below: Vec<_> =
        table.values().filter(|entry| ancestors(entry.id).contains(&top_id)).collect();
    for Mount { id, point: path, .. } in below.iter().copied() {
        let flags = OFlags::PATH | OFlags::CLOEXEC;
        let found = openat2(CWD, path, flags, Mode::empty(), ResolveFlags::NO_SYMLINKS);
        if let Ok(mount) = found
            && mount_id(&mount) == Ok(*id)
        {
            restrict(&mount, added)?;
            continue;
        }
        // A mount on this path or above it that is no ancestor was mounted later, on top of it.
        let ancestor_ids = ancestors(*id);
        let mut others = below.iter().filter(|other| other.id != *id);
        let is_covered =
            others.any(|other| !ancestor_ids.contains(&other.id) && path.starts_with(&other.point));
        if !is_covered {
            let path = path.display();
            return Err(io::Error::other(format!("failed to write-protect the mount at {path}")));
        }
    }
    Ok(())
}

fn mount_id(file: &OwnedFd) -> rustix::io::Result<u64> {
    let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
    Ok(statx(file, "", flags, StatxFlags::MNT_ID)?.stx_mnt_id)
}

fn path_in_proc(file: &OwnedFd) -> String {
    format!("self/fd/{}", file.as_raw_fd())
}
