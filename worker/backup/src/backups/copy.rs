//! Gives restic the volumes of a slot as they are at one moment.
//!
//! | situation | restic reads | the containers |
//! |---|---|---|
//! | by default | a second copy ([`shadows`]) | are paused for the last pass of that copy |
//! | `copy=off` | the volumes, twice ([`in_place`]) | are paused for the second run |
//! | the slot is stopped | the volumes | cannot start |
//! | `pause=off` | the volumes, which show no single moment | continue |

mod in_place;
mod shadows;

use std::sync::Arc;
use std::time::Duration;

use background::on_thread;
use failure::chain;
use runtime::Container;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::task::TaskTracker;
use types::backup::{BackupOrder, Repository, SavedPath, overlap};
use types::stack::volumes::Derived;
use types::{System, Timestamp};
use volume::Export;
use worker_api::ContainerParts;
use worker_api::volumes::pause;

use self::shadows::Shadows;
use super::{Key, Notices, Parts, changed};
use crate::Error;
use crate::restic::{Directories, NewSnapshot, Reading, Restic};

/// The delay while a move or an export uses a volume.
const BUSY_PAUSE: Duration = Duration::from_millis(500);

/// Serves all slots of a node, also at once. Each of its futures can be dropped.
pub(super) struct Copies {
    containers: ContainerParts,
    restic: Restic,
    notices: Notices,
    system: System,
    /// Notified when a backup has borrowed or returned shadows.
    shadows_changed: Notify,
    /// Ends the pauses and removes the shadows of canceled backups.
    cleanups: TaskTracker,
}

/// The files for one snapshot.
pub(super) struct Prepared<'a> {
    copies: &'a Copies,
    order: &'a BackupOrder,
    directories: Directories,
    source: Source,
    /// The fields that are known before restic runs.
    saved: Saved,
}

/// An [`Export`] keeps its volume from being removed or replaced.
enum Source {
    Shadows(Shadows),
    Paused(Vec<Export>),
    Stopped(Vec<Export>),
    Changing(Vec<Export>),
}

/// See the fields of [`types::backup::BackupResult`].
#[derive(Default)]
pub(super) struct Saved {
    pub(super) snapshot: String,
    pub(super) made_at: Timestamp,
    pub(super) pause: Duration,
    pub(super) disk_bytes: u64,
    pub(super) disk_bytes_max: u64,
}

impl Copies {
    pub(super) fn new(parts: &Parts) -> Self {
        Self {
            containers: parts.containers.clone(),
            restic: parts.restic.clone(),
            notices: parts.notices.clone(),
            system: parts.system.clone(),
            shadows_changed: Notify::new(),
            cleanups: TaskTracker::new(),
        }
    }

    /// Does the part of a backup that needs no repository.
    pub(super) async fn prepare<'a>(
        &'a self,
        order: &'a BackupOrder,
    ) -> Result<Prepared<'a>, Error> {
        let reserved = self.reserve(order).await?;
        let is_stopped = order.task.is_none() && exclude_containers(&reserved, order);
        if order.settings.needs_copy() && !is_stopped {
            return self.copy(order, reserved).await;
        }
        let directories =
            reserved.iter().map(|export| (export.name().to_owned(), export.path())).collect();
        let measure = move || (reserved.iter().map(Export::occupied_bytes).sum::<u64>(), reserved);
        let (disk_bytes, mut exports) = on_thread(measure).await;
        // The other services of a stack must not wait for restic because of their settings.
        if exports.iter().any(|export| has_data(export, order)) {
            exports.retain(|export| has_data(export, order));
        }
        let source = if is_stopped {
            Source::Stopped(exports)
        } else if order.settings.pause.is_zero() {
            Source::Changing(exports)
        } else {
            Source::Paused(exports)
        };
        let saved = Saved { made_at: self.system.now(), disk_bytes, ..Saved::default() };
        Ok(Prepared { copies: self, order, directories, source, saved })
    }

    /// Finds the size of each path of an order, or the reason to leave it out. Adds the volumes that
    /// wait because they are large.
    pub(super) async fn survey(&self, order: &BackupOrder) -> Result<Vec<SavedPath>, Error> {
        let store = self.containers.executor.volumes().clone();
        let repository = order.repository.clone();
        let paths = order.paths.clone();
        let unnamed = order.unnamed.clone();
        let volumes = &order.volumes & &unnamed;
        let volume_store = store.clone();
        // The reservation of a volume that cannot be measured reports the error.
        let measure = move |name: String| {
            let bytes = volume_store.measure(&name).ok()??.bytes;
            Some(SavedPath::unnamed(name, bytes)).filter(SavedPath::is_waiting).map(Ok)
        };
        let examine = move |path: String| {
            let (bytes, refusal) = match store.measure_path(&path) {
                Ok(_) if has_repository(&path, &repository) => {
                    (0, Some("it has the repository of the backups".to_owned()))
                }
                Ok(bytes) if unnamed.contains(&path) => return Ok(SavedPath::unnamed(path, bytes)),
                Ok(bytes) => (bytes, None),
                Err(volume::Error::RefusedPath { reason, .. }) => (0, Some(reason)),
                Err(error) => return Err(Error::from(error)),
            };
            Ok(SavedPath { path, bytes, refusal })
        };
        let all = paths.into_iter().map(examine).chain(volumes.into_iter().filter_map(measure));
        on_thread(move || all.collect()).await
    }

    /// Waits until no move, export or restore uses the volumes. Fails if the order ends meanwhile,
    /// because the volumes may then be those of the next task.
    async fn reserve(&self, order: &BackupOrder) -> Result<Vec<Export>, Error> {
        let executor = &self.containers.executor;
        executor.note_idle_volume_users().await?;
        loop {
            let store = executor.volumes().clone();
            let volumes = order.volumes.clone();
            let paths = order.paths.clone();
            let reserved = on_thread(move || {
                let of_volumes = volumes.iter().map(|name| store.begin_export(name));
                let of_paths = paths.iter().map(|path| store.begin_path_export(path));
                of_volumes.chain(of_paths).collect::<Result<Vec<_>, _>>()
            })
            .await;
            match reserved {
                _ if !self.is_ordered(order) => return Err(Error::TaskEnded),
                Err(error) if error.is_temporary() => tokio::time::sleep(BUSY_PAUSE).await,
                reserved => return Ok(reserved?),
            }
        }
    }

    fn is_ordered(&self, order: &BackupOrder) -> bool {
        let notice = self.notices.borrow();
        notice
            .iter()
            .flat_map(|notice| &notice.backups)
            .any(|other| Key::of(other) == Key::of(order))
    }

    async fn until_ended(&self, order: &BackupOrder) {
        let mut notices = self.notices.clone();
        while self.is_ordered(order) {
            changed(&mut notices).await;
        }
    }

    /// Pauses all containers of the volumes. Their shims end that at the limit.
    async fn pause(&self, exports: &Arc<Vec<Export>>, limit: Duration) -> Result<Pause, Error> {
        let start = Instant::now();
        let held = pause::hold(&self.containers, exports, Some(limit)).await?;
        Ok(Pause { start, held, exports: Arc::clone(exports), cleanups: self.cleanups.clone() })
    }
}

impl Prepared<'_> {
    pub(super) async fn save(self, next: &NewSnapshot) -> Result<Saved, Error> {
        let Self { copies, order, directories, source, mut saved } = self;
        let restic = &copies.restic;
        let repository = &order.repository;
        let mut new = next.clone();
        new.tags.time = saved.made_at;
        new.tags.disk_bytes = saved.disk_bytes;
        saved.snapshot = match source {
            Source::Shadows(shadows) => {
                let read = shadows.read(restic.save(repository, &new, &directories)).await;
                copies.shadows_changed.notify_one();
                read?
            }
            Source::Paused(exports) => {
                return Box::pin(copies.save_in_place(order, exports, &directories, new)).await;
            }
            Source::Stopped(_exports) => {
                // A write to a mapped file need not change the time by which restic skips it.
                new.rereads = true;
                restic.save(repository, &new, &directories).await?
            }
            Source::Changing(_exports) => {
                restic.save_as(Reading::Changing, repository, &new, &directories).await?
            }
        };
        Ok(saved)
    }
}

/// Whether an existing path shares files with a repository on this machine. Blocks.
fn has_repository(path: &str, repository: &Repository) -> bool {
    let resolved = [path, &repository.address].map(std::fs::canonicalize);
    repository.is_directory() && matches!(resolved, [Ok(own), Ok(other)] if overlap(&own, &other))
}

/// False for the settings of a stack, which each of its backups includes, and no service writes.
fn has_data(export: &Export, order: &BackupOrder) -> bool {
    match Derived::of(export.name()).filter(|_| !order.paths.contains(export.name())) {
        None => true,
        Some((_, Derived::Files)) => false,
        Some(_) => order.task.is_none_or(|task| export.is_mounted_by(task)),
    }
}

/// If no container uses the data, lets none start until the exports are dropped, and returns true.
fn exclude_containers(exports: &[Export], order: &BackupOrder) -> bool {
    let mut data = exports.iter().filter(|export| has_data(export, order));
    let is_unused = data.all(|export| export.begin_pause().is_empty());
    if !is_unused {
        exports.iter().for_each(Export::end_pause);
    }
    is_unused
}

/// Paused containers, which also continue if this is dropped.
struct Pause {
    start: Instant,
    held: Vec<Container>,
    exports: Arc<Vec<Export>>,
    cleanups: TaskTracker,
}

impl Pause {
    /// Returns the length of the pause; `None` if a shim has already ended it.
    async fn end(mut self) -> Result<Option<Duration>, Error> {
        let has_held = self.held.iter().all(Container::is_held);
        pause::release(&self.exports, &self.held).await?;
        self.held.clear();
        Ok(has_held.then(|| self.start.elapsed()))
    }
}

impl Drop for Pause {
    fn drop(&mut self) {
        if self.held.is_empty() {
            return;
        }
        let held = std::mem::take(&mut self.held);
        let exports = Arc::clone(&self.exports);
        self.cleanups.spawn(async move {
            if let Err(error) = pause::release(&exports, &held).await {
                tracing::warn!(error = chain(&error), "failed to end the pause of a backup");
            }
        });
    }
}
