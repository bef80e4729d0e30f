//! A consistent backup without a second copy, for the option `copy=off`.
//!
//! restic uploads the volumes while their containers run, and once more while they are paused. Both
//! snapshots are drafts, because restic would outlast the pause if this daemon died. The second one
//! only gets its tags when the pause is known to have held.

use std::sync::Arc;

use types::backup::BackupOrder;
use volume::Export;

use super::{Copies, Saved};
use crate::Error;
use crate::restic::{Directories, NewSnapshot, Reading};

impl Copies {
    pub(super) async fn save_in_place(
        &self,
        order: &BackupOrder,
        exports: Vec<Export>,
        directories: &Directories,
        mut new: NewSnapshot,
    ) -> Result<Saved, Error> {
        let repository = &order.repository;
        // A paused task cannot react to the signal that stops it.
        let drafted = tokio::select! {
            drafted = self.draft(order, exports, directories, &mut new) => drafted,
            () = self.until_ended(order) => return Err(Error::TaskEnded),
        };
        match drafted {
            Ok(draft) => {
                let snapshot =
                    self.restic.adopt_draft(repository, &draft.snapshot, &new.tags).await?;
                Ok(Saved { snapshot, ..draft })
            }
            Err(error) => {
                self.restic.tools.until_stopped().await;
                // If this fails too, the care after the next successful backup removes them.
                drop(self.restic.forget_drafts(repository, new.tags.slot).await);
                Err(error)
            }
        }
    }

    async fn draft(
        &self,
        order: &BackupOrder,
        exports: Vec<Export>,
        directories: &Directories,
        new: &mut NewSnapshot,
    ) -> Result<Saved, Error> {
        let repository = &order.repository;
        let limit = order.settings.pause;
        self.restic.save_as(Reading::ChangingDraft, repository, new, directories).await?;
        // A write to a mapped file need not change the time by which restic skips it.
        new.rereads = true;
        new.tags.time = self.system.now();
        let pause = self.pause(&Arc::new(exports), limit).await?;
        let saving = self.restic.save_as(Reading::Draft, repository, new, directories);
        let saved = tokio::time::timeout(limit, saving).await;
        let (Ok(snapshot), Some(length)) = (saved, pause.end().await?) else {
            return Err(Error::ReadingTooSlow(limit));
        };
        Ok(Saved {
            snapshot: snapshot?,
            made_at: new.tags.time,
            pause: length,
            disk_bytes: new.tags.disk_bytes,
            disk_bytes_max: 0,
        })
    }
}
