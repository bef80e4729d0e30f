//! The target node of a restore: reads the volumes and the absolute paths from a snapshot.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use background::{blocking, on_thread};
use backup::log::{self, Log};
use backup::restic::{Directories, Listing, Restic, select};
use failure::chain;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use types::Timestamp;
use types::backup::{Repository, Restore, RestoreKind, SavedPath, Snapshot, snapshot_for};
use types::volume::restored_name;
use types::volume_move::MoveOrder;
use volume::{Incoming, PathOutcome, StagedPaths};

use super::VolumeMoves;
use super::target::PROGRESS_PERIOD;

const LOG_WAIT_MAX: Duration = Duration::from_mins(2);
const SYNC_PERIOD: Duration = Duration::from_secs(1);
const SPACE_PERIOD: Duration = Duration::from_millis(200);

impl VolumeMoves {
    /// Restores the volumes under other names, until they are verified and on disk.
    pub(super) async fn restore(&self, order: &MoveOrder, restore: &Restore) -> Result<(), String> {
        let id = order.id;
        let restic = self.restic.as_ref().ok_or("this node runs no containers")?;
        let repository = order.repository.as_ref().ok_or("the managers have no repository")?;
        let names: Vec<&String> = restore.volumes.iter().map(|volume| &volume.name).collect();
        if restore.kind != RestoreKind::Copy {
            names
                .iter()
                .try_for_each(|name| self.volumes.check_replaceable(name))
                .map_err(|error| chain(&error))?;
        }
        let staged = names.iter().map(|name| restored_name(name, id)).collect();
        let incoming =
            self.volumes.begin_receive(id, &staged).map(Arc::new).map_err(|error| chain(&error))?;

        // A receiver that fails to save its log must not prevent the restore, which prints what it has reached.
        let is_saved = self.until(id, |order| order.is_none_or(|order| !order.awaits_log));
        drop(tokio::time::timeout(LOG_WAIT_MAX, is_saved).await);
        let listing = restic.snapshots(repository, Timestamp::now()).await?;
        let snapshot = select_snapshot(&listing, restore)?;
        let saved_names: Vec<String> =
            names.iter().map(|name| restore.saved_name(name).to_owned()).collect();
        check_volumes(snapshot, &saved_names)?;
        self.volumes.report_move(id, |report| {
            report.snapshot = snapshot.short_id().to_owned();
            report.snapshot_time = snapshot.time;
            report.total_bytes = snapshot.size_bytes;
        });
        let paths = saved_paths(snapshot, restore)?;
        let store = self.volumes.clone();
        let outcome = outcome(restore);
        let staging = on_thread(move || store.stage_paths(id, paths, outcome));
        let staged_paths = Arc::new(staging.await.map_err(with_advice)?);

        let mut report_at = Instant::now() + PROGRESS_PERIOD;
        let mut on_progress = |bytes| {
            if report_at <= Instant::now() {
                report_at = Instant::now() + PROGRESS_PERIOD;
                self.volumes.report_move(id, |report| report.copied_bytes = bytes);
            }
        };
        let source = Source { restic, repository, ranked: &listing.snapshots, snapshot };
        let failed = |error: log::Error| {
            let id = snapshot.short_id();
            format!(
                "--snapshot {id} restores the snapshot alone, but its log has failed: {}",
                chain(&error)
            )
        };
        let replay =
            restore.replay.zip(order.database.as_ref()).filter(|_| snapshot.log_until.is_set());
        let mut log = None;
        if let Some((replay, database)) = replay {
            let fetch =
                Log::fetch((restic, repository), &self.volumes, (&listing, snapshot), replay.time);
            log = Some((Box::pin(fetch).await.map_err(failed)?, database));
        }
        let restoring =
            source.restore_volumes(restore, saved_names, Arc::clone(&incoming), &mut on_progress);
        let mut restored = Box::pin(restoring).await?;
        let first_volume = restored.values().next().cloned();
        restored.extend(Box::pin(source.restore_paths(&staged_paths, &mut on_progress)).await?);
        if let Some((log, database)) = log {
            let last_commit =
                Box::pin(log.replay(restic, database, &restored)).await.map_err(failed)?;
            self.volumes.report_move(id, |report| report.last_commit = last_commit);
            let synced =
                on_thread(move || first_volume.map_or(Ok(()), |path| incoming.sync(&path)));
            synced.await.map_err(|error| chain(&error))?;
        }
        on_thread(move || staged_paths.finish()).await.map_err(with_advice)
    }
}

fn check_volumes(snapshot: &Snapshot, saved_names: &[String]) -> Result<(), String> {
    let Some(name) = saved_names.iter().find(|name| !snapshot.volumes.contains(*name)) else {
        return Ok(());
    };
    let found = Vec::from_iter(snapshot.volumes.clone()).join(", ");
    Err(format!(
        "snapshot {0} lacks volume {name}: it has {found}, which --snapshot {0} restores",
        snapshot.short_id()
    ))
}

/// The snapshot that the user has named, that of the user's time, or else the newest.
fn select_snapshot<'l>(listing: &'l Listing, restore: &Restore) -> Result<&'l Snapshot, String> {
    let slot = restore.subject.slot;
    let Some(time) = restore.replay.map(|replay| replay.time).filter(|time| time.is_set()) else {
        return Ok(select(listing, slot, &restore.snapshot)?);
    };
    let candidates = match restore.snapshot.as_str() {
        "" => &listing.snapshots,
        prefix => std::slice::from_ref(select(listing, slot, prefix)?),
    };
    snapshot_for(candidates, slot, time)
}

/// The effect of a restore that has switched.
pub(super) fn outcome(restore: &Restore) -> PathOutcome {
    if restore.kind == RestoreKind::Copy { PathOutcome::Copy } else { PathOutcome::Replace }
}

/// The paths of a restore, with the sizes that they have in the snapshot.
fn saved_paths(snapshot: &Snapshot, restore: &Restore) -> Result<Vec<SavedPath>, String> {
    let find = |path: &String| {
        snapshot.paths.iter().find(|saved| saved.path == *path).cloned().ok_or_else(|| {
            format!(
                "snapshot {0} lacks {path}: --snapshot {0} restores the rest",
                snapshot.short_id()
            )
        })
    };
    restore.paths.iter().map(find).collect()
}

fn with_advice(error: volume::Error) -> String {
    match error {
        volume::Error::NoSpace { .. } | volume::Error::NoSpaceForPath { .. } => {
            format!("{error}: free some, or select another node with --to")
        }
        other => chain(&other),
    }
}

/// The snapshot of a restore, and its repository.
struct Source<'a> {
    restic: &'a Restic,
    repository: &'a Repository,
    ranked: &'a [Snapshot],
    snapshot: &'a Snapshot,
}

impl Source<'_> {
    async fn restore_volumes(
        &self,
        restore: &Restore,
        saved_names: Vec<String>,
        incoming: Arc<Incoming>,
        on_progress: &mut (dyn FnMut(u64) + Send),
    ) -> Result<Directories, String> {
        let Self { restic, repository, ranked, snapshot } = *self;
        if restore.volumes.is_empty() {
            return Ok(Directories::new());
        }
        let volumes = restore.volumes.clone();
        let size_bytes = needed_bytes(restic, repository, snapshot, &incoming).await?;
        let created = on_thread(move || {
            incoming.create_restored(&volumes, size_bytes).map(|paths| (incoming, paths))
        });
        let (incoming, paths) = created.await.map_err(with_advice)?;
        let targets = saved_names.into_iter().zip(paths.clone()).collect();
        let directories =
            restore.volumes.iter().map(|volume| volume.name.clone()).zip(paths.clone()).collect();
        let has_ended = CancellationToken::new();
        let restoring = async {
            let _end = has_ended.drop_guard_ref();
            tokio::select! {
                restored = restic.restore(repository, &snapshot.id, &targets, on_progress) => {
                    restored.map_err(|error| alternative(ranked, snapshot, &error))
                }
                error = until_full(&incoming) => Err(format!("the disk is full: {}", chain(&error))),
            }
        };
        let (restored, synced) = tokio::join!(restoring, sync_until(&has_ended, &incoming, paths));
        restored?;
        synced.map(|()| directories).map_err(|error| chain(&error))
    }

    async fn restore_paths(
        &self,
        staged: &Arc<StagedPaths>,
        on_progress: &mut (dyn FnMut(u64) + Send),
    ) -> Result<Directories, String> {
        let Self { restic, repository, ranked, snapshot } = *self;
        // The volumes can be on the same disk.
        let checked = Arc::clone(staged);
        on_thread(move || checked.check_space()).await.map_err(with_advice)?;
        for target in Vec::from_iter(staged.targets()) {
            let restored = restic.restore_path(repository, &snapshot.id, target, on_progress).await;
            restored.map_err(|error| alternative(ranked, snapshot, &error))?;
        }
        let place = |(path, dir): (&str, PathBuf)| {
            (path.to_owned(), dir.join(Path::new(path).file_name().unwrap_or_default()))
        };
        Ok(staged.targets().map(place).collect())
    }
}

/// The space for the volumes of a snapshot, without the holes of sparse ones.
async fn needed_bytes(
    restic: &Restic,
    repository: &Repository,
    snapshot: &Snapshot,
    incoming: &Arc<Incoming>,
) -> Result<u64, String> {
    if snapshot.disk_bytes > 0 {
        let path_bytes = snapshot.paths.iter().map(|path| path.bytes).fold(0, u64::saturating_add);
        return Ok(snapshot.disk_bytes.saturating_sub(path_bytes).min(snapshot.size_bytes));
    }
    // This snapshot was stored without the space that its volumes occupied.
    match check_space(incoming, snapshot.size_bytes).await {
        Ok(()) => Ok(snapshot.size_bytes),
        Err(_) => Ok(restic.distinct_bytes(repository, &snapshot.id).await?),
    }
}

/// The files can need more than expected: restic fills small holes, and only some disks compress.
async fn until_full(incoming: &Arc<Incoming>) -> volume::Error {
    loop {
        tokio::time::sleep(SPACE_PERIOD).await;
        if let Err(error) = check_space(incoming, 0).await {
            return error;
        }
    }
}

async fn check_space(incoming: &Arc<Incoming>, bytes: u64) -> Result<(), volume::Error> {
    let incoming = Arc::clone(incoming);
    blocking(move || incoming.check_space(bytes)).await
}

/// Syncs the volumes while restic writes and verifies them, and once more after its end, which then
/// takes little time. No sync is canceled, because Linux reports a write error only once.
async fn sync_until(
    has_ended: &CancellationToken,
    incoming: &Arc<Incoming>,
    paths: Vec<PathBuf>,
) -> Result<(), volume::Error> {
    let Some(path) = paths.into_iter().next() else { return Ok(()) };
    loop {
        let is_last = tokio::time::timeout(SYNC_PERIOD, has_ended.cancelled()).await.is_ok();
        let incoming = Arc::clone(incoming);
        let path = path.clone();
        on_thread(move || incoming.sync(&path)).await?;
        if is_last {
            return Ok(());
        }
    }
}

/// The text of an error, which names the snapshot before the one that has failed.
fn alternative(ranked: &[Snapshot], failed: &Snapshot, error: &backup::restic::Error) -> String {
    let earlier = ranked.rsplit(|other| other.id == failed.id).next().unwrap_or_default();
    let hint = match types::backup::newest(earlier, failed.slot) {
        Some(previous) => format!(
            " (if it is damaged, try the previous one with --snapshot {})",
            previous.short_id()
        ),
        None => String::new(),
    };
    format!("snapshot {}{hint}: {error}", failed.short_id())
}
