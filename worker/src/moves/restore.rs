//! The target node of a restore: reads the volumes from a snapshot.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use background::on_thread;
use backup::restic::select;
use failure::chain;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use types::backup::{Restore, RestoreKind, Snapshot};
use types::volume::restored_name;
use types::volume_move::MoveOrder;
use volume::Incoming;

use super::VolumeMoves;
use super::target::PROGRESS_PERIOD;

const SYNC_PERIOD: Duration = Duration::from_secs(1);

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
        let incoming = self.volumes.begin_receive(id, &staged).map_err(|error| chain(&error))?;

        let listing = restic.snapshots(repository).await?;
        let snapshot = select(&listing, restore.subject.slot, &restore.snapshot)?;
        if let Some(name) = names.iter().find(|name| !snapshot.volumes.contains(**name)) {
            let found = Vec::from_iter(snapshot.volumes.clone()).join(", ");
            return Err(format!(
                "snapshot {} lacks volume {name}: it has {found}",
                snapshot.short_id()
            ));
        }
        self.volumes.report_move(id, |report| {
            report.snapshot = snapshot.short_id().to_owned();
            report.snapshot_time = snapshot.time;
            report.total_bytes = snapshot.size_bytes;
        });
        let volumes = restore.volumes.clone();
        let size_bytes = snapshot.size_bytes;
        let created = on_thread(move || {
            incoming.create_restored(&volumes, size_bytes).map(|paths| (incoming, paths))
        });
        let (incoming, paths) = created.await.map_err(|error| chain(&error))?;

        let mut report_at = Instant::now() + PROGRESS_PERIOD;
        let mut on_progress = |bytes| {
            if report_at <= Instant::now() {
                report_at = Instant::now() + PROGRESS_PERIOD;
                self.volumes.report_move(id, |report| report.copied_bytes = bytes);
            }
        };
        let targets = names.into_iter().cloned().zip(paths.clone()).collect();
        let has_ended = CancellationToken::new();
        let restoring = async {
            let _end = has_ended.drop_guard_ref();
            restic.restore(repository, &snapshot.id, &targets, &mut on_progress).await
        };
        let (restored, synced) = tokio::join!(restoring, sync_until(&has_ended, incoming, paths));
        restored
            .map_err(|error| format!("{}{error}", alternative(&listing.snapshots, snapshot)))?;
        synced.map_err(|error| chain(&error))
    }
}

/// Syncs the volumes while restic writes and verifies them, and once more after its end, which then
/// takes little time. No sync is canceled, because Linux reports a write error only once.
async fn sync_until(
    has_ended: &CancellationToken,
    incoming: Incoming,
    paths: Vec<PathBuf>,
) -> Result<(), volume::Error> {
    let Some(path) = paths.into_iter().next() else { return Ok(()) };
    let incoming = Arc::new(incoming);
    loop {
        let is_last = tokio::time::timeout(SYNC_PERIOD, has_ended.cancelled()).await.is_ok();
        let incoming = Arc::clone(&incoming);
        let path = path.clone();
        on_thread(move || incoming.sync(&path)).await?;
        if is_last {
            return Ok(());
        }
    }
}

/// The start of an error, which names the snapshot before the one that has failed.
fn alternative(snapshots: &[Snapshot], failed: &Snapshot) -> String {
    let rank = |snapshot: &Snapshot| (snapshot.generation, snapshot.time);
    let earlier =
        snapshots.iter().filter(|other| other.slot == failed.slot && rank(other) < rank(failed));
    let hint = match earlier.max_by_key(|other| rank(other)) {
        Some(previous) => format!(
            " (if it is damaged, try the previous one with --snapshot {})",
            previous.short_id()
        ),
        None => String::new(),
    };
    format!("snapshot {}{hint}: ", failed.short_id())
}
