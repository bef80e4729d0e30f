//! Problems of scheduled backups, and volumes that have none.

use std::collections::BTreeSet;

use proto::convert::ServiceView;
use syntax::human;
use types::backup::{BackupList, BackupState, BackupView};
use types::host_check::{Check, Finding};
use types::service::labels::BACKUP;
use types::stack::STACK_LABEL;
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
        let of_view = missed(view, now).into_iter().chain(unsafe_failover(view, managers));
        found.extend(of_view.map(|finding| (Subject::Backup(view.record.name.clone()), finding)));
    }
    let specs = services.iter().map(|view| &view.service.spec);
    let in_stacks: BTreeSet<_> =
        specs.filter(|spec| spec.labels.contains_key(STACK_LABEL)).map(|spec| &spec.name).collect();
    let setup = if list.address.is_empty() { "run `swarmctl backup setup`, and then " } else { "" };
    for service in &list.unsaved_services {
        // The next deployment of a stack would undo the flag.
        let remedy = if in_stacks.contains(service) {
            format!("{setup}deploy it with `{BACKUP}: every=1h` in deploy.labels")
        } else {
            format!("{setup}run `swarmctl service update --backup every=1h {service}`")
        };
        found.push((
            Subject::Service(service.clone()),
            Finding::warning(Check::Backup, "its volumes have no backup", remedy),
        ));
    }
    found
}

fn missed(view: &BackupView, now: Timestamp) -> Option<Finding> {
    let BackupView { record, service, .. } = view;
    let error = &record.result.error;
    let remedy = if view.is_lost && record.has_snapshot() {
        format!("bring its node back, or run `swarmctl service restore {service}`")
    } else {
        format!(
            "remove the cause, and run `{}`",
            format!("swarmctl backup run {service}").trim_end()
        )
    };
    if !record.is_late {
        return (record.state() == BackupState::Failed).then(|| {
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

        let labels = [(STACK_LABEL.to_owned(), "shop".to_owned())].into();
        let spec = types::ServiceSpec { name: "files".to_owned(), labels, ..Default::default() };
        let member = ServiceView {
            service: types::Service::new(types::ServiceId::MIN, spec),
            running_tasks: 1,
            desired_tasks: 1,
            completed_tasks: 0,
            job: None,
        };
        let [_, (_, in_stack)] = findings(&list, &[member], &[], now).try_into().unwrap();
        assert!(unsaved.remedy.contains("--backup") && in_stack.remedy.contains("deploy.labels"));
    }
}
