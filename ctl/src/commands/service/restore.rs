//! `swarmctl service restore`: brings back the volumes of a service from its backup.

mod choice;
mod lost;
pub(super) mod release;
mod since;
mod time;

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_client::output::progress::Progress;
use ctl_client::output::{self, human};
use ctl_local::volume::mv;
use proto::control::RestoreServiceRequest;
use proto::convert::MoveView;
use proto::daemon::FindPathsRequest;
use tokio::time::Instant;
use types::backup::BackupView;
use types::stack::STACK_LABEL;
use types::volume::{old_copy_name, restored_name};
use types::volume_move::{MovePhase, VolumeMove};
use types::{TaskState, Timestamp};

use crate::commands::backup::ls;
use crate::commands::service::update_spec;

/// A restored task can wait for something that only the user can provide, such as another restore.
const START_WAIT_MAX: Duration = Duration::from_mins(1);
const ANSWER_WAIT_MAX: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Restore the volumes and paths of a service from its backup
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl service restore db
  swarmctl service restore --snapshot 1a2b3c4d db
  swarmctl service restore --copy db          For a drill, or to take single files
  swarmctl service restore --copy --time 14:32 db
  swarmctl service restore --from-service old_db --rename-volume old_data=data db
  swarmctl service restore --stack blog       Every service of a stack
  swarmctl service restore --lost             Every task whose data is gone

A running task only stops when the restored volumes are complete and verified. The replaced ones
stay as NAME.moved-ID until you remove or prune them. To cancel a restore, use
`swarmctl volume move --cancel VOLUME`.

A PostgreSQL whose data is lost returns with the last commit of its log. While its data is there,
it returns to the newest snapshot, unless you give --time.

The restore of an absolute path always asks, and stops every service that uses the path. The
replaced files stay as PATH.moved-ID until you remove them.

The program stays, so the migrations that it has needed since the snapshot run again. To undo a
release with its migration, use `swarmctl rollback --data`.")]
pub(crate) struct Restore {
    /// Service name or ID
    #[arg(required_unless_present_any = ["lost", "stack"])]
    service: Option<String>,
    /// ID of a snapshot, as `backup ls SERVICE` shows it [default: the newest]
    #[arg(long, value_name = "ID", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    snapshot: Option<String>,
    /// Return a PostgreSQL to this moment, such as 14:32 in local time, or 2027-01-08T13:32:05Z
    #[arg(long, value_name = "TIME", value_parser = time::parse, conflicts_with_all = ["lost", "stack"])]
    time: Option<Timestamp>,
    /// Take the backup of another service, such as one with the former name
    #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    from_service: Option<String>,
    /// Restore a volume of the snapshot into a volume with another name
    #[arg(long, value_name = "SAVED=MOUNTED", value_parser = choice::parse_renaming)]
    rename_volume: Vec<choice::Renaming>,
    /// Slot of a service with several replicas
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u64).range(1..))]
    slot: Option<u64>,
    /// Node for the volumes [default: their present node, or else a suitable one]
    #[arg(long, value_name = "NODE", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    to: Option<String>,
    /// Create the volumes as NAME.restored-ID, and leave the service alone
    #[arg(long)]
    copy: bool,
    /// Restore every task with a backup whose data is on no ready node, except for members of a running set
    #[arg(long, conflicts_with_all = ["service", "snapshot", "slot", "copy", "from_service", "rename_volume"])]
    lost: bool,
    /// Restore every service of a stack that has a backup; with --lost, only the lost ones
    #[arg(long, value_name = "STACK", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    #[arg(conflicts_with_all = ["service", "snapshot", "slot", "from_service", "rename_volume"])]
    stack: Option<String>,
    /// Leave the absolute paths as they are
    #[arg(long)]
    no_paths: bool,
    /// Do not run the migrations of the stack again that have run since the snapshot
    #[arg(long, conflicts_with = "copy")]
    no_migrations: bool,
    /// Do not ask: replace paths and the data of a running task, and take absent nodes for switched off
    #[arg(short, long)]
    yes: bool,
}

impl Restore {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        let mut slots = self.slots(&connection).await?;
        if slots.is_empty() {
            return Ok(output::line(
                "No service with a backup has lost its data. A lost node is still Ready for some seconds.",
            )?);
        }
        if self.lost {
            slots = lost::without_members(&connection, slots).await?;
        }
        let mut switched_off = BTreeSet::new();
        let mut restored = vec![];
        let mut undone = BTreeSet::new();
        let mut errors = vec![];
        for (key, slot) in slots {
            // The restore of another service may have brought back the same volumes.
            if self.lost && !lost::slots(&connection).await?.contains(&(key.clone(), slot)) {
                continue;
            }
            let mut request = RestoreServiceRequest {
                key,
                slot,
                snapshot: self.snapshot.clone().unwrap_or_default(),
                to: self.to.clone().unwrap_or_default(),
                copy: self.copy,
                is_switched_off: false,
                follows_log: self.time.is_some() || self.snapshot.is_none(),
                time: self.time.unwrap_or_default().0,
                repeats_migrations: !self.copy && !self.no_migrations,
                ..RestoreServiceRequest::default()
            };
            let changes = match Box::pin(self.choose_snapshot(&connection, &mut request)).await {
                Err(error @ Error::Refused(_)) => {
                    errors.push(error);
                    continue;
                }
                chosen => chosen?,
            };
            match self.restore(&connection, request, &mut switched_off).await {
                Ok(volume_move) => {
                    restored.push(volume_move);
                    undone.extend(changes.migrations.into_iter().map(|migration| migration.name));
                }
                Err(error @ (Error::Interrupted(_) | Error::Usage(_))) => return Err(error),
                Err(error) => errors.push(error),
            }
        }
        // The tasks can depend on each other, so all volumes are restored first.
        if !self.copy {
            tokio::select! {
                result = Box::pin(finish(&connection, &restored, &undone)) => errors.extend(result.err()),
                _ = tokio::signal::ctrl_c() => errors.push(Error::Interrupted(
                    "\nThe restored tasks continue to start.".to_owned()
                )),
            }
        }
        Error::join(errors)
    }

    /// The services and slots to restore. The slot 0 stands for the only one.
    async fn slots(&self, connection: &Connection) -> Result<Vec<(String, u64)>, Error> {
        if let Some(key) = &self.service {
            return Ok(vec![(key.clone(), self.slot.unwrap_or(0))]);
        }
        let Some(stack) = &self.stack else { return lost::slots(connection).await };
        let mut slots = vec![];
        for view in ls::list(connection).await?.backups {
            // The slots that a service has given up are not restored.
            let is_present = view.record.expected_since.is_set() || view.record.subject.slot == 1;
            if view.service.is_empty() || !(is_present || view.is_lost) {
                continue;
            }
            let service = update_spec::read(connection, &view.service).await?;
            if service.spec.labels.get(STACK_LABEL) == Some(stack) {
                slots.push((view.service, view.record.subject.slot));
            }
        }
        if slots.is_empty() {
            return Err(Error::Failed(format!(
                "no service of a stack {stack:?} has a backup: see `swarmctl backup ls`"
            )));
        }
        if self.lost {
            let lost = lost::slots(connection).await?;
            slots.retain(|slot| lost.contains(slot));
        }
        Ok(slots)
    }

    /// `switched_off` has the nodes for which the user has already confirmed that.
    async fn restore(
        &self,
        connection: &Connection,
        request: RestoreServiceRequest,
        switched_off: &mut BTreeSet<String>,
    ) -> Result<VolumeMove, Error> {
        let control = connection.control();
        let earlier = ls::list(connection).await?.backups;
        let mut response = control.restore_service(request.clone()).await?;
        if !response.absent_node.is_empty() {
            let node = response.absent_node;
            let warning = format!(
                "Node {node} has the data of {}, and does not respond. Make sure that it is switched off: otherwise two copies of the service could run.",
                request.key
            );
            if !self.yes && !switched_off.contains(&node) {
                let confirmed = output::confirm_or_recommend(
                    &warning,
                    &format!("--yes if node {node} is switched off"),
                )
                .await?;
                if !confirmed {
                    return Err(Error::Failed(format!("{} was not restored", request.key)));
                }
            }
            switched_off.insert(node);
            response = control
                .restore_service(RestoreServiceRequest { is_switched_off: true, ..request })
                .await?;
        }
        output::warnings(&response.warnings);
        if !response.other_services.is_empty() {
            let names = response.other_services.join(", ");
            let data = if response.paths.is_empty() { "volumes" } else { "data" };
            output::note(format!(
                "the restore also stops and restarts {names}, on the same {data}"
            ));
        }
        let view = tokio::select! {
            view = mv::wait(connection, response.id) => view?,
            _ = tokio::signal::ctrl_c() => return Err(Error::Interrupted(
                "\nThe restore continues.\nRepeat the command to wait for it, or use `swarmctl volume move VOLUME --cancel`.".to_owned()
            )),
        };
        if self.snapshot.is_none() && self.from_service.is_none() && self.time.is_none() {
            output::warnings(fallback_warning(&earlier, &view).as_slice());
        }
        let inner_copies = self.inner_copies(connection, &view.volume_move).await;
        self.describe(view, inner_copies.as_ref())
    }

    /// The name of the files that a restore leaves beside a path, or with an empty one, inside of it.
    fn copy_of(&self, path: &str, id: u64) -> String {
        if self.copy { restored_name(path, id) } else { old_copy_name(path, id) }
    }

    /// The paths that have their copy inside, because they are mount points. `None` if the node does
    /// not answer.
    async fn inner_copies(
        &self,
        connection: &Connection,
        volume_move: &VolumeMove,
    ) -> Option<BTreeSet<String>> {
        let paths = &volume_move.restore.as_ref().filter(|own| !own.paths.is_empty())?.paths;
        let inner = |path: &String| format!("{path}/{}", self.copy_of("", volume_move.id));
        let request = FindPathsRequest { paths: paths.iter().map(inner).collect() };
        let node = connection.on_node(volume_move.to.as_str());
        let volumes = node.volumes().ok()?;
        let answer = tokio::time::timeout(ANSWER_WAIT_MAX, volumes.find_paths(request)).await;
        let found = answer.ok()?.ok()?.found.unwrap_or_default().paths;
        Some(paths.iter().filter(|path| found.contains_key(&inner(path))).cloned().collect())
    }

    fn describe(
        &self,
        view: MoveView,
        inner_copies: Option<&BTreeSet<String>>,
    ) -> Result<VolumeMove, Error> {
        let MoveView { volume_move, from: source, to: target, report, .. } = view;
        let name = volume_move
            .restore
            .as_ref()
            .map(|restore| format!("{}.{}", restore.service_name, restore.subject.slot))
            .unwrap_or_default();
        if volume_move.phase == MovePhase::Canceled {
            let error = volume_move.error;
            return Err(Error::Failed(format!(
                "failed to restore {name} on node {target}: {error}; nothing was changed"
            )));
        }
        // The node forgets its report soon after the end.
        let snapshot = if report.snapshot.is_empty() {
            String::new()
        } else {
            let age = human::ago(Timestamp::now(), report.snapshot_time).to_lowercase();
            format!(" from snapshot {} ({age})", report.snapshot)
        };
        let replay = volume_move.restore.as_ref().and_then(|restore| restore.replay);
        let reached = replay.map(|replay| replay.reached).filter(|time| time.is_set());
        let commits =
            reached.map(|time| format!(", with all commits until {time}")).unwrap_or_default();
        output::note(format!("{name} is restored on node {target}{snapshot}{commits}"));
        for volume in &volume_move.volumes {
            if !self.copy {
                let old = old_copy_name(volume, volume_move.id);
                output::note(format!(
                    "if node {source} still has volume {volume}, it keeps that as {old}"
                ));
            }
            output::line(volume)?;
        }
        for path in volume_move.restore.iter().flat_map(|restore| &restore.paths) {
            let inner = format!("{path}/{}", self.copy_of("", volume_move.id));
            if inner_copies.is_none() {
                output::note(format!("if {path} is a mount point, its copy is {inner}"));
            }
            let is_inner = inner_copies.is_some_and(|paths| paths.contains(path));
            let copy = if is_inner { inner } else { self.copy_of(path, volume_move.id) };
            if self.copy {
                output::line(copy)?;
            } else {
                output::note(format!(
                    "if node {target} had files at {path}, it keeps them as {copy}"
                ));
                output::line(path)?;
            }
        }
        if volume_move.pending.contains(&volume_move.to) {
            return Err(Error::Failed(format!(
                "node {target} is no longer connected, and the task waits for it"
            )));
        }
        Ok(volume_move)
    }
}

/// Waits for the restored slots, and then for the migrations that the managers repeat. `undone` has
/// all migrations that the snapshots lack.
async fn finish(
    connection: &Connection,
    restored: &[VolumeMove],
    undone: &BTreeSet<String>,
) -> Result<(), Error> {
    let restores = restored.iter().filter_map(|volume_move| volume_move.restore.as_ref());
    let repeated = BTreeSet::from_iter(restores.flat_map(|restore| restore.migrations.clone()));
    for name in undone.difference(&repeated) {
        output::note(format!(
            "the restore does not repeat migration {name}: if the program needs it, run `swarmctl \
             job run {name}`"
        ));
    }
    let started = wait_for_tasks(connection, restored).await;
    for name in &repeated {
        if started.is_ok() {
            since::wait_for_migration(connection, name).await?;
        } else {
            output::note(format!("migration {name} runs again as soon as its dependencies run"));
        }
    }
    started
}

/// Fails if a restored slot does not run in time.
async fn wait_for_tasks(connection: &Connection, restored: &[VolumeMove]) -> Result<(), Error> {
    let mut errors = vec![];
    let deadline = Instant::now() + START_WAIT_MAX;
    for volume_move in restored {
        let Some(restore) = &volume_move.restore else { continue };
        let service = &restore.service_name;
        let slot = restore.subject.slot;
        let progress = Progress::default();
        // A request can fail during an election, so it is repeated too.
        while !matches!(is_starting(connection, service, slot, volume_move).await, Ok(false)) {
            if Instant::now() >= deadline {
                errors.push(Error::Failed(format!(
                    "the data of {service}.{slot} is restored, but its task does not run yet: see \
                     `swarmctl service ps {service}`"
                )));
                break;
            }
            progress.show(format!("waiting for {service}.{slot} to start"));
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    Error::join(errors)
}

/// Whether a slot should have a running task on the restored volumes, and has none.
async fn is_starting(
    connection: &Connection,
    service: &str,
    slot: u64,
    volume_move: &VolumeMove,
) -> Result<bool, Error> {
    let tasks = connection.list_tasks(vec![service.to_owned()]).await?;
    let mut wanted =
        tasks.iter().filter(|task| task.slot == slot && task.desired_state <= TaskState::Running);
    Ok(wanted.any(|task| {
        task.status.state != TaskState::Running || volume_move.tasks.contains(&task.id)
    }))
}

/// Names the last confirmed backup, if a restore has taken an earlier snapshot.
fn fallback_warning(backups: &[BackupView], view: &MoveView) -> Option<String> {
    let subject = view.volume_move.restore.as_ref()?.subject;
    let last = &backups.iter().find(|backup| backup.record.subject == subject)?.record.result;
    let report = &view.report;
    let is_earlier =
        !last.snapshot.starts_with(&report.snapshot) && report.snapshot_time < last.saved_at;
    let age = human::ago(Timestamp::now(), last.saved_at).to_lowercase();
    is_earlier.then(|| {
        format!(
            "snapshot {} is older than the last confirmed backup, {:.8} ({age})",
            report.snapshot, last.snapshot
        )
    })
}
