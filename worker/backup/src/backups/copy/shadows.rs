//! Copies the volumes of a task to their *shadows*, so that restic can take its time.

use std::collections::BTreeSet;
use std::mem::ManuallyDrop;
use std::sync::Arc;
use std::time::Duration;

use background::{blocking, on_thread};
use failure::chain;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use types::backup::BackupOrder;
use volume::{CachedShadow, Export, VolumeStore};

use super::{Copies, Prepared, Saved, Source, changed};
use crate::Error;
use crate::restic::{self, Restic};

/// The number of passes that may exceed the pause.
const PAUSES_MAX: usize = 3;
/// A lent shadow that no order needs is removed at most this long after its return.
const CHECK_PERIOD: Duration = Duration::from_secs(30);

impl Copies {
    /// Removes the shadows that no order needs. Never ends.
    pub(in crate::backups) async fn run(&self) {
        let mut notices = self.notices.clone();
        loop {
            let needed: BTreeSet<String> = notices
                .borrow_and_update()
                .iter()
                .flat_map(|notice| &notice.backups)
                .filter(|order| order.settings.needs_copy())
                .flat_map(|order| order.volumes.iter().chain(&order.paths))
                .map(|name| volume::shadow_name(name))
                .collect();
            let volumes = self.containers.executor.volumes().clone();
            let delay = blocking(move || check(&volumes, &needed)).await.unwrap_or_else(|error| {
                tracing::warn!(error = chain(&error), "failed to remove the copies of volumes");
                Some(CHECK_PERIOD)
            });
            tokio::select! {
                () = changed(&mut notices) => {}
                () = self.shadows_changed.notified() => {}
                () = tokio::time::sleep(delay.unwrap_or_default()), if delay.is_some() => {}
            }
        }
    }

    pub(super) async fn copy<'a>(
        &'a self,
        order: &'a BackupOrder,
        exports: Vec<Export>,
    ) -> Result<Prepared<'a>, Error> {
        let recall = CancellationToken::new();
        // The passes run on a thread, which would otherwise continue if this future is dropped.
        let stop = recall.clone().drop_guard();
        let (lent, saved) =
            match self.passes(Arc::new(exports), order.settings.pause, &recall).await {
                Err(Error::Volume(error)) if recall.is_cancelled() || error.is_disk_full() => {
                    return Err(Error::NoRoom);
                }
                copied => copied?,
            };
        stop.disarm();
        self.prepared(order, lent, recall, saved).await
    }

    /// Takes over finished shadows, which have the order of the volumes, and then that of the paths.
    pub(in crate::backups) async fn prepared<'a>(
        &'a self,
        order: &'a BackupOrder,
        lent: Vec<CachedShadow>,
        recall: CancellationToken,
        mut saved: Saved,
    ) -> Result<Prepared<'a>, Error> {
        let volumes = self.containers.executor.volumes().clone();
        let spare_bytes = blocking(move || volumes.spare_bytes()).await?;
        saved.disk_bytes = lent.iter().map(CachedShadow::volume_bytes).sum();
        let copy_bytes: u64 = lent.iter().map(CachedShadow::own_bytes).sum();
        // A copy that mostly consists of clones does not grow with its volume.
        if copy_bytes >= saved.disk_bytes / 2 {
            saved.disk_bytes_max = saved.disk_bytes + spare_bytes / 2;
        }
        let paths = lent.iter().map(|shadow| shadow.path().to_owned());
        let directories = order.volumes.iter().chain(&order.paths).cloned().zip(paths).collect();
        let shadows =
            Shadows { lent, recall, restic: self.restic.clone(), cleanups: self.cleanups.clone() };
        Ok(Prepared { copies: self, order, directories, source: Source::Shadows(shadows), saved })
    }

    async fn passes(
        &self,
        exports: Arc<Vec<Export>>,
        limit: Duration,
        recall: &CancellationToken,
    ) -> Result<(Vec<CachedShadow>, Saved), Error> {
        let reserved = Arc::clone(&exports);
        let token = recall.clone();
        let borrow = move |export: &Export| export.cached_shadow(&token)?.ok_or(Error::NoRoom);
        let mut shadows =
            on_thread(move || reserved.iter().map(borrow).collect::<Result<Vec<_>, Error>>())
                .await?;
        self.shadows_changed.notify_one();
        let mut needed = Duration::ZERO;
        for attempt in 1..=PAUSES_MAX {
            shadows = pass(shadows, CachedShadow::catch_up).await?;
            let made_at = self.system.now();
            let pause = self.pause(&exports, limit).await?;
            // At the limit, the shims end the pause, while the pass continues for the next attempt.
            shadows = pass(shadows, CachedShadow::finish).await?;
            needed = pause.start.elapsed();
            if let Some(pause) = pause.end().await? {
                return Ok((shadows, Saved { made_at, pause, ..Saved::default() }));
            }
            // A burst of writes explains one such pass. After two, a third would pause in vain.
            if attempt > 1 && needed > 2 * limit {
                break;
            }
        }
        keep(shadows).await;
        Err(Error::CopyTooSlow { needed, limit })
    }
}

/// Returns the time until the next check; `None` while there is no shadow. Blocks.
fn check(
    volumes: &VolumeStore,
    needed: &BTreeSet<String>,
) -> Result<Option<Duration>, volume::Error> {
    if volumes.shadow_sizes().is_empty() {
        return Ok(None);
    }
    volumes.retain_shadows(|name| needed.contains(name))?;
    Ok(Some(CHECK_PERIOD))
}

async fn pass(
    mut shadows: Vec<CachedShadow>,
    step: fn(&mut CachedShadow) -> Result<(), volume::Error>,
) -> Result<Vec<CachedShadow>, volume::Error> {
    on_thread(move || shadows.iter_mut().try_for_each(step).map(|()| shadows)).await
}

/// After an error, the next backup only has to copy more.
async fn keep(shadows: Vec<CachedShadow>) {
    if let Err(error) =
        on_thread(move || shadows.into_iter().try_for_each(CachedShadow::keep)).await
    {
        tracing::warn!(error = chain(&error), "failed to keep the copy of a volume");
    }
}

/// Finished shadows, whose files stay as long as restic may read them.
pub(super) struct Shadows {
    lent: Vec<CachedShadow>,
    recall: CancellationToken,
    restic: Restic,
    cleanups: TaskTracker,
}

impl Shadows {
    /// Lets restic save the shadows, unless their space is needed first.
    pub(super) async fn read(
        mut self,
        saving: impl Future<Output = Result<String, restic::Error>>,
    ) -> Result<String, Error> {
        let saved = self.recall.run_until_cancelled(saving).await.ok_or(Error::NoRoom)?;
        keep(std::mem::take(&mut self.lent)).await;
        Ok(saved?)
    }
}

impl Drop for Shadows {
    fn drop(&mut self) {
        if self.lent.is_empty() {
            return;
        }
        // If the daemon exits before this task ends, the next one stops restic and removes them.
        let lent = ManuallyDrop::new(std::mem::take(&mut self.lent));
        let restic = self.restic.clone();
        self.cleanups.spawn(async move {
            restic.tools.until_stopped().await;
            blocking(move || drop(ManuallyDrop::into_inner(lent))).await;
        });
    }
}
