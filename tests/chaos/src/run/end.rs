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
use crate::history::{AuditEntry, Call, Operation, Outcome, Time, node_name};

/// Records the containers, the rows of the database, the marks (numbered configs that clients have
/// created) and the audit log. The clients must have stopped.
pub(super) fn record_final_state(cluster: &Cluster) {
    let processes = cluster.witness.all().into_iter();
    cluster.history().containers = processes.map(|process| process.container).collect();
    cluster.history().finished = cluster.clock.now();

    let any_node = 0;
    let response = cluster.retry(WORK_TIMEOUT, || clients::request(cluster, any_node, "rows"));
    let rows = cluster.record_error("the rows", response).map(|response| {
        // The database ends each row with a period, so a row without one was torn by a fault.
        let complete = response.lines().filter_map(|line| line.strip_suffix('.'));
        let numbers = complete.filter_map(|row| row.parse::<u64>().ok());
        // Row 0 is no client's write, but comes from the check of convergence.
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
    let mut last_response: Result<Vec<AuditEntry>> = Ok(Vec::new());
    // Audit entries arrive in order but with a delay, so the log is complete once it has the newest
    // mark. If that never arrives, the checker `audit` reports it.
    drop(cluster.retry(WORK_TIMEOUT, || {
        last_response = audit_log(cluster, manager);
        let has_newest =
            |entries: &Vec<AuditEntry>| newest.iter().all(|mark| entries.contains(mark));
        let is_complete = last_response.as_ref().is_ok_and(has_newest);
        ensure!(is_complete, "entries are missing");
        Ok(())
    }));
    if let Some(entries) = cluster.record_error("the audit log", last_response) {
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
    // This period covers any run, and its end keeps the command from following new events.
    let command = "events --filter=type=audit --since=240h --until=0s --format=json";
    let events = cluster.ctl_within(WORK_TIMEOUT, manager, command)?;
    let epoch = cluster.history().epoch; // The Unix time at which the run has started.
    let mut entries = Vec::new();
    for line in events.lines() {
        let event: Value = serde_json::from_str(line)?;
        let attributes = &event["Actor"]["Attributes"];
        // The action `missed` reports that the log has lost entries.
        if event["Action"] == "missed" {
            let at = Time::from_nanos(event["timeNano"].as_u64().unwrap_or_default());
            entries.push(AuditEntry::Gap(at.saturating_sub(epoch), attributes.to_string()));
        } else if event["Action"] == "create" {
            entries.extend(mark_number(text(&attributes["name"])).map(AuditEntry::Mark));
        }
    }
    Ok(entries)
}

/// The time and new value of the factor by which Raft stretches its timeouts, if this log line has
/// the form `TIME ... timeout_factor=3`. Polling the daemon would miss short changes.
fn timeout_factor(line: &str, epoch: Time) -> Option<(Time, u32)> {
    let (_, factor) = line.split_once(" timeout_factor=")?;
    let date = OffsetDateTime::parse(line.split(' ').next()?, &Rfc3339).ok()?;
    let unix_time = Time::try_from(date - OffsetDateTime::UNIX_EPOCH).ok()?;
    Some((unix_time.saturating_sub(epoch), factor.parse().ok()?))
}

/// Switches the nodes off, searches their logs and disks, and moves these to `output_dir`.
pub(super) fn examine_disks(cluster: &Cluster, output_dir: &Path) -> Result<()> {
    for node in cluster.nodes() {
        machine::switch_off(cluster.lab_mut().node_mut(node));
    }
    for node in cluster.nodes() {
        machine::wait_for_disk(cluster, node)?;
        let name = node_name(node);
        let log = std::fs::read(cluster.dir.join(&name).join("swarmd.log"))?;
        for line in String::from_utf8_lossy(&log).lines() {
            let epoch = cluster.history().epoch;
            cluster.history().timeout_factors.extend(timeout_factor(line, epoch));
            // No fault corrupts data after an fsync, so a report of a damaged file is a bug.
            if ["panicked", "is damaged", "=== the daemon has exited"]
                .iter()
                .any(|text| line.contains(text))
            {
                cluster.history().end.crashes.push(format!("{name}: {line}"));
            }
        }
        // The node's directory has its raw disk image, so this also finds secrets in deleted files.
        let search = Command::new("grep")
            .args(["-r", "-l", "-F", SECRET_PREFIX, &name])
            .current_dir(&cluster.dir)
            .output()?;
        // The exit code is 1 if nothing matches.
        let has_searched = matches!(search.status.code(), Some(0 | 1));
        ensure!(has_searched, "failed to search for secrets: {search:?}");
        let output = String::from_utf8_lossy(&search.stdout);
        cluster.history().end.secrets_on_disk.extend(output.lines().map(str::to_owned));

        let kept = output_dir.join(&name);
        if kept.exists() {
            std::fs::remove_dir_all(&kept)?;
        }
        // Unlike `rename`, `mv` also works across file systems.
        harness::run(Command::new("mv").arg(cluster.dir.join(&name)).arg(kept))?;
    }
    Ok(())
}
