//! Order of a stop: a node learns that its task must stop after all nodes have removed the task
//! from their load balancers and from DNS.
//!
//! The session of the task puts a [`Hold`] into the mailbox of each session on the task's networks.
//! These drop their hold when their node has confirmed the new endpoint table. The stop is sent
//! when all holds are dropped and no node that has just lost its session (an *absent* node) is
//! expected back, or after [`CONFIRMATION_TIMEOUT`].
//!
//! ```text
//! commit          web.1 on n1 gets the desired state shutdown
//! leader -> n2    Assignments(web.1 no longer serves), ConfirmEndpoints
//! n2 -> leader    EndpointsApplied
//! leader -> n1    Assignments(stop web.1), after all nodes on its networks have confirmed
//! ```

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};
use types::{Task, TaskId, TaskState, Timestamp};

use crate::absences::Absences;
use crate::audiences::Audiences;
use crate::endpoints::networks_of;

/// Longest time for which other nodes delay a stop.
pub(crate) const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(5);

/// Delays the stop of some tasks until its last clone is dropped.
#[derive(Clone, Debug)]
pub(crate) struct Hold(Arc<DropGuard>);

impl PartialEq for Hold {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for Hold {}

/// Whether the change from `sent` to `current` stops a task to which other nodes may still send
/// clients, so that the stop must wait for them. With a stop delay of zero, the user has opted out.
pub(crate) fn must_wait(sent: &Task, current: &Task) -> bool {
    let mut attachments = current.attachments.iter();
    sent.is_runnable()
        && !current.is_runnable()
        && current.status.state == TaskState::Running
        && current.spec.container.stop_delay != Some(Duration::ZERO)
        && attachments.any(|attachment| !attachment.addresses.is_empty())
}

/// Returns the task as it was before its stop, if the stop is recent and must still wait for an
/// absent node. An earlier session may have been holding it. A node that has already received the
/// stop keeps it, because desired states only advance.
pub(crate) fn before_recent_stop(task: &Task, absences: &Absences, now: Timestamp) -> Option<Task> {
    if task.is_runnable()
        || now.since(task.meta.updated_at.unless_ahead(now)) >= CONFIRMATION_TIMEOUT
    {
        return None;
    }
    let before = Task { desired_state: TaskState::Running, ..task.clone() };
    let is_held =
        must_wait(&before, task) && absences.is_node_awaited_on(&networks_of(task).collect());
    is_held.then_some(before)
}

/// The stops that a session has not sent yet.
#[derive(Debug, Default)]
pub(crate) struct HeldStops {
    tasks: BTreeSet<TaskId>,
    waits: JoinSet<Vec<TaskId>>,
}

impl HeldStops {
    /// Asks the nodes on the networks of these tasks for a confirmation, once for each task.
    pub(crate) fn hold(
        &mut self,
        mut stopping: Vec<&Task>,
        audiences: &Audiences,
        absences: Arc<Absences>,
    ) {
        stopping.retain(|task| self.tasks.insert(task.id));
        if stopping.is_empty() {
            return;
        }
        let released = CancellationToken::new();
        let hold = Hold(Arc::new(released.clone().drop_guard()));
        for task in &stopping {
            let attachments = task.attachments.iter();
            for mailbox in attachments.flat_map(|attachment| audiences.of(attachment.network)) {
                // That session may not have been notified of the task's change yet. Doing it here
                // ensures that the node receives the new endpoint before it confirms.
                mailbox.mark(|dirty| {
                    dirty.endpoints.tasks.insert(task.id);
                    if dirty.holds.last() != Some(&hold) {
                        dirty.holds.push(hold.clone());
                    }
                });
            }
        }
        let tasks = stopping.iter().map(|task| task.id).collect();
        let networks = stopping.iter().flat_map(|task| networks_of(task)).collect();
        self.waits.spawn(async move {
            let removed = async {
                released.cancelled().await;
                absences.wait(&networks).await;
            };
            // The tasks are also released if the time limit is reached.
            let _ = tokio::time::timeout(CONFIRMATION_TIMEOUT, removed).await;
            tasks
        });
    }

    /// Waits for tasks that may stop now. Cancel safe.
    pub(crate) async fn released(&mut self) -> BTreeSet<TaskId> {
        // The waits are never aborted, so each one returns its tasks.
        let Some(tasks) = self.waits.join_next().await else { return std::future::pending().await };
        let tasks = background::joined(tasks).unwrap_or_default().into_iter();
        tasks.filter(|task| self.tasks.remove(task)).collect()
    }
}

/// The holds that wait for a confirmation from the node of a session. At most one request for a
/// confirmation is outstanding; later holds are queued for the next.
#[derive(Debug, Default)]
pub(crate) struct Confirmations {
    /// The time of the outstanding request, and the holds that its confirmation drops.
    requested: Option<(Instant, Vec<Hold>)>,
    queued: Vec<Hold>,
}

impl Confirmations {
    /// Queues holds whose endpoint changes were sent. While a confirmation of the node is overdue,
    /// new holds are dropped, so that it delays no further stops.
    pub(crate) fn add(&mut self, holds: Vec<Hold>, now: Instant) {
        let requested = self.requested.as_ref();
        let is_late = requested.is_some_and(|(since, _)| now >= *since + CONFIRMATION_TIMEOUT);
        if !is_late {
            self.queued.extend(holds);
        }
    }

    pub(crate) fn confirm(&mut self) {
        self.requested = None;
    }

    /// Returns whether the session must send a request now.
    pub(crate) fn begin_request_if_due(&mut self, now: Instant) -> bool {
        let is_due = self.requested.is_none() && !self.queued.is_empty();
        if is_due {
            self.requested = Some((now, std::mem::take(&mut self.queued)));
        }
        is_due
    }
}
