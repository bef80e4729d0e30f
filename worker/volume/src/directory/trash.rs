//! The directories of the trash's entries. Each is the directory of a volume, with a record in
//! addition. They are named at random: an exchange leaves the replaced volume under the name of
//! the restored entry, so only the record has the ID. All functions block.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use archive::mirror::Base;
use files::{FileError, failed_to};

use super::{
    DATA, Directory, FENCE, KEPT, METADATA, REPLACED, default_volume, read_json, save_json,
};
use crate::trash::Record;
use crate::{Error, Volume};

/// The [`Record`] of an entry. It has no meaning in the directory of a volume.
const RECORD: &str = "entry.json";
/// The stamps of the files of a saved copy, by which the next one shares them.
const STAMPS: &str = "stamps";
const CLOCK: &str = "clock.json";

impl Directory {
    pub(crate) fn entry_dir(&self, dir: &str) -> PathBuf {
        self.root.join(KEPT).join(dir)
    }

    pub(crate) fn entry_data(&self, dir: &str) -> PathBuf {
        self.entry_dir(dir).join(DATA)
    }

    /// The names of the directories with their records, which are `None` if they are unreadable.
    /// Discards the directories that a crash has left without any data.
    pub(crate) fn read_entries(&self) -> Result<Vec<(String, Option<Record>)>, FileError> {
        let mut entries = vec![];
        let kept = self.root.join(KEPT);
        // A full or read-only disk does not prevent the start, so the first entry creates it.
        if !kept.exists() {
            return Ok(entries);
        }
        for dir in super::entry_names(&kept)? {
            let path = self.entry_dir(&dir);
            let record = read_json(&path.join(RECORD));
            let is_leftover = match std::fs::read_dir(path.join(DATA)) {
                Ok(mut files) => record.is_none() && files.next().is_none(),
                Err(error) => error.kind() == ErrorKind::NotFound,
            };
            if is_leftover {
                // The next start tries again.
                drop(self.discard(&path));
            } else if path.is_dir() {
                entries.push((dir, record));
            }
        }
        Ok(entries)
    }

    /// The properties that the volume of an entry had.
    pub(crate) fn read_entry_volume(&self, dir: &str, name: &str) -> Result<Volume, Error> {
        let stored = self.read_volume(format!("{KEPT}/{dir}"))?;
        let volume = stored.unwrap_or_else(|| default_volume(String::new()));
        Ok(Volume { name: name.to_owned(), ..volume })
    }

    /// Whether a volume has any file. One that cannot be read may have some.
    pub(crate) fn has_files(&self, volume: &Volume) -> bool {
        match std::fs::read_dir(self.data(volume)) {
            Ok(mut files) => files.next().is_some(),
            Err(error) => error.kind() != ErrorKind::NotFound,
        }
    }

    /// Gives a volume the record that makes it an entry once it is in the trash. Without a record,
    /// it removes that of an earlier entry.
    pub(crate) fn set_record(&self, name: &str, record: Option<&Record>) -> Result<(), FileError> {
        let path = self.root.join(name).join(RECORD);
        match record {
            Some(record) => save_json(&path, record),
            None => files::remove(&path).map_err(failed_to("remove", &path)),
        }
    }

    /// Moves a volume into the trash in one step. [`Self::sync_trash`] makes this durable.
    pub(crate) fn move_to_trash(&self, volume: &Volume, record: &Record) -> Result<(), FileError> {
        let dir = &record.entry.id;
        if volume.task.is_none() {
            self.set_record(&volume.name, Some(record))?;
            return self.move_dir_to_trash(&self.root.join(&volume.name), dir);
        }
        // The volume of a task only consists of its files.
        let path = self.entry_dir(dir);
        let data = self.data(volume);
        files::create_private_dir(&path).map_err(failed_to("create", &path))?;
        let moved = describe_entry(&path, volume, record).and_then(|()| {
            std::fs::rename(&data, path.join(DATA)).map_err(failed_to("rename", &data))
        });
        moved.inspect_err(|_| drop(self.discard(&path)))
    }

    /// Makes the copy of a volume in `staging` durable, and only then moves it into the trash.
    pub(crate) fn move_copy_to_trash(
        &self,
        staging: &Path,
        volume: &Volume,
        record: &Record,
    ) -> Result<(), FileError> {
        self.discard(&staging.join(REPLACED))?;
        self.sync_all()?;
        describe_entry(staging, volume, record)?;
        self.move_dir_to_trash(staging, &record.entry.id)
    }

    pub(crate) fn move_dir_to_trash(&self, path: &Path, dir: &str) -> Result<(), FileError> {
        let rename = || -> io::Result<()> {
            files::create_private_dir(&self.root.join(KEPT))?;
            std::fs::rename(path, self.entry_dir(dir))
        };
        rename().map_err(failed_to("rename", path))
    }

    /// Makes the names of all entries and volumes durable.
    pub(crate) fn sync_trash(&self) -> Result<(), FileError> {
        let kept = self.root.join(KEPT);
        files::sync_dir(&kept).map_err(failed_to("sync", &kept))?;
        self.sync_root()
    }

    /// Removes an entry, whose files [`Self::delete_discarded`] then deletes. A full disk can refuse
    /// even that, so they are then deleted in place.
    pub(crate) fn discard_entry(&self, dir: &str) -> Result<(), FileError> {
        let path = self.entry_dir(dir);
        self.discard(&path).or_else(|_| {
            // After a crash, the rest must not look like the complete volume.
            let removed =
                files::remove(&path.join(RECORD)).and_then(|()| files::remove_tree(&path));
            removed.map_err(failed_to("remove", &path))
        })
    }

    /// Prepares the directory of an entry for becoming a volume again.
    pub(crate) fn begin_restore(&self, dir: &str) -> Result<(), FileError> {
        let path = self.entry_dir(dir);
        // A user can have removed the volume of a move that the managers have forgotten.
        files::remove(&path.join(FENCE)).map_err(failed_to("unlock", &path))
    }

    pub(crate) fn open_base(&self, dir: &str) -> io::Result<Base> {
        Base::open(&self.entry_data(dir), &std::fs::read(self.entry_dir(dir).join(STAMPS))?)
    }

    pub(crate) fn read_clock(&self) -> Duration {
        read_json(&self.root.join(KEPT).join(CLOCK)).unwrap_or_default()
    }

    pub(crate) fn save_clock(&self, time: Duration) -> Result<(), FileError> {
        save_json(&self.root.join(KEPT).join(CLOCK), &time)
    }
}

/// The sync of the copy in `staging` makes them durable.
pub(crate) fn write_stamps(staging: &Path, stamps: &[u8]) -> Result<(), FileError> {
    std::fs::write(staging.join(STAMPS), stamps).map_err(failed_to("write", staging))
}

fn describe_entry(dir: &Path, volume: &Volume, record: &Record) -> Result<(), FileError> {
    save_json(&dir.join(METADATA), volume)?;
    save_json(&dir.join(RECORD), record)
}
