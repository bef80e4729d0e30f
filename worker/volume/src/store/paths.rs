//! The knowledge of a node about the absolute paths of its tasks.

use types::Task;
use types::container_spec::clean_path;
use types::stack::STACK_LABEL;
use types::volume_layout::data_binds;

use super::VolumeStore;
use crate::Error;
use crate::written_paths::Note;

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
        let note = self.shared.written_paths.lock().get(path);
        note.is_some_and(|note| note.is_missing())
    }

    /// Notes the existing paths to which a task writes, unless they are missing. Blocks.
    pub fn note_written_paths(&self, task: &Task) {
        for path in written_by(task).filter(|path| !self.is_missing(path)) {
            let stack = task.spec.container.labels.get(STACK_LABEL).cloned();
            if let Some(note) = Note::take(path, stack) {
                self.shared.written_paths.lock().insert(note);
            }
        }
    }

    /// Gives up the data of a missing path, so that the next task starts on a new one. Blocks.
    pub fn abandon_path(&self, path: &str) -> Result<(), Error> {
        let path = clean_path(path);
        if !self.is_missing(&path) {
            return Err(Error::RefusedPath { path, reason: "no task waits for it".to_owned() });
        }
        self.shared.written_paths.lock().forget(&path);
        Ok(())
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
