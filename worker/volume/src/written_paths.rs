//! The absolute paths to which tasks have written. Such a path is *missing* if it is absent, or is
//! now another, empty directory, as when its disk is not mounted. No task starts on a missing path,
//! and no backup saves it, until it returns or a user gives it up.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use serde::{Deserialize, Serialize};
use types::Task;
use types::container_spec::clean_path;
use types::stack::STACK_LABEL;
use types::volume_layout::{TMP, data_binds};

use crate::directory::save_json;
use crate::{Error, VolumeStore};

const FILE: &str = ".paths.json";
/// Beyond this number, the oldest notes are dropped.
const PATHS_MAX: usize = 4096;

#[derive(Debug)]
pub(crate) struct WrittenPaths {
    file: PathBuf,
    /// The oldest one comes first.
    notes: Vec<Note>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Note {
    path: String,
    identity: Identity,
    stack: Option<String>,
    /// For a path below `/tmp`, which a reboot may empty, the boot in which it was written.
    boot_id: Option<String>,
}

/// The numbers of devices can change in a reboot, so they are no part of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Identity {
    inode: u64,
    created_at: Option<SystemTime>,
}

impl Identity {
    fn of(metadata: &Metadata) -> Self {
        Self { inode: metadata.ino(), created_at: metadata.created().ok() }
    }
}

impl Note {
    fn is_missing(&self) -> bool {
        if self.boot_id != boot_id_for(&self.path) {
            return false;
        }
        let Ok(metadata) = std::fs::metadata(&self.path) else { return true };
        let is_empty = || std::fs::read_dir(&self.path).is_ok_and(|mut all| all.next().is_none());
        Identity::of(&metadata) != self.identity && is_empty()
    }
}

fn boot_id_for(path: &str) -> Option<String> {
    let read = || std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok();
    Path::new(path).starts_with(TMP).then(read).flatten()
}

impl WrittenPaths {
    pub(crate) fn read(dir: &Path) -> Self {
        let file = dir.join(FILE);
        let notes = std::fs::read(&file).ok().and_then(|json| serde_json::from_slice(&json).ok());
        Self { file, notes: notes.unwrap_or_default() }
    }

    /// An error is only logged, because a full disk must not keep a database from starting.
    fn save(&self) {
        if let Err(error) = save_json(&self.file, &self.notes) {
            tracing::warn!(%error, "failed to save the paths to which tasks have written");
        }
    }
}

/// Local containers get an empty directory, as in Docker.
fn written_by(task: &Task) -> impl Iterator<Item = String> {
    let binds = data_binds(&task.spec.container).filter(|_| !task.is_local());
    binds.map(|mount| clean_path(&mount.source))
}

impl VolumeStore {
    /// The first missing one of the paths to which a task writes. Blocks.
    pub fn missing_path_of(&self, task: &Task) -> Option<String> {
        written_by(task).find(|path| self.is_missing(path))
    }

    pub(crate) fn is_missing(&self, path: &str) -> bool {
        // A file server can be slow, so the lock is released first.
        let paths = self.shared.written_paths.lock();
        let note = paths.notes.iter().find(|note| note.path == path).cloned();
        drop(paths);
        note.is_some_and(|note| note.is_missing())
    }

    /// Notes the existing paths to which a task writes, unless they are missing. Blocks.
    pub fn note_written_paths(&self, task: &Task) {
        for path in written_by(task).filter(|path| !self.is_missing(path)) {
            let Ok(metadata) = std::fs::metadata(&path) else { continue };
            let stack = task.spec.container.labels.get(STACK_LABEL).cloned();
            let boot_id = boot_id_for(&path);
            let note = Note { path, identity: Identity::of(&metadata), stack, boot_id };
            let mut paths = self.shared.written_paths.lock();
            if !paths.notes.contains(&note) {
                paths.notes.retain(|old| old.path != note.path);
                let excess = (paths.notes.len() + 1).saturating_sub(PATHS_MAX);
                paths.notes.drain(..excess);
                paths.notes.push(note);
                paths.save();
            }
        }
    }

    /// Gives up the data of a missing path, so that the next task starts on a new one. Blocks.
    pub fn abandon_path(&self, path: &str) -> Result<(), Error> {
        let path = clean_path(path);
        if !self.is_missing(&path) {
            return Err(Error::RefusedPath { path, reason: "no task waits for it".to_owned() });
        }
        self.forget_paths(|note| note.path == path);
        Ok(())
    }

    /// Lets a stack whose data was given up start on new paths. Blocks.
    pub(crate) fn forget_paths_of(&self, stack: &str) {
        self.forget_paths(|note| note.stack.as_deref() == Some(stack));
    }

    fn forget_paths(&self, is_selected: impl Fn(&Note) -> bool) {
        let mut paths = self.shared.written_paths.lock();
        paths.notes.retain(|note| !is_selected(note));
        paths.save();
    }

    /// The mount points of network file systems, except those of volumes. Blocks.
    pub fn shared_paths(&self) -> Vec<String> {
        const POINTS_MAX: usize = 64;
        const TYPES: [&str; 9] =
            ["nfs", "nfs4", "cifs", "smb3", "ceph", "gfs2", "ocfs2", "lustre", "beegfs"];
        const PROGRAMS: [&str; 8] =
            ["ceph-fuse", "glusterfs", "juicefs", "mfs", "rclone", "s3fs", "seaweedfs", "sshfs"];
        let is_shared = |kind: &str| match kind.strip_prefix("fuse.") {
            Some(program) => PROGRAMS.contains(&program),
            None => TYPES.contains(&kind),
        };
        let root = self.shared.directory.root();
        let own = root.parent().unwrap_or(root);
        // If the table is unreadable, each path ties its tasks, which is safe.
        let mut mounts =
            this_process::mounts::read(this_process::mounts::TABLE).unwrap_or_default();
        mounts.retain(|mount| {
            is_shared(&mount.file_system)
                && mount.point.parent().is_some()
                && !mount.point.starts_with(own)
        });
        mounts.iter().take(POINTS_MAX).map(|mount| mount.point.display().to_string()).collect()
    }
}
