//! The *trash* keeps the data of removed and replaced volumes, and copies from before deployments.
//!
//! ```text
//!          a removal, or an import or a restore that replaces it
//! volume ───────────────────────────────────────────────────────► entry ──► deleted
//!    ▲                           a restore                          │       seven days, no space,
//!    └──────────────────────────────────────────────────────────────┘       or on request
//! ```
//!
//! Each step is one rename or exchange of directories, and the record of an entry is written before
//! it. So after a crash, the data is either a volume or an entry. A directory whose record is
//! unreadable is an entry too, with an unknown name.
//!
//! The age of an entry comes from a clock that only runs while the daemon does. The date of the
//! machine therefore expires nothing.

pub(crate) mod copies;
mod entries;
mod policy;
mod restore;

use std::time::{Duration, Instant};

use files::FileError;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use types::Timestamp;
use types::deployer::{CONFINED_LABEL, Confinement};
use types::deployment::COPIED_FROM_LABEL;
use types::id::{OsRandom, RandomSource as _};
use types::stack::STACK_LABEL;
use types::volume_trash::{TrashEntry, TrashReason};

pub(crate) use self::policy::Worth;
use crate::directory::Directory;
use crate::volume::{Volume, is_random_name};

/// The age below which a volume is probably from a test, a one-off command or a crash loop.
const SHORT_LIFE: Duration = Duration::from_hours(1);
const ID_BYTES: usize = 6;

/// The stored description of an entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) entry: TrashEntry,
    /// The time of the trash's clock at which the entry was made.
    entered: Duration,
    /// Whether the volume was younger than [`SHORT_LIFE`].
    is_short_lived: bool,
    /// Whether a deployer has created the volume.
    is_confined: bool,
    /// Whether a prune has removed the volume, so that no user has given up its data.
    #[serde(default)]
    is_pruned: bool,
    /// Set for a copy that can share its files with others.
    #[serde(default)]
    content: Option<Content>,
}

impl Record {
    fn is_copy_of(&self, volume: &str) -> bool {
        self.entry.saved.is_some() && self.entry.volume == volume
    }

    /// Whether it has gone with a task or in a prune, or no user has given it a name.
    fn is_unwanted(&self) -> bool {
        self.is_pruned || self.entry.task.is_some() || is_random_name(&self.entry.volume)
    }
}

/// The files of a volume or a path.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Content {
    /// The space that they occupy.
    pub bytes: u64,
    /// The space that a copy takes on the disk of the volumes. Clones take none.
    pub(crate) copied_bytes: u64,
    /// Whether the path is a single file.
    pub(crate) is_file: bool,
}

#[derive(Debug)]
struct Kept {
    /// The name of its directory.
    dir: String,
    record: Record,
    /// Measured when it is first needed, because a removal must not wait for millions of files.
    size_bytes: Option<u64>,
}

#[derive(Debug)]
pub(crate) struct Trash {
    /// The oldest one comes first. Their directories only appear and go under this lock. Lock it
    /// after `writing`, and before `state`.
    entries: Mutex<Vec<Kept>>,
    opened_at: Instant,
    time_at_open: Duration,
    saved_time: Mutex<Duration>,
}

impl Trash {
    pub(crate) fn open(directory: &Directory) -> Result<Self, FileError> {
        let stored = directory.read_entries()?;
        let entered = stored.iter().filter_map(|(_, record)| Some(record.as_ref()?.entered));
        let time = entered.fold(directory.read_clock(), Duration::max);
        let to_kept = |(dir, record): (String, Option<Record>)| {
            let record = record.unwrap_or_else(|| {
                tracing::error!(dir, "failed to read the record of an entry of the trash");
                let volume = format!("unknown-{dir}");
                let created_at = Timestamp::now();
                let entry =
                    TrashEntry { id: dir.clone(), volume, created_at, ..TrashEntry::default() };
                Record { entry, entered: time, ..Record::default() }
            });
            Kept { dir, record, size_bytes: None }
        };
        let mut entries: Vec<Kept> = stored.into_iter().map(to_kept).collect();
        entries.sort_by_key(|kept| kept.record.entered);
        Ok(Self {
            entries: Mutex::new(entries),
            opened_at: Instant::now(),
            time_at_open: time,
            saved_time: Mutex::new(time),
        })
    }

    fn now(&self) -> Duration {
        self.time_at_open.saturating_add(self.opened_at.elapsed())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.lock().is_empty()
    }

    fn records(&self) -> Vec<Record> {
        self.entries.lock().iter().map(|kept| kept.record.clone()).collect()
    }

    /// The entry that gives way first, if it has at most this worth.
    pub(crate) fn next_to_go(&self, worth: Worth) -> Option<Record> {
        let records = self.records();
        let first = policy::ranked(&records).into_iter().next();
        first.filter(|(own, _)| *own <= worth).map(|(_, record)| record.clone())
    }

    fn new_record(&self, volume: &Volume, reason: TrashReason) -> Record {
        // A copy may leave its stack before it is masked, and so still belongs to its source. No
        // one saves it until then.
        let source = volume.labels.get(COPIED_FROM_LABEL).filter(|_| reason != TrashReason::Saved);
        Record {
            entry: TrashEntry {
                id: hex::encode(&OsRandom.bytes()[..ID_BYTES]),
                volume: volume.name.clone(),
                stack: source.or(volume.labels.get(STACK_LABEL)).cloned(),
                reason,
                created_at: Timestamp::now(),
                ..TrashEntry::default()
            },
            entered: self.now(),
            is_short_lived: is_short_lived(volume),
            is_confined: volume.labels.contains_key(CONFINED_LABEL),
            is_pruned: false,
            content: None,
        }
    }
}

/// A time of creation in the future comes from a wrong clock, and says nothing about the age.
fn is_short_lived(volume: &Volume) -> bool {
    let age = Timestamp::now().0.checked_sub(volume.created_at);
    age.is_some_and(|nanos| Duration::from_nanos(nanos) < SHORT_LIFE)
}

/// Whether a user may see and restore data of this stack.
fn may_access(deployer: Option<&Confinement>, stack: Option<&String>) -> bool {
    deployer.is_none_or(|deployer| stack.is_some_and(|stack| deployer.has_stack(stack)))
}
