//! Replaces absolute paths with the files of a snapshot. These are first restored into a *staging
//! directory* on the same file system, so that only renames remain after the managers' decision.
//!
//! ```text
//! /srv/.swarm-restore-ID-0/new/config    becomes /srv/config
//! /srv/config                            becomes /srv/config.moved-ID
//! ```
//!
//! A mount point cannot be renamed. It has the staging directory and `.moved-ID` inside, and its
//! entries are renamed one by one. Each step shows whether it has happened, so a restarted daemon
//! continues where the previous one has ended.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, chown};
use std::path::{Path, PathBuf};

use files::failed_to;
use types::backup::{SavedPath, overlap};
use types::volume::{old_copy_name, restored_name};

use super::{mount_points, resolve};
use crate::directory::sync_file_system;
use crate::reservation::{Purpose, Reservation};
use crate::{Error, VolumeStore};

/// The directory of a staging directory in which restic creates the last component of the path.
const NEW: &str = "new";
/// The name of the restored directory once a mount point has given up its old entries.
const ARRIVING: &str = "arriving";
const MIB: u64 = 1 << 20;
/// The space that must stay free, beside a twentieth of the files.
const SPARE_BYTES: u64 = 16 * MIB;

/// The effect of a restore on its paths.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PathOutcome {
    Replace,
    /// The restored files get the name `PATH.restored-ID`.
    Copy,
    Discard,
}

/// The staging directories of a restore, which stay until [`VolumeStore::settle_paths`].
#[derive(Debug)]
pub struct StagedPaths(Vec<Staged>);

#[derive(Debug)]
struct Staged {
    saved: SavedPath,
    resolved: PathBuf,
    /// The directory that has the staging directory.
    home: PathBuf,
    dir: PathBuf,
}

impl StagedPaths {
    /// The empty directory for each path, in which the caller must create its last component.
    pub fn targets(&self) -> impl Iterator<Item = (&str, PathBuf)> {
        self.0.iter().map(|staged| (staged.saved.path.as_str(), staged.dir.join(NEW)))
    }

    /// Lets `copy` fill the first of two empty directories, which then becomes a path. Blocks.
    pub(crate) fn fill(
        &self,
        path: &str,
        is_file: bool,
        copy: impl FnOnce((PathBuf, PathBuf)) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let Some(Staged { dir, .. }) = self.0.iter().find(|staged| staged.saved.path == path)
        else {
            return Err(Error::Unknown(path.to_owned()));
        };
        let [copied, replaced] = ["copied", "replaced"].map(|name| dir.join(name));
        fs::create_dir(&copied).and(fs::create_dir(&replaced)).map_err(failed_to("create", dir))?;
        copy((copied.clone(), replaced))?;
        let new = if is_file { copied.join(archive::mirror::FILE_NAME) } else { copied };
        Ok(fs::rename(&new, restored_in(dir, path)).map_err(failed_to("rename", &new))?)
    }

    /// Fails unless each file system has room for its paths. Blocks.
    pub fn check_space(&self) -> Result<(), Error> {
        let mut by_device = BTreeMap::new();
        for Staged { saved, home, .. } in &self.0 {
            let device = home.metadata().map_err(failed_to("open", home))?.dev();
            let needed: &mut u64 = by_device.entry(device).or_insert(SPARE_BYTES);
            *needed = needed.saturating_add(saved.bytes).saturating_add(saved.bytes / 20);
            let space = rustix::fs::statvfs(home)
                .map_err(io::Error::from)
                .map_err(failed_to("measure", home))?;
            let free_bytes = space.f_bavail.saturating_mul(space.f_frsize);
            if free_bytes < *needed {
                return Err(Error::NoSpaceForPath {
                    path: saved.path.clone(),
                    needed_mib: needed.div_ceil(MIB),
                    free_mib: free_bytes / MIB,
                });
            }
        }
        Ok(())
    }

    /// Checks that the restored files can take the place of the paths, and syncs them. Blocks.
    pub fn finish(&self) -> Result<(), Error> {
        for Staged { saved, resolved, home, dir } in &self.0 {
            let new = restored_in(dir, &saved.path);
            let is_dir = new.symlink_metadata().map_err(failed_to("open", &new))?.is_dir();
            if home == resolved && !is_dir {
                let reason = "it is a mount point, but was saved as a file".to_owned();
                return Err(Error::RefusedPath { path: saved.path.clone(), reason });
            }
            sync_file_system(dir).map_err(failed_to("sync", dir))?;
        }
        Ok(())
    }
}

impl VolumeStore {
    /// Creates the staging directories for these sorted paths, if they pass all checks. Blocks.
    pub fn stage_paths(
        &self,
        id: u64,
        paths: Vec<SavedPath>,
        outcome: PathOutcome,
    ) -> Result<StagedPaths, Error> {
        let mut all = StagedPaths(vec![]);
        for (index, saved) in paths.into_iter().enumerate() {
            let resolved = self.checked(&saved.path)?;
            let is_mount_point = mount_points()?.contains(&resolved);
            let same = all.0.iter().find(|other| overlap(&other.resolved, &resolved));
            let mut obstacle =
                same.map(|other| format!("it shares its files with {}", other.saved.path));
            if is_mount_point && !resolved.is_dir() {
                obstacle = Some("it is a file that the machine has mounted".to_owned());
            } else if outcome == PathOutcome::Replace {
                obstacle = obstacle.or(self.unstoppable_user(&saved.path, &resolved));
            }
            if let Some(reason) = obstacle {
                return Err(Error::RefusedPath { path: saved.path, reason });
            }
            let mut dirs = resolved.ancestors().skip(usize::from(!is_mount_point));
            let home = dirs.find(|dir| dir.is_dir()).unwrap_or(Path::new("/")).to_owned();
            let dir = home.join(staging_name(id, index));
            all.0.push(Staged { saved, resolved, home, dir });
        }
        all.check_space()?;
        for Staged { dir, .. } in &all.0 {
            // The managers may already rely on the files that an earlier daemon has restored.
            match DirBuilder::new().mode(0o700).create(dir) {
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                    return Err(Error::Transfer(io::Error::other("the target has restarted")));
                }
                created => created.and_then(|()| fs::create_dir(dir.join(NEW))),
            }
            .map_err(failed_to("create", dir))?;
        }
        Ok(all)
    }

    /// Describes a container that the managers would not stop for the restore of a path. Blocks.
    fn unstoppable_user(&self, path: &str, resolved: &Path) -> Option<String> {
        let aliases = self.aliases(path, resolved);
        let mut users = self.path_users(|user, source| {
            let sees_path = user.binds.all.iter().any(|own| overlap(own, path));
            if sees_path { user.is_local } else { aliases.contains(source) }
        });
        let (_, name) = users.pop_first()?;
        Some(format!(
            "container {name} uses it without a service, or through a symbolic link: stop that first"
        ))
    }

    /// Carries out the decision of the managers, as far as that has not happened yet. Blocks.
    ///
    /// # Errors
    /// A temporary error while a container or a backup uses a path that is to be replaced.
    pub fn settle_paths(
        &self,
        id: u64,
        paths: &BTreeSet<String>,
        outcome: PathOutcome,
    ) -> Result<(), Error> {
        for (index, path) in paths.iter().enumerate() {
            let failed = |error: io::Error| failed_to("restore", Path::new(path))(error);
            let resolved = match resolve(Path::new(path)) {
                // The same error has prevented its staging directory.
                Err(_) if outcome == PathOutcome::Discard => continue,
                resolved => resolved.map_err(failed)?,
            };
            let name = staging_name(id, index);
            let mut candidates = resolved.ancestors().map(|dir| dir.join(&name));
            let Some(dir) = candidates.find(|dir| dir.is_dir()) else {
                if outcome == PathOutcome::Replace {
                    // After a reboot, its disk may not be mounted yet.
                    resolved.metadata().map_err(failed)?;
                }
                continue;
            };
            let switch = Switch { id, new: restored_in(&dir, path), dir, resolved };
            match outcome {
                PathOutcome::Replace => {
                    let _reservation = self.reserve_unused(path)?;
                    switch.replace().map_err(failed)?;
                    // The path is another directory now, and may well be empty.
                    self.shared.written_paths.lock().forget(path);
                }
                PathOutcome::Copy => switch.keep_copy().map_err(failed)?,
                PathOutcome::Discard => {}
            }
            files::remove_tree(&switch.dir).map_err(failed)?;
        }
        Ok(())
    }

    fn reserve_unused(&self, path: &str) -> Result<Reservation, Error> {
        let reservation =
            Reservation::new(&self.shared, &mut self.shared.lock(), path, Purpose::Import)?;
        match self.path_users(|_user, source| overlap(source, path)).pop_first() {
            Some((_, name)) => Err(Error::busy(path, format!("{name} still runs"))),
            None => Ok(reservation),
        }
    }
}

/// The renames for one path.
struct Switch {
    id: u64,
    /// The staging directory, and the restored files in it.
    dir: PathBuf,
    new: PathBuf,
    resolved: PathBuf,
}

impl Switch {
    fn is_in_mount_point(&self) -> bool {
        self.dir.parent() == Some(self.resolved.as_path())
    }

    /// The place of a copy with a name from this function.
    fn beside(&self, name_of: fn(&str, u64) -> String) -> PathBuf {
        if self.is_in_mount_point() {
            return self.resolved.join(name_of("", self.id));
        }
        let name = self.resolved.file_name().unwrap_or_default().to_string_lossy();
        self.resolved.with_file_name(name_of(&name, self.id))
    }

    fn keep_copy(&self) -> io::Result<()> {
        if exists(&self.new)? {
            rename_with_parents(&self.new, &self.beside(restored_name))?;
        }
        sync_file_system(&self.dir)
    }

    fn replace(&self) -> io::Result<()> {
        let old = self.beside(old_copy_name);
        if self.is_in_mount_point() {
            self.replace_entries(&old)?;
        } else if exists(&self.new)? {
            // An empty directory is not worth a copy.
            if exists(&self.resolved)? && fs::remove_dir(&self.resolved).is_err() {
                fs::rename(&self.resolved, old)?;
            }
            rename_with_parents(&self.new, &self.resolved)?;
        }
        sync_file_system(&self.dir)
    }

    fn replace_entries(&self, old: &Path) -> io::Result<()> {
        let arriving = self.dir.join(ARRIVING);
        if exists(&self.new)? {
            files::create_private_dir(old)?;
            move_entries(&self.resolved, old, &[&self.dir, old])?;
            let metadata = self.new.metadata()?;
            chown(&self.resolved, Some(metadata.uid()), Some(metadata.gid()))?;
            fs::set_permissions(&self.resolved, metadata.permissions())?;
            sync_file_system(&self.dir)?;
            fs::rename(&self.new, &arriving)?;
            sync_file_system(&self.dir)?;
        }
        if exists(&arriving)? { move_entries(&arriving, &self.resolved, &[]) } else { Ok(()) }
    }
}

fn staging_name(id: u64, index: usize) -> String {
    format!(".swarm-restore-{id:016x}-{index}")
}

fn restored_in(staging: &Path, path: &str) -> PathBuf {
    staging.join(NEW).join(Path::new(path).file_name().unwrap_or_default())
}

fn exists(path: &Path) -> io::Result<bool> {
    Ok(files::optional(path.symlink_metadata())?.is_some())
}

fn rename_with_parents(from: &Path, to: &Path) -> io::Result<()> {
    to.parent().map_or(Ok(()), fs::create_dir_all)?;
    fs::rename(from, to)
}

fn move_entries(from: &Path, to: &Path, except: &[&Path]) -> io::Result<()> {
    // A directory that changes while it is read can skip entries.
    for entry in fs::read_dir(from)?.collect::<io::Result<Vec<_>>>()? {
        if !except.contains(&entry.path().as_path()) {
            fs::rename(entry.path(), to.join(entry.file_name()))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_point_gets_its_entries_after_any_interruption() {
        for done in 0..4 {
            let root = tempfile::tempdir().unwrap();
            let resolved = root.path().to_owned();
            let dir = resolved.join(staging_name(1, 0));
            let switch = Switch { id: 1, new: restored_in(&dir, "/mnt/disk"), dir, resolved };
            let old = switch.beside(old_copy_name);
            let arriving = switch.dir.join(ARRIVING);
            fs::create_dir_all(&switch.new).unwrap();
            fs::write(switch.resolved.join("a"), "old").unwrap();
            for name in ["a", "b"] {
                fs::write(switch.new.join(name), "new").unwrap();
            }
            let steps = [
                (switch.resolved.join("a"), old.join("a")),
                (switch.new.clone(), arriving.clone()),
                (arriving.join("a"), switch.resolved.join("a")),
            ];
            for (from, to) in &steps[..done] {
                rename_with_parents(from, to).unwrap();
            }
            switch.replace().unwrap();
            switch.replace().unwrap();
            let files = [switch.resolved.join("a"), switch.resolved.join("b"), old.join("a")];
            let texts = files.map(|file| fs::read_to_string(file).unwrap());
            assert_eq!(texts, ["new", "new", "old"], "after {done} steps");
        }
    }
}
