//! `swarmctl backup ls`

use clap::Args;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_client::flags::list::{ListFlags, help};
use ctl_client::output::format::{Column, Row, hidden, row, shown};
use ctl_client::output::{self, human, natural};
use proto::backups::ListSnapshotsRequest;
use proto::control::ListBackupsRequest;
use types::Timestamp;
use types::backup::{BackupList, BackupView, SWARM_RECORD, Snapshot};

const COLUMNS: [Column; 12] = [
    shown("Name", "NAME"),
    shown("Node", "NODE"),
    shown("Last", "LAST"),
    shown("Pause", "PAUSE"),
    shown("State", "STATE"),
    shown("Tested", "TESTED"),
    shown("Log", "LOG"),
    shown("Error", "ERROR"),
    hidden("Snapshot", "SNAPSHOT"),
    hidden("SavedAt", "SAVED AT"),
    hidden("TestedAt", "TESTED AT"),
    hidden("CheckedAt", "CHECKED AT"),
];

const SNAPSHOT_COLUMNS: [Column; 9] = [
    shown("ID", "ID"),
    shown("Slot", "SLOT"),
    shown("Time", "TIME"),
    shown("Age", "AGE"),
    shown("Size", "SIZE"),
    shown("Volumes", "VOLUMES"),
    shown("Deployment", "DEPLOYMENT"),
    shown("LogUntil", "LOG UNTIL"),
    shown("Note", "NOTE"),
];

/// List the last backup of each task, or the snapshots of a service
#[derive(Args, Debug)]
#[command(mut_args(help("state", "{{.Name}} {{.State}}")))]
#[command(after_help = "Examples:
  swarmctl backup ls
  swarmctl backup ls --filter state=late
  swarmctl backup ls db              A restore takes each slot's first snapshot without a note
  swarmctl backup ls '(swarm)'")]
pub(super) struct Ls {
    /// Name of a service, which may have been removed
    #[arg(conflicts_with = "filters")]
    service: Option<String>,
    #[command(flatten)]
    list: ListFlags,
}

pub(crate) async fn list(connection: &Connection) -> Result<BackupList, Error> {
    let response = connection.control().list_backups(ListBackupsRequest::default()).await?;
    let mut backups =
        response.backups.into_iter().map(BackupView::try_from).collect::<Result<Vec<_>, _>>()?;
    backups.sort_by(|left, right| {
        let by_kind = left.service.is_empty().cmp(&right.service.is_empty());
        by_kind.then_with(|| natural::order(&left.record.name, &right.record.name))
    });
    Ok(BackupList {
        address: response.address,
        backups,
        unsaved_services: response.unsaved_services,
        is_drill: response.is_drill,
        saves_all: response.saves_all,
    })
}

/// The snapshots of a service, or with an empty name of the swarm, in the order of
/// [`types::backup::rank`].
pub(crate) async fn snapshots(
    connection: &Connection,
    service: &str,
) -> Result<Vec<Snapshot>, Error> {
    let request = ListSnapshotsRequest { service: service.to_owned() };
    let response = connection.backups().list_snapshots(request).await?;
    Ok(response.snapshots.into_iter().map(Snapshot::try_from).collect::<Result<_, _>>()?)
}

impl Ls {
    pub(super) async fn run(self, host: &Host) -> Result<(), Error> {
        const STATES: [&str; 5] = ["ok", "waiting", "failed", "late", "stopped"];
        let mut states = vec![];
        for filter in &self.list.filters {
            let state = Some(filter.value.as_str())
                .filter(|state| filter.key == "state" && STATES.contains(state));
            let invalid = || {
                Error::Usage(format!(
                    "invalid filter {}={}: use state= with one of {}",
                    filter.key,
                    filter.value,
                    STATES.join(", ")
                ))
            };
            states.push(state.ok_or_else(invalid)?);
        }
        let connection = host.connect().await?;
        let now = Timestamp::now();
        let Some(service) = &self.service else {
            let list = list(&connection).await?;
            if list.address.is_empty() {
                output::note(
                    "the swarm has no repository for backups: run `swarmctl backup setup`",
                );
            }
            if list.is_drill {
                output::note("this swarm is a drill, and makes no backups");
            }
            let selected = list
                .backups
                .iter()
                .filter(|view| states.is_empty() || states.contains(&view.record.state().as_str()));
            return self.list.print(&COLUMNS, selected.map(|view| backup_row(view, now)).collect());
        };
        if service.is_empty() {
            return Err(Error::Usage("the name of the service is empty".to_owned()));
        }
        let name = if service == SWARM_RECORD { "" } else { service.as_str() };
        let snapshots = snapshots(&connection, name).await?;
        self.list.print(
            &SNAPSHOT_COLUMNS,
            snapshots.iter().map(|snapshot| snapshot_row(snapshot, now)).collect(),
        )
    }
}

/// The length of a pause, such as `0.6 s`.
pub(super) fn pause(view: &BackupView) -> Option<String> {
    let pause = view.record.result.pause;
    (!pause.is_zero()).then(|| format!("{:.2} s", pause.as_secs_f64()))
}

fn backup_row(view: &BackupView, now: Timestamp) -> Row {
    let record = &view.record;
    let result = &record.result;
    let saved_at = record.has_snapshot().then_some(result.saved_at);
    let [tested_at, checked_at] =
        [record.test.passed_at, result.health.checked_at].map(|time| time.is_set().then_some(time));
    let or_dash = |text: Option<String>| {
        text.filter(|text| !text.is_empty()).unwrap_or_else(|| "-".to_owned())
    };
    let cells = [
        record.name.clone(),
        or_dash(Some(view.node.clone())),
        or_dash(saved_at.map(|time| human::ago(now, time))),
        or_dash(pause(view)),
        record.state().as_str().to_owned(),
        or_dash(tested_at.map(|time| human::ago(now, time))),
        view.log_state(),
        record.problem().unwrap_or_default(),
        result.snapshot.clone(),
        saved_at.map(|time| time.to_string()).unwrap_or_default(),
        tested_at.map(|time| time.to_string()).unwrap_or_default(),
        checked_at.map(|time| time.to_string()).unwrap_or_default(),
    ];
    row(&COLUMNS, cells.map(Into::into))
}

fn snapshot_row(snapshot: &Snapshot, now: Timestamp) -> Row {
    let whole_seconds = |time: Timestamp| {
        Timestamp::from_secs(time.since(Timestamp::default()).as_secs()).to_string()
    };
    let release = snapshot.release;
    let note = match (snapshot.is_incomplete, snapshot.is_foreign) {
        (true, _) => "incomplete",
        (false, true) => "other line",
        (false, false) => "",
    };
    let paths = snapshot.paths.iter().map(|saved| saved.path.clone());
    let data = Vec::from_iter(snapshot.volumes.iter().cloned().chain(paths));
    let cells = [
        snapshot.short_id().to_owned(),
        snapshot.slot.to_string(),
        whole_seconds(snapshot.time),
        human::ago(now, snapshot.time),
        human::size(snapshot.size_bytes),
        data.join(", "),
        if release.is_known() { release.number.to_string() } else { "-".to_owned() },
        snapshot.period().map(|[_start, end]| whole_seconds(end)).unwrap_or_default(),
        note.to_owned(),
    ];
    row(&SNAPSHOT_COLUMNS, cells.map(Into::into))
}
