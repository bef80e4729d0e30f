//! The record of the files that a volume has received.

use std::collections::{BTreeMap, BTreeSet};

use oci::Digest;
use serde::{Deserialize, Serialize};
use types::deployment::DEPLOYMENTS_MAX;
use types::{ServiceId, TaskId};

use crate::listing::Entry;
use crate::owners::Owners;
use crate::{FilePath, Owner, Version};

/// A task that mounts a volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mounter {
    pub task: TaskId,
    pub service: ServiceId,
    pub service_name: String,
    /// `None` if the project has none of the paths that it mounts.
    pub version: Option<Version>,
    /// The user of its container.
    pub owner: Owner,
    /// Whether new files keep the owners that they have in the project. Otherwise `owner` gets them.
    #[serde(default)]
    pub keeps_owners: bool,
    #[serde(default)]
    pub is_read_only: bool,
}

impl Mounter {
    pub(super) fn expects_same(&self, other: &Self) -> bool {
        self.service == other.service && self.version == other.version
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Record {
    /// Each path as it was when the volume last received it.
    pub(super) received: BTreeMap<FilePath, Entry>,
    /// The files that a container has written or removed, and that the project has only copied.
    /// They equal their record, and still count as changed on the node.
    pub(super) copied_back: BTreeSet<FilePath>,
    /// The directories that have ever received a file.
    pub(super) seeded: BTreeSet<FilePath>,
    /// The directories that containers had filled before that.
    pub(super) filled: BTreeSet<FilePath>,
    /// The conflicts that the user has decided, with the entry that wins; `None` removes the path.
    pub(super) overwrites: BTreeMap<FilePath, Option<Entry>>,
    /// The latest replacement of each path.
    pub(super) replacements: BTreeMap<FilePath, Replacement>,
    /// The number of tasks that have started.
    pub(super) starts: u64,
    /// The tasks with a writable mount, each with its number in `starts`.
    pub(super) writers: BTreeMap<TaskId, u64>,
    /// The owners in the latest offer that was staged.
    pub(super) owners: Owners,
    /// The listing that is being applied. It is finished after a crash.
    pub(super) applying: Option<(Digest, Owner)>,
    /// [`Mounter::keeps_owners`] for that listing.
    pub(super) applying_keeps_owners: bool,
    pub(super) services: BTreeMap<String, History>,
    /// The tasks that have not ended, the latest one last.
    pub(super) tasks: Vec<Mounter>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Replacement {
    pub(super) previous: Entry,
    /// Whether it was one of the [`Record::overwrites`].
    pub(super) is_accepted: bool,
    /// [`Record::starts`] at that time.
    pub(super) starts: u64,
}

/// The listings of a service. Refused deployments only stage theirs, so they cannot displace one
/// that a rollback needs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct History {
    pub(super) staged: Recent,
    pub(super) applied: Recent,
    /// The latest task whose version was applied.
    pub(super) current: Option<Mounter>,
}

/// As many listings as rollbacks can reach, the latest one first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Recent(pub(super) Vec<Digest>);

impl Recent {
    pub(super) fn add(&mut self, listing: Digest) {
        self.0.retain(|other| *other != listing);
        self.0.truncate(DEPLOYMENTS_MAX);
        self.0.insert(0, listing);
    }
}

impl Record {
    pub(super) fn current(&self, service: &str) -> Option<&Mounter> {
        self.services.get(service)?.current.as_ref()
    }

    /// The listings that tasks may still name.
    pub(super) fn listings(&self) -> BTreeSet<Digest> {
        let lists = self.services.values().flat_map(|history| [&history.staged, &history.applied]);
        lists.flat_map(|recent| &recent.0).copied().collect()
    }

    /// Like [`Self::note`], for a path that was written or removed for the project.
    pub(super) fn note_written(&mut self, path: &FilePath, entry: Option<&Entry>) {
        self.copied_back.remove(path);
        let replacement = entry.and(self.received.get(path)).map(|previous| Replacement {
            previous: previous.clone(),
            is_accepted: self.overwrites.contains_key(path),
            starts: self.starts,
        });
        self.note(path, entry);
        self.replacements.extend(replacement.map(|replacement| (path.clone(), replacement)));
    }

    /// Like [`Self::note`], for a path whose content needed no change.
    pub(super) fn note_found(&mut self, path: &FilePath, entry: Option<&Entry>) {
        let is_of_container = match (self.received.get(path), entry) {
            (Some(old), Some(new)) => !old.is_like(new),
            (old, new) => old.or(new).is_some_and(|only| !only.is_directory()),
        };
        if is_of_container {
            self.copied_back.insert(path.clone());
        }
        self.note(path, entry);
    }

    /// Notes that a path has received an entry, or its removal.
    fn note(&mut self, path: &FilePath, entry: Option<&Entry>) {
        self.overwrites.remove(path);
        self.replacements.remove(path);
        let Some(entry) = entry else {
            self.received.remove(path);
            return;
        };
        if !entry.is_directory() && !path.is_placeholder() {
            self.seeded.extend(path.ancestors().skip(1));
        }
        self.received.insert(path.clone(), entry.clone());
    }
}
