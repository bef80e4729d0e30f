//! Copies of volumes and paths that a deployment puts into the trash.
//!
//! The caller measures each volume, copies it while its containers run, pauses these for the last
//! pass, and commits the copy after the pause. A copy shares its unchanged files with the previous
//! one, so it costs what has changed.

use std::sync::atomic::{AtomicU64, Ordering};

use archive::mirror::Clones;
use files::failed_to;
use tokio_util::sync::CancellationToken;
use types::Timestamp;
use types::deployer::Confinement;
use types::stack::STACK_LABEL;
use types::stack::volumes::Derived;
use types::volume_trash::{SavedCopy, TrashEntry};

use crate::shadow::Mirror;
use crate::shadow::space::Usage;
use crate::trash::{Content, Worth};
use crate::{Error, Export, Volume, VolumeStore};

/// Makes the names of staging directories unique.
static COPY_COUNT: AtomicU64 = AtomicU64::new(0);

impl VolumeStore {
    /// Reserves a volume or a path that a deployment of `stack` saves. A deployer only saves those of
    /// that stack, and does not learn whether others exist. Blocks.
    pub fn begin_saving(
        &self,
        name: &str,
        stack: &str,
        deployer: Option<&Confinement>,
    ) -> Result<Export, Error> {
        self.check_saving(name, stack, deployer)?;
        if !name.starts_with('/') {
            return self.begin_export(name);
        }
        let mut export = self.begin_path_export(name)?;
        export.volume.labels.insert(STACK_LABEL.to_owned(), stack.to_owned());
        Ok(export)
    }

    /// Fails unless [`Self::begin_saving`] may take this name.
    pub fn check_saving(
        &self,
        name: &str,
        stack: &str,
        deployer: Option<&Confinement>,
    ) -> Result<(), Error> {
        let owner = if name.starts_with('/') {
            self.shared.written_paths.lock().get(name).and_then(|note| note.stack)
        } else {
            let volume = self.shared.lock().find(name)?.clone();
            if volume.task.is_some() {
                return Err(Error::Unknown(volume.name));
            }
            volume.labels.get(STACK_LABEL).cloned()
        };
        let is_own = owner.is_some_and(|own| own == stack);
        if deployer.is_some_and(|deployer| !is_own || !deployer.has_stack(stack)) {
            return Err(Error::Unknown(name.to_owned()));
        }
        Ok(())
    }

    /// Measures a volume or a path. Returns `None` if it has no data: it is a socket or does not
    /// exist yet, or it only has files that a deployment has sent, which a rollback returns anyway.
    /// Blocks.
    pub fn measure(&self, name: &str) -> Result<Option<Content>, Error> {
        let directory = &self.shared.directory;
        let data = if name.starts_with('/') {
            self.checked(name)?
        } else {
            let volume = self.shared.lock().find(name)?.clone();
            volume.check_directory()?;
            if Derived::of(name).is_some_and(|(_, kind)| kind != Derived::Unnamed)
                && directory.file_store(name).has_only_received().is_ok_and(|is_so| is_so)
            {
                return Ok(None);
            }
            directory.data(&volume)
        };
        let is_file = data.is_file();
        if !is_file && !data.is_dir() {
            return Ok(None);
        }
        let clones = Clones::open(&data, &directory.root).map_err(failed_to("read", &data))?;
        let usage = Usage::of(&data);
        let copied_bytes = if clones.is_some() { usage.small_file_bytes } else { usage.bytes };
        Ok(Some(Content { bytes: usage.bytes, copied_bytes, is_file }))
    }
}

/// A copy that is not in the trash yet. It is removed when it is dropped, and unusable after an error.
pub struct TrashCopy {
    mirror: Mirror,
    volume: Volume,
    content: Content,
    staging: Staging,
}

/// It is apart from the directory of imports, so that the volume is free while the copy is synced.
struct Staging {
    store: VolumeStore,
    name: String,
}

impl Drop for Staging {
    fn drop(&mut self) {
        if let Err(error) = self.store.shared.directory.end_import(&self.name) {
            tracing::warn!(%error, "failed to remove the copy of a volume");
        }
    }
}

impl Export {
    /// Copies the volume while its containers run, without taking from their reserve. If the disk
    /// only has room for one copy, the earlier ones give way, unless the release is a retry: the
    /// present data may then be damaged. Fails when `stop` is canceled. Blocks.
    pub fn trash_copy(
        &self,
        content: Content,
        saved: &SavedCopy,
        stop: &CancellationToken,
    ) -> Result<TrashCopy, Error> {
        let Self { store, volume, .. } = self;
        let error = match self.copy_beside_others(content, saved, stop) {
            Err(error) if error.is_disk_full() && !saved.is_retry => error,
            copied => return copied,
        };
        store.complete_removals(|_space| true)?;
        if store.spare_bytes()? + store.copies_bytes(&volume.name) <= content.copied_bytes {
            return Err(error);
        }
        store.discard_copies(&volume.name, "a newer copy needs its space")?;
        store.complete_removals(|space| space.spare_bytes() > content.copied_bytes)?;
        self.copy_beside_others(content, saved, stop)
    }

    fn copy_beside_others(
        &self,
        content: Content,
        saved: &SavedCopy,
        stop: &CancellationToken,
    ) -> Result<TrashCopy, Error> {
        let Self { store, volume, .. } = self;
        let directory = &store.shared.directory;
        let base = store.latest_copy(&volume.name).filter(|_| saved.shares_files);
        let shared_bytes = base.as_ref().map_or(0, |(_, earlier)| earlier.copied_bytes);
        let least_bytes = content.copied_bytes.saturating_sub(shared_bytes);
        let spare_bytes = store.spare_bytes()?;
        if spare_bytes <= least_bytes
            && spare_bytes + store.yielding_bytes(Worth::ShortLived) <= least_bytes
        {
            let full = std::io::ErrorKind::StorageFull.into();
            return Err(failed_to("copy", &self.path())(full).into());
        }
        // The name of no imported volume starts with a dot.
        let number = COPY_COUNT.fetch_add(1, Ordering::Relaxed);
        let staging = Staging { store: store.clone(), name: format!(".copy-{number}") };
        let dirs = directory.begin_import(&staging.name)?;
        let mut mirror = Mirror::new(&volume.name, self.path(), dirs)?
            .with_base(base.map(|(base, _)| base))
            .for_trash(store);
        mirror.catch_up(stop)?;
        Ok(TrashCopy { mirror, volume: volume.clone(), content, staging })
    }
}

impl TrashCopy {
    /// Copies the rest, while nothing writes to the volume. Fails when `stop` is canceled. Blocks.
    pub fn finish(&mut self, stop: &CancellationToken) -> Result<(), Error> {
        self.mirror.finish(stop)
    }

    /// Writes a finished copy to the disk, and only then puts it into the trash. Blocks.
    pub fn commit(self, saved: SavedCopy, moment: Timestamp) -> Result<TrashEntry, Error> {
        let Self { mirror, volume, content, staging } = self;
        let store = &staging.store;
        let dir = store.shared.directory.import_dir(&staging.name);
        crate::directory::trash::write_stamps(&dir, &mirror.stamps())?;
        drop(mirror);
        store.commit_copy(&volume, &dir, (saved, content), moment)
    }
}
