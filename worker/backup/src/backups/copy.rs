//! Copies the volumes of a task as they are at one moment, so that restic can take its time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use background::on_thread;
use runtime::Container;
use tokio::time::Instant;
use types::Timestamp;
use types::backup::BackupOrder;
use volume::{Export, Lifetime, Shadow};
use worker_api::volumes::pause;

use super::Backups;
use crate::Error;
use crate::restic::Directories;

/// The number of passes that may exceed the pause.
const PAUSES_MAX: usize = 3;
/// The delay while a move or an export uses a volume.
const BUSY_PAUSE: Duration = Duration::from_millis(500);

/// The files for one snapshot.
pub(super) struct Copy {
    pub(super) directories: Directories,
    pub(super) made_at: Timestamp,
    pub(super) pause: Duration,
    /// Keeps volumes from being removed or replaced while restic reads them in place.
    _exports: Option<Arc<Vec<Export>>>,
}

impl Backups {
    pub(super) async fn copy(&mut self, order: &BackupOrder) -> Result<Copy, Error> {
        let exports = Arc::new(self.reserve(order).await?);
        let names = order.volumes.iter().cloned();
        let limit = order.settings.pause;
        if limit.is_zero() {
            let directories = names.zip(exports.iter().map(Export::path)).collect();
            return Ok(Copy {
                directories,
                made_at: self.parts.system.now(),
                pause: Duration::ZERO,
                _exports: Some(exports),
            });
        }
        // A shadow only returns to the map without an error, after which it would be unusable.
        let kept: Vec<_> = order.volumes.iter().map(|name| self.shadows.remove(name)).collect();
        let reserved = Arc::clone(&exports);
        let mut shadows = on_thread(move || prepare(&reserved, kept)).await?;
        let mut paused = None;
        for _ in 0..PAUSES_MAX {
            shadows = pass(shadows, Shadow::catch_up).await?;
            let start = Instant::now();
            let made_at = self.parts.system.now();
            let held = pause::hold(&self.parts.containers, &exports, Some(limit)).await?;
            // At the limit, the shims end the pause, while the pass continues for the next attempt.
            let finished = pass(shadows, Shadow::finish).await;
            let has_stayed_paused = held.iter().all(Container::is_held);
            pause::release(&exports, &held).await?;
            shadows = finished?;
            if has_stayed_paused {
                paused = Some((made_at, start.elapsed()));
                break;
            }
        }
        let shadows: BTreeMap<String, Shadow> = names.zip(shadows).collect();
        let directories =
            shadows.iter().map(|(name, shadow)| (name.clone(), shadow.path().to_owned())).collect();
        self.shadows.extend(shadows);
        let (made_at, pause) = paused.ok_or(Error::PauseTooShort(limit))?;
        Ok(Copy { directories, made_at, pause, _exports: None })
    }

    /// Waits until no move, export or restore uses the volumes. Fails if the order ends meanwhile,
    /// because the volumes may then be those of the next task.
    async fn reserve(&mut self, order: &BackupOrder) -> Result<Vec<Export>, Error> {
        let executor = &self.parts.containers.executor;
        executor.note_idle_volume_users().await?;
        loop {
            let reserved: Result<Vec<_>, _> =
                order.volumes.iter().map(|name| executor.volumes().begin_export(name)).collect();
            let is_ordered = self
                .parts
                .notices
                .borrow()
                .iter()
                .flat_map(|notice| &notice.backups)
                .any(|other| other.task == order.task);
            match reserved {
                _ if !is_ordered => return Err(Error::TaskEnded),
                Err(error) if error.is_temporary() => tokio::time::sleep(BUSY_PAUSE).await,
                reserved => return Ok(reserved?),
            }
        }
    }
}

/// Returns a shadow for each volume: the one that was `kept`, or a new one. Blocks.
fn prepare(exports: &[Export], kept: Vec<Option<Shadow>>) -> Result<Vec<Shadow>, Error> {
    let with_room = |export: &Export, kept: Option<Shadow>| match kept {
        Some(shadow) => Ok(shadow.has_room()?.then_some(shadow)),
        None => export.shadow(Lifetime::Lasting),
    };
    let mut shadows = vec![];
    for (export, kept) in exports.iter().zip(kept) {
        let shadow = with_room(export, kept)?;
        shadows.push(shadow.ok_or(Error::NoRoom)?);
    }
    Ok(shadows)
}

async fn pass(
    mut shadows: Vec<Shadow>,
    step: fn(&mut Shadow) -> Result<(), volume::Error>,
) -> Result<Vec<Shadow>, volume::Error> {
    on_thread(move || shadows.iter_mut().try_for_each(step).map(|()| shadows)).await
}
