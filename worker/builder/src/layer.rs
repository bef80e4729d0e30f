//! Cleans up a new layer before it is stored: removes mount points and unchanged directories, and
//! clamps modification times. The *base* is the files of the lower layers together, and a [`Node`]
//! is the handle of a file.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use archive::Node;
use runtime::LayerMount;
use rustix::fs::{AtFlags, FileType, OFlags, Timespec, Timestamps, fgetxattr, unlinkat, utimensat};

use crate::error::Error;

/// Empty files that the runtime creates in a container, as mount points for its own versions.
const MOUNT_POINTS: [&str; 3] = ["/etc/hostname", "/etc/hosts", "/etc/resolv.conf"];
const DEPTH_MAX: usize = 256;

#[derive(Debug, Default)]
pub(crate) struct Cleanup {
    /// Paths on which something was mounted.
    pub(crate) mount_points: BTreeSet<String>,
    /// Whether existing directories keep their time despite new files, as for `COPY` and `WORKDIR`.
    pub(crate) keeps_directory_times: bool,
    /// Newer files get this modification time, in seconds since 1970.
    pub(crate) latest_mtime: Option<i64>,
}

impl Cleanup {
    /// Marks these mount targets, those of the runtime, and all their parents as mount points.
    pub(crate) fn with_mounts<'a>(mut self, targets: impl IntoIterator<Item = &'a str>) -> Self {
        for target in MOUNT_POINTS.into_iter().chain(targets) {
            let mut path = String::new();
            for name in target.split('/').filter(|name| !name.is_empty()) {
                path = format!("{path}/{name}");
                self.mount_points.insert(path.clone());
            }
        }
        self
    }

    /// Cleans up the layer in the directory `upper`. It only has what a step has changed.
    pub(crate) fn apply(&self, upper: &Path, base: &LayerMount) -> Result<(), Error> {
        self.clean_root(upper, base)
            .map_err(|error| Error::file("complete the layer in", upper, error))
    }

    fn clean_root(&self, upper: &Path, base: &LayerMount) -> io::Result<()> {
        let layer = LayerMount::directory(upper).map_err(io::Error::other)?;
        let layer_root = Node::new(layer.open("", OFlags::PATH)?)?;
        let base_root = Node::new(base.open("", OFlags::PATH)?)?;
        self.clean_directory(&layer_root, Some(&base_root), "", 0)?;
        // The time of the root has no effect in a container, but the layer's digest depends on it.
        let time = self.latest_mtime.unwrap_or_default();
        Ok(utimensat(rustix::fs::CWD, upper, &times(time, 0), AtFlags::empty())?)
    }

    fn clean_directory(
        &self,
        upper: &Node,
        base: Option<&Node>,
        path: &str,
        depth: usize,
    ) -> io::Result<()> {
        if depth > DEPTH_MAX {
            let reason = format!("a file lies more than {DEPTH_MAX} directories deep");
            return Err(io::Error::new(io::ErrorKind::InvalidFilename, reason));
        }
        // A directory that the base lacks needs no work, except for mount points and times.
        if base.is_none() && self.latest_mtime.is_none() && !self.mount_points.contains(path) {
            return Ok(());
        }
        for name in upper.names()? {
            let node = Node::at(upper, name.as_slice())?;
            let in_base = base.and_then(|base| Node::at(base, name.as_slice()).ok());
            let path = format!("{path}/{}", String::from_utf8_lossy(&name));
            if !node.is_directory() {
                let is_empty = node.kind() == FileType::RegularFile && node.stat().st_size == 0;
                if is_empty && in_base.is_none() && self.mount_points.contains(&path) {
                    unlinkat(upper, name.as_slice(), AtFlags::empty())?;
                } else {
                    self.clamp_time(upper, &name, &node)?;
                }
                continue;
            }
            let base_directory = in_base.filter(Node::is_directory);
            self.clean_directory(&node, base_directory.as_ref(), &path, depth + 1)?;
            let is_unneeded_if_empty = match &base_directory {
                Some(old) => has_same_access(&node, old) && !is_opaque(&node)?,
                None => self.mount_points.contains(&path),
            };
            // The removal fails if the directory has files, which keeps it.
            let flags = AtFlags::REMOVEDIR;
            if is_unneeded_if_empty && unlinkat(upper, name.as_slice(), flags).is_ok() {
                continue;
            }
            if self.keeps_directory_times
                && let Some(old) = base_directory
                && has_same_access(&node, &old)
            {
                let stat = old.stat();
                let nanos = i64::try_from(stat.st_mtime_nsec).unwrap_or_default();
                let old_times = times(stat.st_mtime, nanos);
                utimensat(upper, name.as_slice(), &old_times, AtFlags::SYMLINK_NOFOLLOW)?;
            }
            // The restored time is clamped too: if the archive of a lower layer does not list the
            // directory, it has the time of unpacking, which is not reproducible.
            self.clamp_time(upper, &name, &Node::at(upper, name.as_slice())?)?;
        }
        Ok(())
    }

    /// Limits the time of a file, unless it is a whiteout, which only marks a deleted file.
    fn clamp_time(&self, directory: &Node, name: &[u8], node: &Node) -> io::Result<()> {
        let is_whiteout = node.kind() == FileType::CharacterDevice && node.stat().st_rdev == 0;
        match self.latest_mtime {
            Some(latest_mtime) if node.stat().st_mtime >= latest_mtime && !is_whiteout => {
                let flags = AtFlags::SYMLINK_NOFOLLOW;
                Ok(utimensat(directory, name, &times(latest_mtime, 0), flags)?)
            }
            Some(_) | None => Ok(()),
        }
    }
}

fn times(seconds: i64, nanos: i64) -> Timestamps {
    let time = Timespec { tv_sec: seconds, tv_nsec: nanos };
    Timestamps { last_access: time, last_modification: time }
}

/// Whether two directories have the same owner and mode.
fn has_same_access(new: &Node, old: &Node) -> bool {
    let new = new.stat();
    let old = old.stat();
    (new.st_mode, new.st_uid, new.st_gid) == (old.st_mode, old.st_uid, old.st_gid)
}

/// Whether overlayfs hides a directory's content in lower layers, as a one-byte attribute marks.
fn is_opaque(directory: &Node) -> io::Result<bool> {
    let mut value = [0; 1];
    let found = fgetxattr(directory.open_directory()?, archive::opaque_attribute(), &mut value);
    Ok(found.is_ok_and(|length| length == 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_points_are_removed_and_times_are_clamped() {
        assert_eq!(time_after_cleanup(Some(1_000)), 1_000);
        assert!(time_after_cleanup(None) > 1_000);
    }

    /// Cleans up a layer with mount points, the unchanged directory `var/log`, and `own/file`.
    /// Checks that only `own` remains, and returns the modification time of its file.
    fn time_after_cleanup(latest_mtime: Option<i64>) -> i64 {
        let dir = tempfile::tempdir().unwrap();
        let upper = dir.path().join("upper");
        let base = dir.path().join("base");
        for path in ["upper/etc", "upper/run/secrets", "upper/var/log", "upper/own", "base/var/log"]
        {
            std::fs::create_dir_all(dir.path().join(path)).unwrap();
        }
        for path in ["upper/etc/hosts", "upper/run/secrets/a", "upper/own/file"] {
            std::fs::write(dir.path().join(path), "").unwrap();
        }
        let cleanup = Cleanup { latest_mtime, ..Cleanup::default() };
        let base = LayerMount::directory(&base).unwrap();
        cleanup.with_mounts(["/run/secrets/a"]).apply(&upper, &base).unwrap();
        let names = |path: &Path| -> Vec<_> {
            let entries = std::fs::read_dir(path).unwrap();
            entries.map(|entry| entry.unwrap().file_name()).collect()
        };
        assert_eq!(names(&upper), ["own"]);
        let file = upper.join("own/file").metadata().unwrap();
        std::os::unix::fs::MetadataExt::mtime(&file)
    }
}
