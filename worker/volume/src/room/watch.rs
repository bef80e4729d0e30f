//! Watches the disk, and deletes entries of the trash for space.

use std::time::Duration;

use background::blocking;

use super::poll;
use crate::shadow::space::Space;
use crate::trash::Worth;
use crate::{Error, VolumeStore};

/// The disk is checked again before a task with this speed could have reached the reserve.
const WRITTEN_BYTES_PER_MS: u64 = 2 << 20;
const CHECK_PERIOD_MIN: Duration = Duration::from_millis(100);
const CHECK_PERIOD_MAX: Duration = Duration::from_secs(30);
/// XFS and Btrfs free the blocks of removed files in the background.
const FREEING_TIMEOUT: Duration = Duration::from_secs(1);

impl VolumeStore {
    /// Expires the trash, and makes it and the shadows give way. Never ends.
    pub async fn watch_disk(self) {
        loop {
            let store = self.clone();
            let delay = blocking(move || store.check_disk()).await.unwrap_or_else(|error| {
                tracing::warn!(%error, "failed to free the space of the trash and of copies");
                Some(CHECK_PERIOD_MAX)
            });
            tokio::select! {
                () = self.shared.room.wake.notified() => {}
                () = tokio::time::sleep(delay.unwrap_or_default()), if delay.is_some() => {}
            }
        }
    }

    /// Returns the time until the next check; `None` while nothing could give way. Blocks.
    fn check_disk(&self) -> Result<Option<Duration>, Error> {
        if self.shared.trash.is_empty() && self.shadow_sizes().is_empty() {
            return Ok(None);
        }
        let spare_bytes = self.keep_reserve()?;
        self.expire_trash()?;
        let time = Duration::from_millis(spare_bytes / WRITTEN_BYTES_PER_MS);
        Ok(Some(time.clamp(CHECK_PERIOD_MIN, CHECK_PERIOD_MAX)))
    }

    /// Deletes entries of the trash until this much can be written without taking the reserve.
    /// Blocks.
    pub fn free_trash_for(&self, wanted_bytes: u64) -> Result<(), Error> {
        self.free_entries(Worth::RolledBack, |space| space.missing_bytes(wanted_bytes))
    }

    /// Deletes the entries whose loss costs little, as far as the reserve needs that. Returns
    /// whether it is free. Blocks.
    pub(crate) fn free_cheap_entries(&self) -> Result<bool, Error> {
        if self.spare_bytes()? == 0 {
            self.free_entries(Worth::ShortLived, |space| space.missing_bytes(0))?;
            return Ok(self.spare_bytes()? > 0);
        }
        Ok(true)
    }

    /// Deletes entries of at most this worth, until no more bytes are missing. Blocks.
    pub(crate) fn free_entries(
        &self,
        worth: Worth,
        missing: impl Fn(Space) -> u64,
    ) -> Result<(), Error> {
        let directory = &self.shared.directory;
        let _freeing = self.shared.room.freeing.lock();
        let is_enough = |space: Space| missing(space) == 0;
        if self.shared.trash.is_empty() || is_enough(directory.space()?) {
            return Ok(());
        }
        // The files of an earlier removal may still be on the disk.
        directory.delete_discarded_now();
        while self.shared.trash.next_to_go(worth).is_some() && !is_enough(directory.space()?) {
            // Waiting for the space of each single entry would be too slow for a busy writer.
            let mut missing_bytes = missing(directory.space()?);
            while missing_bytes > 0
                && let Some(size_bytes) = self.discard_next_entry(worth)?
            {
                missing_bytes = missing_bytes.saturating_sub(size_bytes);
            }
            self.complete_removals(is_enough)?;
        }
        Ok(())
    }

    /// Deletes the discarded files, and waits briefly until the disk shows enough space. Blocks.
    pub(crate) fn complete_removals(&self, is_enough: impl Fn(Space) -> bool) -> Result<(), Error> {
        let directory = &self.shared.directory;
        let has_ended = || directory.space().is_ok_and(&is_enough);
        directory.delete_discarded_now();
        if !has_ended() {
            // Btrfs only frees blocks when it commits a transaction.
            directory.sync_all()?;
            poll(FREEING_TIMEOUT, has_ended);
        }
        Ok(())
    }
}
