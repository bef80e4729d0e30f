//! Conversions of scheduled backups and their restores.

use types::backup::{
    BackupOrder, BackupRecord, BackupResult, BackupSettings, BackupView, Backups, Lease,
    Repository, Restore, RestoreKind, RestoredVolume, Snapshot, Subject,
};

use super::message::{enums, messages};
use crate::{backups, control, dispatcher, objects};

enums! {
    RestoreKind = objects::RestoreKind { Replace, SwitchedOff, Failover, Copy }
}

// If absent, a `required` message is an error, and a `default` one decodes as the default.
messages! {
    required Backups = objects::Backups { address, image, sealed, set_up_at, records }
    default Subject = objects::BackupSubject { service, slot }
    default BackupRecord = objects::BackupRecord {
        subject, name, every, expected_since, is_late, requests, result, lease,
    }
    default BackupResult = objects::BackupResult {
        snapshot, saved_at, generation, node, volumes, pause, error, served_requests, pruned_at,
    }
    required Lease = objects::Lease { task, duration }
    required Repository = objects::Repository {
        address, name, image, password, variables, ssh_key, known_hosts, ca_certificates, ping_url,
    }
    required Restore = objects::Restore { subject, service_name, snapshot, volumes, kind }
    default RestoredVolume = objects::RestoredVolume { name, labels }
    required BackupOrder = dispatcher::BackupOrder {
        task, record, settings, command, volumes, generation, repository, set_up_at, may_prune,
        may_create,
    }
    required BackupSettings = dispatcher::BackupSettings { every, keep, pause, failover }
    default BackupView = control::BackupView {
        record, service, node, is_running, is_lost, lacks_lease,
    }
    default Snapshot = backups::Snapshot { id, time, slot, generation, swarm, volumes, size_bytes }
}
