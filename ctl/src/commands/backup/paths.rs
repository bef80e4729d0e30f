//! Tells users which absolute paths the backups of a service have, and how large these are.

use std::time::Duration;

use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_client::output::{self, human};
use proto::control::GetServiceRequest;
use tokio::time::Instant;
use types::ServiceSpec;
use types::backup::{BackupView, SavedPath};
use types::service::labels::BACKUP;

use super::ls;

/// The time in which a node should have measured a path.
const MEASURING_MAX: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A line about a path. A refused one gets a warning.
pub(super) fn describe(task: &str, SavedPath { path, bytes, refusal }: &SavedPath) -> String {
    match refusal {
        Some(reason) => format!("warning: the backups of {task} omit {path}: {reason}"),
        None => format!("The backups of {task} have {path} ({}).", human::size(*bytes)),
    }
}

/// Prints the paths that a command has added to the backups of these services, which now run. `before`
/// has their earlier specs. The command has succeeded in any case, so a failure only warns.
pub(crate) async fn print_new(
    connection: &Connection,
    specs: &[ServiceSpec],
    before: &[ServiceSpec],
) {
    if let Err(error) = Box::pin(try_print_new(connection, specs, before)).await {
        output::note(format!("warning: failed to find the sizes of the saved paths: {error}"));
    }
}

async fn try_print_new(
    connection: &Connection,
    specs: &[ServiceSpec],
    before: &[ServiceSpec],
) -> Result<(), Error> {
    let deadline = Instant::now() + MEASURING_MAX;
    let mut is_any_saved = false;
    let running = specs.iter().filter(|spec| spec.mode.replicas() != Some(0));
    for spec in running.filter(|spec| spec.backup().is_some()) {
        let name = &spec.name;
        let old = before.iter().find(|old| old.name == *name);
        let is_unchanged = old.is_some_and(|old| {
            old.labels.get(BACKUP) == spec.labels.get(BACKUP)
                && old.savable_paths().eq(spec.savable_paths())
        });
        if is_unchanged || spec.savable_paths().next().is_none() {
            continue;
        }
        // Only the stored spec has the paths that the managers have noted.
        let request = GetServiceRequest { key: name.clone() };
        let stored = connection.control().get_service(request).await?.into_view()?.service;
        let saves_all = ls::list(connection).await?.saves_all;
        let paths_of = if saves_all { ServiceSpec::saved_paths } else { ServiceSpec::named_paths };
        let mut paths = paths_of(&stored.spec);
        for known in old.into_iter().filter(|old| old.backup().is_some()).flat_map(paths_of) {
            paths.remove(&known);
        }
        for path in &paths {
            let report = await_report(connection, name, path, deadline).await?;
            is_any_saved |= report.as_ref().is_none_or(|reported| reported.refusal.is_none());
            output::note(match report {
                Some(reported) => describe(name, &reported),
                None => format!("The backups of {name} have {path}, whose size is not known yet."),
            });
        }
    }
    if is_any_saved {
        output::note(
            "To leave out a mount, name its path in the container in the label swarm.unsaved.",
        );
    }
    Ok(())
}

/// The report of a node about a path. `None` if no node has measured it in time.
async fn await_report(
    connection: &Connection,
    service: &str,
    path: &str,
    deadline: Instant,
) -> Result<Option<SavedPath>, Error> {
    loop {
        let views: Vec<BackupView> = ls::list(connection).await?.backups;
        let own = views.into_iter().filter(|view| view.service == service);
        let found = own.flat_map(|view| view.record.result.paths).find(|found| found.path == path);
        if found.is_some() || Instant::now() >= deadline {
            return Ok(found);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
