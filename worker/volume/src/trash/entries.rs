//! Adds, lists and deletes the entries of the trash.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use types::deployer::Confinement;
use types::node::NODE_VOLUMES_MAX;
use types::stack::STACK_LABEL;
use types::volume::ANONYMOUS_LABEL;
use types::volume_trash::{
    Disposal, PresentVolume, TRASH_RETENTION, TrashEntry, TrashListing, TrashReason,
};
use types::{Event, EventKind, Timestamp};

use super::{Kept, Record, Worth, is_short_lived, may_access, policy};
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
        let mut listing = self.list_unmeasured_trash(deployer);
        listing.entries.retain_mut(|entry| {
            self.entry_size(&entry.id).map(|size_bytes| entry.size_bytes = size_bytes).is_some()
        });
        listing
    }

    /// Like [`Self::list_trash`], without the sizes.
    pub fn list_unmeasured_trash(&self, deployer: Option<&Confinement>) -> TrashListing {
        let trash = &self.shared.trash;
        let mut records = trash.records();
        records.retain(|record| may_access(deployer, record.entry.stack.as_ref()));
        let with_age = |record: Record| TrashEntry {
            age: trash.now().saturating_sub(record.entered),
            ..record.entry
        };
        let entries = records.into_iter().map(with_age).collect();
        let state = self.shared.lock();
        let is_listed = |volume: &&Volume| {
            volume.task.is_none()
                && volume.has_directory()
                && may_access(deployer, volume.labels.get(STACK_LABEL))
        };
        let describe = |volume: &Volume| PresentVolume {
            name: volume.name.clone(),
            stack: volume.labels.get(STACK_LABEL).cloned(),
            is_in_use: state.is_in_use(&volume.name),
            has_local_user: state
                .users_of(&volume.name)
                .any(|user| user.is_local && user.activity != Activity::Idle),
            is_owned: !volume.ownership().owners().is_empty(),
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
    pub(super) fn entry_size(&self, id: &str) -> Option<u64> {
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
        // The other copies of the volume now have a larger part of the files that they shared.
        for kept in entries.iter_mut().filter(|kept| kept.record.is_copy_of(&volume)) {
            kept.size_bytes = None;
        }
        self.shared.notify();
        tracing::info!(id, volume, cause, "deleted an entry of the trash");
        Ok(true)
    }

    /// Discards an entry before its time, and reports that as an event.
    pub(super) fn discard_early(&self, record: &Record, cause: &str) -> Result<(), Error> {
        let TrashEntry { id, volume, .. } = &record.entry;
        if self.discard_entry(id, cause)? {
            let event = Event::local(Timestamp::now(), EventKind::Volume, "trash_deleted", volume);
            self.events.report(event.with("entry", id).with("cause", cause));
        }
        Ok(())
    }

    /// Discards the entry that gives way first, and returns its size. `None` if each has more worth.
    pub(crate) fn discard_next_entry(&self, worth: Worth) -> Result<Option<u64>, Error> {
        let Some(record) = self.shared.trash.next_to_go(worth) else { return Ok(None) };
        let size_bytes = self.entry_size(&record.entry.id).unwrap_or_default();
        self.discard_early(&record, "its space is needed")?;
        Ok(Some(size_bytes))
    }

    /// The space of the entries that have at most this worth. Blocks.
    pub(crate) fn yielding_bytes(&self, worth: Worth) -> u64 {
        let records = self.shared.trash.records();
        let mut yielding = policy::ranked(&records);
        yielding.retain(|(own, _)| *own <= worth);
        yielding.iter().filter_map(|(_, record)| self.entry_size(&record.entry.id)).sum()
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

    /// Whether the files of a volume become an entry when it is removed. A crash loop or a series of
    /// one-off containers would fill the trash with young ones.
    fn is_worth_keeping(&self, volume: &Volume, intent: Intent) -> bool {
        // A restored or imported volume has data that a user wanted.
        let is_scratch =
            intent == Intent::Cleanup && volume.imported_at.is_none() && is_short_lived(volume);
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
        if !self.is_worth_keeping(volume, intent) {
            return Ok(Disposal::NothingKept);
        }
        let mut record = self.shared.trash.new_record(volume, TrashReason::Removed);
        record.entry.task = task;
        record.is_pruned = intent == Intent::Prune && !volume.labels.contains_key(ANONYMOUS_LABEL);
        let id = record.entry.id.clone();
        // Entries of less worth give way to it.
        let missing_bytes = directory.space()?.with_half_reserve().missing_bytes(0);
        let is_full = missing_bytes > 0 && self.yielding_bytes(Worth::OnlyCopy) < missing_bytes;
        let mut entries = self.shared.trash.entries.lock();
        if !is_full {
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
        if intent == Intent::GiveUp && volume.task.is_none() {
            return Err(Error::NoRoomInTrash(volume.name.clone()));
        }
        tracing::warn!(volume = volume.name, "the disk has no room for a volume in the trash");
        Ok(Disposal::NoRoom)
    }

    /// Moves the volume that a return replaces into the trash, however full the disk is. The caller
    /// must exclude other writers.
    pub(crate) fn keep_rolled_back(&self, volume: &Volume) -> Result<(), Error> {
        let directory = &self.shared.directory;
        if !directory.has_files(volume) {
            return Ok(directory.remove(volume)?);
        }
        let record = self.shared.trash.new_record(volume, TrashReason::ReplacedByRollback);
        let mut entries = self.shared.trash.entries.lock();
        directory.move_to_trash(volume, &record)?;
        entries.push(Kept { dir: record.entry.id.clone(), record, size_bytes: None });
        drop(entries);
        self.finish_entry();
        Ok(())
    }

    /// Makes a new entry durable, and applies the limits. Errors are only logged, because the
    /// entry exists.
    pub(super) fn finish_entry(&self) {
        let apply_limits = || -> Result<(), Error> {
            self.shared.directory.sync_trash()?;
            while let Some(record) = policy::excess(&self.shared.trash.records()) {
                self.discard_early(record, "the trash has reached a limit")?;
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
