//! Finds the snapshot of an earlier deployment, for a rollback with its data.

use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use types::Timestamp;
use types::backup::{HIDDEN_ADDRESS, Snapshot};

use crate::commands::backup::ls;

/// For each slot, the last complete snapshot from the time of the deployment that was created at
/// `deployed_at`. There are none for a deployer, who cannot restore them.
pub(crate) async fn last_snapshots_of(
    connection: &Connection,
    service: &str,
    deployed_at: Timestamp,
) -> Result<Vec<Snapshot>, Error> {
    let list = ls::list(connection).await?;
    let is_saved =
        list.backups.iter().any(|view| view.service == service && view.record.has_snapshot());
    if !is_saved || list.address == HIDDEN_ADDRESS || !deployed_at.is_set() {
        return Ok(vec![]);
    }
    let mut snapshots = ls::snapshots(connection, service).await?;
    snapshots.retain(|snapshot| {
        snapshot.release.created_at == deployed_at
            && !snapshot.is_incomplete
            && !snapshot.is_foreign
    });
    // The list has the newest snapshot of each slot first.
    snapshots.dedup_by_key(|snapshot| snapshot.slot);
    Ok(snapshots)
}
