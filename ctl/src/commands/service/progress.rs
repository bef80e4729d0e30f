//! Computes the progress of a service from its tasks. A *slot* is the position of one replica,
//! which successive tasks fill. A *trial* is a canary or blue-green deployment.

use std::collections::BTreeMap;
use std::time::Duration;

use ctl_client::error::Error;
use proto::control::{ServiceProgress, TaskProgress};
use proto::convert::ServiceView;
use types::deployment::{Outcome, Stage};
use types::service::ServiceMode;
use types::stack::Rules;
use types::trial::TrialState;
use types::update::{UpdateConfig, UpdateState};
use types::{Service, TaskState};

#[derive(Debug)]
pub(crate) struct Progress {
    pub(crate) service: Service,
    /// Desired number of tasks; for a job, its total number.
    pub(crate) desired: usize,
    /// Number of running tasks, without the new ones that a trial tests.
    pub(crate) running_stable_tasks: usize,
    /// Slots in order. Slots without a task are missing.
    pub(crate) slots: Vec<Slot>,
    /// The failed tasks with the current spec: a text that identifies the slot, and the task ID.
    pub(crate) failed: Vec<(String, String)>,
    /// The number of tasks of removed slots whose containers have not ended yet.
    pub(crate) stopping_tasks: u64,
    /// The nodes that have further such tasks, but cannot report their end.
    pub(crate) silent_nodes: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Slot {
    pub(crate) stage: SlotStage,
    /// State of the task that represents the slot.
    pub(crate) state: TaskState,
    /// The reason why the slot is not running, or the error after which its task was restarted.
    pub(crate) reason: String,
}

/// The stage of a slot, which summarizes the states of all its tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SlotStage {
    /// A task with the current spec is running, and none with an older spec.
    Running,
    /// The task ended and will not be restarted.
    Ended,
    /// Tasks are starting or stopping.
    Progressing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Convergence {
    /// Tasks are starting or stopping.
    Progressing,
    /// All tasks are running. They must stay stable for the monitor period.
    Stable,
    /// The service converged. No further monitoring is necessary.
    Converged,
    /// Some tasks ended and will not be restarted. All others are running.
    Ended,
    /// The update or rollback is paused.
    Paused,
    /// The service was rolled back to its previous spec.
    RolledBack,
}

impl Progress {
    /// Parses a message of `WatchService`. Returns `None` if the service was removed.
    pub(crate) fn read(view: ServiceProgress) -> Result<Option<Self>, Error> {
        let Some(service) = view.service else { return Ok(None) };
        let ServiceView { service, desired_tasks, running_tasks, completed_tasks, .. } =
            service.try_into()?;
        let running_stable_tasks = usize::try_from(running_tasks).unwrap_or(usize::MAX);
        let has_failed = |task: &&TaskProgress| {
            let failed = [TaskState::Failed, TaskState::Rejected];
            task.current && failed.iter().any(|state| u32::from(state.number()) == task.state)
        };
        let failed = view
            .tasks
            .iter()
            .filter(has_failed)
            .map(|task| {
                // The tasks of a global service all have slot 0, so their node identifies the slot.
                let node = if task.slot == 0 { &*task.node_id } else { "" };
                (format!("{} {node}", task.slot), task.id.clone())
            })
            .collect();
        let mut tasks: BTreeMap<(u64, String), Vec<Task>> = BTreeMap::new();
        for task in view.tasks {
            // A global service has one slot per node.
            let node = if task.slot == 0 { task.node_id.clone() } else { String::new() };
            tasks.entry((task.slot, node)).or_default().push(Task::read(task));
        }
        // An update also replaces ended tasks, but it can wait long, as for a dependency. Without a
        // state, it has not begun yet.
        let replaces_old_tasks = !service.spec.mode.is_job()
            && matches!(
                service.update_state(),
                None | Some(UpdateState::Updating | UpdateState::RollbackStarted)
            );
        let to_slot = |tasks: Vec<Task>| {
            if replaces_old_tasks && tasks.iter().all(|task| !task.runnable && !task.current) {
                Slot { stage: SlotStage::Progressing, state: TaskState::New, reason: String::new() }
            } else {
                summarize_slot(&tasks)
            }
        };
        let slots: Vec<Slot> = tasks.into_values().map(to_slot).collect();
        let desired = match service.spec.mode {
            ServiceMode::ReplicatedJob { total_completions, .. } => {
                usize::try_from(total_completions).unwrap_or(usize::MAX)
            }
            ServiceMode::GlobalJob {} => slots.len(),
            ServiceMode::Replicated { .. } | ServiceMode::Global {} => {
                usize::try_from(desired_tasks.saturating_add(completed_tasks)).unwrap_or(usize::MAX)
            }
        };
        Ok(Some(Self {
            service,
            desired,
            running_stable_tasks,
            slots,
            failed,
            stopping_tasks: view.stopping_tasks,
            silent_nodes: view.silent_nodes,
        }))
    }

    pub(crate) fn running(&self) -> usize {
        self.slots.iter().filter(|slot| slot.stage == SlotStage::Running).count()
    }

    pub(crate) fn ended(&self) -> usize {
        self.slots.iter().filter(|slot| slot.stage == SlotStage::Ended).count()
    }

    pub(crate) fn convergence(&self) -> Convergence {
        let state = self.service.update_status.as_ref().map(|status| status.state);
        if matches!(state, Some(UpdateState::Paused | UpdateState::RollbackPaused)) {
            return Convergence::Paused;
        }
        match self.service.stage() {
            Stage::Waiting | Stage::Blocked => return Convergence::Progressing,
            Stage::Skipped => return Convergence::Converged,
            Stage::Free => {}
        }
        let running = self.running();
        let ended = self.ended();
        let is_running_job =
            (self.service.spec.mode.is_job() || self.service.is_migration()) && running > 0;
        if self.service.trial.is_some() || is_running_job {
            return Convergence::Progressing;
        }
        if running + ended != self.desired || self.slots.len() != self.desired {
            return Convergence::Progressing;
        }
        if ended > 0 {
            // The completed task of a migration can be that of the previous version.
            let is_migration =
                self.service.spec.task.rules() == Rules::Compose && self.completed_successfully();
            return match state {
                // A failed task can be that of an earlier attempt, which this update repeats.
                Some(UpdateState::Updating | UpdateState::RollbackStarted)
                    if is_migration || !self.completed_successfully() =>
                {
                    Convergence::Progressing
                }
                Some(UpdateState::RollbackCompleted) if is_migration => Convergence::RolledBack,
                Some(_) | None => Convergence::Ended,
            };
        }
        // Under Compose's rules, an update ignores failures by default. It then completes without
        // monitoring, and even if its task has crashed.
        let is_unproven = self.service.spec.task.rules() == Rules::Compose
            && (self.service.rollout().outcome != Outcome::Succeeded || !self.failed.is_empty());
        match state {
            Some(UpdateState::Completed) if is_unproven => Convergence::Stable,
            // The managers already monitored the tasks.
            Some(UpdateState::Completed) => Convergence::Converged,
            Some(UpdateState::RollbackCompleted) => Convergence::RolledBack,
            Some(UpdateState::Updating | UpdateState::RollbackStarted) => Convergence::Progressing,
            Some(UpdateState::Paused | UpdateState::RollbackPaused) => Convergence::Paused,
            None if self.is_scaled_to_zero() => Convergence::Converged,
            None => Convergence::Stable,
        }
    }

    /// How long the service must stay stable. The tasks of a new global service may not exist yet,
    /// so a service without tasks is watched for at least the default monitor period.
    pub(crate) fn stable_period(&self, monitor: Duration) -> Duration {
        match self.desired {
            0 => monitor.max(UpdateConfig::default().monitor),
            _ if self.service.spec.mode.is_job() => Duration::ZERO,
            _ => monitor,
        }
    }

    pub(crate) fn is_rolling_back(&self) -> bool {
        self.service
            .update_status
            .as_ref()
            .is_some_and(|status| status.state == UpdateState::RollbackStarted)
    }

    /// Whether a trial only continues after a request of the user.
    pub(crate) fn awaits_promotion(&self) -> bool {
        self.service
            .open_trial()
            .is_some_and(|trial| trial.state == TrialState::Waiting || self.desired == 0)
    }

    /// A line on the progress of a trial or rebalancing, which the slots do not show.
    pub(crate) fn trial_or_rebalancing_line(&self) -> Option<String> {
        if self.service.open_trial().is_some() {
            let status = self.service.update_status.as_ref();
            return Some(status.map_or("update in progress", |status| &status.message).to_owned());
        }
        let last_move = self.service.rebalancing.moves.last()?;
        Some(format!("moving {}.{}", self.service.spec.name, last_move.slot))
    }

    pub(crate) fn update_message(&self) -> &str {
        self.service.update_status.as_ref().map_or("", |status| &status.message)
    }

    /// Why tasks are not running or were restarted, with the slot's stage; the most frequent first.
    pub(crate) fn reasons(&self) -> Vec<(SlotStage, &str)> {
        let mut counts: BTreeMap<(SlotStage, &str), usize> = BTreeMap::new();
        for slot in self.slots.iter().filter(|slot| !slot.reason.is_empty()) {
            *counts.entry((slot.stage, &slot.reason)).or_default() += 1;
        }
        let mut reasons: Vec<_> = counts.into_iter().collect();
        reasons.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
        reasons.into_iter().map(|(reason, _)| reason).collect()
    }

    pub(crate) fn main_reason(&self) -> Option<&str> {
        self.reasons().first().map(|&(_stage, reason)| reason)
    }

    pub(crate) fn completed_successfully(&self) -> bool {
        let mut ended = self.slots.iter().filter(|slot| slot.stage == SlotStage::Ended);
        ended.all(|slot| slot.state == TaskState::Complete)
    }

    /// Whether all tasks have done their work, and will not be restarted.
    pub(crate) fn has_completed(&self) -> bool {
        self.convergence() == Convergence::Ended
            && self.running() == 0
            && self.completed_successfully()
    }

    fn is_scaled_to_zero(&self) -> bool {
        self.service.spec.mode == (ServiceMode::Replicated { replicas: 0 })
    }
}

struct Task {
    state: TaskState,
    /// Whether the orchestrator wants the task to run, now or later.
    runnable: bool,
    /// Whether the task has the current spec of the service.
    current: bool,
    reason: String,
}

impl Task {
    fn read(task: TaskProgress) -> Self {
        let parse_state = |number: u32| {
            u16::try_from(number).ok().and_then(TaskState::from_number).unwrap_or_default()
        };
        Self {
            state: parse_state(task.state),
            runnable: parse_state(task.desired_state) <= TaskState::Running,
            current: task.current,
            reason: task.err,
        }
    }
}

/// Derives the progress of a slot from its tasks, which are ordered from oldest to newest.
fn summarize_slot(tasks: &[Task]) -> Slot {
    let runnable = || tasks.iter().filter(|task| task.runnable);
    // The newest task with the current spec represents the slot.
    let representative = runnable().rfind(|task| task.current).or_else(|| runnable().next_back());
    let stage = match representative {
        None => SlotStage::Ended,
        Some(task) if task.state == TaskState::Running && runnable().all(|task| task.current) => {
            SlotStage::Running
        }
        Some(_) => SlotStage::Progressing,
    };
    let shown_task = representative.or(tasks.last());
    let has_reason = |task: &&Task| !task.reason.is_empty();
    let task_with_reason = match stage {
        // A running slot reports the error after which a task with the current spec was restarted.
        SlotStage::Running => {
            tasks.iter().filter(|task| task.current && !task.runnable).rfind(has_reason)
        }
        // A waiting replacement has no error. The error of the previous task is the reason.
        SlotStage::Progressing => {
            shown_task.filter(has_reason).or_else(|| tasks.iter().rfind(has_reason))
        }
        SlotStage::Ended => shown_task,
    };
    Slot {
        stage,
        state: shown_task.map_or(TaskState::New, |task| task.state),
        reason: task_with_reason.map(|task| task.reason.clone()).unwrap_or_default(),
    }
}

#[cfg(test)]
mod tests;
