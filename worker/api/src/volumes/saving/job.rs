//! One copy of a save: that of a volume for the trash, or that of a slot's volumes for its backup.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc::OwnedPermit;
use tokio_util::sync::CancellationToken;
use types::Timestamp;
use types::backup::BackupOrder;
use types::volume_trash::{SavedCopy, TrashEntry};
use volume::{CachedShadow, Content, Export, TrashCopy};

use super::{Omission, Subject};
use crate::volumes::schedules::Upload;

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
    Trash { content: Content, saved: SavedCopy, copies: Vec<TrashCopy> },
    Backup { order: Box<BackupOrder>, upload: OwnedPermit<Upload>, shadows: Vec<CachedShadow> },
}

impl Job {
    pub(super) fn for_trash(volume: String, content: Content, saved: SavedCopy) -> Self {
        let target = Target::Trash { content, saved, copies: vec![] };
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

    pub(super) fn is_backup(&self) -> bool {
        matches!(self.target, Target::Backup { .. })
    }

    /// Copies the volumes while their containers run.
    pub(super) fn begin(&mut self, exports: &[Arc<Export>]) -> Result<(), Omission> {
        for export in exports {
            match &mut self.target {
                Target::Trash { content, saved, copies } => {
                    copies.push(export.trash_copy(*content, saved, &self.stop)?);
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

    /// Returns the entry of a copy once it is durable. A backup only begins its upload.
    pub(super) fn deliver(
        self,
        moment: Timestamp,
        pause: Duration,
    ) -> Result<Option<TrashEntry>, volume::Error> {
        match self.target {
            Target::Trash { saved, mut copies, .. } => {
                copies.pop().map(|copy| copy.commit(saved, moment)).transpose()
            }
            Target::Backup { order, upload, shadows } => {
                let recall = self.stop;
                upload.send(Upload { order: *order, shadows, recall, made_at: moment, pause });
                Ok(None)
            }
        }
    }
}
