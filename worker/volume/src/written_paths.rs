//! The absolute paths to which tasks have written. Such a path is *missing* if it is absent, or is
//! now another, empty directory, as when its disk is not mounted. No task starts on a missing path,
//! and no backup saves it, until it returns or a user gives it up.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use serde::{Deserialize, Serialize};
use types::volume_layout::TMP;

use crate::directory::save_json;

const FILE: &str = ".paths.json";
/// Beyond this number, the oldest notes are dropped.
const PATHS_MAX: usize = 4096;

#[derive(Debug)]
pub(crate) struct WrittenPaths {
    file: PathBuf,
    /// The oldest one comes first.
    notes: Vec<Note>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Note {
    path: String,
    identity: Identity,
    pub(crate) stack: Option<String>,
    /// For a path below `/tmp`, which a reboot may empty, the boot in which it was written.
    boot_id: Option<String>,
}

/// The numbers of devices can change in a reboot, so they are no part of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Identity {
    inode: u64,
    created_at: Option<SystemTime>,
}

impl Identity {
    fn of(metadata: &Metadata) -> Self {
        Self { inode: metadata.ino(), created_at: metadata.created().ok() }
    }
}

impl Note {
    /// Describes a path as it is now, if it exists. Blocks.
    pub(crate) fn take(path: String, stack: Option<String>) -> Option<Self> {
        let identity = Identity::of(&std::fs::metadata(&path).ok()?);
        let boot_id = boot_id_for(&path);
        Some(Self { path, identity, stack, boot_id })
    }

    pub(crate) fn is_missing(&self) -> bool {
        if self.boot_id != boot_id_for(&self.path) {
            return false;
        }
        let Ok(metadata) = std::fs::metadata(&self.path) else { return true };
        let is_empty = || std::fs::read_dir(&self.path).is_ok_and(|mut all| all.next().is_none());
        Identity::of(&metadata) != self.identity && is_empty()
    }
}

fn boot_id_for(path: &str) -> Option<String> {
    let read = || std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok();
    Path::new(path).starts_with(TMP).then(read).flatten()
}

impl WrittenPaths {
    pub(crate) fn read(dir: &Path) -> Self {
        let file = dir.join(FILE);
        let notes = std::fs::read(&file).ok().and_then(|json| serde_json::from_slice(&json).ok());
        Self { file, notes: notes.unwrap_or_default() }
    }

    pub(crate) fn get(&self, path: &str) -> Option<Note> {
        self.notes.iter().find(|note| note.path == path).cloned()
    }

    pub(crate) fn insert(&mut self, note: Note) {
        if self.notes.contains(&note) {
            return;
        }
        self.notes.retain(|old| old.path != note.path);
        let excess = (self.notes.len() + 1).saturating_sub(PATHS_MAX);
        self.notes.drain(..excess);
        self.notes.push(note);
        self.save();
    }

    pub(crate) fn forget(&mut self, path: &str) {
        self.notes.retain(|note| !Path::new(&note.path).starts_with(path));
        self.save();
    }

    /// Lets a stack whose data was given up start on new paths.
    pub(crate) fn forget_stack(&mut self, stack: &str) {
        self.notes.retain(|note| note.stack.as_deref() != Some(stack));
        self.save();
    }

    /// An error is only logged, because a full disk must not keep a database from starting.
    fn save(&self) {
        if let Err(error) = save_json(&self.file, &self.notes) {
            tracing::warn!(%error, "failed to save the paths to which tasks have written");
        }
    }
}
