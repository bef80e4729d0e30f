//! Restores entries, and keeps the volumes that restores and imports replace. For the managers, a
//! restore is an import.

use std::time::Duration;

use tokio_util::sync::CancellationToken;
use types::Timestamp;
use types::deployer::Confinement;
use types::stack::STACK_LABEL;
use types::volume::ANONYMOUS_LABEL;
use types::volume_owner::Ownership;
use types::volume_trash::{Disposal, RestoreMode, Restored, TrashEntry, TrashReason};

use super::copies::Duplicate;
use super::{Kept, Record, may_access};
use crate::{Error, IfNotEmpty, Import, Volume, VolumeStore};

/// How long a restore waits for the managers to learn of a volume.
const REPORT_WAIT_MAX: Duration = Duration::from_secs(10);
const REPORT_POLL: Duration = Duration::from_millis(20);

impl VolumeStore {
    /// Turns an entry into a volume, under its own name or `new_name`. Blocks.
    ///
    /// # Errors
    /// If a container that may run uses the volume, or if it has files that may not be replaced.
    pub fn restore_entry(
        &self,
        id: &str,
        mode: RestoreMode,
        new_name: Option<&str>,
        deployer: Option<&Confinement>,
    ) -> Result<Restored, Error> {
        let is_wanted =
            |entry: &TrashEntry| entry.id == id && may_access(deployer, entry.stack.as_ref());
        let mut entries = self.shared.trash.records().into_iter().map(|record| record.entry);
        let entry = entries.find(is_wanted).ok_or_else(|| Error::NoEntry(id.to_owned()))?;
        let name = new_name.unwrap_or(&entry.volume);
        if name.starts_with('/') && new_name.is_none() {
            let reason = "its copy only returns with `swarmctl rollback --data`, or as a volume with \
                          --as NAME";
            return Err(Error::RefusedPath { path: name.to_owned(), reason: reason.to_owned() });
        }
        let confined_to = entry.stack.as_deref().filter(|_| deployer.is_some());
        if let Some(stack) = confined_to {
            check_confined(stack, &entry, name, self.shared.lock().volumes.get(name))?;
        }
        let if_not_empty =
            if mode == RestoreMode::Fail { IfNotEmpty::Fail } else { IfNotEmpty::Replace };
        let import = self.begin_import(name, if_not_empty).map_err(|error| match error {
            // A deployer must not learn the names of other containers.
            Error::InUse { volume, user, .. }
                if confined_to.is_some_and(|stack| !user.starts_with(&format!("{stack}_"))) =>
            {
                Error::Busy { volume, reason: "a container of another user has it".to_owned() }
            }
            error => error,
        })?;
        if let Some(stack) = confined_to {
            let _writing = self.shared.begin_write();
            check_confined(stack, &entry, name, self.shared.lock().volumes.get(name))?;
        }
        let replaced = if entry.saved.is_some() {
            let restored = self.restore_copy(&import, &entry);
            self.shared.directory.end_import(name)?;
            restored?
        } else {
            let _writing = self.shared.begin_write();
            self.commit_entry(&import, &entry)?
        };
        Ok(Restored { volume: name.to_owned(), replaced, is_unreported: false })
    }

    /// Turns a duplicate of a saved copy into the volume.
    fn restore_copy(&self, import: &Import, entry: &TrashEntry) -> Result<Disposal, Error> {
        let directory = &self.shared.directory;
        let name = import.name();
        let source = self.open_entry(&entry.id)?;
        let kind = self.duplicate_for(&source)?;
        self.duplicate(&source, kind, directory.begin_import(name)?, &CancellationToken::new())?;
        directory.sync_import(name)?;
        let _writing = self.shared.begin_write();
        let existing = import.replaceable_volume()?;
        let former = Volume { name: name.to_owned(), ..source.volume };
        let volume = restored_properties(import, entry, existing.as_ref(), former);
        if kind == Duplicate::Linked {
            self.discard_copies(&entry.volume, "a restore has taken its files")?;
        }
        let reason = TrashReason::ReplacedByRestore;
        let replaced = self.commit_import(&volume, existing.as_ref(), reason)?;
        import.publish(&volume, existing.as_ref())?;
        Ok(replaced)
    }

    /// The caller must exclude other writers.
    fn commit_entry(&self, import: &Import, entry: &TrashEntry) -> Result<Disposal, Error> {
        let directory = &self.shared.directory;
        let name = import.name();
        let existing = import.replaceable_volume()?;
        let mut entries = self.shared.trash.entries.lock();
        let found = entries.iter().position(|kept| kept.record.entry.id == entry.id);
        let position = found.ok_or_else(|| Error::NoEntry(entry.id.clone()))?;
        let dir = entries[position].dir.clone();
        let former = directory.read_entry_volume(&dir, name)?;
        let volume = restored_properties(import, entry, existing.as_ref(), former);
        let reason = TrashReason::ReplacedByRestore;
        let record = existing.as_ref().and_then(|old| self.record_of_replaced(old, reason));
        if existing.is_some() {
            directory.set_record(name, record.as_ref())?;
        }
        directory.begin_restore(&dir)?;
        directory.commit_volume(&directory.entry_dir(&dir), &volume, existing.is_some())?;
        entries.remove(position);
        let disposal = match record {
            Some(record) => {
                let id = record.entry.id.clone();
                entries.push(Kept { dir, record, size_bytes: None });
                Disposal::InTrash(id)
            }
            None => {
                // This is the empty volume, if any. After an error, the next start discards it.
                drop(directory.discard_entry(&dir));
                directory.delete_discarded();
                Disposal::NothingKept
            }
        };
        drop(entries);
        self.finish_entry();
        import.publish(&volume, existing.as_ref())?;
        Ok(disposal)
    }

    fn record_of_replaced(&self, old: &Volume, reason: TrashReason) -> Option<Record> {
        self.shared.directory.has_files(old).then(|| self.shared.trash.new_record(old, reason))
    }

    /// Turns the files of an import into `volume`, and `existing` into an entry. The caller must
    /// exclude other writers.
    pub(crate) fn commit_import(
        &self,
        volume: &Volume,
        existing: Option<&Volume>,
        reason: TrashReason,
    ) -> Result<Disposal, Error> {
        let directory = &self.shared.directory;
        let staging = directory.import_dir(&volume.name);
        let Some(record) = existing.and_then(|old| self.record_of_replaced(old, reason)) else {
            directory.commit_volume(&staging, volume, existing.is_some())?;
            return Ok(Disposal::NothingKept);
        };
        // Each start of the daemon deletes the directory of imports, so the old files must never
        // be there. The exchange therefore takes place in the trash.
        let id = record.entry.id.clone();
        directory.set_record(&volume.name, Some(&record))?;
        directory.move_dir_to_trash(&staging, &id)?;
        let exists = true;
        let committed = directory.commit_volume(&directory.entry_dir(&id), volume, exists);
        committed.inspect_err(|_| drop(directory.discard_entry(&id)))?;
        self.shared.trash.entries.lock().push(Kept { dir: id.clone(), record, size_bytes: None });
        self.finish_entry();
        Ok(Disposal::InTrash(id))
    }

    /// Waits briefly until the leader has listed the owners of a volume, which shows that the
    /// managers know it. Otherwise, the next deployment could create it on another node.
    pub async fn until_reported(&self, name: &str) -> bool {
        let is_unknown = |volume: &Volume| *volume.ownership() == Ownership::Unknown;
        let is_awaited = || self.shared.lock().volumes.get(name).is_some_and(is_unknown);
        let deadline = tokio::time::Instant::now() + REPORT_WAIT_MAX;
        while is_awaited() && tokio::time::Instant::now() < deadline {
            tokio::time::sleep(REPORT_POLL).await;
        }
        !is_awaited()
    }
}

fn restored_properties(
    import: &Import,
    entry: &TrashEntry,
    existing: Option<&Volume>,
    mut former: Volume,
) -> Volume {
    if import.name() != entry.volume {
        former.labels.remove(ANONYMOUS_LABEL);
    }
    // The data is as old as before, and a damaged file has lost that time.
    let times = existing.into_iter().chain([&former]).map(|volume| volume.created_at);
    let created_at = times.filter(|time| *time > 0).min().unwrap_or_else(|| Timestamp::now().0);
    Volume { created_at, ..import.new_properties(existing, former) }
}

/// Keeps a deployer to the volumes and names of a stack. `shop_x_data` could belong to `shop_x`.
fn check_confined(
    stack: &str,
    entry: &TrashEntry,
    name: &str,
    existing: Option<&Volume>,
) -> Result<(), Error> {
    let volume = name.to_owned();
    let Some(existing) = existing else {
        let rest = name.strip_prefix(stack).and_then(|rest| rest.strip_prefix('_'));
        if name == entry.volume || rest.is_some_and(|rest| !rest.contains(['_', '.'])) {
            return Ok(());
        }
        return Err(Error::NameOutsideStack { volume, stack: stack.to_owned() });
    };
    if existing.labels.get(STACK_LABEL).is_some_and(|own| own == stack) {
        return Ok(());
    }
    Err(Error::OfOtherStack { volume, stack: stack.to_owned() })
}
