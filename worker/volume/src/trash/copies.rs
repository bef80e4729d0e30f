//! The entries that deployments have saved. They share files with each other, so none of them
//! becomes a volume by a rename. A restore or a return gets a duplicate, and the entry stays.

use std::path::{Path, PathBuf};

use archive::mirror::Base;
use files::failed_to;
use tokio_util::sync::CancellationToken;
use types::Timestamp;
use types::volume_trash::{SavedCopy, TrashEntry, TrashReason};

use super::{Content, Kept, Record};
use crate::shadow::Mirror;
use crate::shadow::space::Usage;
use crate::{Error, Volume, VolumeStore};

/// An entry that is about to be read. It can be deleted meanwhile.
pub(crate) struct Source {
    pub(crate) entry: TrashEntry,
    pub(crate) content: Content,
    pub(crate) data: PathBuf,
    /// The properties that its volume had.
    pub(crate) volume: Volume,
}

/// The relation of a duplicate to its entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Duplicate {
    Independent,
    /// The disk had no room, so it consists of hard links. No program may write to it before
    /// [`VolumeStore::discard_copies`].
    Linked,
}

impl VolumeStore {
    /// Turns the finished copy of a volume in `staging/data` into an entry. `moment` is the time of
    /// its data. After an error, `staging` may still exist. Blocks.
    pub(crate) fn commit_copy(
        &self,
        volume: &Volume,
        staging: &Path,
        (saved, content): (SavedCopy, Content),
        moment: Timestamp,
    ) -> Result<TrashEntry, Error> {
        let mut record = self.shared.trash.new_record(volume, TrashReason::Saved);
        record.entry.saved = Some(saved);
        record.entry.created_at = moment;
        record.content = Some(content);
        // The sync can take long, so the lock is only taken afterward. Nothing else knows the ID.
        self.shared.directory.move_copy_to_trash(staging, volume, &record)?;
        let entry = record.entry.clone();
        let mut entries = self.shared.trash.entries.lock();
        entries.push(Kept { dir: entry.id.clone(), record, size_bytes: None });
        entries.sort_by_key(|kept| kept.record.entered);
        drop(entries);
        self.shared.directory.sync_trash()?;
        self.finish_entry();
        self.shared.directory.delete_discarded();
        Ok(entry)
    }

    /// The copy with which the next one of a volume shares its files. Blocks.
    pub(crate) fn latest_copy(&self, volume: &str) -> Option<(Base, Content)> {
        let entries = self.shared.trash.entries.lock();
        let kept = entries.iter().rfind(|kept| kept.record.is_copy_of(volume))?;
        Some((self.shared.directory.open_base(&kept.dir).ok()?, kept.record.content?))
    }

    /// The space that [`Self::discard_copies`] frees. Blocks.
    pub(crate) fn copies_bytes(&self, volume: &str) -> u64 {
        self.copies_of(volume).filter_map(|record| self.entry_size(&record.entry.id)).sum()
    }

    /// Durably removes all saved copies of a volume. The caller then deletes the discarded files.
    pub(crate) fn discard_copies(&self, volume: &str, cause: &str) -> Result<(), Error> {
        for record in self.copies_of(volume) {
            self.discard_early(&record, cause)?;
            self.shared.directory.sync_trash()?;
        }
        Ok(())
    }

    fn copies_of(&self, volume: &str) -> impl Iterator<Item = Record> {
        self.shared.trash.records().into_iter().filter(move |record| record.is_copy_of(volume))
    }

    /// Blocks.
    pub(crate) fn open_entry(&self, id: &str) -> Result<Source, Error> {
        let directory = &self.shared.directory;
        let entries = self.shared.trash.entries.lock();
        let found = entries.iter().find(|kept| kept.record.entry.id == id);
        let Kept { dir, record, .. } = found.ok_or_else(|| Error::NoEntry(id.to_owned()))?;
        let Record { entry, content, .. } = record.clone();
        let data = directory.entry_data(dir);
        let volume = directory.read_entry_volume(dir, &entry.volume)?;
        drop(entries);
        let content = content.unwrap_or_else(|| {
            let bytes = Usage::of(&data).bytes;
            Content { bytes, copied_bytes: bytes, is_file: false }
        });
        Ok(Source { entry, content, data, volume })
    }

    /// Fails if an entry was deleted, so that what was read from it can lack files.
    pub(crate) fn check_kept(&self, source: &Source) -> Result<(), Error> {
        let id = &source.entry.id;
        let is_kept =
            self.shared.trash.entries.lock().iter().any(|kept| kept.record.entry.id == *id);
        if is_kept { Ok(()) } else { Err(Error::NoEntry(id.clone())) }
    }

    /// The kind of duplicate for which the disk of the volumes has room. Blocks.
    pub(crate) fn duplicate_for(&self, source: &Source) -> Result<Duplicate, Error> {
        let has_room = self.spare_bytes()? > source.content.copied_bytes;
        Ok(if has_room { Duplicate::Independent } else { Duplicate::Linked })
    }

    /// Fills the first of two empty directories with the files of an entry. Blocks.
    pub(crate) fn duplicate(
        &self,
        source: &Source,
        kind: Duplicate,
        dirs: (PathBuf, PathBuf),
        stop: &CancellationToken,
    ) -> Result<(), Error> {
        let data = &source.data;
        let base = (kind == Duplicate::Linked).then(|| Base::original(data));
        let base = base.transpose().map_err(failed_to("open", data))?;
        Mirror::new(&source.entry.volume, data.clone(), dirs)?.with_base(base).finish(stop)?;
        self.check_kept(source)
    }
}
