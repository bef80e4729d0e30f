//! Adds, lists and deletes the entries of the trash.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use types::Timestamp;
use types::deployer::Confinement;
use types::node::NODE_VOLUMES_MAX;
use types::stack::STACK_LABEL;
use types::volume::ANONYMOUS_LABEL;
use types::volume_trash::{
    Disposal, PresentVolume, SavedCopy, TRASH_RETENTION, TrashEntry, TrashListing, TrashReason,
};

use super::{Kept, Record, is_short_lived, may_access, policy};
use crate::directory::removed::Intent;
use crate::shadow::space::Usage;
use crate::store::Activity;
use crate::{Error, Volume, VolumeStore};

/// A restart of the daemon makes the entries at most this much younger.
const CLOCK_SAVE_PERIOD: Duration = Duration::from_mins(10);

impl VolumeStore {
    /// The entries, and the volumes that they could replace. A deployer only gets those of its
    /// stacks. Blocks while it measures new entries.
    pub fn list_trash(&self, deployer: Option<&Confinement>) -> TrashListing {
        let trash = &self.shared.trash;
        let mut records = trash.records();
        records.retain(|record| may_access(deployer, record.entry.stack.as_ref()));
        let complete = |record: Record| {
            let size_bytes = self.entry_size(&record.entry.id)?;
            let age = trash.now().saturating_sub(record.entered);
            Some(TrashEntry { age, size_bytes, ..record.entry })
        };
        let entries = records.into_iter().filter_map(complete).collect();
        let state = self.shared.lock();
        let is_listed = |volume: &&Volume| {
            volume.task.is_none()
                && volume.has_directory()
                && may_access(deployer, volume.labels.get(STACK_LABEL))
        };
        let describe = |volume: &Volume| PresentVolume {
            name: volume.name.clone(),
            stack: volume.labels.get(STACK_LABEL).cloned(),
            created_at: Timestamp(volume.created_at),
            is_in_use: state.is_in_use(&volume.name),
            has_local_user: state
                .users_of(&volume.name)
                .any(|user| user.is_local && user.activity != Activity::Idle),
            restored: volume.restored.as_deref().cloned(),
        };
        let volumes = state.volumes.values().filter(is_listed).map(describe).collect();
        TrashListing { entries, volumes }
    }

    /// The bytes of each entry, in which cloned files count in full. Blocks.
    #[must_use]
    pub fn trash_sizes(&self) -> Vec<u64> {
        let records = self.shared.trash.records();
        records.iter().filter_map(|record| self.entry_size(&record.entry.id)).collect()
    }

    /// The bytes of the entries that were already measured, if they are on the disk of `dir`. It
    /// reads no directory of an entry. Blocks.
    #[must_use]
    pub fn known_trash_bytes(&self, dir: &Path) -> u64 {
        let device = |dir: &Path| dir.metadata().ok().map(|metadata| metadata.dev());
        if device(dir) != device(self.root()) {
            return 0;
        }
        self.shared.trash.entries.lock().iter().filter_map(|kept| kept.size_bytes).sum()
    }

    /// `None` if the entry has gone. Blocks.
    fn entry_size(&self, id: &str) -> Option<u64> {
        let entries = &self.shared.trash.entries;
        let data = {
            let entries = entries.lock();
            let kept = entries.iter().find(|kept| kept.record.entry.id == id)?;
            if kept.size_bytes.is_some() {
                return kept.size_bytes;
            }
            self.shared.directory.entry_data(&kept.dir)
        };
        let size_bytes = Some(Usage::of(&data).bytes);
        entries.lock().iter_mut().find(|kept| kept.record.entry.id == id)?.size_bytes = size_bytes;
        size_bytes
    }

    /// Deletes those of the entries that exist, and returns their IDs once their files are gone.
    /// Blocks.
    pub fn delete_entries(&self, ids: &[String]) -> Result<Vec<String>, Error> {
        let mut existing = self.shared.trash.records();
        existing.retain(|record| ids.contains(&record.entry.id));
        let mut deleted = vec![];
        let discarded = existing.into_iter().try_for_each(|record| -> Result<(), Error> {
            if self.discard_entry(&record.entry.id, "a user has emptied the trash")? {
                deleted.push(record.entry.id);
            }
            Ok(())
        });
        self.shared.directory.delete_discarded_now();
        // Btrfs only frees blocks when it commits a transaction.
        self.shared.directory.sync_all()?;
        discarded.map(|()| deleted)
    }

    /// The names of the volumes whose latest data a prune has moved to the trash.
    pub fn pruned(&self) -> Vec<String> {
        let mut latest = std::collections::BTreeMap::new();
        for record in self.shared.trash.records() {
            latest.insert(record.entry.volume, record.is_pruned);
        }
        let state = self.shared.lock();
        latest.retain(|name, is_pruned| {
            *is_pruned && !state.volumes.contains_key(name) && !state.has_given_up(name)
        });
        latest.into_keys().take(NODE_VOLUMES_MAX).collect()
    }

    /// Returns whether the entry has existed. The caller then deletes the discarded files.
    fn discard_entry(&self, id: &str, cause: &str) -> Result<bool, Error> {
        let mut entries = self.shared.trash.entries.lock();
        let Some(position) = entries.iter().position(|kept| kept.record.entry.id == id) else {
            return Ok(false);
        };
        self.shared.directory.discard_entry(&entries[position].dir)?;
        let volume = entries.remove(position).record.entry.volume;
        self.shared.notify();
        tracing::info!(id, volume, cause, "deleted an entry of the trash");
        Ok(true)
    }

    /// Discards the entry that gives way first, and returns its size. `None` if there is none.
    pub(crate) fn discard_next_entry(&self) -> Result<Option<u64>, Error> {
        let records = self.shared.trash.records();
        let Some(record) = policy::first_to_go(&records) else { return Ok(None) };
        let size_bytes = self.entry_size(&record.entry.id).unwrap_or_default();
        self.discard_entry(&record.entry.id, "its space is needed")?;
        Ok(Some(size_bytes))
    }

    /// Deletes the entries whose time is over, and saves the clock now and then. Blocks.
    pub fn expire_trash(&self) -> Result<(), Error> {
        let trash = &self.shared.trash;
        let now = trash.now();
        let is_expired = |kept: &&Kept| now.saturating_sub(kept.record.entered) >= TRASH_RETENTION;
        let oldest_expired = || {
            trash.entries.lock().first().filter(is_expired).map(|kept| kept.record.entry.id.clone())
        };
        while let Some(id) = oldest_expired() {
            self.discard_entry(&id, "it has expired")?;
            self.shared.directory.delete_discarded_now();
        }
        let mut saved_time = trash.saved_time.lock();
        if now.saturating_sub(*saved_time) >= CLOCK_SAVE_PERIOD && !trash.is_empty() {
            *saved_time = now;
            self.shared.directory.save_clock(now)?;
        }
        Ok(())
    }

    /// Whether the files of a volume become an entry when it is removed or replaced.
    fn is_worth_keeping(&self, volume: &Volume) -> bool {
        let is_unnamed = volume.task.is_some() || volume.labels.contains_key(ANONYMOUS_LABEL);
        // A restored or imported volume has data that a user wanted.
        let is_scratch = is_unnamed && volume.imported_at.is_none() && is_short_lived(volume);
        volume.has_directory() && !is_scratch && self.shared.directory.has_files(volume)
    }

    /// Moves a volume that is being removed into the trash, if it belongs there. Otherwise, the
    /// caller deletes it. `task` names the container with which it goes. The caller must exclude
    /// other writers.
    pub(crate) fn keep(
        &self,
        volume: &Volume,
        task: Option<String>,
        intent: Intent,
    ) -> Result<Disposal, Error> {
        let directory = &self.shared.directory;
        if !self.is_worth_keeping(volume) {
            return Ok(Disposal::NothingKept);
        }
        let mut record = self.shared.trash.new_record(volume, TrashReason::Removed);
        record.entry.task = task;
        record.is_pruned = intent == Intent::Prune && !volume.labels.contains_key(ANONYMOUS_LABEL);
        let id = record.entry.id.clone();
        let mut entries = self.shared.trash.entries.lock();
        // While there are other entries, the policy decides which of them give way.
        let is_full = directory.space().is_ok_and(|space| space.spare_bytes() == 0);
        if !is_full || !entries.is_empty() {
            match directory.move_to_trash(volume, &record).map_err(Error::from) {
                Ok(()) => {
                    entries.push(Kept { dir: id.clone(), record, size_bytes: None });
                    drop(entries);
                    self.finish_entry();
                    return Ok(Disposal::InTrash(id));
                }
                Err(error) if !error.is_disk_full() => return Err(error),
                Err(_) => {}
            }
        }
        tracing::warn!(volume = volume.name, "the disk has no room for a volume in the trash");
        Ok(Disposal::NoRoom)
    }

    /// Turns the finished copy of a volume in `staging/data` into an entry. `moment` is the time of
    /// its data. After an error, `staging` still exists. Blocks.
    pub(crate) fn commit_copy(
        &self,
        volume: &Volume,
        staging: &Path,
        saved: SavedCopy,
        moment: Timestamp,
    ) -> Result<TrashEntry, Error> {
        let mut record = self.shared.trash.new_record(volume, TrashReason::Saved);
        record.entry.saved = Some(saved);
        record.entry.created_at = moment;
        // The sync can take long, so the lock is only taken afterward. Nothing else knows the ID.
        self.shared.directory.move_copy_to_trash(staging, volume, &record)?;
        let entry = record.entry.clone();
        let mut entries = self.shared.trash.entries.lock();
        entries.push(Kept { dir: entry.id.clone(), record, size_bytes: None });
        entries.sort_by_key(|kept| kept.record.entered);
        drop(entries);
        self.finish_entry();
        self.shared.directory.delete_discarded();
        Ok(entry)
    }

    /// The most that [`Self::remove_older_copy`] can free. Blocks.
    pub(crate) fn older_copies_bytes(&self, volume: &str) -> u64 {
        let records = self.shared.trash.records();
        let displaceable = policy::displaceable_copies(&records, volume, 1);
        displaceable.iter().filter_map(|record| self.entry_size(&record.entry.id)).sum()
    }

    /// Deletes the oldest saved copy of a volume that a further one may displace, and waits for its
    /// space. Returns whether there was one. Blocks.
    pub(crate) fn remove_older_copy(&self, volume: &str) -> Result<bool, Error> {
        let records = self.shared.trash.records();
        let displaceable = policy::displaceable_copies(&records, volume, 1);
        let Some(record) = displaceable.first() else { return Ok(false) };
        let free_bytes = self.shared.directory.space()?.free_bytes;
        self.discard_entry(&record.entry.id, "a newer copy needs its space")?;
        self.complete_removals(|space| space.free_bytes > free_bytes)?;
        Ok(true)
    }

    /// Makes a new entry durable, and applies the limits. Errors are only logged, because the
    /// entry exists.
    pub(super) fn finish_entry(&self) {
        let apply_limits = || -> Result<(), Error> {
            self.shared.directory.sync_trash()?;
            while let Some(record) = policy::excess(&self.shared.trash.records()) {
                self.discard_entry(&record.entry.id, "the trash has reached a limit")?;
                self.shared.directory.delete_discarded();
            }
            Ok(())
        };
        if let Err(error) = apply_limits() {
            tracing::warn!(%error, "failed to complete an entry of the trash");
        }
        self.shared.room.wake();
    }
}

#[cfg(test)]
mod tests {
    use types::TaskId;
    use types::volume_trash::RestoreMode;

    use super::*;
    use crate::{PluginOptions, VolumeRequest};

    #[tokio::test]
    async fn volume_of_a_task_is_kept_after_its_first_hour() {
        let dir = tempfile::tempdir().unwrap();
        let store = VolumeStore::open(dir.path(), PluginOptions::default()).unwrap();
        let requests = [VolumeRequest { target: "/data".to_owned(), ..VolumeRequest::default() }];
        for (number, created_at) in [(1, Timestamp::now().0), (2, 1)] {
            let task = TaskId::from_number(number);
            store.attach(task, &format!("db.{number}"), &requests).await.unwrap();
            let name = requests[0].volume_name(task);
            std::fs::write(store.get(&name).unwrap().mountpoint.unwrap().join("rows"), "1")
                .unwrap();
            store.shared.lock().volumes.get_mut(&name).unwrap().created_at = created_at;
            store.release(task).unwrap();
        }
        let store = VolumeStore::open(dir.path(), PluginOptions::default()).unwrap();
        let entries = store.list_trash(None).entries;
        let reasons: Vec<_> = entries.iter().map(TrashEntry::describe_reason).collect();
        assert_eq!(reasons, ["removed with db.2"]);
        store.restore_entry(&entries[0].id, RestoreMode::Fail, Some("db"), None).unwrap();
        assert!(store.get("db").unwrap().mountpoint.unwrap().join("rows").exists());
    }
}
