//! Finds and restores the snapshot of an earlier deployment, for a rollback with its data.

use std::collections::BTreeSet;

use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_local::volume::mv;
use proto::control::RestoreServiceRequest;
use types::Timestamp;
use types::backup::{HIDDEN_ADDRESS, Origin, Snapshot};
use types::volume_move::MovePhase;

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

/// Replaces these volumes of a stopped service with those of a snapshot, and runs no migration.
pub(crate) async fn restore_stopped(
    connection: &Connection,
    service: &str,
    snapshot: &Snapshot,
    volumes: &BTreeSet<String>,
) -> Result<(), Error> {
    let volumes = volumes.iter().map(|name| (name.clone(), name.clone())).collect();
    let request = RestoreServiceRequest {
        key: service.to_owned(),
        slot: snapshot.slot,
        snapshot: snapshot.id.clone(),
        origin: Some((&Origin { service: service.to_owned(), volumes }).into()),
        ..RestoreServiceRequest::default()
    };
    let response = connection.control().restore_service(request).await?;
    let failure = |problem: String| {
        Err(Error::Failed(format!("failed to restore {service}.{}: {problem}", snapshot.slot)))
    };
    if !response.absent_node.is_empty() {
        return failure(format!("node {} has its data, and is down", response.absent_node));
    }
    let view = mv::wait(connection, response.id).await?;
    let volume_move = view.volume_move;
    if volume_move.phase == MovePhase::Canceled {
        return failure(volume_move.error);
    }
    if volume_move.pending.contains(&volume_move.to) {
        return failure(format!("node {} is no longer connected", view.to));
    }
    Ok(())
}
