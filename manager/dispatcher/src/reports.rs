//! Validates the status reports of an agent about its tasks.

use proto::dispatcher as wire;
use store::{Action, State};
use tonic::Status;
use types::network::PublishedPort;
use types::task::ContainerStatus;
use types::task_state::Owner;
use types::{NodeId, TaskId, TaskStatus};

/// Maximum number of reports in a batch; agents send at most 1024.
const REPORTS_MAX: usize = 4096;
/// Maximum length of texts from a node, which are stored on every manager.
const TEXT_BYTES_MAX: usize = 2048;

/// Result of validating a batch.
#[derive(Debug, Default)]
pub(crate) struct Checked {
    /// Changes for the store, without statuses that it already has.
    pub(crate) actions: Vec<Action>,
    /// Number of reports about tasks of other nodes, which are dropped.
    pub(crate) foreign: u64,
}

/// Turns the reports of `node` into changes of the store. An invalid report rejects the batch.
pub(crate) fn check(
    state: &State,
    node: NodeId,
    batch: Vec<wire::TaskReport>,
) -> Result<Checked, Status> {
    if batch.len() > REPORTS_MAX {
        return Err(Status::invalid_argument("too many reports in one batch"));
    }
    let mut actions = Vec::with_capacity(batch.len());
    let mut foreign = 0;
    for report in batch {
        let id: TaskId = report.task_id.parse().map_err(|e| {
            Status::invalid_argument(format!("invalid task ID in a status report: {e}"))
        })?;
        let status = TaskStatus::try_from(report.status.unwrap_or_default()).map_err(|e| {
            Status::invalid_argument(format!("invalid status report for task {id}: {e}"))
        })?;
        // The task was deleted; the node will be notified.
        let Some(task) = state.task(id) else { continue };
        if task.node_id != Some(node) {
            foreign += 1;
            continue;
        }
        if status.state.owner() != Owner::Agent {
            let why = format!("nodes cannot report task {id} as {}", status.state);
            return Err(Status::invalid_argument(why));
        }
        let status = TaskStatus {
            message: bounded(status.message),
            err: bounded(status.err),
            container_status: status.container_status.map(|container| ContainerStatus {
                container_id: bounded(container.container_id),
                ports: bounded_ports(container.ports, task.host_ports.len()),
                ..container
            }),
            applied_at: task.status.applied_at,
            // An ended task keeps the time of its end, from which its restart delay counts. An
            // agent rejects an unsupported task again after every change, which would otherwise
            // keep postponing the restart.
            timestamp: if status.state == task.status.state && status.state.is_terminal() {
                task.status.timestamp
            } else {
                status.timestamp
            },
            ..status
        };
        // The state of a task only advances, so a report of an earlier state is outdated.
        if status.state >= task.status.state && status != task.status {
            actions.push(Action::TaskStatus { task: id, status });
        }
    }
    Ok(Checked { actions, foreign })
}

/// Limits the reported ports to the requested number.
fn bounded_ports(ports: Vec<PublishedPort>, requested_count: usize) -> Vec<PublishedPort> {
    let ports = ports.into_iter().take(requested_count);
    let bounded = ports.map(|port| PublishedPort {
        name: bounded(port.name),
        interface: bounded(port.interface),
        ..port
    });
    bounded.collect()
}

fn bounded(mut text: String) -> String {
    if text.len() > TEXT_BYTES_MAX {
        text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
        text.push('…');
    }
    text
}
