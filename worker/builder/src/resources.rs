//! Resources that all builds of a node share, and their disk space. The *build cache* consists of
//! the results of steps, the directories of `RUN --mount=type=cache`, and the copies of contexts,
//! which are the files that users have sent.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use background::blocking;
use files::RemoveOnDrop;
use host_check::disk::shortage;
use image::ImageStore;
use image_transfer::ImagePuller;
use types::Timestamp;
use types::id::{OsRandom, RandomSource as _};

use crate::cache::StepCache;
use crate::context;
use crate::error::Error;
use crate::program::{CacheMounts, ProgramOptions, ProgramRunner};

/// Time between two checks of the free space during a build. Its programs cannot ask for room, and
/// on a small disk, they write the last 5 % in a fraction of a second.
const DISK_INTERVAL: Duration = Duration::from_millis(20);
/// Version of the on-disk format of steps, contexts and cache mounts.
const FORMAT: u32 = 1;
const CACHE_MOUNTS_DIR: &str = "caches";
const CONTEXTS_DIR: &str = "contexts";
const WORK_DIR: &str = "work";

pub(crate) struct BuildResources {
    directory: PathBuf,
    pub(crate) step_cache: StepCache,
    pub(crate) programs: ProgramRunner,
    pub(crate) cache_mounts: CacheMounts,
    pub(crate) puller: ImagePuller,
    /// Hashed into cache keys with secrets, so that a key does not help to guess a secret.
    pub(crate) salt: Vec<u8>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CacheUsage {
    /// Results of steps, cache mounts and copies of contexts.
    pub entries: usize,
    /// The disk space, not counting layers that also belong to an image.
    pub bytes: u64,
}

/// The part of the build cache that remains when it is pruned.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeptCache {
    /// Everything that a build has used since then.
    pub used_since: Option<Timestamp>,
    /// The newest parts, up to this size.
    pub bytes: Option<u64>,
}

impl BuildResources {
    pub(crate) fn open(
        directory: &Path,
        images: ImageStore,
        puller: ImagePuller,
        program_options: ProgramOptions,
    ) -> Result<Arc<Self>, Error> {
        let failed = |error| Error::file("use the directory", directory, error);
        files::create_private_dir(directory).map_err(failed)?;
        files::require_format(directory, FORMAT)
            .map_err(|error| failed(std::io::Error::other(error)))?;
        let work = directory.join(WORK_DIR);
        files::create_private_dir(&work).map_err(failed)?;
        files::create_private_dir(&directory.join(CONTEXTS_DIR)).map_err(failed)?;
        // A daemon that has crashed leaves its layers in progress behind.
        remove_entries(&work).map_err(failed)?;
        // The node must start even then. What remains here expires like any other copy.
        let contexts = directory.join(CONTEXTS_DIR);
        let migrated = crate::migrate::remove_whole_contexts(&contexts);
        if let Err(error) = migrated.and_then(|()| context::remove_unused_locks(&contexts)) {
            tracing::warn!(%error, "failed to remove unused build contexts");
        }
        Ok(Arc::new(Self {
            step_cache: StepCache::open(directory, images),
            programs: ProgramRunner::new(&directory.join("containers"), program_options),
            cache_mounts: CacheMounts::new(directory.join(CACHE_MOUNTS_DIR)),
            puller,
            salt: load_salt(&directory.join("salt")),
            directory: directory.to_owned(),
        }))
    }

    pub(crate) fn images(&self) -> &ImageStore {
        self.step_cache.images()
    }

    pub(crate) fn contexts(&self) -> PathBuf {
        self.directory.join(CONTEXTS_DIR)
    }

    /// Creates a temporary directory, which is removed when the returned guard is dropped.
    pub(crate) fn temp_dir(&self) -> Result<RemoveOnDrop, Error> {
        let work = self.directory.join(WORK_DIR);
        let made = tempfile::Builder::new()
            .prefix("step-")
            .tempdir_in(&work)
            .map_err(|error| Error::file("create a directory in", &work, error))?;
        Ok(RemoveOnDrop::new(made.keep()))
    }

    /// The size of the cache. Blocks.
    pub(crate) fn usage(&self) -> CacheUsage {
        let contexts = self.contexts();
        let cache_mounts = self.directory.join(CACHE_MOUNTS_DIR);
        CacheUsage {
            entries: self.step_cache.count()
                + context::count(&contexts)
                + self.cache_mounts.list().len(),
            bytes: self.images().pinned_bytes() + disk_usage(&contexts) + disk_usage(&cache_mounts),
        }
    }

    /// See [`crate::Builder::reclaim`].
    pub(crate) fn reclaim(&self, must_stay: &dyn Fn(Timestamp) -> bool) -> Result<(), Error> {
        // On a full disk, each of these can fail, and the others must free space even then.
        let contexts_result = context::remove_unused(&self.contexts(), must_stay);
        let steps_result = self.step_cache.reclaim(must_stay);
        self.cache_mounts.reclaim(must_stay).and(steps_result).and(contexts_result)
    }

    /// Removes the parts of the cache that no build uses, oldest first, until the next one is
    /// recent or the rest fits in `kept`. All contexts are removed. Blocks.
    pub(crate) fn prune(&self, kept: KeptCache) -> Result<(), Error> {
        let fits = |bytes: &dyn Fn() -> u64| kept.bytes.is_some_and(|max| bytes() <= max);
        let is_recent = |used| kept.used_since.is_some_and(|since| used >= since);
        if fits(&|| self.usage().bytes) {
            return Ok(());
        }
        context::remove_unused(&self.contexts(), &|_used_at| false)?;
        let mount_bytes = disk_usage(&self.directory.join(CACHE_MOUNTS_DIR));
        let step_and_mount_bytes = || self.images().pinned_bytes() + mount_bytes;
        let steps_result =
            self.step_cache.reclaim(&|used| is_recent(used) || fits(&step_and_mount_bytes));
        let total_bytes = || self.usage().bytes;
        self.cache_mounts.reclaim(&|used| is_recent(used) || fits(&total_bytes)).and(steps_result)
    }

    /// Waits until the disk is nearly full in spite of the collector, and returns the error for the
    /// build. It must not use the rest, which services and the daemon need.
    pub(crate) async fn wait_for_full_disk(self: &Arc<Self>) -> Error {
        loop {
            if shortage(&self.directory).is_some() {
                let resources = Arc::clone(self);
                let remaining_shortage = blocking(move || {
                    resources.images().room().make(0);
                    shortage(&resources.directory)
                });
                if let Some(what) = remaining_shortage.await {
                    return Error::Refused(format!(
                        "the node's disk is nearly full: {what}: build on another node, or remove \
                         images with `swarmctl image rm`, because prunes keep those for rollbacks"
                    ));
                }
            }
            tokio::time::sleep(DISK_INTERVAL).await;
        }
    }
}

/// Reads or creates the salt. If it cannot be written, steps with secrets run again after a
/// restart.
fn load_salt(path: &Path) -> Vec<u8> {
    let new_salt: [u8; 16] = OsRandom.bytes();
    let stored = std::fs::read(path).ok().filter(|salt| salt.len() == new_salt.len());
    stored.unwrap_or_else(|| {
        drop(files::replace_volatile(path, &new_salt));
        new_salt.to_vec()
    })
}

/// Disk space of all files below a directory. Follows no links, and skips what builds have removed.
fn disk_usage(directory: &Path) -> u64 {
    let mut bytes = 0;
    let mut directories = vec![directory.to_owned()];
    while let Some(directory) = directories.pop() {
        let Ok(entries) = std::fs::read_dir(directory) else { continue };
        for entry in entries.flatten() {
            match entry.metadata() {
                Ok(metadata) if metadata.is_dir() => directories.push(entry.path()),
                Ok(metadata) => bytes += metadata.blocks() * 512, // `stat` counts in these units.
                Err(_) => {}
            }
        }
    }
    bytes
}

/// Empties a directory but keeps it, because a full disk might not allow creating it again.
fn remove_entries(directory: &Path) -> std::io::Result<()> {
    std::fs::read_dir(directory)?.try_for_each(|entry| files::remove_tree(&entry?.path()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    #[test]
    fn emptied_directory_is_not_created_again() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(dir.path().join("step-1/upper")).unwrap();
        let opened = std::fs::File::open(dir.path()).unwrap();
        super::remove_entries(dir.path()).unwrap();
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
        assert_ne!(opened.metadata().unwrap().nlink(), 0, "the same directory still exists");
    }
}
