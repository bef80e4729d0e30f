//! `swarmctl volume move`, and the moves of all needed volumes before a node is drained.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_client::node_spec;
use ctl_client::objections::Overrule;
use ctl_client::output::progress::Progress;
use ctl_client::output::{self, human};
use proto::control::{GetVolumeMoveRequest, ListNeededVolumesRequest, MoveVolumeRequest};
use proto::convert::MoveView;
use tokio::time::Instant;
use types::change_plan::ObjectionKind;
use types::node::{Availability, NodeSpec};
use types::volume::old_copy_name;
use types::volume_move::{MovePhase, MoveStep};

const POLL_INTERVAL: Duration = Duration::from_millis(40);
/// How long requests for the progress may fail, for example during an election.
const OUTAGE_MAX: Duration = Duration::from_secs(60);
const MEMBER_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The time that a member has to become healthy on its new node.
const MEMBER_WAIT_MAX: Duration = Duration::from_mins(15);

/// Move a volume and its tasks to another node
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl volume move db --to n3
  swarmctl volume move cache --from n1 --to n3
  swarmctl volume move db --cancel

The tasks stop only while the last changes are copied. Their other volumes move too. The old copy
stays on its node under another name, until you remove it.")]
pub struct Move {
    /// Volume name
    #[arg(value_name = "VOLUME")]
    name: String,
    /// Node that receives the volume
    #[arg(long, value_name = "NODE", required_unless_present = "cancel")]
    to: Option<String>,
    /// Node that has the volume, if several have one with this name
    #[arg(long, value_name = "NODE")]
    from: Option<String>,
    /// Cancel its move, so that it stays on its node
    #[arg(long, conflicts_with = "to")]
    cancel: bool,
    #[command(flatten)]
    overrule: Overrule,
}

impl Move {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        // In the request, an empty node is absent, and the managers would choose the target.
        if self.to.as_deref() == Some("") {
            return Err(Error::Usage("--to is empty: name a node".to_owned()));
        }
        // The request goes to the managers, so `--node` can only mean the node with the volume.
        let from = self.from.as_deref().or(host.selected_node());
        let connection = host.with_node(None).connect().await?;
        let request = MoveVolumeRequest {
            volume: self.name.clone(),
            from: from.unwrap_or_default().to_owned(),
            to: self.to.unwrap_or_default(),
            cancel: self.cancel,
            dry_run: false,
            stop_anyway: self.overrule.stop_anyway,
        };
        if self.cancel {
            connection.control().move_volume(request).await?;
            return Ok(output::line(&self.name)?);
        }
        let moved = move_volume(&connection, request, &mut BTreeSet::new()).await?;
        Ok(moved.iter().try_for_each(output::line)?)
    }
}

/// The volumes of a node that services need, and that can move.
#[boxed::local_future]
pub async fn needed_volumes(connection: &Connection, node: &str) -> Result<Vec<String>, Error> {
    let request = ListNeededVolumesRequest { key: node.to_owned() };
    Ok(connection.control().list_needed_volumes(request).await?.volumes)
}

/// Moves all volumes that services need away from a node, one after the other, and returns their
/// names. A failure does not prevent the other moves. Each move waits until the sets of the node have
/// all their members.
#[boxed::local_future]
pub async fn empty_node(
    connection: &Connection,
    node: &str,
    stop_anyway: bool,
) -> Result<BTreeSet<String>, Error> {
    let mut tried = BTreeSet::new();
    let mut errors = vec![];
    loop {
        let needed = needed_volumes(connection, node).await?;
        let Some(volume) = needed.iter().find(|volume| !tried.contains(*volume)).cloned() else {
            // A move also fails if its volume is removed meanwhile, which leaves nothing to do.
            errors.retain(|(volume, _)| needed.contains(volume));
            Error::join(errors.into_iter().map(|(_, error)| error).collect())?;
            return Ok(tried);
        };
        if !stop_anyway {
            wait_for_members(connection, node).await?;
        }
        tried.insert(volume.clone());
        let name = volume.clone();
        // With an empty `to`, the managers select the target node.
        let request = MoveVolumeRequest {
            volume,
            from: node.to_owned(),
            stop_anyway,
            ..MoveVolumeRequest::default()
        };
        match move_volume(connection, request, &mut tried).await {
            Ok(_) => {}
            Err(interrupted @ Error::Interrupted(_)) => return Err(interrupted),
            Err(error) => errors.push((name, error)),
        }
    }
}

/// Says which member is down, in a set that also has a member on this node.
async fn missing_member(connection: &Connection, node: &str) -> Result<Option<String>, Error> {
    let drain = |spec: &mut NodeSpec| {
        spec.availability = Availability::Drain;
        Ok(())
    };
    let mut objections = node_spec::plan(connection, node, drain).await?.objections.into_iter();
    Ok(objections.find(|found| found.kind == ObjectionKind::MemberDown).map(|found| found.reason))
}

async fn wait_for_members(connection: &Connection, node: &str) -> Result<(), Error> {
    let start = Instant::now();
    let mut has_said = false;
    while let Some(reason) = missing_member(connection, node).await? {
        if start.elapsed() > MEMBER_WAIT_MAX {
            return Err(Error::Failed(format!(
                "the other volumes stay on node {node}, because {reason}: repair that member, or \
                 add --stop-anyway"
            )));
        }
        if !std::mem::replace(&mut has_said, true) {
            output::note(format!("The next move waits while {reason}."));
        }
        tokio::time::sleep(MEMBER_POLL_INTERVAL).await;
    }
    Ok(())
}

/// Starts a move, waits for its end, and returns the moved volumes. A move can include further
/// volumes of the same tasks. All are added to `tried`, also if the move is canceled.
async fn move_volume(
    connection: &Connection,
    request: MoveVolumeRequest,
    tried: &mut BTreeSet<String>,
) -> Result<BTreeSet<String>, Error> {
    let started = connection.control().move_volume(request).await?;
    for warning in &started.warnings {
        output::note(format!("warning: {warning}"));
    }
    finish(connection, started.id, tried).await
}

/// Waits for the end of a move, adds its volumes to `tried`, and returns them unless it was canceled.
#[boxed::local_future]
pub async fn finish(
    connection: &Connection,
    id: u64,
    tried: &mut BTreeSet<String>,
) -> Result<BTreeSet<String>, Error> {
    let view = tokio::select! {
        view = wait(connection, id) => view?,
        _ = tokio::signal::ctrl_c() => return Err(Error::Interrupted(
            "\nThe move continues.\nRepeat the command to wait for it, or use `swarmctl volume \
             move VOLUME --cancel`.".to_owned()
        )),
    };
    let MoveView { volume_move, from: source, to: target, .. } = view;
    tried.extend(volume_move.volumes.iter().cloned());
    if volume_move.phase == MovePhase::Canceled {
        let names = Vec::from_iter(volume_move.volumes).join(", ");
        let error = volume_move.error;
        return Err(Error::Failed(format!(
            "failed to move {names} to node {target}: {error}; the data stays on node {source}"
        )));
    }
    for name in &volume_move.volumes {
        let old = old_copy_name(name, id);
        output::note(format!(
            "volume {name} is on node {target}; node {source} keeps the old copy as {old}"
        ));
    }
    // The move has ended, but the target node has not confirmed that yet.
    if volume_move.pending.contains(&volume_move.to) {
        output::note(format!("warning: node {target} is not connected, and the tasks wait for it"));
    }
    Ok(volume_move.volumes)
}

#[boxed::local_future]
pub async fn wait(connection: &Connection, id: u64) -> Result<MoveView, Error> {
    let control = connection.control();
    let progress = Progress::default();
    let mut answered_at = Instant::now();
    let mut snapshot = (String::new(), types::Timestamp::default());
    loop {
        match control.get_volume_move(GetVolumeMoveRequest { id }).await {
            Ok(response) => {
                let mut view = MoveView::try_from(response)?;
                // The target forgets its report when the move ends.
                if view.report.snapshot.is_empty() {
                    (view.report.snapshot, view.report.snapshot_time) = snapshot;
                }
                snapshot = (view.report.snapshot.clone(), view.report.snapshot_time);
                if view.has_ended {
                    return Ok(view);
                }
                answered_at = Instant::now();
                progress.show(describe(view));
            }
            Err(status) if answered_at.elapsed() > OUTAGE_MAX => {
                let error = Error::from(status);
                return Err(Error::Failed(format!(
                    "the move continues, but its progress is unknown: {error}"
                )));
            }
            // A short outage does not affect the move, so the request is repeated.
            Err(_) => {}
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn describe(view: MoveView) -> String {
    let MoveView { volume_move, to, report, objections, .. } = view;
    let migration = objections.iter().find(|found| found.kind == ObjectionKind::Migration);
    let activity = match volume_move.phase {
        MovePhase::Copying
            if volume_move.restore.is_some()
                && report.copied_bytes == report.total_bytes
                && report.total_bytes > 0 =>
        {
            "verifying".to_owned()
        }
        MovePhase::Stopping if volume_move.restore.is_some() => "stopping tasks".to_owned(),
        MovePhase::Copying if report.step == MoveStep::CaughtUp => migration
            .map_or("waiting for the images of its tasks".to_owned(), |objection| {
                format!("waiting, because {}", objection.reason)
            }),
        MovePhase::Copying if report.total_bytes == 0 => "preparing".to_owned(),
        // The total is the size at the start, so anything beyond it has changed since then.
        MovePhase::Copying if report.copied_bytes > report.total_bytes => {
            "copying changes".to_owned()
        }
        MovePhase::Copying => {
            format!("{} of {}", human::size(report.copied_bytes), human::size(report.total_bytes))
        }
        MovePhase::Stopping => "stopping tasks and copying the last changes".to_owned(),
        MovePhase::Switched => "switching".to_owned(),
        MovePhase::Canceled => "canceling".to_owned(),
    };
    let paths = volume_move.restore.iter().flat_map(|restore| &restore.paths);
    let names = Vec::from_iter(volume_move.volumes.iter().chain(paths).cloned()).join(", ");
    let verb = if volume_move.restore.is_some() { "restoring" } else { "moving" };
    format!("{verb} {names} to {to}: {activity}")
}
