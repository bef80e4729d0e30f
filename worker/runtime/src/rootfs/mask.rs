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

/// Makes paths appear empty, and skips missing ones. The first `/*/` in a path matches any
/// directory whose name has no leading dot. The covering directories get the SELinux `label`.
pub(super) fn mask(root: &ContainerRoot, paths: &[String], label: Option<&str>) -> Result<()> {
    let mut expanded = Vec::with_capacity(paths.len());
    for path in paths {
        match path.split_once("/*/") {
            Some((parent, rest)) => expand(root, parent, rest, &mut expanded)?,
            None => expanded.push(path.clone()),
        }
    }
    // One empty tmpfs covers the first directory, and clones of it cover all further ones.
    let mut first_tmpfs: Option<OwnedFd> = None;
    for path in &expanded {
        let Some(target) = root.find(Step::Mask, path)? else { continue };
        let is_dir = is_directory(&target).during(Step::Mask, path)?;
        let cover = match &first_tmpfs {
            _ if !is_dir => clone_tree(root.open_null(Step::Mask)?),
            Some(tmpfs) => clone_tree(tmpfs),
            None => empty_tmpfs(label),
        }
        .during(Step::Mask, path)?;
        attach(&cover, &target).during(Step::Mask, path)?;
        if is_dir {
            first_tmpfs.get_or_insert(cover);
        }
    }
    Ok(())
}

/// Expands `parent/*/rest`: appends one path to `paths` for each directory that `*` matches.
fn expand(root: &ContainerRoot, parent: &str, rest: &str, paths: &mut Vec<String>) -> Result<()> {
    let Some(handle) = root.find(Step::Mask, parent)? else { return Ok(()) };
    // An `O_PATH` handle cannot be read, so the directory is opened through it.
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let directory = openat(handle, ".", flags, Mode::empty()).during(Step::Mask, parent)?;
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
        let Some(target) = root.find(Step::Mask, path)? else { continue };
        let protect = || -> std::io::Result<()> {
            let mut copy = DetachedMount::new(clone_tree(&target)?, Leaf::of(&target)?);
            copy.change(write_protection(), Scope::Tree)?;
            copy.attach(&target)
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

/// Creates a detached mount of an empty read-only tmpfs.
fn empty_tmpfs(label: Option<&str>) -> rustix::io::Result<OwnedFd> {
    // One inode for the root; 0 would mean unlimited.
    NewMount::new("tmpfs", super::RESTRICTED | MountAttrFlags::MOUNT_ATTR_RDONLY)
        .options(&[("size", "4k"), ("nr_inodes", "1"), ("mode", "755")])
        .labeled(label)
        .make()
}
