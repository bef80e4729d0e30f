//! Waits for a drain or a reboot, which the leader carries out.

use std::time::Duration;

use proto::control::{GetNodeRequest, GetNodeResponse};
use tokio::time::Instant;
use tonic::Code;
use types::Node;
use types::drain::{Drain, DrainPhase};
use types::node::NodeState;

use crate::connection::connect::Connection;
use crate::error::Error;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long requests may fail during a drain, for example because of an election.
const OUTAGE_MAX: Duration = Duration::from_secs(60);

/// The point at which a command ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Until {
    /// The availability is `drain`.
    Drained,
    /// The machine has the order to reboot.
    Rebooting,
    /// The services are healthy again.
    Done,
}

/// The request with which [`wait`] follows a node.
pub async fn read(connection: &Connection, key: &str) -> Result<GetNodeResponse, Error> {
    Ok(connection.control().get_node(GetNodeRequest { key: key.to_owned() }).await?)
}

/// Follows the stored drain of the node that `read` returns. `show` gets the record with each new line
/// of progress. Fails with the drain, or at Ctrl-C.
pub async fn wait(
    name: &str,
    until: Until,
    read: impl AsyncFn() -> Result<GetNodeResponse, Error>,
    mut show: impl AsyncFnMut(&Drain, &str),
) -> Result<Node, Error> {
    let watch = async {
        let mut shown = None;
        let mut limit = OUTAGE_MAX;
        let mut seen_at = Instant::now();
        loop {
            match Box::pin(read()).await {
                Ok(mut response) => {
                    let progress = std::mem::take(&mut response.drain_progress);
                    let node = response.into_view()?.node;
                    let canceled = || Error::Failed(format!("the drain of {name} was canceled"));
                    let drain = node.drain.as_ref().ok_or_else(canceled)?;
                    let line = Some((drain.moves.len(), progress.clone()));
                    if shown != line {
                        Box::pin(show(drain, &progress)).await;
                        shown = line;
                    }
                    if has_reached(&node, drain, until)? {
                        return Ok(node);
                    }
                    // The machine that reboots can be the only manager.
                    if drain.boot_id.is_some() {
                        limit = drain.step_timeout.max(OUTAGE_MAX);
                    }
                    if drain.phase != DrainPhase::Rebooting || node.status.state == NodeState::Ready
                    {
                        seen_at = Instant::now();
                    } else if seen_at.elapsed() > drain.step_timeout {
                        let problem = "it has not returned from its reboot, and stays drained until \
                                       it does: repair it, or remove its node";
                        return Err(Error::Failed(problem.to_owned()));
                    }
                }
                Err(error) if error.is_missing() || error.has_code(Code::PermissionDenied) => {
                    return Err(error);
                }
                Err(error) if seen_at.elapsed() > limit => {
                    let problem =
                        format!("the leader continues, but its progress is unknown: {error}");
                    return Err(Error::Failed(problem));
                }
                // A short outage does not affect the drain, so the request is repeated.
                Err(_) => {}
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        _ = tokio::signal::ctrl_c() => Err(Error::Interrupted(format!(
            "\nThe leader continues with node {name}.\nRepeat the command to wait for it, or cancel it \
             with `swarmctl node update --availability active {name}`."
        ))),
        result = Box::pin(watch) => result,
    }
}

fn has_reached(node: &Node, drain: &Drain, until: Until) -> Result<bool, Error> {
    match (drain.phase, until) {
        (DrainPhase::Failed, _) => Err(Error::Failed(drain.error.clone())),
        (phase, _) if phase.is_preparing() => Ok(false),
        (_, Until::Drained) => Ok(true),
        _ if drain.boot_id.is_none() && node.status.state == NodeState::Down => {
            Err(Error::Failed("it is down: its containers may still run".to_owned()))
        }
        (phase, Until::Rebooting) => Ok(phase != DrainPhase::Stopping),
        (phase, Until::Done) => Ok(phase == DrainPhase::Done),
    }
}
