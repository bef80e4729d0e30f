//! `swarmctl volume move`, and the progress of all moves.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_client::objections::Overrule;
use ctl_client::output::change_plan::PlanFlags;
use ctl_client::output::progress::Progress;
use ctl_client::output::{self, human};
use proto::control::{GetVolumeMoveRequest, ListNeededVolumesRequest, MoveVolumeRequest};
use proto::convert::MoveView;
use tokio::time::Instant;
use types::change_plan::ObjectionKind;
use types::volume::old_copy_name;
use types::volume_move::{MovePhase, MoveStep};

const POLL_INTERVAL: Duration = Duration::from_millis(40);
/// How long requests for the progress may fail, for example during an election.
const OUTAGE_MAX: Duration = Duration::from_secs(60);

/// Move a volume and its tasks to another node
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl volume move db --to n3
  swarmctl volume move cache --from n1 --to n3
  swarmctl volume move db --cancel

The tasks stop only while the last changes are copied. Their other volumes move too. The old copy
stays on its node under another name, until you remove it.")]
// The plan hides no values.
#[command(mut_arg("show_values", |flag| flag.hide(true)))]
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
    #[arg(long, conflicts_with_all = ["to", "plan"])]
    cancel: bool,
    #[command(flatten)]
    plan: PlanFlags,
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
            dry_run: self.plan.plan,
            stop_anyway: self.overrule.stop_anyway,
        };
        let started = connection.control().move_volume(request).await?;
        if self.plan.plan {
            return self.plan.print(&started.into_plan()?);
        }
        if self.cancel {
            return Ok(output::line(&self.name)?);
        }
        output::warnings(&started.warnings);
        let moved = finish(&connection, started.id).await?;
        Ok(moved.iter().try_for_each(output::line)?)
    }
}

/// The volumes of a node that services need, and that can move.
#[boxed::local_future]
pub async fn needed_volumes(connection: &Connection, node: &str) -> Result<Vec<String>, Error> {
    let request = ListNeededVolumesRequest { key: node.to_owned() };
    Ok(connection.control().list_needed_volumes(request).await?.volumes)
}

/// Waits for the end of a move, and returns its volumes unless it was canceled.
#[boxed::local_future]
pub async fn finish(connection: &Connection, id: u64) -> Result<BTreeSet<String>, Error> {
    let view = tokio::select! {
        view = wait(connection, id) => view?,
        _ = tokio::signal::ctrl_c() => return Err(Error::Interrupted(
            "\nThe move continues.\nRepeat the command to wait for it, or use `swarmctl volume \
             move VOLUME --cancel`.".to_owned()
        )),
    };
    let MoveView { volume_move, from: source, to: target, .. } = view;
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
    let awaited = objections.iter().find(|found| found.kind != ObjectionKind::Majority);
    let activity = match volume_move.phase {
        MovePhase::Copying
            if volume_move.restore.is_some()
                && report.copied_bytes == report.total_bytes
                && report.total_bytes > 0 =>
        {
            "verifying".to_owned()
        }
        MovePhase::Stopping if volume_move.restore.is_some() => "stopping tasks".to_owned(),
        MovePhase::Copying if report.step == MoveStep::CaughtUp => awaited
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
