//! Looks at the snapshot of a restore before it begins: to learn which volumes it has, and to ask
//! before it replaces a path or the data of a running task. A plain restore in a script needs no
//! snapshot for that, so its node selects one.

use std::collections::{BTreeMap, BTreeSet};
use std::io::IsTerminal as _;
use std::path::Path;
use std::time::Duration;

use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_client::output::{self, human};
use proto::control::RestoreServiceRequest;
use types::backup::{BackupView, Origin, Snapshot, newest};
use types::volume::is_valid_volume_name;
use types::{Service, Task, TaskState, Timestamp};

use super::since::Changes;
use super::{Restore, lost};
use crate::commands::backup::ls;
use crate::commands::service::update_spec;

/// The longest delay of a restore for a listing that only improves its notes.
const LISTING_WAIT_MAX: Duration = Duration::from_secs(15);

/// A value of `--rename-volume`.
#[derive(Clone, Debug)]
pub(super) struct Renaming {
    saved: String,
    mounted: String,
}

pub(super) fn parse_renaming(text: &str) -> Result<Renaming, String> {
    match text.split_once('=') {
        Some((saved, mounted)) if is_valid_volume_name(saved) && is_valid_volume_name(mounted) => {
            Ok(Renaming { saved: saved.to_owned(), mounted: mounted.to_owned() })
        }
        Some(_) | None => {
            Err("it must be the names of two volumes, such as old_data=data".to_owned())
        }
    }
}

impl Restore {
    /// Completes `snapshot` and `origin` of a request, and tells what has changed since. Fails if the
    /// user declines.
    pub(super) async fn choose_snapshot(
        &self,
        connection: &Connection,
        request: &mut RestoreServiceRequest,
    ) -> Result<Changes, Error> {
        let Slot { service, number, is_running } = Self::find_slot(connection, request).await?;
        let name = &service.spec.name;
        let needs_contents = self.from_service.is_some()
            || !self.rename_volume.is_empty()
            || self.snapshot.is_some()
            || omits_volume(connection, &service).await?;
        let asks =
            !self.yes && !self.copy && !self.lost && is_running && std::io::stdin().is_terminal();
        let chosen = if needs_contents || asks {
            self.look_up(connection, request, name, number).await?
        } else {
            last_confirmed(connection, name, number).await?
        };
        let mut changes = Changes::default();
        let moment = self.moment(connection, name, chosen.clone()).await?.filter(|_| !self.copy);
        // The history of this service says nothing about the snapshot of another one.
        if let Some(other) = self.from_service.as_ref().filter(|other| *other != name) {
            output::note(format!(
                "warning: the data expects the passwords and secrets of {other}, and nothing masks \
                 it: between two stacks, use `swarmctl stack copy`"
            ));
        } else if let Some(snapshot) = &moment {
            // The data may be needed urgently, so a failure here does not prevent the restore.
            match Box::pin(changes_since(connection, &service, number, snapshot)).await {
                Ok(found) => changes = found,
                Err(error) => output::note(format!(
                    "warning: failed to find the changes since the snapshot: {error}"
                )),
            }
        }
        changes.lines(request.repeats_migrations).into_iter().for_each(output::note);
        let warning = question(&format!("{name}.{number}"), chosen.as_ref(), self.time);
        let mut warnings = Vec::from_iter(asks.then_some(warning));
        if !self.no_paths {
            request.paths = paths_to_restore(connection, &service, number, chosen.as_ref()).await?;
        }
        if !request.paths.is_empty() && !self.copy && !self.yes {
            warnings.extend(path_question(connection, &service, request).await?);
        }
        let flag = if request.paths.is_empty() {
            "--yes".to_owned()
        } else {
            format!("--yes to replace {}, or --no-paths", request.paths.join(" and "))
        };
        if !warnings.is_empty() && !output::confirm_or_recommend(&warnings.join(" "), &flag).await?
        {
            return Err(Error::Failed(format!("{name} was not restored")));
        }
        Ok(changes)
    }

    /// The snapshot, with the time to which the log continues it. `None` if that is its end, which
    /// lacks no change.
    async fn moment(
        &self,
        connection: &Connection,
        service: &str,
        snapshot: Option<Snapshot>,
    ) -> Result<Option<Snapshot>, Error> {
        if let Some(time) = self.time {
            return Ok(Some(Snapshot { id: "log".to_owned(), time, ..Snapshot::default() }));
        }
        let views = ls::list(connection).await?.backups;
        let has_log = |view: &BackupView| {
            view.service == service && view.is_lost && view.record.result.log.is_set()
        };
        Ok(snapshot.filter(|_| self.snapshot.is_some() || !views.iter().any(has_log)))
    }

    /// Selects the snapshot in the repository, and completes the request with it.
    async fn look_up(
        &self,
        connection: &Connection,
        request: &mut RestoreServiceRequest,
        service: &str,
        number: u64,
    ) -> Result<Option<Snapshot>, Error> {
        let has_other_names = self.from_service.is_some() || !self.rename_volume.is_empty();
        let source = self.from_service.as_deref().unwrap_or(service);
        let snapshots = match ls::snapshots(connection, source).await {
            // The node of the task may reach a repository that this manager does not.
            Err(error) if !has_other_names => {
                output::note(format!("warning: failed to list the snapshots: {error}"));
                vec![]
            }
            listed => listed?,
        };
        let chosen = match self.time.filter(|_| self.snapshot.is_none()) {
            // The node selects it, once the repository has the whole log. This one has the same volumes.
            Some(time) => snapshots
                .iter()
                .find(|own| own.slot == number && own.time <= time && own.log.is_set()),
            None => select(&snapshots, number, &request.snapshot),
        };
        if let Some(snapshot) = chosen {
            if snapshot.is_incomplete {
                output::note(format!("warning: snapshot {} is incomplete", snapshot.short_id()));
            }
            if snapshot.is_foreign {
                output::note(
                    "warning: another swarm has saved this snapshot, for example in a drill",
                );
            }
            let volumes = present_names(snapshot, &self.rename_volume).map_err(Error::Usage)?;
            request.origin = Some((&Origin { service: source.to_owned(), volumes }).into());
            // A backup may end while the user thinks, and contain the mistake that is to be undone.
            if self.time.is_none() {
                request.snapshot.clone_from(&snapshot.id);
            }
        } else if has_other_names {
            return Err(Error::Failed(format!(
                "no single snapshot matches: select one of `swarmctl backup ls {source}` with --snapshot"
            )));
        }
        Ok(chosen.cloned())
    }

    async fn find_slot(
        connection: &Connection,
        request: &RestoreServiceRequest,
    ) -> Result<Slot, Error> {
        let selected = Some(request.slot).filter(|slot| *slot != 0);
        let service = update_spec::read(connection, &request.key).await?;
        let name = &service.spec.name;
        let mut tasks = connection.list_tasks(vec![name.clone()]).await?;
        tasks.retain(Task::is_runnable);
        // The managers refuse a service with several slots unless one is selected.
        let number = selected.or(tasks.first().map(|task| task.slot)).unwrap_or(1);
        let is_clear = selected.is_some() || tasks.iter().all(|task| task.slot == number);
        let is_running = is_clear
            && tasks
                .iter()
                .any(|task| task.slot == number && task.status.state == TaskState::Running)
            && !lost::slots(connection).await?.contains(&(name.clone(), number));
        Ok(Slot { service, number, is_running })
    }
}

struct Slot {
    service: Service,
    number: u64,
    is_running: bool,
}

/// The changes that a snapshot lacks. If only its time is known, the repository may have a newer one:
/// managers that were restored themselves do not know the last backups.
async fn changes_since(
    connection: &Connection,
    service: &Service,
    slot: u64,
    snapshot: &Snapshot,
) -> Result<Changes, Error> {
    let changes = Changes::since(connection, service, snapshot).await?;
    if !snapshot.id.is_empty() || changes.is_empty() {
        return Ok(changes);
    }
    let listing = ls::snapshots(connection, &service.spec.name);
    // The node of the task may reach a repository that this manager does not.
    let Ok(Ok(snapshots)) = tokio::time::timeout(LISTING_WAIT_MAX, listing).await else {
        return Ok(changes);
    };
    match select(&snapshots, slot, "") {
        Some(newest) => Changes::since(connection, service, newest).await,
        None => Ok(changes),
    }
}

/// Whether the snapshots of a service lack one of its volumes on purpose.
async fn omits_volume(connection: &Connection, service: &Service) -> Result<bool, Error> {
    if service.spec.labels.contains_key(types::service::labels::UNSAVED) {
        return Ok(true);
    }
    let views = ls::list(connection).await?.backups.into_iter();
    let own = views.filter(|view| view.service == service.spec.name);
    Ok(own.flat_map(|view| view.record.result.paths).any(|found| found.is_waiting()))
}

/// The time of the snapshot that the node will select, as far as the managers know it.
async fn last_confirmed(
    connection: &Connection,
    service: &str,
    slot: u64,
) -> Result<Option<Snapshot>, Error> {
    let backups = ls::list(connection).await?.backups;
    let own = backups.iter().find(|view| {
        view.service == service && view.record.subject.slot == slot && view.record.has_snapshot()
    });
    Ok(own.map(|view| Snapshot { time: view.record.result.saved_at, ..Snapshot::default() }))
}

/// The paths in a snapshot that the service still writes, and does not exclude. If the node selects
/// the snapshot, these are the paths that the schedule saves.
async fn paths_to_restore(
    connection: &Connection,
    service: &Service,
    slot: u64,
    snapshot: Option<&Snapshot>,
) -> Result<Vec<String>, Error> {
    let spec = &service.spec;
    if let Some(snapshot) = snapshot.filter(|snapshot| !snapshot.id.is_empty()) {
        let paths = snapshot.paths.iter().map(|saved| saved.path.clone());
        let is_written = |path: &String| spec.savable_paths().any(|own| own == *path);
        return Ok(paths.filter(|path| is_written(path) && !spec.leaves_out(path)).collect());
    }
    let mut paths = spec.saved_paths();
    if !paths.is_empty() {
        let views = ls::list(connection).await?.backups.into_iter();
        let own =
            views.filter(|view| view.service == spec.name && view.record.subject.slot == slot);
        let found = Vec::from_iter(own.flat_map(|view| view.record.result.paths));
        let named = spec.named_paths();
        paths.retain(|path| match found.iter().find(|found| found.path == *path) {
            Some(found) => found.refusal.is_none(),
            None => named.contains(path),
        });
    }
    Ok(Vec::from_iter(paths))
}

/// Asks the managers what the restore of the paths would do, and limits the request to that.
async fn path_question(
    connection: &Connection,
    service: &Service,
    request: &mut RestoreServiceRequest,
) -> Result<Option<String>, Error> {
    let preview = RestoreServiceRequest { is_preview: true, ..request.clone() };
    let effects = connection.control().restore_service(preview).await?;
    let node = effects.node;
    let mut others = BTreeSet::from_iter(service.spec.savable_paths());
    others.retain(|own| request.paths.iter().all(|path| !Path::new(own).starts_with(path)));
    request.paths = effects.paths;
    if request.paths.is_empty() {
        return Ok(None);
    }
    let mut text = format!("The restore replaces {} on node {node}.", request.paths.join(" and "));
    if !effects.other_services.is_empty() {
        text += &format!(" It also stops and restarts {}.", effects.other_services.join(", "));
    }
    if !others.is_empty() {
        text += &format!(" It does not restore {}.", Vec::from_iter(others).join(" and "));
    }
    Ok(Some(text))
}

/// The only snapshot whose ID starts with `prefix`, or without one the newest of the slot.
fn select<'a>(snapshots: &'a [Snapshot], slot: u64, prefix: &str) -> Option<&'a Snapshot> {
    if prefix.is_empty() {
        return newest(snapshots, slot);
    }
    let start = prefix.to_ascii_lowercase();
    let mut matching = snapshots.iter().filter(|snapshot| snapshot.id.starts_with(&start));
    matching.next().filter(|_| matching.next().is_none())
}

/// The value for [`Origin::volumes`].
fn present_names(
    snapshot: &Snapshot,
    renamings: &[Renaming],
) -> Result<BTreeMap<String, String>, String> {
    let mut unchanged = snapshot.volumes.clone();
    let mut names = BTreeMap::new();
    for Renaming { saved, mounted } in renamings {
        if !snapshot.volumes.contains(saved) {
            let found = Vec::from_iter(snapshot.volumes.clone()).join(", ");
            return Err(format!(
                "snapshot {} lacks volume {saved}: it has {found}",
                snapshot.short_id()
            ));
        }
        if !unchanged.remove(saved) || names.insert(mounted.clone(), saved.clone()).is_some() {
            return Err(format!("--rename-volume {saved}={mounted} repeats a volume"));
        }
    }
    for name in unchanged {
        names.entry(name.clone()).or_insert(name);
    }
    Ok(names)
}

fn question(task: &str, snapshot: Option<&Snapshot>, time: Option<Timestamp>) -> String {
    let age = |time| human::ago(Timestamp::now(), time).to_lowercase();
    let source = match (time, snapshot) {
        (Some(time), _) => format!("its commits until {time} ({})", age(time)),
        (None, Some(snapshot)) => {
            format!("snapshot {} ({})", snapshot.short_id(), age(snapshot.time))
        }
        (None, None) => "a snapshot of unknown age".to_owned(),
    };
    format!("{task} is running. It will restart with {source}, without what it has written since.")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volumes_are_renamed_once() {
        let snapshot = Snapshot { volumes: ["a".into(), "b".into()].into(), ..Snapshot::default() };
        for (flags, expected) in [
            ("", r#"Ok({"a": "a", "b": "b"})"#),
            ("a=c", r#"Ok({"b": "b", "c": "a"})"#),
            ("a=b", r#"Ok({"b": "a"})"#),
            ("a=b b=a", r#"Ok({"a": "b", "b": "a"})"#),
            ("c=a", "lacks volume c: it has a, b"),
            ("a=c a=d", "repeats"),
            ("a=c b=c", "repeats"),
        ] {
            let renamings: Vec<_> =
                flags.split_whitespace().map(|text| parse_renaming(text).unwrap()).collect();
            let names = format!("{:?}", present_names(&snapshot, &renamings));
            assert!(names.contains(expected), "{flags}: {names}");
        }
    }
}
