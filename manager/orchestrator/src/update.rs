//! Rolling updates and rollbacks, based on the stored state only.
//!
//! There is no async task per update. Each plan checks all slots, counts those that are being
//! updated or in their delay, and starts as many others as the parallelism allows. The progress is
//! derived from the tasks: those created with the current spec since the start of the update are
//! part of it. The first plan only stores the start of the update, so that it precedes all of its
//! tasks.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use types::deployment::Deployment;
use types::secret::ContentId;
use types::task::RestartCondition;
use types::update::{FailureAction, UpdateConfig, UpdateState, UpdateStatus};
use types::{Service, ServiceSpec, Task, TaskId, TaskState, Timestamp};

use crate::service_context::ServiceContext;
use crate::service_plan::{ServicePlan, SlotKey, desire};
use crate::slot::{Slot, has_ended_on_its_own};

/// Separates the status message from the task for which the update waits.
const WAITING: &str = "; waiting for ";

/// Result of an update plan.
#[derive(Debug, Default)]
pub(crate) struct UpdateStep {
    /// Slots to update now.
    pub(crate) begins: BTreeSet<SlotKey>,
}

/// Plans the next step of a service's update, and its new status.
pub(crate) fn plan(
    view: &ServiceContext<'_>,
    filled: &BTreeMap<SlotKey, Slot<'_>>,
    running_since: &HashMap<TaskId, Timestamp>,
    plan: &mut ServicePlan<'_>,
) -> UpdateStep {
    let mut step = UpdateStep::default();
    let status = view.service.update_status.as_ref();
    let update_state = status.map(|status| status.state);
    if matches!(
        update_state,
        Some(UpdateState::Paused | UpdateState::RollbackPaused)
    ) {
        return step;
    }
    if !view.revision.has_others() && !is_open(update_state) {
        return step;
    }
    let progress = UpdateProgress::new(view, filled, running_since);
    let status = match (status, update_state) {
        (Some(status), update_state) if is_open(update_state) => status,
        (_, _) => {
            // Slots of an update that was replaced by another one without changes must still be
            // completed.
            if !progress.stale.is_empty() || (update_state.is_none() && progress.overlaps) {
                open(view, plan);
            }
            return step;
        }
    };
    if let Some(failed) = progress.failed_beyond(view.update_config()) {
        fail(view, status, failed, plan);
        return step;
    }
    if let Some(at) = progress.finished_at(view) {
        if at <= view.now {
            complete(view, status, plan);
        } else {
            plan.wake(at);
        }
        return step;
    }
    let room = match usize::try_from(view.update_config().parallelism).unwrap_or(usize::MAX) {
        0 => usize::MAX,
        parallelism => parallelism.saturating_sub(progress.busy),
    };
    if room < progress.stale.len()
        && let Some(at) = progress.pause_ends
    {
        plan.wake(at);
    }
    report_waiting(view, status, &progress, plan);
    if view.update_obstacle().is_some() {
        // The old tasks continue to run until the new ones can start.
        return step;
    }
    step.begins = progress
        .stale
        .iter()
        .take(room)
        .map(|(_, key)| *key)
        .collect();
    step
}

/// True if slots are being updated or monitored.
pub(crate) fn is_open(update_state: Option<UpdateState>) -> bool {
    matches!(
        update_state,
        Some(UpdateState::Updating | UpdateState::RollbackStarted)
    )
}

/// Replaces the task of a slot according to the update order.
pub(crate) fn begin(
    view: &ServiceContext<'_>,
    key: SlotKey,
    slot: &Slot<'_>,
    plan: &mut ServicePlan<'_>,
) {
    let new_first = view.starts_new_first();
    let mut stopping = view.has_stopping(slot);
    let mut actions = Vec::new();
    for task in slot
        .live()
        .filter(|task| !(new_first && (view.can_continue(task) || view.is_draining(task))))
    {
        actions.push(desire(task, TaskState::Shutdown));
        stopping |= view.is_stopping(task);
    }
    let desired = if stopping && !new_first {
        TaskState::Ready
    } else {
        TaskState::Running
    };
    let template = view.task_template();
    actions.push(plan.create(view.service, key, template, desired, view.now));
    plan.add(actions);
}

/// Progress of the update over all slots.
#[derive(Debug, Default)]
struct UpdateProgress<'s> {
    /// Slots that were not updated yet. Those that are not running come first.
    stale: Vec<(bool, SlotKey)>,
    /// Number of slots in which this update has created a task.
    tried: usize,
    /// Number of slots that count towards parallelism: those being updated, and those in their
    /// delay.
    busy: usize,
    /// End of the first delay.
    pause_ends: Option<Timestamp>,
    /// True if a slot contains both an old and a new task.
    overlaps: bool,
    /// True if a new task is not running yet.
    under_way: bool,
    /// Time at which the last new task started running.
    last_arrival: Option<Timestamp>,
    failures: usize,
    first_failed: Option<&'s Task>,
    /// A new task that cannot continue, for the status message.
    waiting: Option<&'s Task>,
}

impl<'s> UpdateProgress<'s> {
    fn new(
        view: &ServiceContext<'s>,
        filled: &BTreeMap<SlotKey, Slot<'s>>,
        running_since: &HashMap<TaskId, Timestamp>,
    ) -> Self {
        let mut progress = Self::default();
        for (key, slot) in filled {
            progress.add(view, *key, slot, running_since);
        }
        progress.stale.sort_unstable();
        progress
    }

    fn add(
        &mut self,
        view: &ServiceContext<'s>,
        key: SlotKey,
        slot: &Slot<'s>,
        running_since: &HashMap<TaskId, Timestamp>,
    ) {
        let config = view.update_config();
        let began = view
            .service
            .update_status
            .as_ref()
            .map(|status| status.started_at);
        let current = || {
            slot.tasks
                .iter()
                .copied()
                .filter(|task| view.revision.is_current(task))
        };
        let made = current().find(|task| began.is_some_and(|at| task.meta.created_at >= at));
        let clean_live = slot.live().find(|task| !view.is_dirty(task));
        let dirty_live = slot.live().find(|task| view.is_dirty(task));
        let is_outdated = match (dirty_live, clean_live) {
            (Some(_), None) => true,
            (None, None) => slot.newest().is_some_and(|task| view.is_dirty(task)),
            (_, Some(_)) => false,
        };
        if is_outdated && made.is_none() {
            let runs = slot
                .live()
                .any(|task| task.status.state == TaskState::Running);
            self.stale.push((runs, key));
        }
        self.overlaps |= clean_live.is_some() && dirty_live.is_some();
        if let Some(made) = made {
            self.tried += 1;
            if has_failed(made, config, running_since) {
                self.failures += 1;
                self.first_failed.get_or_insert(made);
            }
        }
        let arrival = current().find_map(|task| arrived_at(task, running_since));
        if made.is_some() {
            self.last_arrival = self.last_arrival.max(arrival);
        }
        // Slots without an outdated task are new, and not part of the update.
        if !slot.tasks.iter().any(|task| view.is_dirty(task)) {
            return;
        }
        match (arrival, clean_live) {
            (Some(at), _) if made.is_some() && at.plus(config.delay) > view.now => {
                let ends = at.plus(config.delay);
                self.busy += 1;
                self.pause_ends = Some(self.pause_ends.map_or(ends, |known| known.min(ends)));
            }
            (None, Some(task)) if view.revision.is_current(task) => {
                self.busy += 1;
                self.under_way = true;
                if !task.status.err.is_empty() {
                    self.waiting.get_or_insert(task);
                }
            }
            (Some(_) | None, _) => {}
        }
    }

    /// Returns a failed task if the failure rate exceeds the limit.
    fn failed_beyond(&self, config: &UpdateConfig) -> Option<&'s Task> {
        let slots = self.tried + self.stale.len();
        self.first_failed
            .filter(|_| exceeds_ratio(config, self.failures, slots))
    }

    /// Time at which the update is complete, including monitoring. `None` while slots remain.
    fn finished_at(&self, view: &ServiceContext<'_>) -> Option<Timestamp> {
        if self.overlaps || self.under_way || !self.stale.is_empty() {
            return None;
        }
        let config = view.update_config();
        let watch = match config.failure_action {
            FailureAction::Continue => Duration::ZERO,
            FailureAction::Pause | FailureAction::Rollback => monitor(config),
        };
        Some(
            self.last_arrival
                .map_or(view.now, |at| at.plus(config.delay).plus(watch)),
        )
    }
}

/// True if so many failures require the failure action.
#[expect(
    clippy::cast_precision_loss,
    reason = "a ratio for people, not a count"
)]
pub(crate) fn exceeds_ratio(config: &UpdateConfig, failures: usize, slots: usize) -> bool {
    config.failure_action != FailureAction::Continue
        && failures as f32 / slots.max(1) as f32 > config.max_failure_ratio
}

/// Monitoring period of a new task. It is always longer than the delay between slots, as in Swarm.
fn monitor(config: &UpdateConfig) -> Duration {
    if config.monitor <= config.delay {
        config.delay + Duration::from_secs(1)
    } else {
        config.monitor
    }
}

/// Time at which a new task was first running, or ended without running.
fn arrived_at(task: &Task, running_since: &HashMap<TaskId, Timestamp>) -> Option<Timestamp> {
    running_since.get(&task.id).copied().or_else(|| {
        let arrived = task.status.state == TaskState::Running || has_ended_on_its_own(task);
        arrived.then_some(task.status.applied_at)
    })
}

/// True if a task of the update ended before it was running, or during its monitoring period.
///
/// The store does not contain how long an ended task was running. Only the leader that observed its
/// start knows it. A new leader assumes a failure, which can only pause an update too early.
fn has_failed(
    task: &Task,
    config: &UpdateConfig,
    running_since: &HashMap<TaskId, Timestamp>,
) -> bool {
    has_ended_badly(task)
        && running_since
            .get(&task.id)
            .is_none_or(|since| task.status.applied_at.since(*since) <= monitor(config))
}

/// True if the task has ended although it should still run.
pub(crate) fn has_ended_badly(task: &Task) -> bool {
    match task.status.state {
        TaskState::Failed | TaskState::Rejected => true,
        TaskState::Complete => task.spec.restart_policy.condition == RestartCondition::Any,
        TaskState::New
        | TaskState::Pending
        | TaskState::Assigned
        | TaskState::Accepted
        | TaskState::Preparing
        | TaskState::Ready
        | TaskState::Starting
        | TaskState::Running
        | TaskState::Shutdown
        | TaskState::Remove
        | TaskState::Orphaned => false,
    }
}

pub(crate) fn open(view: &ServiceContext<'_>, plan: &mut ServicePlan<'_>) {
    set_status(
        view,
        UpdateStatus {
            state: UpdateState::Updating,
            started_at: view.now,
            completed_at: Timestamp::default(),
            message: "update in progress".to_owned(),
        },
        plan,
    );
}

pub(crate) const ERROR_RATE_CAUSE: &str = "due to errors in";

fn complete(view: &ServiceContext<'_>, status: &UpdateStatus, plan: &mut ServicePlan<'_>) {
    let (state, message) = if view.is_rolling_back() {
        (UpdateState::RollbackCompleted, "rollback completed")
    } else {
        (UpdateState::Completed, "update completed")
    };
    // Failed tasks stay visible, but nothing else shows an error rate.
    let message = match status.message.split_once(ERROR_RATE_CAUSE) {
        Some((_, rates)) if view.is_rolling_back() => {
            format!("{message} {ERROR_RATE_CAUSE}{rates}")
        }
        _ => message.to_owned(),
    };
    let status = UpdateStatus {
        state,
        completed_at: view.now,
        message,
        started_at: status.started_at,
    };
    set_status(view, status, plan);
}

/// Pauses the update or starts a rollback.
pub(crate) fn fail(
    view: &ServiceContext<'_>,
    status: &UpdateStatus,
    failed: &Task,
    plan: &mut ServicePlan<'_>,
) {
    let cause = format!("due to failure or early termination of task {}", failed.id);
    fail_because(view, status, &cause, plan);
}

/// Pauses the update or rolls it back. `cause` starts with "due to".
pub(crate) fn fail_because(
    view: &ServiceContext<'_>,
    status: &UpdateStatus,
    cause: &str,
    plan: &mut ServicePlan<'_>,
) {
    let wants_rollback = view.update_config().failure_action == FailureAction::Rollback;
    let (state, message) = match &view.service.previous_spec {
        _ if view.is_rolling_back() => (
            UpdateState::RollbackPaused,
            format!("rollback paused {cause}"),
        ),
        Some(previous) if wants_rollback && missing_content(view, previous).is_some() => (
            UpdateState::Paused,
            format!(
                "update paused {cause}; the previous spec needs {}, which no longer exists",
                missing_content(view, previous).unwrap_or_default()
            ),
        ),
        Some(previous) if wants_rollback => {
            let mut previous = previous.clone();
            // Ports that are no longer published may be in use by another service. In this case the
            // tasks are rolled back, but not the ports.
            if view
                .state
                .check_service(view.service.id, &previous)
                .is_err()
            {
                previous.endpoint = view.service.spec.endpoint.clone();
            }
            if let Err((_, why)) = view.state.check_service(view.service.id, &previous) {
                let message = format!("update paused {cause}; it cannot be rolled back: {why}");
                let state = UpdateState::Paused;
                let status = UpdateStatus {
                    state,
                    message,
                    ..status.clone()
                };
                set_status(view, status, plan);
                return;
            }
            plan.service = Some(Service {
                deployment: deployment_after_rollback(view, &previous),
                previous_spec: None,
                update_status: Some(UpdateStatus {
                    state: UpdateState::RollbackStarted,
                    started_at: view.now,
                    completed_at: Timestamp::default(),
                    message: format!("update rolled back {cause}"),
                }),
                ..view.service.rolled_back(previous, view.now)
            });
            return;
        }
        None if wants_rollback => (
            UpdateState::Paused,
            format!("update paused {cause}; there is no previous spec to roll back to"),
        ),
        Some(_) | None => (UpdateState::Paused, format!("update paused {cause}")),
    };
    set_status(
        view,
        UpdateStatus {
            state,
            message,
            ..status.clone()
        },
        plan,
    );
}

/// An automatic rollback is a deployment of its own, so that the history shows the one that failed.
fn deployment_after_rollback(view: &ServiceContext<'_>, spec: &ServiceSpec) -> Option<Deployment> {
    let failed = view.service.deployment.as_ref()?;
    if spec.is_same_deployment(&view.service.spec) {
        return Some(failed.clone());
    }
    Some(failed.reverted(view.now))
}

/// A secret or config in the spec that was removed in the meantime.
fn missing_content(view: &ServiceContext<'_>, spec: &ServiceSpec) -> Option<String> {
    let mut uses = spec.task.container.contents();
    let lost = uses.find(|used| match used.id {
        ContentId::Secret(id) => view.state.secret(id).is_none(),
        ContentId::Config(id) => view.state.config(id).is_none(),
    });
    lost.map(|used| format!("{} {}", used.id.kind(), used.name))
}

/// Updates the status message with the task for which the update waits, and the reason.
fn report_waiting(
    view: &ServiceContext<'_>,
    status: &UpdateStatus,
    progress: &UpdateProgress<'_>,
    plan: &mut ServicePlan<'_>,
) {
    let base = status.message.split(WAITING).next().unwrap_or_default();
    let message = match (progress.waiting, view.update_obstacle()) {
        (Some(task), _) => format!("{base}{WAITING}{}: {}", task.name(), task.status.err),
        (None, Some(reason)) => format!("{base}; {reason}"),
        (None, None) => base.to_owned(),
    };
    if message != status.message {
        set_status(
            view,
            UpdateStatus {
                message,
                ..status.clone()
            },
            plan,
        );
    }
}

pub(crate) fn set_status(
    view: &ServiceContext<'_>,
    status: UpdateStatus,
    plan: &mut ServicePlan<'_>,
) {
    plan.service = Some(Service {
        update_status: Some(status),
        ..view.service.clone()
    });
}

#[cfg(test)]
mod tests;
