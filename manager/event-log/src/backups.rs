//! The events of scheduled backups and of restores. A backup that succeeds as usual has none.

use store::Change;
use types::backup::BackupState;
use types::backup::{RestoreKind, Subject};
use types::volume_move::MovePhase;
use types::{Event, EventKind, Timestamp};

use crate::audit::cluster_update;

pub(crate) fn events_of(change: &Change, now: Timestamp) -> Vec<Event> {
    let Some((old, new)) = cluster_update(change) else { return vec![] };
    let (Some(before), Some(after)) = (&old.backups, &new.backups) else { return vec![] };
    let new_event = |action, subject: Subject, name: &str| {
        let event = match subject.service {
            Some(service) => Event::of_cluster(now, EventKind::Service, action, service.as_str()),
            None => Event::of_cluster(now, EventKind::Daemon, action, new.id.as_str()),
        };
        event.with("name", name)
    };
    let mut events = vec![];
    for record in &after.records {
        let action =
            match (before.record(record.subject).map(|earlier| earlier.state()), record.state()) {
                (Some(BackupState::Late | BackupState::Failed), BackupState::Ok) => "backup_ok",
                (Some(earlier), BackupState::Late) if earlier != BackupState::Late => "backup_late",
                (
                    Some(BackupState::Ok | BackupState::Waiting | BackupState::Stopped),
                    BackupState::Failed,
                ) => "backup_failed",
                _ => continue,
            };
        events.push(
            new_event(action, record.subject, &record.name)
                .with("error", record.problem().unwrap_or_default()),
        );
    }
    for moving in &new.volume_moves {
        let Some(restore) = moving.restore.as_ref().filter(|_| moving.sender().is_none()) else {
            continue;
        };
        let earlier = old.volume_moves.iter().find(|earlier| earlier.id == moving.id);
        let action = match moving.phase {
            _ if earlier.is_some_and(|earlier| earlier.phase == moving.phase) => continue,
            MovePhase::Copying if restore.kind == RestoreKind::Failover => "failover",
            MovePhase::Switched if restore.kind != RestoreKind::Copy => "restore",
            MovePhase::Canceled => "restore_failed",
            _ => continue,
        };
        let name = format!("{}.{}", restore.service_name, restore.subject.slot);
        events.push(new_event(action, restore.subject, &name).with("error", &moving.error));
    }
    events
}
