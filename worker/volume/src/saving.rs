//! Copies of volumes that a deployment puts into the trash.
//!
//! The caller measures each volume, copies those within its limits while their containers run,
//! pauses these for the last pass, and commits the copies after the pause.

use std::ops::{Add, ControlFlow};
use std::sync::atomic::{AtomicU64, Ordering};

use archive::mirror::Clones;
use files::failed_to;
use tokio_util::sync::CancellationToken;
use types::Timestamp;
use types::deployer::Confinement;
use types::stack::STACK_LABEL;
use types::stack::volumes::Derived;
use types::volume_trash::SavedCopy;

use crate::shadow::Mirror;
use crate::shadow::space::Usage;
use crate::{Error, Export, Volume, VolumeStore, directory};

/// Makes the names of staging directories unique.
static COPY_COUNT: AtomicU64 = AtomicU64::new(0);

/// The space that a copy takes from the disk. Cloned files have no bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cost {
    pub bytes: u64,
    pub files: u64,
}

impl Cost {
    pub const MAX: Self = Self { bytes: u64::MAX, files: u64::MAX };

    #[must_use]
    pub fn exceeds(self, limit: Self) -> bool {
        self.bytes > limit.bytes || self.files > limit.files
    }
}

impl Add for Cost {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { bytes: self.bytes + other.bytes, files: self.files + other.files }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Measurement {
    pub cost: Cost,
    /// The space that the volume occupies.
    pub size_bytes: u64,
}

impl VolumeStore {
    /// Fails unless a deployment of `stack` may save this volume. A deployer only saves the volumes
    /// of that stack, and does not learn whether others exist.
    pub fn check_saving(
        &self,
        name: &str,
        stack: &str,
        deployer: Option<&Confinement>,
    ) -> Result<Volume, Error> {
        let volume = self.shared.lock().find(name)?.clone();
        let is_own = volume.labels.get(STACK_LABEL).is_some_and(|own| own == stack);
        if volume.task.is_some()
            || deployer.is_some_and(|deployer| !is_own || !deployer.has_stack(stack))
        {
            return Err(Error::Unknown(volume.name));
        }
        volume.check_directory()?;
        volume.check_unfenced()?;
        Ok(volume)
    }

    /// Measures a volume until its cost exceeds the `limit`. Returns `None` if it only has files that
    /// a deployment has sent, which a rollback returns anyway. Blocks.
    pub fn measure(&self, volume: &Volume, limit: Cost) -> Result<Option<Measurement>, Error> {
        let directory = &self.shared.directory;
        let data = directory.data(volume);
        if Derived::of(&volume.name).is_some_and(|(_, kind)| kind != Derived::Unnamed)
            && directory.file_store(&volume.name).has_only_received().is_ok_and(|is_so| is_so)
        {
            return Ok(None);
        }
        let has_clones =
            Clones::open(&data, &directory.root).map_err(failed_to("read", &data))?.is_some();
        let mut usage = Usage::default();
        let mut cost = Cost::default();
        directory::visit_while(&data, |metadata| {
            usage.count(metadata);
            let bytes = if has_clones { usage.small_file_bytes } else { usage.bytes };
            cost = Cost { bytes, files: cost.files + 1 };
            if cost.exceeds(limit) { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        Ok(Some(Measurement { cost, size_bytes: usage.bytes }))
    }
}

/// A copy that is not in the trash yet. It is removed when it is dropped, and unusable after an error.
pub struct TrashCopy {
    mirror: Mirror,
    volume: Volume,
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
    /// Creates an empty copy, or `None` if its `cost` would take from the reserve of the containers.
    /// Only older copies of the same volume give way, and only if that helps. Blocks.
    pub fn trash_copy(&self, cost: Cost) -> Result<Option<TrashCopy>, Error> {
        let Self { store, volume, .. } = self;
        while store.spare_bytes()? <= cost.bytes {
            let attainable_bytes = store.spare_bytes()? + store.older_copies_bytes(&volume.name);
            if attainable_bytes <= cost.bytes || !store.remove_older_copy(&volume.name)? {
                return Ok(None);
            }
        }
        let directory = &store.shared.directory;
        // The name of no imported volume starts with a dot.
        let number = COPY_COUNT.fetch_add(1, Ordering::Relaxed);
        let staging = Staging { store: store.clone(), name: format!(".copy-{number}") };
        let dirs = directory.begin_import(&staging.name)?;
        let mirror = Mirror::new(&volume.name, directory.data(volume), dirs)?;
        Ok(Some(TrashCopy { mirror, volume: volume.clone(), staging }))
    }
}

impl TrashCopy {
    /// Copies the volume while its containers run. Fails when `stop` is canceled. Blocks.
    pub fn catch_up(&mut self, stop: &CancellationToken) -> Result<(), Error> {
        self.mirror.catch_up(stop)
    }

    /// Copies the rest, while nothing writes to the volume. Fails when `stop` is canceled. Blocks.
    pub fn finish(&mut self, stop: &CancellationToken) -> Result<(), Error> {
        self.mirror.finish(stop)
    }

    /// Writes a finished copy to the disk, and only then puts it into the trash. Blocks.
    pub fn commit(self, saved: SavedCopy, moment: Timestamp) -> Result<(), Error> {
        let Self { mirror, volume, staging } = self;
        drop(mirror);
        let dir = staging.store.shared.directory.import_dir(&staging.name);
        staging.store.commit_copy(&volume, &dir, saved, moment).map(drop)
    }
}
