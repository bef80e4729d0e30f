//! Exports volumes to tar archives, and imports them, with unchanged owners, modes and holes.
//!
//! To export a volume in use, the caller copies it to a [`Shadow`], pauses the containers between
//! `begin_pause` and `end_pause` to finish the copy, and then passes the copy to `write`.

use std::io::{self, Read, Write};

use archive::{Descriptors, Ids, Node, Packer, TarReader, Tree};
use files::failed_to;
use rustix::fs::CWD;
use tokio_util::sync::CancellationToken;
use types::volume_trash::{Disposal, TrashReason};
use types::{TaskId, Timestamp};

use crate::Error;
use crate::binds::ExportedPath;
use crate::owner_record::OwnerRecord;
use crate::reservation::{Purpose, Reservation};
use crate::shadow::Shadow;
use crate::shadow::cache::CachedShadow;
use crate::shadow::space::Usage;
use crate::store::{Activity, User, VolumeStore};
use crate::volume::{NewVolume, Volume};

/// How error messages refer to the archive of an import.
const ARCHIVE: &str = "the archive";

/// A volume that cannot be removed or replaced while its archive is written.
#[derive(Debug)]
pub struct Export {
    pub(crate) store: VolumeStore,
    pub(crate) volume: Volume,
    /// Set if the name of `volume` is an absolute path.
    pub(crate) exported_path: Option<ExportedPath>,
    pub(crate) _reservation: Reservation,
}

/// An import in progress. It reserves the volume's name, so no container uses it until the end.
#[derive(Debug)]
pub struct Import {
    store: VolumeStore,
    reservation: Reservation,
    if_not_empty: IfNotEmpty,
}

/// The behavior of an import whose volume already has files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IfNotEmpty {
    Fail,
    Replace,
}

impl VolumeStore {
    pub fn begin_export(&self, name: &str) -> Result<Export, Error> {
        let mut state = self.shared.lock();
        let volume = state.find(name)?.clone();
        volume.check_directory()?;
        // A fence marks a volume that moves between nodes. The source may export its copy, but that
        // of the target can be incomplete, so its export fails until the move has ended.
        if volume.fence.is_some_and(|fence| fence.is_incoming) {
            state.check_not_moving(&volume)?;
        }
        let reservation = Reservation::new(&self.shared, &mut state, name, Purpose::Export)?;
        Ok(Export { store: self.clone(), volume, exported_path: None, _reservation: reservation })
    }

    /// The volumes whose running containers are paused for an export, for `swarmctl doctor`.
    pub fn paused(&self) -> Vec<String> {
        let state = self.shared.lock();
        let paused =
            state.reserved.iter().filter(|(_, purpose)| **purpose == Purpose::PausedExport);
        paused.map(|(name, _)| name.clone()).filter(|name| state.is_in_use(name)).collect()
    }

    /// Reserves a name for an import. Blocks.
    ///
    /// # Errors
    /// If a container that may run uses the volume, or if it has files that may not be replaced.
    pub fn begin_import(&self, name: &str, if_not_empty: IfNotEmpty) -> Result<Import, Error> {
        default_settings(name).check()?;
        let reservation = {
            let mut state = self.shared.lock();
            state.check_idle(name)?;
            Reservation::new(&self.shared, &mut state, name, Purpose::Import)?
        };
        let import = Import { store: self.clone(), reservation, if_not_empty };
        import.replaceable_volume()?; // Fails early. The commit checks again.
        Ok(import)
    }
}

impl Export {
    /// Whether a container can write to the volume.
    pub fn is_in_use(&self) -> bool {
        self.store.shared.lock().is_in_use(&self.volume.name)
    }

    /// Lets no further container start to use the volume, and returns those that the caller must
    /// pause.
    pub fn begin_pause(&self) -> Vec<TaskId> {
        let name = &self.volume.name;
        let mut state = self.store.shared.lock();
        state.reserved.insert(name.clone(), Purpose::PausedExport);
        let may_write = |user: &User| {
            let binds = |path: &ExportedPath| path.is_written_by(name, &user.binds);
            user.activity != Activity::Idle
                && (user.volumes.contains(name) || self.exported_path.as_ref().is_some_and(binds))
        };
        state.users.iter().filter(|(_, user)| may_write(user)).map(|(task, _)| *task).collect()
    }

    /// Lets containers start again. [`Self::has_new_users`] then shows whether one has done so.
    pub fn end_pause(&self) {
        let mut state = self.store.shared.lock();
        state.reserved.insert(self.volume.name.clone(), Purpose::QuietExport);
    }

    /// Whether a container has started since [`Self::end_pause`], which ends `QuietExport`.
    pub fn has_new_users(&self) -> bool {
        self.store.shared.lock().reserved.get(&self.volume.name) == Some(&Purpose::Export)
    }

    /// Creates an empty [`Shadow`], or `None` if the disk has no room to copy the volume. Blocks.
    pub fn shadow(&self) -> Result<Option<Shadow>, Error> {
        Shadow::create(&self.store, &self.volume)
    }

    /// Like [`Self::shadow`], but continues the copy of an earlier backup. The store cancels
    /// `recall` when it needs the space, and the caller must then drop the shadow. Blocks.
    pub fn cached_shadow(&self, recall: &CancellationToken) -> Result<Option<CachedShadow>, Error> {
        CachedShadow::borrow(&self.store, self.name(), self.path(), recall)
    }

    /// The space that the volume occupies. Blocks.
    #[must_use]
    pub fn occupied_bytes(&self) -> u64 {
        Usage::of(&self.path()).bytes
    }

    #[must_use]
    pub fn name(&self) -> &str {
        &self.volume.name
    }

    #[must_use]
    pub fn is_mounted_by(&self, task: TaskId) -> bool {
        let state = self.store.shared.lock();
        state.users.get(&task).is_some_and(|user| user.volumes.contains(&self.volume.name))
    }

    /// The directory with the files of the volume. An absolute path can also be a single file.
    #[must_use]
    pub fn path(&self) -> std::path::PathBuf {
        match &self.exported_path {
            Some(path) => path.resolved.clone(),
            None => self.store.shared.directory.data(&self.volume),
        }
    }

    /// Writes the archive of the volume, or of its finished copy. Blocks.
    pub fn write(&self, shadow: Option<&Shadow>, archive: impl Write) -> Result<(), Error> {
        let data = self.path();
        let write = || -> io::Result<()> {
            let packer = Packer::new(archive, Descriptors::open()?, Ids::default());
            let source = shadow.map_or(&*data, Shadow::path);
            packer.exact(&Node::at(CWD, source)?)?.flush()
        };
        write().map_err(failed_to("export", &data))?;
        self.store.report("export", &self.volume);
        Ok(())
    }
}

impl Import {
    /// Extracts the archive next to the volume, and then replaces it in one step. Returns what has
    /// become of its old files. Blocks.
    pub fn read(self, archive: impl Read) -> Result<Disposal, Error> {
        let imported = self.extract(archive).and_then(|()| self.commit());
        let directory = &self.store.shared.directory;
        if let Err(error) = directory.end_import(&self.reservation.name) {
            tracing::warn!(%error, "failed to remove the files that an import has left");
        }
        imported
    }

    fn extract(&self, archive: impl Read) -> Result<(), Error> {
        let directory = &self.store.shared.directory;
        let name = &self.reservation.name;
        let (data, replaced_dirs) = directory.begin_import(name)?;
        let mut tar = TarReader::new(archive, ARCHIVE).with_all_holes().with_acls();
        archive::extract(&mut tar, Tree::exact(&data, &replaced_dirs, ARCHIVE)?, ARCHIVE)?;
        // This also waits for the end of the stream. A client that fails after the end of the
        // archive has not confirmed the import.
        tar.require_only_padding()?;
        Ok(directory.sync_import(name)?)
    }

    fn commit(&self) -> Result<Disposal, Error> {
        let _writing = self.store.shared.begin_write();
        let existing = self.replaceable_volume()?;
        let new = Volume::new(default_settings(self.name()));
        let volume = self.new_properties(existing.as_ref(), new);
        let reason = TrashReason::ReplacedByImport;
        let replaced = self.store.commit_import(&volume, existing.as_ref(), reason)?;
        self.publish(&volume, existing.as_ref())?;
        Ok(replaced)
    }

    pub(crate) fn name(&self) -> &str {
        &self.reservation.name
    }

    /// The properties of the imported volume: those of the `existing` one, or else those of `new`.
    pub(crate) fn new_properties(&self, existing: Option<&Volume>, new: Volume) -> Volume {
        // A service may be waiting for this data, so no prune may take it before the leader knows it.
        let is_without_swarm = self.store.shared.lock().is_without_swarm;
        let owners = if is_without_swarm { OwnerRecord::NONE } else { OwnerRecord::default() };
        Volume {
            imported_at: Some(Timestamp::now().0),
            // The fence of a forgotten move is a file in the old directory, and is removed with it.
            fence: None,
            ..existing.cloned().unwrap_or(Volume { owners, ..new })
        }
    }

    /// Registers a volume whose directory is in place. The caller must exclude other writers.
    pub(crate) fn publish(&self, volume: &Volume, replaced: Option<&Volume>) -> Result<(), Error> {
        let shared = &self.store.shared;
        shared.lock().volumes.insert(volume.name.clone(), volume.clone());
        shared.directory.sync_root()?;
        shared.notify();
        if replaced.is_none() {
            self.store.report("create", volume);
        }
        self.store.report("import", volume);
        Ok(())
    }

    /// The volume that the import replaces, if there is one. Fails if it may not be replaced.
    pub(crate) fn replaceable_volume(&self) -> Result<Option<Volume>, Error> {
        let shared = &self.store.shared;
        let name = &self.reservation.name;
        let state = shared.lock();
        let Some(volume) = state.volumes.get(name).cloned() else { return Ok(None) };
        // An anonymous volume belongs to its task. The check fails for it, and names that task.
        if volume.task.is_some() {
            state.check_unused(&volume)?;
        }
        state.check_not_moving(&volume)?;
        drop(state);
        volume.check_directory()?;
        let data = shared.directory.data(&volume);
        let mut entries = std::fs::read_dir(&data).map_err(failed_to("read", &data))?;
        if self.if_not_empty == IfNotEmpty::Fail && entries.next().is_some() {
            return Err(Error::NotEmpty(volume.name));
        }
        Ok(Some(volume))
    }
}

fn default_settings(name: &str) -> NewVolume {
    NewVolume { name: name.to_owned(), ..NewVolume::default() }
}
