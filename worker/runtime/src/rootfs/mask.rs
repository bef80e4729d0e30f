//! Masks kernel paths and write-protects others.
//!
//! The covering mounts are created here and not taken from the container: an image that replaces
//! `/dev/null` must not determine the content of a masked file (CVE-2025-31133).

use std::os::fd::OwnedFd;

use rustix::fs::{CWD, Dir, FileType, Mode, OFlags, openat};
use rustix::mount::{MountAttrFlags, OpenTreeFlags, open_tree};

use super::attributes::{DetachedMount, change_attached, write_protection};
use super::mount::{NewMount, attach, clone_tree};
use crate::container_root::{ContainerRoot, Leaf, is_directory};
use crate::error::{ErrorContext, Result, Step};
use crate::syscall::Scope;

/// Makes paths appear empty, and skips missing ones. A component `*` matches any directory whose
/// name has no leading dot. `label` is the SELinux label of the covering directories.
pub(super) fn mask(root: &ContainerRoot, paths: &[String], label: Option<&str>) -> Result<()> {
    let mut expanded = Vec::with_capacity(paths.len());
    for path in paths {
        match path.split_once("/*/") {
            Some((parent, rest)) => expand(root, parent, rest, &mut expanded)?,
            None => expanded.push(path.clone()),
        }
    }
    // One empty tmpfs covers the first directory, and clones of it cover all further ones.
    let mut empty_dir: Option<OwnedFd> = None;
    for path in &expanded {
        let Some(at) = root.find(Step::Mask, path)? else { continue };
        if !is_directory(&at).during(Step::Mask, path)? {
            let null = clone_tree(root.open_null(Step::Mask)?).during(Step::Mask, path)?;
            attach(&null, &at).during(Step::Mask, path)?;
        } else if let Some(empty_dir) = &empty_dir {
            let clone = clone_tree(empty_dir).during(Step::Mask, path)?;
            attach(&clone, &at).during(Step::Mask, path)?;
        } else {
            let first = make_empty(label).during(Step::Mask, path)?;
            attach(&first, &at).during(Step::Mask, path)?;
            empty_dir = Some(first);
        }
    }
    Ok(())
}

/// Expands `parent/*/rest`: appends one path to `paths` for each directory that `*` matches.
fn expand(root: &ContainerRoot, parent: &str, rest: &str, paths: &mut Vec<String>) -> Result<()> {
    let Some(directory) = root.find(Step::Mask, parent)? else { return Ok(()) };
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let directory = openat(directory, ".", flags, Mode::empty()).during(Step::Mask, parent)?;
    for entry in Dir::new(directory).during(Step::Mask, parent)? {
        let entry = entry.during(Step::Mask, parent)?;
        let name = entry.file_name().to_string_lossy();
        if entry.file_type() == FileType::Directory && !name.starts_with('.') {
            paths.push(format!("{parent}/{name}/{rest}"));
        }
    }
    Ok(())
}

/// Write-protects paths with everything mounted below them.
pub(super) fn write_protect(root: &ContainerRoot, paths: &[String]) -> Result<()> {
    for path in paths {
        let Some(at) = root.find(Step::Mask, path)? else { continue };
        let protect = || -> std::io::Result<()> {
            let leaf = if is_directory(&at)? { Leaf::Directory } else { Leaf::File };
            let mut copy = DetachedMount::new(clone_tree(&at)?, leaf);
            copy.change(write_protection(), Scope::Tree)?;
            copy.attach(&at)
        };
        protect().during(Step::Mask, path)?;
    }
    Ok(())
}

/// Write-protects the root file system, but not the mounts in it.
pub(super) fn write_protect_root() -> std::io::Result<()> {
    let root = open_tree(CWD, "/", OpenTreeFlags::OPEN_TREE_CLOEXEC)?;
    change_attached(&root, write_protection())
}

/// Creates an empty read-only directory.
fn make_empty(label: Option<&str>) -> rustix::io::Result<OwnedFd> {
    let attributes = MountAttrFlags::MOUNT_ATTR_RDONLY
        | MountAttrFlags::MOUNT_ATTR_NOSUID
        | MountAttrFlags::MOUNT_ATTR_NODEV
        | MountAttrFlags::MOUNT_ATTR_NOEXEC;
    // One inode for the root; 0 would mean unlimited.
    NewMount::new("tmpfs", attributes)
        .options(&[("size", "4k"), ("nr_inodes", "1"), ("mode", "755")])
        .labeled(label)
        .make()
}
