//! Problems of scheduled backups, and data that has none.

mod limits;

use std::collections::{BTreeMap, BTreeSet};

use proto::convert::ServiceView;
use syntax::human;
use types::backup::{BackupList, BackupView, DAY, LOG_DELAY_MAX, SWARM_RECORD, SavedPath};
use types::finding::{Check, Finding};
use types::service::labels::{BACKUP, UNSAVED};
use types::{Node, Timestamp};

use crate::{NamedFinding, Subject};

/// With fewer managers, the loss of one also ends every lease.
const FAILOVER_MANAGERS_MIN: usize = 3;

pub(crate) fn findings(
    list: &BackupList,
    services: &[ServiceView],
    nodes: &[Node],
    now: Timestamp,
) -> Vec<NamedFinding> {
    let managers = nodes.iter().filter(|node| node.manager_status.is_some()).count();
    let mut found = vec![];
    for view in &list.backups {
        let service = services.iter().find(|other| other.service.spec.name == view.service);
        let settings = service.and_then(|found| found.service.spec.backup());
        let of_view = [
            unrestorable(view),
            missed(view, now),
            late_log(view, now),
            upkeep(view, now),
            withheld_failover(view),
            past_failover(view, nodes, now),
            unsafe_failover(view, managers),
            settings.and_then(|settings| limits::finding(&view.record.result, settings)),
        ]
        .into_iter()
        .flatten()
        .chain(refused_paths(view));
        found.extend(of_view.map(|finding| (Subject::Backup(view.record.name.clone()), finding)));
    }
    if list.is_drill {
        let problem = "this swarm is a drill, and makes no backups";
        let remedy = "to keep this swarm, run `swarmctl backup setup`";
        found.push((
            Subject::Backup(SWARM_RECORD.to_owned()),
            Finding::warning(Check::Backup, problem, remedy),
        ));
    }
    if !list.address.is_empty() && !list.saves_all {
        let problem =
            "its upgrade is not finished, so backups only have the data that a label names";
        let finding = Finding::warning(Check::Backup, problem, "run `swarmctl upgrade --finish`");
        found.push((Subject::Swarm, finding));
    }
    found.extend(unsaved(list, services));
    found
}

/// The services with volumes or absolute paths that no service saves.
fn unsaved(list: &BackupList, services: &[ServiceView]) -> Vec<NamedFinding> {
    let specs = Vec::from_iter(services.iter().map(|view| &view.service.spec));
    let saving = Vec::from_iter(specs.iter().filter(|spec| spec.backup().is_some()));
    let mut data: BTreeMap<&String, Vec<String>> =
        list.unsaved_services.iter().map(|name| (name, vec!["its volumes".to_owned()])).collect();
    for spec in specs.iter().filter(|spec| spec.mode.replicas().is_some() && !list.saves_all) {
        for path in BTreeSet::from_iter(spec.savable_paths().filter(|path| !spec.leaves_out(path)))
        {
            if !saving.iter().any(|other| other.accounts_for(&path)) {
                data.entry(&spec.name).or_default().push(path);
            }
        }
    }
    let remedy = if list.address.is_empty() {
        "run `swarmctl backup setup`".to_owned()
    } else if list.saves_all {
        format!(
            "give a replicated service with that data the label `{BACKUP}: every=1h`, or name the \
             mount in the label {UNSAVED}"
        )
    } else {
        "run `swarmctl upgrade --finish`".to_owned()
    };
    let to_finding = |(name, unsaved): (&String, Vec<String>)| {
        let is_plural = unsaved.len() > 1 || list.unsaved_services.contains(name);
        let verb = if is_plural { "have" } else { "has" };
        let problem = format!("{} {verb} no backup", unsaved.join(" and "));
        // The default schedule never applies to a service that has the label.
        let is_declined = specs.iter().any(|spec| {
            spec.name == *name && spec.labels.contains_key(BACKUP) && spec.backup().is_none()
        });
        let first = if is_declined {
            format!("delete its empty label {BACKUP}, and ")
        } else {
            String::new()
        };
        (Subject::Service(name.clone()), Finding::warning(Check::Backup, problem, first + &remedy))
    };
    data.into_iter().map(to_finding).collect()
}

fn refused_paths(view: &BackupView) -> impl Iterator<Item = Finding> {
    view.record.result.paths.iter().filter_map(|found| {
        let SavedPath { path, refusal, .. } = found;
        let problem = format!("its backups omit {path}: {}", refusal.as_ref()?);
        let remedy = if found.is_waiting() {
            format!(
                "save it with the label `{BACKUP}: every=1h,paths=on`, or name its mount in the label \
                 {UNSAVED}"
            )
        } else {
            format!("mount another path, or name its mount in the label {UNSAVED}")
        };
        Some(Finding::warning(Check::Backup, problem, remedy))
    })
}

fn missed(view: &BackupView, now: Timestamp) -> Option<Finding> {
    let BackupView { record, service, .. } = view;
    let error = &record.result.error;
    let remedy = if view.is_lost && record.has_snapshot() {
        format!("bring its node back, or run `swarmctl service restore {service}`")
    } else {
        format!("remove the cause, and run {}", command("run", view))
    };
    if !record.is_late {
        return (!error.is_empty() && record.result.health.damage.is_none()).then(|| {
            Finding::warning(Check::Backup, format!("its last backup has failed: {error}"), remedy)
        });
    }
    let last = if record.has_snapshot() {
        format!("the last one was made {}", human::ago(now, record.result.saved_at).to_lowercase())
    } else {
        "none has succeeded".to_owned()
    };
    let cause = if view.is_running { error } else { "its task does not run" };
    Some(Finding::error(
        Check::Backup,
        format!("its backup is late, and {last}: {cause}").trim_end_matches(": "),
        remedy,
    ))
}

fn late_log(view: &BackupView, now: Timestamp) -> Option<Finding> {
    let log = view.record.log.as_ref().filter(|_| view.is_running && view.record.has_snapshot())?;
    let error = &log.report.error;
    let problem = if log.is_current() {
        // The repository has not got the last upload.
        (!error.is_empty() && now.since(log.report.saved_until) > 5 * LOG_DELAY_MAX)
            .then(|| format!("only node {} has the end of its log: {error}", view.log_node))?
    } else {
        let cause = if error.is_empty() { "it waits for a snapshot" } else { error };
        (now.since(log.behind_since) > LOG_DELAY_MAX).then(|| {
            format!(
                "its log on node {} is behind, so a restore would lack commits: {cause}",
                view.log_node
            )
        })?
    };
    let remedy = format!(
        "remove the cause, or keep only the snapshots with the label `{BACKUP}: every=1h,log=off`"
    );
    Some(Finding::warning(Check::Backup, problem, remedy))
}

fn command(verb: &str, view: &BackupView) -> String {
    format!("`{}`", format!("swarmctl backup {verb} {}", view.service).trim_end())
}

fn unrestorable(view: &BackupView) -> Option<Finding> {
    let health = &view.record.result.health;
    if health.damage.is_some() {
        let remedy = match health.error {
            None => "its node repairs it; examine the storage".to_owned(),
            Some(_) => format!(
                "remove the cause, or repair it with restic, and run {}",
                command("run", view)
            ),
        };
        return Some(Finding::error(Check::Backup, health.problem()?, remedy));
    }
    let failure = view.record.test.failure.as_ref()?;
    let problem =
        format!("its restore test has failed on node {}: {}", view.test_node, failure.error);
    Some(Finding::error(
        Check::Backup,
        problem,
        format!("remove the cause, and run {}", command("test-restore", view)),
    ))
}

/// The problems of a repository that prevent no restore of the last backup.
fn upkeep(view: &BackupView, now: Timestamp) -> Option<Finding> {
    let health = Some(&view.record.result.health).filter(|health| health.damage.is_none())?;
    let (problem, remedy) = if let Some(problem) = health.problem() {
        (problem, format!("remove the cause, and run {}", command("run", view)))
    } else if health.repaired_at.is_set() && now.since(health.repaired_at) < 7 * DAY {
        let time = human::ago(now, health.repaired_at).to_lowercase();
        let loss = match health.incomplete_snapshots {
            0 => "without a loss".to_owned(),
            count => format!("with a loss of files in {}", human::count(count, "earlier snapshot")),
        };
        (
            format!("its repository was repaired {time}, {loss}"),
            "examine the storage; this warning ends after a week".to_owned(),
        )
    } else if health.is_append_only {
        (
            "no snapshot expires, because the storage refuses to remove files".to_owned(),
            "allow that, or run `restic forget --prune` where it is allowed".to_owned(),
        )
    } else {
        return None;
    };
    Some(Finding::warning(Check::Backup, problem, remedy))
}

fn withheld_failover(view: &BackupView) -> Option<Finding> {
    view.record.absence.filter(|absence| absence.was_late && view.is_lost)?;
    let problem =
        "it does not fail over, because its backup was already late when its node was last seen";
    let remedy = format!(
        "bring its node back, or give up the newer data with `swarmctl service restore {}`",
        view.service
    );
    Some(Finding::error(Check::Backup, problem, remedy))
}

fn past_failover(view: &BackupView, nodes: &[Node], now: Timestamp) -> Option<Finding> {
    let failover = view.record.failover.as_ref()?;
    let node =
        nodes.iter().find(|node| node.id == failover.node && !failover.old_copies.is_empty());
    let remedy = match node {
        Some(node) => format!(
            "node {} keeps them in {}: take what you need, and remove that copy",
            node.hostname(),
            failover.old_copies.join(", ")
        ),
        None if now.since(failover.lost_at) < DAY => {
            "no node has them; this warning ends after a day".to_owned()
        }
        None => return None,
    };
    let [from, to] = [failover.saved_at, failover.lost_at]
        .map(|time| Timestamp::from_secs(time.since(Timestamp::default()).as_secs()));
    let problem = format!("after a failover, it may lack the writes from {from} to {to}");
    Some(Finding::warning(Check::Backup, problem, remedy))
}

fn unsafe_failover(view: &BackupView, managers: usize) -> Option<Finding> {
    if view.lacks_lease {
        let remedy = format!(
            "if this lasts, an earlier version has started it: run `swarmctl service update --force {}`",
            view.service
        );
        return Some(Finding::warning(
            Check::Backup,
            "its task has no lease, so it cannot fail over",
            remedy,
        ));
    }
    (view.record.lease.is_some() && managers < FAILOVER_MANAGERS_MIN).then(|| {
        let problem = "with failover, its task stops while a manager is away, because the swarm has fewer than three";
        Finding::warning(Check::Backup, problem, "promote more nodes, or remove the option failover")
    })
}

#[cfg(test)]
mod tests {
    use types::backup::BackupRecord;
    use types::container_spec::{Mount, MountKind};

    use super::*;

    #[test]
    fn late_and_missing_backups_name_their_remedy() {
        let now = Timestamp::from_secs(7200);
        let mut record =
            BackupRecord { name: "db.1".to_owned(), is_late: true, ..BackupRecord::default() };
        record.result.snapshot = "1a2b".to_owned();
        record.result.saved_at = Timestamp::from_secs(1);
        let view =
            BackupView { record, service: "db".to_owned(), is_lost: true, ..BackupView::default() };
        let list = BackupList {
            backups: vec![view],
            unsaved_services: vec!["files".to_owned()],
            ..BackupList::default()
        };
        let [(late_name, late), (unsaved_name, unsaved)] =
            findings(&list, &[], &[], now).try_into().unwrap();
        assert_eq!([late_name.name(), unsaved_name.name()], ["db.1", "files"]);
        assert!(
            late.is_error && late.problem.ends_with("2 hours ago: its task does not run"),
            "{late:?}"
        );
        assert!(
            late.remedy.contains("service restore db") && unsaved.remedy.contains("backup setup")
        );

        let spec = types::ServiceSpec { name: "files".to_owned(), ..Default::default() };
        let member = ServiceView {
            service: types::Service::new(types::ServiceId::MIN, spec),
            running_tasks: 1,
            desired_tasks: 1,
            completed_tasks: 0,
            job: None,
            crashes: 0,
            needs_managers: None,
            awaits_masking: false,
        };
        let mut members = [member];

        let bind = Mount { kind: MountKind::Bind, source: "/srv".into(), ..Mount::default() };
        std::sync::Arc::make_mut(&mut members[0].service.spec.task).container.mounts = vec![bind];
        for (label, expected) in [
            ("", Some("delete its empty label swarm.backup, and run `swarmctl backup setup`")),
            ("every=1h", Some("backup setup")),
            ("every=1h,paths=on", None),
            ("every=1h,exclude=/srv", None),
        ] {
            members[0].service.spec.labels.insert(BACKUP.to_owned(), label.to_owned());
            let found = findings(&BackupList::default(), &members, &[], now);
            assert_eq!(found.len(), usize::from(expected.is_some()), "{label}");
            for ((_, finding), remedy) in found.iter().zip(expected) {
                assert_eq!(finding.problem, "/srv has no backup");
                assert!(finding.remedy.contains(remedy), "{finding:?}");
            }
        }
    }
}
