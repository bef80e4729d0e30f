//! The shadows of backups stay on the disk, so that the next backup only copies the changes. They
//! are a cache, which gives way to containers, moves and restores.
//!
//! ```text
//!          Export::cached_shadow             keep
//! absent ────────────────────────► lent ◄──────────► idle
//!    ▲                               │ drop            │ space is short, or no backup needs it
//!    └───────────────────────────────┴─────────────────┘
//! ```
//!
//! The files of a lent shadow never disappear: restic would save a snapshot that lacks them. If its
//! space is needed, the shadow is *recalled*. The backup then stops restic, and drops the shadow.
//!
//! Two services that share a volume can be saved at once. The second one gets a shadow of its own,
//! which is not kept.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use tokio_util::sync::CancellationToken;

use super::Mirror;
use super::space::{Space, Usage};
use crate::room::poll;
use crate::trash::Worth;
use crate::{Error, VolumeStore};

/// The time in which a backup must return a recalled shadow.
const RECALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The shadows, by the names of their directories. These only appear and go under its lock.
#[derive(Default, derive_more::Debug)]
#[debug("Cache {{ .. }}")]
pub(crate) struct Cache(Mutex<BTreeMap<String, Entry>>);

impl Cache {
    fn promised_bytes(&self) -> u64 {
        self.0.lock().values().map(|entry| entry.promised_bytes).sum()
    }
}

#[derive(Default)]
struct Entry {
    /// `None` while the shadow is lent.
    idle: Option<Mirror>,
    recall: CancellationToken,
    /// The size of the volume, which is the most that a removal of the shadow can free.
    volume_bytes: u64,
    /// The part of it that is not cloned.
    own_bytes: u64,
    /// The free space that the running pass is going to take.
    promised_bytes: u64,
}

/// A lent shadow. After an error, it is unusable.
pub struct CachedShadow {
    mirror: Mirror,
    usage: Usage,
    recall: CancellationToken,
    is_second: bool,
    loan: Loan,
}

/// Removes a shadow that is dropped instead of kept.
struct Loan {
    store: VolumeStore,
    name: String,
    is_returned: bool,
}

impl Drop for Loan {
    fn drop(&mut self) {
        if self.is_returned {
            return;
        }
        let shared = &self.store.shared;
        let mut entries = shared.shadows.0.lock();
        entries.remove(&self.name);
        if let Err(error) = shared.directory.discard_shadow(&self.name) {
            tracing::warn!(%error, "failed to remove the copy of a volume");
        }
        shared.directory.delete_discarded();
    }
}

impl CachedShadow {
    /// `None` if the disk has no room for the copy. The caller must have reserved the volume.
    pub(crate) fn borrow(
        store: &VolumeStore,
        name: &str,
        source: PathBuf,
        recall: &CancellationToken,
    ) -> Result<Option<Self>, Error> {
        let directory = &store.shared.directory;
        let key = shadow_name(name);
        let (loan, kept) = store.lend(&key, recall);
        let mirror = match kept.filter(|mirror| mirror.copies(&source)) {
            Some(mirror) => mirror,
            None => {
                let dirs = directory.begin_shadow(&loan.name)?;
                Mirror::new(name, source, dirs)?
            }
        };
        let usage = Usage::of(&mirror.source);
        let own_bytes = mirror.own_bytes(usage);
        let growth = own_bytes.saturating_sub(mirror.own_bytes(Usage::of(&mirror.path)));
        if directory.space()?.spare_bytes() <= growth {
            // The shadow of an earlier daemon may still be there.
            directory.delete_discarded_now();
        }
        let wanted_bytes = growth + store.shared.shadows.promised_bytes();
        let spare_bytes = directory.space()?.spare_bytes();
        if spare_bytes <= wanted_bytes
            && spare_bytes + store.trash_sizes().iter().sum::<u64>() > wanted_bytes
        {
            store.free_trash_for(wanted_bytes)?;
        }
        let spare_bytes = directory.space()?.spare_bytes();
        let mut entries = store.shared.shadows.0.lock();
        let promised: u64 = entries.values().map(|entry| entry.promised_bytes).sum();
        let has_room = spare_bytes > promised + growth;
        if let Some(entry) = entries.get_mut(&loan.name).filter(|_| has_room) {
            entry.volume_bytes = usage.bytes;
            entry.own_bytes = own_bytes;
            entry.promised_bytes = growth;
        }
        drop(entries);
        let is_second = loan.name != key;
        Ok(has_room.then_some(Self { mirror, usage, recall: recall.clone(), is_second, loan }))
    }

    #[must_use]
    pub fn path(&self) -> &Path {
        &self.mirror.path
    }

    /// The space that the volume occupies.
    #[must_use]
    pub fn volume_bytes(&self) -> u64 {
        self.usage.bytes
    }

    /// The space that the copy does not share with the volume.
    #[must_use]
    pub fn own_bytes(&self) -> u64 {
        self.mirror.own_bytes(self.usage)
    }

    /// Copies the volume while its containers run. Fails at a recall. Blocks.
    pub fn catch_up(&mut self) -> Result<(), Error> {
        self.mirror.catch_up(&self.recall)?;
        if let Some(entry) = self.loan.store.shared.shadows.0.lock().get_mut(&self.loan.name) {
            entry.promised_bytes = 0;
        }
        Ok(())
    }

    /// Copies the rest, while nothing writes to the volume. Fails at a recall. Blocks.
    pub fn finish(&mut self) -> Result<(), Error> {
        self.mirror.finish(&self.recall)
    }

    /// Returns a finished shadow to the cache. No program may read it any longer. Blocks.
    pub fn keep(self) -> Result<(), Error> {
        let Self { mut mirror, mut loan, recall, is_second, .. } = self;
        if is_second || recall.is_cancelled() {
            return Ok(());
        }
        mirror.receiver.release_clones()?;
        let shared = &loan.store.shared;
        shared.directory.trim_shadow(&loan.name)?;
        if let Some(entry) = shared.shadows.0.lock().get_mut(&loan.name) {
            entry.idle = Some(mirror);
            loan.is_returned = true;
        }
        Ok(())
    }
}

impl VolumeStore {
    fn lend(&self, volume: &str, recall: &CancellationToken) -> (Loan, Option<Mirror>) {
        let mut entries = self.shared.shadows.0.lock();
        let mut name = volume.to_owned();
        // The name of a volume never starts with `+`.
        let mut number = 0;
        while entries.get(&name).is_some_and(|entry| entry.idle.is_none()) {
            number += 1;
            name = format!("+{number}");
        }
        let entry = entries.entry(name.clone()).or_default();
        entry.recall = recall.clone();
        self.shared.room.wake();
        (Loan { store: self.clone(), name, is_returned: false }, entry.idle.take())
    }

    /// Removes the idle shadows of all other volumes, and those that an earlier daemon has left.
    /// No program of that daemon may still read them. Blocks.
    pub fn retain_shadows(&self, is_kept: impl Fn(&str) -> bool) -> Result<(), Error> {
        let mut entries = self.shared.shadows.0.lock();
        entries.retain(|name, entry| entry.idle.is_none() || is_kept(name));
        Ok(self.shared.directory.retain_shadows(|name| entries.contains_key(name))?)
    }

    /// The space that each shadow took at its last backup, without the blocks of clones.
    #[must_use]
    pub fn shadow_sizes(&self) -> Vec<u64> {
        self.shared.shadows.0.lock().values().map(|entry| entry.own_bytes).collect()
    }

    /// The free space beyond the reserve for the containers. Blocks.
    pub fn spare_bytes(&self) -> Result<u64, Error> {
        Ok(self.shared.directory.space()?.spare_bytes())
    }

    /// Gives the containers their reserve, at the lowest cost. Returns the space beyond it. Blocks.
    pub fn keep_reserve(&self) -> Result<u64, Error> {
        self.free_cheap_entries()?;
        self.give_way(|space| space.spare_bytes() > 0)?;
        self.free_entries(Worth::RolledBack, |space| space.with_half_reserve().missing_bytes(0))?;
        self.spare_bytes()
    }

    /// Removes shadows for the node's collector, until it has enough space. Blocks.
    pub fn remove_shadows_until(&self, is_enough: &dyn Fn() -> bool) -> Result<(), Error> {
        self.give_way(|_space| is_enough()).map(drop)
    }

    /// Removes entries of the trash and shadows until this much is free. If they are not enough,
    /// asks the collector. Blocks.
    pub(crate) fn make_room(&self, needed_bytes: u64) -> Result<(), Error> {
        const MIB: u64 = 1 << 20;
        let cached: u64 =
            self.shared.shadows.0.lock().values().map(|entry| entry.volume_bytes).sum();
        let mut free_bytes = self.shared.directory.space()?.free_bytes;
        let could_fit =
            |free: u64| free + cached + self.trash_sizes().iter().sum::<u64>() >= needed_bytes;
        if free_bytes < needed_bytes && could_fit(free_bytes) {
            self.free_trash_for(needed_bytes)?;
            free_bytes = self.give_way(|space| space.free_bytes >= needed_bytes)?.free_bytes;
        }
        if free_bytes < needed_bytes {
            self.shared.collector.make_room(needed_bytes);
            free_bytes = self.shared.directory.space()?.free_bytes;
        }
        if free_bytes < needed_bytes {
            let needed_mib = needed_bytes.div_ceil(MIB);
            return Err(Error::NoSpace { needed_mib, free_mib: free_bytes / MIB });
        }
        Ok(())
    }

    /// Removes shadows while the space is not enough, and returns the space that is then free.
    fn give_way(&self, is_enough: impl Fn(Space) -> bool) -> Result<Space, Error> {
        let directory = &self.shared.directory;
        let has_ended = || directory.space().is_ok_and(&is_enough);
        let count = self.shared.shadows.0.lock().len();
        for _ in 0..count {
            if has_ended() {
                break;
            }
            self.remove_one_shadow()?;
            self.complete_removals(&is_enough)?;
        }
        Ok(directory.space()?)
    }

    /// Discards a shadow: one that is growing, or else an idle one, and the largest first.
    fn remove_one_shadow(&self) -> Result<(), Error> {
        let cache = &self.shared.shadows.0;
        let mut entries = cache.lock();
        let rank = |entry: &Entry| (entry.promised_bytes, entry.idle.is_some(), entry.volume_bytes);
        let first = entries.iter().max_by_key(|(_, entry)| rank(entry));
        let Some(name) = first.map(|(name, _)| name.clone()) else { return Ok(()) };
        tracing::warn!(volume = name, "removing the copy for backups, because its space is needed");
        if entries[&name].idle.is_none() {
            entries[&name].recall.cancel();
            drop(entries);
            poll(RECALL_TIMEOUT, || {
                cache.lock().get(&name).is_none_or(|entry| entry.idle.is_some())
            });
            entries = cache.lock();
        }
        if entries.get(&name).is_some_and(|entry| entry.idle.is_some()) {
            entries.remove(&name);
            self.shared.directory.discard_shadow(&name)?;
        }
        Ok(())
    }
}

/// The name of the directory with the shadow of a volume or a path.
#[must_use]
pub fn shadow_name(name: &str) -> String {
    if name.starts_with('/') {
        format!("@{}", hex::encode(Sha256::digest(name)))
    } else {
        name.to_owned()
    }
}
