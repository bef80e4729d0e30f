//! A shared mount on the node for each plugin. Through it, the volumes that the plugin mounts
//! propagate to containers. All functions block.

use std::ffi::OsString;
use std::fs::Permissions;
use std::io;
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use files::{FileError, failed_to};
use rustix::mount::{MountPropagationFlags, UnmountFlags, mount_bind, mount_change, unmount};

const MOUNT_LIST: &str = "/proc/self/mounts";

/// Makes `dir` a shared mount before a plugin starts. Mounts of the plugin's last run remain,
/// except FUSE mounts below `dir`: their server has ended, and they would prevent new mounts there.
pub(crate) fn share(dir: &Path) -> Result<(), FileError> {
    let mounts = mounts_below(dir)?;
    let is_fuse = |fs_type: &str| matches!(fs_type.split('.').next(), Some("fuse" | "fuseblk"));
    for (path, _) in mounts.iter().filter(|(path, fs_type)| path != dir && is_fuse(fs_type)) {
        detach_or_warn(path);
    }
    let make_shared = || -> io::Result<()> {
        let is_mount_point = mounts.iter().any(|(path, _)| path == dir);
        if !is_mount_point {
            if !dir.exists() {
                std::fs::create_dir(dir)?;
                // The daemon's umask would lock out all users except root.
                std::fs::set_permissions(dir, Permissions::from_mode(0o755))?;
            }
            mount_bind(dir, dir)?;
            // The bind mount inherits the propagation of its parent. Unless it is made private
            // first, each new mount would also appear in the directory that it covers.
            mount_change(dir, MountPropagationFlags::PRIVATE)?;
        }
        Ok(mount_change(dir, MountPropagationFlags::SHARED)?)
    };
    make_shared().map_err(failed_to("mount", dir))
}

/// Detaches everything at and below `dir`. Containers keep their own mounts.
pub(crate) fn detach_all(dir: &Path) -> Result<(), FileError> {
    let mut mounts = mounts_below(dir)?;
    // Inner mounts go with the outermost one, but mounts can be stacked, so the list is read again.
    while let Some((outermost, _)) = mounts.last() {
        detach_or_warn(outermost);
        let remaining = mounts_below(dir)?;
        if remaining.len() >= mounts.len() {
            let problem = io::Error::other("it is still mounted");
            return Err(failed_to("unmount", outermost)(problem));
        }
        mounts = remaining;
    }
    Ok(())
}

fn detach_or_warn(path: &Path) {
    if let Err(error) = unmount(path, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW) {
        tracing::warn!(?path, %error, "failed to detach a mount of a plugin");
    }
}

/// The mounts at and below `dir` with their types, the inner ones first.
fn mounts_below(dir: &Path) -> Result<Vec<(PathBuf, String)>, FileError> {
    let list = std::fs::read(MOUNT_LIST).map_err(failed_to("read", Path::new(MOUNT_LIST)))?;
    Ok(parse_mounts_below(&list, dir))
}

/// Parses lines of the form `SOURCE PATH TYPE OPTIONS 0 0`.
fn parse_mounts_below(list: &[u8], dir: &Path) -> Vec<(PathBuf, String)> {
    let mut mounts: Vec<_> = list
        .split(|byte| *byte == b'\n')
        .filter_map(|line| {
            let mut fields = line.split(|byte| *byte == b' ').skip(1);
            let path = unescape(fields.next()?);
            let fs_type = fields.next()?;
            Some((path, String::from_utf8_lossy(fs_type).into_owned()))
        })
        .filter(|(path, _)| path.starts_with(dir))
        .collect();
    // A path sorts after its parent, so the reverse order has the inner mounts first.
    mounts.sort_by(|(path, _), (other, _)| other.cmp(path));
    mounts
}

/// Decodes a path in which the kernel has escaped white space and backslashes in octal (`\040`).
fn unescape(field: &[u8]) -> PathBuf {
    let mut parts = field.split(|byte| *byte == b'\\');
    let mut path = parts.next().unwrap_or_default().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at(part.len().min(3));
        if let Ok(byte) = u8::from_str_radix(&String::from_utf8_lossy(digits), 8) {
            path.push(byte);
        }
        path.extend(rest);
    }
    OsString::from_vec(path).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mounts_are_found_below_a_path_with_spaces() {
        let list = b"/dev/a / ext4 rw 0 0\n\
                     /dev/a /a\\040b ext4 rw 0 0\n\
                     x: /a\\040b/c\\134d fuse.rclone rw 0 0\n\
                     x /a\\040bc tmpfs rw 0 0\n";
        let expected = [("/a b/c\\d", "fuse.rclone"), ("/a b", "ext4")]
            .map(|(path, fs_type)| (PathBuf::from(path), fs_type.to_owned()));
        assert_eq!(parse_mounts_below(list, Path::new("/a b")), expected);
    }
}
