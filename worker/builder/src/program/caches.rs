//! Cache mounts: directories that stay between builds.

use std::any::Any;
use std::collections::BTreeMap;
use std::fs::{File, Permissions};
use std::io::ErrorKind;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use dockerfile::{MountKind, Sharing};
use oci::Digest;
use parking_lot::Mutex;
use tokio::sync::RwLock;
use types::Timestamp;

use crate::error::Error;
use crate::step::StepMount;

/// Mode of a cache whose mount specifies none.
const CACHE_MODE: u32 = 0o755;

/// Prevents the removal of a cache, and also its use by other steps unless it is shared.
pub(crate) type CacheLock = Box<dyn Any + Send + Sync>;

/// The caches, by the hash of their ID, owner and mode.
pub(crate) struct CacheMounts {
    directory: PathBuf,
    locks: Mutex<BTreeMap<PathBuf, Arc<RwLock<()>>>>,
}

impl CacheMounts {
    pub(crate) fn new(directory: PathBuf) -> Self {
        Self { directory, locks: Mutex::default() }
    }

    /// The directory of a cache. The ID is hashed, because it can contain `..`. Each owner and mode
    /// has its own cache, because a step could not write to the cache of another user.
    fn path(&self, mount: &StepMount) -> PathBuf {
        let name = match (mount.uid, mount.gid, mount.mode.unwrap_or(CACHE_MODE)) {
            (0, 0, CACHE_MODE) => mount.id.clone(),
            (uid, gid, mode) => format!("{}\0{uid}:{gid} {mode:o}", mount.id),
        };
        self.directory.join(Digest::of(name.as_bytes()).hex())
    }

    fn lock_of(&self, path: PathBuf) -> Arc<RwLock<()>> {
        let mut locks = self.locks.lock();
        locks.retain(|_, lock| Arc::strong_count(lock) > 1);
        Arc::clone(locks.entry(path).or_default())
    }

    /// Locks the caches of a step. All steps lock them in the same order, which prevents deadlocks.
    pub(crate) async fn lock(&self, mounts: &[StepMount]) -> Vec<CacheLock> {
        let mut exclusive_by_path: BTreeMap<PathBuf, bool> = BTreeMap::new();
        for mount in mounts.iter().filter(|mount| mount.kind == MountKind::Cache) {
            let is_exclusive = matches!(mount.sharing, Some(Sharing::Locked | Sharing::Private));
            *exclusive_by_path.entry(self.path(mount)).or_default() |= is_exclusive;
        }
        let mut locks = Vec::new();
        for (path, is_exclusive) in exclusive_by_path {
            let lock = self.lock_of(path);
            let guard: CacheLock = if is_exclusive {
                Box::new(lock.write_owned().await)
            } else {
                Box::new(lock.read_owned().await)
            };
            locks.push(guard);
        }
        locks
    }

    /// Returns the directory of a cache. A missing one is prepared in the temporary directory
    /// `work`, so that other steps only see it after `fill` has written its first files. Blocks.
    pub(crate) fn create(
        &self,
        mount: &StepMount,
        work: &Path,
        fill: &dyn Fn(&Path) -> Result<(), Error>,
    ) -> Result<PathBuf, Error> {
        let path = self.path(mount);
        let new = work.join("cache");
        let failed = |error| Error::file("create the cache", &path, error);
        if let Ok(existing) = File::open(&path) {
            // The modification time records the last use, which decides the order of removal.
            drop(existing.set_modified(UNIX_EPOCH + Duration::from_nanos(Timestamp::now().0)));
            return Ok(path);
        }
        files::create_private_dir(&self.directory).map_err(failed)?;
        std::fs::create_dir(&new).map_err(failed)?;
        fill(&new)?;
        std::os::unix::fs::chown(&new, Some(mount.uid), Some(mount.gid)).map_err(failed)?;
        let mode = Permissions::from_mode(mount.mode.unwrap_or(CACHE_MODE));
        std::fs::set_permissions(&new, mode).map_err(failed)?;
        let cwd = rustix::fs::CWD;
        let flags = rustix::fs::RenameFlags::NOREPLACE;
        match rustix::fs::renameat_with(cwd, &new, cwd, &path, flags) {
            Err(errno) if errno.kind() != ErrorKind::AlreadyExists => Err(failed(errno.into())),
            // If another step has created the cache meanwhile, this step shares it.
            Ok(()) | Err(_) => Ok(path),
        }
    }

    /// The directories of all caches, starting with the one that was unused for longest. Blocks.
    pub(crate) fn list(&self) -> Vec<PathBuf> {
        let Ok(entries) = std::fs::read_dir(&self.directory) else { return Vec::new() };
        let mut paths: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
        paths.sort_by_cached_key(|path| {
            path.metadata().and_then(|metadata| metadata.modified()).ok()
        });
        paths
    }

    /// Removes a cache, unless a step uses it. Blocks.
    pub(crate) fn remove(&self, mount: &StepMount) -> Result<(), Error> {
        self.remove_unused(&self.path(mount))
    }

    /// Removes unused caches until there is enough space. `is_enough` receives the time at which
    /// the next cache to remove was last used. Blocks.
    pub(crate) fn reclaim(&self, is_enough: &dyn Fn(Timestamp) -> bool) -> Result<(), Error> {
        let last_use = |path: &PathBuf| {
            let seconds = path.metadata().map_or(0, |metadata| metadata.mtime());
            Timestamp::from_secs(seconds.try_into().unwrap_or_default())
        };
        let mut paths = self.list().into_iter().take_while(|path| !is_enough(last_use(path)));
        paths.try_for_each(|path| self.remove_unused(&path))
    }

    fn remove_unused(&self, path: &Path) -> Result<(), Error> {
        let Ok(_lock) = self.lock_of(path.to_owned()).try_write_owned() else { return Ok(()) };
        files::remove_tree(path).map_err(|error| Error::file("empty the cache", path, error))
    }
}
