//! Tries whether a file system can hold the writable layers of containers.
//!
//! Overlayfs needs extended attributes and file types in directory entries there (see
//! Documentation/filesystems/overlayfs.rst of Linux). It refuses some file systems at the mount,
//! but on others, only the removal of lower files goes wrong.

use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::path::{Path, PathBuf};

use super::{LAYER_DIR, LayerMount};
use crate::error::Step;
use crate::state::{ROOTFS_DIR, UPPER_DIR, WORK_DIR};

/// Errors that say nothing about the kind of file system. `ENODEV` means a missing kernel module.
const UNRELATED_ERRORS: [i32; 5] =
    [libc::ENOSPC, libc::EDQUOT, libc::ENOMEM, libc::EMFILE, libc::ENODEV];

/// The error that overlayfs has on the file system of `dir`, which is created and removed. `None`
/// if it works, or if the attempt is impossible, as on a read-only disk or without root. Blocks.
#[must_use]
pub fn overlay_failure(dir: &Path) -> Option<io::Error> {
    let failure = prepare(dir).ok().and_then(|layer| match LayerMount::writable(&[layer], dir) {
        Ok(mount) => change_lower_files(&mount).err(),
        Err(error) if error.step == Step::Overlay => error.errno.map(io::Error::from_raw_os_error),
        Err(_) => None,
    });
    // The next attempt removes what remains.
    drop(files::remove_tree(dir));
    failure
        .filter(|error| error.raw_os_error().is_none_or(|code| !UNRELATED_ERRORS.contains(&code)))
}

/// Returns a layer with the files `file` and `directory/file`.
fn prepare(dir: &Path) -> io::Result<PathBuf> {
    files::remove_tree(dir)?;
    let layer = std::path::absolute(dir)?.join(LAYER_DIR);
    std::fs::create_dir_all(layer.join("directory"))?;
    for name in [UPPER_DIR, WORK_DIR, ROOTFS_DIR] {
        std::fs::create_dir(dir.join(name))?;
    }
    for name in ["file", "directory/file"] {
        std::fs::write(layer.join(name), "")?;
    }
    Ok(layer)
}

fn change_lower_files(mount: &LayerMount) -> io::Result<()> {
    let root = PathBuf::from(format!("/proc/self/fd/{}", mount.as_fd().as_raw_fd()));
    let directory = root.join("directory");
    std::fs::remove_file(root.join("file"))?;
    std::fs::remove_dir_all(&directory)?;
    std::fs::create_dir(&directory)?;
    if root.read_dir()?.count() == 1 && directory.read_dir()?.count() == 0 {
        return Ok(());
    }
    Err(io::Error::other("deleted files stay visible"))
}
