//! The entries of a node's trash: removed or replaced volumes, and copies from before deployments.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::Timestamp;

/// How long an entry stays. Only the time in which the daemon runs counts.
pub const TRASH_RETENTION: Duration = Duration::from_hours(7 * 24);

/// The data of one volume in the trash of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrashEntry {
    /// Twelve random hexadecimal digits.
    pub id: String,
    pub volume: String,
    /// The stack in the label of the volume.
    pub stack: Option<String>,
    pub reason: TrashReason,
    /// The task that had this volume without a name.
    pub task: Option<String>,
    /// Set if the reason is [`TrashReason::Saved`].
    pub saved: Option<SavedCopy>,
    /// The moment of the data, by the clock of the node.
    pub created_at: Timestamp,
    /// The time for which the daemon has run since. It orders the entries of one node.
    #[serde(skip)]
    pub age: Duration,
    /// Cloned files count in full.
    #[serde(skip)]
    pub size_bytes: u64,
}

/// The event that has put data into the trash.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TrashReason {
    Removed,
    ReplacedByImport,
    ReplacedByRestore,
    ReplacedByRollback,
    /// A deployment has copied the volume.
    Saved,
    /// The record is damaged, or from a later release.
    #[default]
    #[serde(other)]
    Unknown,
}

/// The deployment that a stack had when its volume was copied.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedCopy {
    /// The number of the deployment.
    pub deployment: u64,
    /// Its time of creation, by the clock of the managers.
    pub deployed_at: Timestamp,
    /// Whether that deployment has not succeeded. It may then have changed the data, so this copy
    /// never displaces the one from before the first attempt.
    pub is_retry: bool,
    // previous release: without this field, its daemon cannot read the record of the entry.
    pub is_rollback: bool,
    /// Whether the copy may share files with an earlier one. See [`crate::Cluster::is_settled`].
    #[serde(default)]
    pub shares_files: bool,
}

/// A volume with its files on the node, which an entry could replace.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PresentVolume {
    pub name: String,
    pub stack: Option<String>,
    /// Whether a task or a local container that may run mounts it.
    pub is_in_use: bool,
    /// Whether one of these is a local container.
    pub has_local_user: bool,
    /// Whether a service uses it, or would use it with more replicas.
    pub is_owned: bool,
}

/// The trash of a node, as one user may see it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TrashListing {
    /// The oldest entry comes first.
    pub entries: Vec<TrashEntry>,
    pub volumes: Vec<PresentVolume>,
}

/// The behavior of a restore whose volume exists and has files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RestoreMode {
    #[default]
    Fail,
    Replace,
}

/// The fate of the files of a volume that was removed or replaced.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Disposal {
    /// It was empty, had no name and was new, or had its files elsewhere.
    #[default]
    NothingKept,
    /// They are the entry with this ID.
    InTrash(String),
    /// They were deleted, because the disk is nearly full.
    NoRoom,
}

/// The result of a restore.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Restored {
    pub volume: String,
    pub replaced: Disposal,
    /// Whether the managers have yet to learn of the volume, and could start a task elsewhere.
    pub is_unreported: bool,
}

impl TrashEntry {
    /// Why it is in the trash, for people.
    #[must_use]
    pub fn describe_reason(&self) -> String {
        match (self.reason, &self.task, &self.saved) {
            (_, _, Some(saved)) => format!("saved from deployment {}", saved.deployment),
            (_, Some(task), _) => format!("removed with {task}"),
            (TrashReason::Removed, ..) => "removed".to_owned(),
            (TrashReason::ReplacedByImport, ..) => "replaced by an import".to_owned(),
            (TrashReason::ReplacedByRestore, ..) => "replaced by a restore".to_owned(),
            (TrashReason::ReplacedByRollback, ..) => "replaced by a rollback".to_owned(),
            (TrashReason::Saved | TrashReason::Unknown, ..) => "unknown".to_owned(),
        }
    }
}
