//! Conversions of scheduled backups and their restores.

use types::backup::{
    Absence, BackupOrder, BackupRecord, BackupResult, BackupSettings, BackupView, Backups,
    Database, Failover, Health, Lease, LogOrder, LogPosition, LogRecord, LogReport, LogSource,
    Origin, Release, Replay, Repository, Restore, RestoreKind, RestoreTest, RestoredVolume,
    SavedPath, SlotResult, Snapshot, Subject, TestFailure, TestOrder, TestResult,
};

use super::message::{enums, messages};
use crate::{backups, control, dispatcher, objects};

enums! {
    RestoreKind = objects::RestoreKind { Replace, SwitchedOff, Failover, Copy }
}

// If absent, a `required` message is an error, and a `default` one decodes as the default.
messages! {
    required Backups = objects::Backups {
        address, image, sealed, set_up_at, records, lines, is_drill, skips_tests, saves_all,
    }
    default Subject = objects::BackupSubject { service, slot }
    default BackupRecord = objects::BackupRecord {
        subject, name, every, expected_since, is_late, requests, result, lease, test, absence,
        failover, log,
    }
    default BackupResult = objects::BackupResult {
        snapshot, saved_at, generation, node, volumes, pause, error, served_requests, counter,
        is_final, health, disk_bytes, disk_bytes_max, paths, log,
    } - pruned_at
    required SavedPath = objects::SavedPath { path, bytes, refusal }
    omitted Health = objects::RepositoryHealth {
        revision, damage, is_salvaged, error, is_append_only, care_due_at, checked_at, suspected_at,
        is_suspect, repaired_at, incomplete_snapshots,
    }
    omitted RestoreTest = objects::RestoreTest {
        due_at, running_on, passed_at, ended_at, node, failure,
    }
    required TestFailure = objects::RestoreTestFailure { error, is_unreadable }
    required TestOrder = dispatcher::RestoreTestOrder { subject, due_at, counter, repository, database }
    required TestResult = backups::RestoreTestResult { subject, due_at, failure }
    required SlotResult = backups::SlotResult { task, subject, set_up_at, result }
    required Absence = objects::BackupAbsence { since, was_late }
    required Failover = objects::BackupFailover { move_id, node, saved_at, lost_at, old_copies }
    required Lease = objects::Lease { task, duration }
    required Repository = objects::Repository {
        address, name, image, password, variables, ssh_key, known_hosts, ca_certificates, ping_url,
        lines, is_read_only, options,
    }
    required Restore = objects::Restore {
        subject, service_name, snapshot, volumes, kind, origin, repeats_migrations, migrations,
        paths, stack_return, replay,
    }
    omitted Release = objects::BackupRelease { number, created_at }
    required Origin = objects::RestoreOrigin { service, volumes }
    default RestoredVolume = objects::RestoredVolume { name, labels }
    required BackupOrder = dispatcher::BackupOrder {
        task, record, settings, command, volumes, generation, repository, set_up_at, may_prune,
        may_create, unreadable_at, release, paths, unnamed,
    }
    required BackupSettings = dispatcher::BackupSettings { every, keep, pause, failover, is_in_place, omits_log }
    default BackupView = control::BackupView {
        record, service, node, is_running, is_lost, lacks_lease, test_node, log_node,
    }
    default Snapshot = backups::Snapshot {
        id, time, slot, line, generation, counter, swarm, volumes, size_bytes, disk_bytes,
        is_incomplete, is_foreign, release, paths, log, log_until,
    }
    omitted LogPosition = objects::LogPosition { history, piece }
    required LogRecord = objects::LogRecord { receiver, port, holder, report, behind_since }
    default LogReport = objects::LogReport {
        subject, task, position, is_receiving, saved_until, saved_for, error, is_unfit,
    }
    required Replay = objects::Replay { time, reached }
    required LogOrder = dispatcher::LogOrder { subject, source, repository, set_up_at, every, restore }
    required LogSource = dispatcher::LogSource { task, node, addr, database }
    required Database = dispatcher::Database { image, directory, user, mounts }
}
