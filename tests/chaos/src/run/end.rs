//! Collects what the swarm has stored at the end, and examines the disks and logs of its nodes.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use serde_json::Value;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::application::{SECRET_PREFIX, WORK_TIMEOUT};
use super::cluster::{Cluster, text};
use super::{clients, machine};
use crate::history::{AuditEntry, Call, Operation, Outcome, Time};

/// Records the containers, the rows of the database, the marks (numbered configs that clients have
/// created) and the audit log. The clients must have stopped.
pub(super) fn collect(cluster: &Cluster) {
    let processes = cluster.witness.all().into_iter();
    cluster.history().containers = processes.map(|process| process.container).collect();
    cluster.history().finished = cluster.clock.now();

    let response = cluster.retry(WORK_TIMEOUT, || clients::request(cluster, 0, "rows"));
    let rows = cluster.record_error("the rows", response).map(|response| {
        // A row without a final period was torn by a fault.
        let complete = response.lines().filter_map(|line| line.strip_suffix('.'));
        let numbers = complete.filter_map(|row| row.parse::<u64>().ok());
        // The check of convergence has written the row 0.
        numbers.filter(|row| *row > 0).collect::<BTreeSet<u64>>()
    });
    cluster.history().end.rows = rows;

    let managers = cluster.roles().managers.clone();
    for manager in managers {
        let list = || cluster.ctl(manager, "config ls --format {{.Name}}");
        if let Some(names) = cluster.record_error("the marks", cluster.retry(WORK_TIMEOUT, list)) {
            let marks: BTreeSet<u64> = names.lines().filter_map(mark_number).collect();
            cluster.history().end.marks.insert(manager, marks);
        }
        collect_audit_log(cluster, manager);
    }
}

fn collect_audit_log(cluster: &Cluster, manager: usize) {
    let newest = newest_mark(&cluster.history().operations);
    let mut audit: Result<Vec<AuditEntry>> = Ok(Vec::new());
    // Audit entries arrive in order but with a delay, so the log is complete once it has the newest
    // mark. If that never arrives, the checker `audit` reports it.
    drop(cluster.retry(WORK_TIMEOUT, || {
        audit = audit_log(cluster, manager);
        let is_complete = match (&audit, &newest) {
            (Ok(entries), Some(entry)) => entries.contains(entry),
            (result, _) => result.is_ok(),
        };
        ensure!(is_complete, "entries are missing");
        Ok(())
    }));
    if let Some(entries) = cluster.record_error("the audit log", audit) {
        cluster.history().audit.insert(manager, entries);
    }
}

fn newest_mark(operations: &[Operation]) -> Option<AuditEntry> {
    operations.iter().rev().find_map(|operation| match operation.call {
        Call::Mark(mark) if operation.outcome == Outcome::Done => Some(AuditEntry::Mark(mark)),
        _ => None,
    })
}

fn mark_number(name: &str) -> Option<u64> {
    name.strip_prefix("mark-")?.parse().ok()
}

fn audit_log(cluster: &Cluster, manager: usize) -> Result<Vec<AuditEntry>> {
    let list = "events --filter=type=audit --since=240h --until=0s --format=json";
    let events = cluster.ctl_within(WORK_TIMEOUT, manager, list)?;
    let epoch = cluster.history().epoch;
    let mut entries = Vec::new();
    for line in events.lines() {
        let event: Value = serde_json::from_str(line)?;
        let attributes = &event["Actor"]["Attributes"];
        if event["Action"] == "missed" {
            let at = Time::from_nanos(event["timeNano"].as_u64().unwrap_or_default());
            let cause = attributes.to_string();
            entries.push(AuditEntry::Gap(at.saturating_sub(epoch), cause));
        } else if event["Action"] == "create" {
            entries.extend(mark_number(text(&attributes["name"])).map(AuditEntry::Mark));
        }
    }
    Ok(entries)
}

/// The time and new value of Raft's timeout factor, if this log line reports a change. Polling the
/// daemon would miss short changes.
fn timeout_factor(line: &str, epoch: Time) -> Option<(Time, u32)> {
    let factor = line.split_once(" timeout_factor=")?.1.parse().ok()?;
    let time = OffsetDateTime::parse(line.split(' ').next()?, &Rfc3339).ok()?;
    let time = Time::try_from(time - OffsetDateTime::UNIX_EPOCH).ok()?;
    Some((time.saturating_sub(epoch), factor))
}

/// Switches the nodes off, searches their logs and disks, and moves these to `dir`.
pub(super) fn examine_disks(cluster: &Cluster, dir: &Path) -> Result<()> {
    for node in cluster.nodes() {
        machine::switch_off(cluster.lab_mut().node_mut(node));
    }
    for node in cluster.nodes() {
        machine::wait_for_disk(cluster, node)?;
        let name = format!("n{}", node + 1);
        let log = std::fs::read(cluster.dir.join(&name).join("swarmd.log"))?;
        for line in String::from_utf8_lossy(&log).lines() {
            let epoch = cluster.history().epoch;
            cluster.history().timeout_factors.extend(timeout_factor(line, epoch));
            // No fault corrupts synchronized data, so a report of a damaged file is a bug.
            if line.contains("panicked") || line.contains("is damaged") {
                let crash = format!("{name}: {line}");
                cluster.history().end.crashes.push(crash);
            }
        }
        // This searches the raw disk image, so it also finds secrets in deleted files.
        let search = Command::new("grep")
            .args(["-r", "-l", "-F", SECRET_PREFIX, &name])
            .current_dir(&cluster.dir)
            .output()?;
        // The exit code is 1 if nothing matches.
        let has_searched = matches!(search.status.code(), Some(0 | 1));
        ensure!(has_searched, "failed to search for secrets: {search:?}");
        let output = String::from_utf8_lossy(&search.stdout);
        let files = output.lines().map(str::to_owned);
        cluster.history().end.secrets_on_disk.extend(files);

        let kept = dir.join(&name);
        if kept.exists() {
            std::fs::remove_dir_all(&kept)?;
        }
        harness::run(Command::new("mv").arg(cluster.dir.join(&name)).arg(kept))?;
    }
    Ok(())
}
