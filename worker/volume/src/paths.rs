//! Absolute paths of the machine in backups. The store knows which containers mount them, and lends
//! each one as an [`Export`] whose name is the path. A name of a volume never starts with `/`.

mod restore;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use files::failed_to;
use this_process::mounts;
use types::backup::{PathRefusal, overlap};
use types::{Task, TaskId};

use crate::binds::{Binds, ExportedPath};
use crate::reservation::{Purpose, Reservation};
use crate::shadow::space::Usage;
use crate::store::{Activity, User, VolumeStore};
use crate::volume::{NewVolume, Volume};
use crate::{Error, Export};
pub use restore::{PathOutcome, StagedPaths};

impl VolumeStore {
    /// Registers a new container as a user of the paths that it mounts, until [`Self::release`].
    ///
    /// # Errors
    /// A temporary error while one of them is paused for a backup, or is being replaced.
    pub fn attach_paths(&self, task: &Task) -> Result<(), Error> {
        let binds = Binds::of(task);
        if binds.is_empty() {
            return Ok(());
        }
        let mut state = self.shared.lock();
        let mut reserved = state.reserved.iter().filter(|(name, purpose)| {
            !purpose.permits_containers() && binds.all.iter().any(|path| overlap(path, name))
        });
        if let Some((name, purpose)) = reserved.next() {
            return Err(purpose.busy_error(name));
        }
        let user = state.users.entry(task.id).or_default();
        user.name = task.name();
        user.is_local |= task.is_local();
        user.activity = Activity::Active;
        user.binds = binds;
        Ok(())
    }

    /// Adds the paths to a container that [`Self::restore`] has registered.
    pub fn restore_paths(&self, task: &Task) {
        if let Some(user) = self.shared.lock().users.get_mut(&task.id) {
            user.binds = Binds::of(task);
        }
    }

    /// The space that a path occupies. Blocks.
    ///
    /// # Errors
    /// [`Error::RefusedPath`] if no backup may have it.
    pub fn measure_path(&self, path: &str) -> Result<u64, Error> {
        self.check_present(path)?;
        let resolved = self.checked(path)?;
        let metadata = resolved.metadata().map_err(failed_to("open", Path::new(path)))?;
        if !metadata.is_dir() && !metadata.is_file() {
            let reason = "it is neither a directory nor a regular file".to_owned();
            return Err(Error::RefusedPath { path: path.to_owned(), reason });
        }
        Ok(Usage::of(&resolved).bytes)
    }

    /// Like [`Self::begin_export`], for a path. Blocks.
    pub fn begin_path_export(&self, path: &str) -> Result<Export, Error> {
        self.check_present(path)?;
        let resolved = self.checked(path)?;
        let aliases = self.aliases(path, &resolved);
        let reservation =
            Reservation::new(&self.shared, &mut self.shared.lock(), path, Purpose::Export)?;
        Ok(Export {
            store: self.clone(),
            volume: Volume::new(NewVolume { name: path.to_owned(), ..NewVolume::default() }),
            exported_path: Some(ExportedPath { resolved, aliases }),
            _reservation: reservation,
        })
    }

    fn check_present(&self, path: &str) -> Result<(), Error> {
        if self.is_missing(path) { Err(Error::MissingPath(path.to_owned())) } else { Ok(()) }
    }

    /// The sources of bind mounts that only share files with a path because of symbolic links. Blocks.
    fn aliases(&self, path: &str, resolved: &Path) -> BTreeSet<String> {
        let mut sources: BTreeSet<String> =
            self.shared.lock().users.values().flat_map(|user| user.binds.all.clone()).collect();
        // A source that cannot be resolved cannot be mounted either.
        sources.retain(|source| {
            !overlap(source, path)
                && resolve(Path::new(source)).is_ok_and(|other| overlap(other, resolved))
        });
        sources
    }

    /// The names of the containers that may run, and mount a selected source.
    fn path_users(&self, is_selected: impl Fn(&User, &String) -> bool) -> BTreeMap<TaskId, String> {
        let state = self.shared.lock();
        let users = state.users.iter().filter(|(_, user)| {
            user.activity != Activity::Idle
                && user.binds.all.iter().any(|source| is_selected(user, source))
        });
        users.map(|(task, user)| (*task, user.name.clone())).collect()
    }

    /// The path without symbolic links, unless it may be neither saved nor replaced. Blocks.
    pub(crate) fn checked(&self, path: &str) -> Result<PathBuf, Error> {
        let resolved = resolve(Path::new(path)).map_err(failed_to("open", Path::new(path)))?;
        let refuse = |mut reason: String| {
            if resolved != Path::new(path) {
                reason = format!("it leads to {}, and {reason}", resolved.display());
            }
            Err(Error::RefusedPath { path: path.to_owned(), reason })
        };
        if let Some(refusal) = PathRefusal::of(&resolved.to_string_lossy()) {
            return refuse(refusal.to_string());
        }
        // The daemon keeps the volumes directly in its state directory, or links to them there.
        let volumes = self.shared.directory.root();
        for dir in [volumes].into_iter().chain(volumes.parent()) {
            let own = resolve(dir).map_err(failed_to("open", dir))?;
            if contains(&own, &resolved) || contains(&resolved, &own) {
                return refuse(PathRefusal::State.to_string());
            }
        }
        let points = mount_points()?;
        match points.iter().find(|point| **point != resolved && point.starts_with(&resolved)) {
            Some(point) => refuse(format!("another file system is mounted at {}", point.display())),
            None => Ok(resolved),
        }
    }
}

/// Whether a directory is `inner` or one of its parents, also under another name. Blocks.
fn contains(outer: &Path, inner: &Path) -> bool {
    let identity = |path: &Path| path.metadata().map(|found| (found.dev(), found.ino())).ok();
    let own = identity(outer);
    own.is_some() && inner.ancestors().any(|parent| identity(parent) == own)
}

/// Follows all symbolic links, also to something that does not exist. Blocks.
fn resolve(path: &Path) -> io::Result<PathBuf> {
    match std::fs::canonicalize(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let (parent, name) = path.parent().zip(path.file_name()).ok_or(error)?;
            let dir = resolve(parent)?;
            match std::fs::read_link(dir.join(name)) {
                Ok(target) => resolve(&dir.join(target)),
                Err(_) => Ok(dir.join(name)),
            }
        }
        resolved => resolved,
    }
}

/// Blocks.
fn mount_points() -> Result<Vec<PathBuf>, Error> {
    let table = mounts::read(mounts::TABLE).map_err(failed_to("read", Path::new(mounts::TABLE)))?;
    Ok(table.into_iter().map(|mount| mount.point).collect())
}
