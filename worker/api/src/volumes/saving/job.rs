//! One copy of a save: that of a volume for the trash, or that of a slot's volumes for its backup.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc::OwnedPermit;
use tokio_util::sync::CancellationToken;
use types::Timestamp;
use types::backup::BackupOrder;
use types::volume_trash::SavedCopy;
use volume::{CachedShadow, Cost, Export, TrashCopy};

use super::{Omission, Subject};
use crate::volumes::schedules::Upload;

const BACKUP_PAUSE_MAX: Duration = Duration::from_secs(10);

/// All of its passes block.
pub(super) struct Job {
    pub(super) subject: Subject,
    pub(super) volumes: BTreeSet<String>,
    /// Ends a pass. The store also cancels it if it needs the space of a shadow.
    pub(super) stop: CancellationToken,
    /// The time that its latest step has taken.
    pub(super) pass_time: Duration,
    target: Target,
}

/// The lists have a copy for each volume once the job has begun.
enum Target {
    Trash { cost: Cost, copies: Vec<TrashCopy> },
    Backup { order: Box<BackupOrder>, upload: OwnedPermit<Upload>, shadows: Vec<CachedShadow> },
}

impl Job {
    pub(super) fn for_trash(volume: String, cost: Cost) -> Self {
        let target = Target::Trash { cost, copies: vec![] };
        Self::new(Subject::Volume(volume.clone()), [volume].into(), target)
    }

    pub(super) fn for_backup(order: BackupOrder, upload: OwnedPermit<Upload>) -> Self {
        let subject = Subject::Backup(order.record.name.clone());
        let volumes = order.volumes.clone();
        let target = Target::Backup { order: Box::new(order), upload, shadows: vec![] };
        Self::new(subject, volumes, target)
    }

    fn new(subject: Subject, volumes: BTreeSet<String>, target: Target) -> Self {
        Self { subject, volumes, stop: CancellationToken::new(), pass_time: Duration::ZERO, target }
    }

    /// A large volume can need more than the `usual` pause, and its schedule already allows that.
    pub(super) fn pause_limit(&self, usual: Duration) -> Duration {
        match &self.target {
            Target::Trash { .. } => usual,
            Target::Backup { order, .. } => order.settings.pause.min(BACKUP_PAUSE_MAX).max(usual),
        }
    }

    /// Copies the volumes while their containers run.
    pub(super) fn begin(&mut self, exports: &[Arc<Export>]) -> Result<(), Omission> {
        for export in exports {
            match &mut self.target {
                Target::Trash { cost, copies } => {
                    let mut copy = export.trash_copy(*cost)?.ok_or(Omission::NoRoom)?;
                    copy.catch_up(&self.stop)?;
                    copies.push(copy);
                }
                Target::Backup { shadows, .. } => {
                    let mut shadow = export.cached_shadow(&self.stop)?.ok_or(Omission::NoRoom)?;
                    shadow.catch_up()?;
                    shadows.push(shadow);
                }
            }
        }
        Ok(())
    }

    /// Copies the rest. It can be repeated.
    pub(super) fn finish(&mut self) -> Result<(), Omission> {
        Ok(match &mut self.target {
            Target::Trash { copies, .. } => {
                copies.iter_mut().try_for_each(|copy| copy.finish(&self.stop))
            }
            Target::Backup { shadows, .. } => shadows.iter_mut().try_for_each(CachedShadow::finish),
        }?)
    }

    pub(super) fn deliver(
        self,
        saved: SavedCopy,
        moment: Timestamp,
        pause: Duration,
    ) -> Result<(), volume::Error> {
        match self.target {
            Target::Trash { copies, .. } => {
                copies.into_iter().try_for_each(move |copy| copy.commit(saved.clone(), moment))
            }
            Target::Backup { order, upload, shadows } => {
                let recall = self.stop;
                upload.send(Upload { order: *order, shadows, recall, made_at: moment, pause });
                Ok(())
            }
        }
    }
}
