//! Validates the status reports of an agent about its tasks.

use proto::dispatcher as wire;
use store::{Action, State};
use tonic::Status;
use types::network::PublishedPort;
use types::task::ContainerStatus;
use types::task_state::Owner;
use types::{NodeId, Task, TaskId, TaskStatus};

/// Maximum number of reports in a batch. It leaves a margin, because agents send at most 1024.
const REPORTS_MAX: usize = 4096;
/// Maximum length of texts from a node, which are stored on every manager.
const TEXT_BYTES_MAX: usize = 2048;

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
        let id: TaskId = report.task_id.parse().map_err(|error| {
            Status::invalid_argument(format!("invalid task ID in a status report: {error}"))
        })?;
        let reported =
            TaskStatus::try_from(report.status.unwrap_or_default()).map_err(|error| {
                Status::invalid_argument(format!("invalid status report for task {id}: {error}"))
            })?;
        // The task was deleted, which the node learns from its next assignments.
        let Some(task) = state.task(id) else { continue };
        if task.node_id != Some(node) {
            foreign += 1;
            continue;
        }
        // Only managers set the states up to `Assigned`, and `Orphaned`.
        if reported.state.owner() != Owner::Agent {
            let message = format!("nodes cannot report task {id} as {}", reported.state);
            return Err(Status::invalid_argument(message));
        }
        let status = status_to_store(reported, task);
        // The state of a task only advances, so a report of an earlier state is outdated.
        if status.state >= task.status.state && status != task.status {
            actions.push(Action::TaskStatus { task: id, status });
        }
    }
    Ok(Checked { actions, foreign })
}

fn status_to_store(reported: TaskStatus, task: &Task) -> TaskStatus {
    // An ended task keeps the time of its end, from which its restart delay counts. Otherwise an
    // agent that rejects the task each time it receives it would keep postponing the restart.
    let repeats_end = reported.state == task.status.state && reported.state.is_terminal();
    TaskStatus {
        message: truncated(reported.message),
        err: truncated(reported.err),
        container_status: reported.container_status.map(|container| ContainerStatus {
            container_id: truncated(container.container_id),
            ports: bounded_ports(container.ports, task.host_ports.len()),
            ..container
        }),
        // The store sets this time, so it must not make a repeated report look like a change.
        applied_at: task.status.applied_at,
        timestamp: if repeats_end { task.status.timestamp } else { reported.timestamp },
        ..reported
    }
}

/// Limits the reported ports to the requested number.
fn bounded_ports(ports: Vec<PublishedPort>, requested_count: usize) -> Vec<PublishedPort> {
    let with_short_texts = |port: PublishedPort| PublishedPort {
        name: truncated(port.name),
        interface: truncated(port.interface),
        ..port
    };
    ports.into_iter().take(requested_count).map(with_short_texts).collect()
}

fn truncated(mut text: String) -> String {
    if text.len() > TEXT_BYTES_MAX {
        text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
        text.push('…');
    }
    text
}
