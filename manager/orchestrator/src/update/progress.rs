//! Derives the progress of an update from the tasks of its slots. A *new* task has the current
//! spec. It *arrives* when it first runs, or ends without having run. The next slot then waits for
//! the *delay*, and a failure counts during the *monitoring period*. A *lost* task vanished with
//! its machine. [`Working`] says whether the current `Spec` or the `Previous` one is known to work.

use std::collections::HashMap;
use std::time::Duration;

use types::deployment::Working;
use types::update::{FailureAction, UpdateConfig};
use types::{Task, TaskId, TaskState, Timestamp};

use crate::service_context::ServiceContext;
use crate::service_plan::SlotKey;
use crate::slot::{Slot, Slots, has_ended_badly, has_ended_on_its_own, is_unschedulable};

/// The store only has the time of a task's last status, so the leader notes when it began to run.
pub(crate) type RunningSince = HashMap<TaskId, Timestamp>;

/// The order in which an update replaces slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Turn {
    /// The slot serves nothing or fails its health check, so replacing its task costs least.
    NotRunning,
    /// The same spec has failed in this slot before. The slot comes early, so that a repeated
    /// failure leaves the other slots untouched.
    Failed,
    Running,
}

/// Progress of the update over all slots.
#[derive(Debug, Default)]
pub(super) struct UpdateProgress<'s> {
    /// Slots that were not updated yet, in order.
    pub(super) outdated: Vec<(Turn, SlotKey)>,
    /// Slots in which this update has created a task, or seen one fail.
    tried_slots: usize,
    /// Slots that count towards parallelism: those being updated, and those in their delay.
    pub(super) busy_slots: usize,
    /// The earliest time at which the delay or the monitoring period of a busy slot ends.
    pub(super) wait_ends_at: Option<Timestamp>,
    /// True while a slot in which the spec has failed before has not passed its monitoring period.
    /// No other running slot is replaced until then.
    pub(super) is_retrying: bool,
    /// True if a slot contains both an old and a new task.
    pub(super) has_overlap: bool,
    /// True if the update waits for the start of a new task.
    is_starting: bool,
    /// True if it would wait for a new task that finds no node, but that task replaces no other.
    is_pending: bool,
    /// True if a new task runs or has done its work.
    pub(super) has_working_task: bool,
    /// Time at which the last new task arrived.
    last_arrival: Option<Timestamp>,
    /// Time at which the [longer watch](types::Service::longer_watch) of the last new task ends.
    pub(super) longer_watch_ends_at: Timestamp,
    pub(super) failed_slots: usize,
    first_failed: Option<&'s Task>,
    /// A new task that cannot continue, for the status message.
    pub(super) waiting: Option<&'s Task>,
}

/// The tasks of a slot that have the current spec.
struct NewTasks<'s> {
    /// The newest one that is meant to run.
    live: Option<&'s Task>,
    /// Whether this update has created a task in the slot.
    is_in_update: bool,
    /// A task that has failed during this update.
    failed: Option<&'s Task>,
    /// Whether a task has failed before this update, and none during it.
    has_failed_earlier: bool,
    /// Time at which the first task of this update ran or ended.
    arrival: Option<Timestamp>,
}

impl<'s> NewTasks<'s> {
    fn of(context: &ServiceContext<'s>, slot: &Slot<'s>, running_since: &RunningSince) -> Self {
        let tasks = || slot.tasks.iter().copied().filter(|task| !context.is_outdated(task));
        let created = || tasks().filter(|task| is_from_update(context, task));
        let failures = || tasks().filter(|task| has_failed(context, task, running_since));
        let failed = failures().find(|task| {
            is_from_update(context, task)
                || update_started_at(context)
                    .is_some_and(|at| task.status.applied_at.unless_ahead(context.now) > at)
        });
        let live = tasks().rfind(|task| task.is_runnable());
        // If the update has created no task that counts, a failed or running one gives the time.
        let mut arrived = created()
            .filter(|task| !task.was_lost())
            .chain(failed)
            .chain(live.filter(|task| context.runs(task)));
        Self {
            live,
            is_in_update: created().next().is_some(),
            failed,
            has_failed_earlier: failed.is_none() && failures().next().is_some(),
            arrival: arrived.find_map(|task| arrived_at(task, running_since, context.now)),
        }
    }

    /// Whether the spec has failed in this slot before, and only the previous one is known to work.
    fn retries_unproven_spec(&self, context: &ServiceContext<'_>) -> bool {
        self.has_failed_earlier && context.working == Working::Previous
    }
}

impl<'s> UpdateProgress<'s> {
    pub(super) fn new(
        context: &ServiceContext<'s>,
        filled: &Slots<'s>,
        running_since: &RunningSince,
    ) -> Self {
        let mut progress = Self::default();
        for (key, slot) in filled {
            let new = NewTasks::of(context, slot, running_since);
            progress.count_slot(context, *key, slot, &new);
            progress.count_busy(context, slot, &new, running_since);
        }
        progress.outdated.sort_unstable();
        progress
    }

    /// Adds a slot to the outdated, tried and failed ones.
    fn count_slot(
        &mut self,
        context: &ServiceContext<'s>,
        key: SlotKey,
        slot: &Slot<'s>,
        new: &NewTasks<'s>,
    ) {
        let has_old = slot.live().any(|task| context.is_outdated(task));
        let is_retry = new.retries_unproven_spec(context);
        // Without a live new task, the slot needs the update if it has or last had an old task,
        // or if the unproven spec has failed there before and is now tried again.
        let last_was_old = slot.newest().is_some_and(|task| context.is_outdated(task));
        let needs_update = new.live.is_none() && (has_old || last_was_old || is_retry);
        if needs_update && !new.is_in_update {
            let is_up = |task: &Task| context.runs(task) && task.status.err.is_empty();
            let turn = if !slot.live().any(is_up) {
                Turn::NotRunning
            } else if new.has_failed_earlier {
                Turn::Failed
            } else {
                Turn::Running
            };
            self.outdated.push((turn, key));
            self.is_retrying |= is_retry;
        }
        self.has_overlap |= has_old && new.live.is_some();
        self.tried_slots += usize::from(new.is_in_update || new.failed.is_some());
        if let Some(failed) = new.failed {
            self.failed_slots += 1;
            self.first_failed.get_or_insert(failed);
        }
        let is_done = |task: &Task| has_ended_on_its_own(task) && !has_ended_badly(task);
        self.has_working_task |=
            new.live.is_some_and(|task| context.runs(task) && task.is_healthy())
                || slot.newest().is_some_and(|task| is_done(task) && !context.is_outdated(task));
        // Tasks of the version that works are only monitored if this update has created them.
        if new.is_in_update || context.working != Working::Spec {
            self.last_arrival = self.last_arrival.max(new.arrival);
            if let Some((task, at)) = new.live.zip(new.arrival) {
                let end = at.plus(context.service.longer_watch(task));
                self.longer_watch_ends_at = self.longer_watch_ends_at.max(end);
            }
        }
    }

    /// Counts the slot as busy while its new task starts, and during the delay or monitoring after
    /// that.
    fn count_busy(
        &mut self,
        context: &ServiceContext<'s>,
        slot: &Slot<'s>,
        new: &NewTasks<'s>,
        running_since: &RunningSince,
    ) {
        let is_retry = new.retries_unproven_spec(context);
        // A slot that replaces no task was just added, so nothing is lost while its task starts.
        let replaces_task =
            new.has_failed_earlier || slot.tasks.iter().any(|task| context.is_outdated(task));
        if let Some(task) = new.live.filter(|task| !context.runs(task) && new.failed.is_none()) {
            // The update waits for a task that has never run, unless the task is older than the
            // update and has the spec that works.
            let is_awaited = new.arrival.is_none()
                && (is_from_update(context, task) || context.working != Working::Spec);
            // A task that finds no node only holds up the update if it replaces an earlier task.
            if is_unschedulable(task) && !(is_awaited && replaces_task) {
                self.is_pending |= is_awaited;
                return;
            }
            // The slot is also down while it restarts after a lost task or after an arrival.
            let was_lost = slot.tasks.iter().any(|task| task.was_lost());
            self.busy_slots += usize::from(was_lost || replaces_task || new.arrival.is_some());
            self.is_starting |= is_awaited;
            self.is_retrying |= is_retry;
            if is_awaited && !task.status.err.is_empty() {
                self.waiting.get_or_insert(task);
            }
            return;
        }
        let wait_end = if new.has_failed_earlier {
            monitoring_ends_at(context, slot, running_since)
        } else if replaces_task && new.is_in_update {
            new.arrival.map(|at| at.plus(context.update_config().delay))
        } else {
            None
        };
        if let Some(end) = wait_end.filter(|end| *end > context.now) {
            self.busy_slots += 1;
            self.is_retrying |= is_retry;
            self.wait_ends_at = Some(self.wait_ends_at.map_or(end, |known| known.min(end)));
        }
    }

    /// Whether a finished update shows that its spec works: not all of its slots, if any, failed.
    pub(super) fn has_worked(&self) -> bool {
        self.has_working_task && self.failed_slots < self.tried_slots.max(1)
    }

    /// Whether new tasks have failed, and old ones still wait for them. If the failure action permits
    /// that, the update never ends, so its end cannot record the failure.
    pub(super) fn is_stuck(&self) -> bool {
        self.failed_slots > 0 && self.has_overlap
    }

    /// Returns a failed task if the failure rate exceeds the limit.
    pub(super) fn failure_beyond_ratio(&self, config: &UpdateConfig) -> Option<&'s Task> {
        let slots = self.tried_slots + self.outdated.len();
        if exceeds_ratio(config, self.failed_slots, slots) { self.first_failed } else { None }
    }

    /// The end of the update. `None` while slots remain.
    pub(super) fn end(&self, context: &ServiceContext<'_>) -> Option<End> {
        // An unproven version none of whose tasks has run keeps the update open while they wait.
        let is_untried =
            self.is_pending && !self.has_working_task && context.working == Working::Previous;
        if self.has_overlap || self.is_starting || is_untried || !self.outdated.is_empty() {
            return None;
        }
        let config = context.update_config();
        let after = |wait| self.last_arrival.map_or(context.now, |at| at.plus(wait));
        let monitored_at = after(config.delay.saturating_add(monitor_time(config)));
        let completed_at = match config.failure_action {
            FailureAction::Continue => after(config.delay),
            FailureAction::Pause | FailureAction::Rollback => {
                monitored_at.max(self.longer_watch_ends_at)
            }
        };
        Some(End { monitored_at, completed_at })
    }
}

/// The last times of an update whose slots all have their new task.
pub(super) struct End {
    /// Dependent services may continue.
    pub(super) monitored_at: Timestamp,
    pub(super) completed_at: Timestamp,
}

/// True if this number of failures requires the failure action.
#[expect(clippy::cast_precision_loss, reason = "an approximate ratio suffices")]
pub(crate) fn exceeds_ratio(config: &UpdateConfig, failures: usize, slots: usize) -> bool {
    config.failure_action != FailureAction::Continue
        && failures as f32 / slots.max(1) as f32 > config.max_failure_ratio
}

/// Monitoring period of a new task. It is always longer than the delay between slots, as in Swarm.
fn monitor_time(config: &UpdateConfig) -> Duration {
    if config.monitor <= config.delay {
        config.delay + Duration::from_secs(1)
    } else {
        config.monitor
    }
}

fn monitor_time_of(context: &ServiceContext<'_>, task: &Task) -> Duration {
    monitor_time(context.update_config()).max(context.service.longer_watch(task))
}

fn update_started_at(context: &ServiceContext<'_>) -> Option<Timestamp> {
    let status = context.service.update_status.as_ref();
    status.map(|status| status.started_at)
}

/// Whether the task was created since the start of the update.
fn is_from_update(context: &ServiceContext<'_>, task: &Task) -> bool {
    update_started_at(context)
        .is_some_and(|at| task.meta.created_at.unless_ahead(context.now) >= at)
}

/// The end of the monitoring period of the slot's current task, if that runs.
pub(crate) fn monitoring_ends_at(
    context: &ServiceContext<'_>,
    slot: &Slot<'_>,
    running_since: &RunningSince,
) -> Option<Timestamp> {
    let task = slot.live().find(|task| context.runs(task) && !context.is_outdated(task))?;
    Some(arrived_at(task, running_since, context.now)?.plus(monitor_time_of(context, task)))
}

/// Time at which a new task was first running, or ended without running.
fn arrived_at(task: &Task, running_since: &RunningSince, now: Timestamp) -> Option<Timestamp> {
    let time = running_since.get(&task.id).copied().or_else(|| {
        let arrived = task.status.state == TaskState::Running || has_ended_on_its_own(task);
        arrived.then_some(task.status.applied_at)
    })?;
    Some(time.unless_ahead(now))
}

/// True if a task of the update ended before it was running, or during its monitoring period. A
/// member of a set fails in the same way by becoming unhealthy, although it does not end.
///
/// The store does not contain how long an ended task was running. Only the leader that observed its
/// start knows it. A new leader assumes a failure, which at worst pauses or rolls back an update.
pub(crate) fn has_failed(
    context: &ServiceContext<'_>,
    task: &Task,
    running_since: &RunningSince,
) -> bool {
    let is_early = |since: &Timestamp| {
        task.status.applied_at.since(since.unless_ahead(task.status.applied_at))
            <= monitor_time_of(context, task)
    };
    (has_ended_badly(task) || (task.is_runnable() && task.status.is_unhealthy()))
        && running_since.get(&task.id).is_none_or(is_early)
}
