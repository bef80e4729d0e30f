//! Summarizes the tasks of a service by their slots. A *slot* is the position of one replica, which
//! successive tasks fill.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::service::ServiceMode;
use crate::update::UpdateState;
use crate::{NodeId, Service, TaskId, TaskState, Timestamp};

/// The part of a task that the progress of its service needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskProgress {
    pub id: TaskId,
    /// Slot of the task. 0 in a global service.
    pub slot: u64,
    /// ID of the node, if the task is assigned.
    pub node_id: Option<NodeId>,
    pub state: TaskState,
    pub desired_state: TaskState,
    pub message: String,
    /// The error message; empty if there is none.
    pub err: String,
    /// True if the task runs the current task spec of the service, or if updates skip it.
    pub current: bool,
    /// The time of its last status.
    pub changed_at: Timestamp,
    /// Those of its predecessors, if it replaces a task that has failed.
    pub failures: Option<Failures>,
    /// See [`Service::longer_watch`].
    pub longer_watch: Duration,
}

impl TaskProgress {
    /// Identifies its slot. The tasks of a global service all have slot 0, and differ in their node.
    #[must_use]
    pub fn position(&self) -> (u64, Option<NodeId>) {
        (self.slot, self.node_id.filter(|_| self.slot == 0))
    }

    fn is_runnable(&self) -> bool {
        self.desired_state <= TaskState::Running
    }
}

/// The tasks of a slot that have failed in a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Failures {
    pub count: u32,
    pub last_at: Timestamp,
}

/// A service with the state of its slots.
#[derive(Clone, Debug)]
pub struct Progress {
    pub service: Arc<Service>,
    /// The time of the last write of the service.
    pub changed_at: Timestamp,
    /// Desired number of tasks; for a job, its total number.
    pub desired: usize,
    /// Slots in order. Slots without a task are missing.
    pub slots: Vec<Slot>,
    /// The number of tasks of removed slots whose containers have not ended yet.
    pub stopping_tasks: u64,
}

/// A slot. Unless a field says otherwise, it is that of the task that represents the slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Slot {
    pub stage: SlotStage,
    pub state: TaskState,
    /// The reason why the slot is not running, or the error after which its task was restarted.
    pub reason: String,
    /// Whether a task with an older spec runs in the slot.
    pub runs_old_task: bool,
    pub changed_at: Timestamp,
    /// Only those of the current spec.
    pub failures: Option<Failures>,
    pub longer_watch: Duration,
}

/// The stage of a slot, which summarizes the states of all its tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SlotStage {
    /// A task with the current spec is running, and none with an older spec.
    Running,
    /// The task ended and will not be restarted.
    Ended,
    /// Tasks are starting or stopping.
    Progressing,
}

impl Progress {
    /// `tasks` are those that are meant to run, and the last ended one of each slot, oldest first.
    #[must_use]
    pub fn new(service: Arc<Service>, tasks: &[TaskProgress], stopping_tasks: u64) -> Self {
        let mut by_slot: BTreeMap<_, Vec<&TaskProgress>> = BTreeMap::new();
        for task in tasks {
            by_slot.entry(task.position()).or_default().push(task);
        }
        let slots = Vec::from_iter(by_slot.values().filter_map(|tasks| slot_of(&service, tasks)));
        let desired = match service.spec.mode {
            ServiceMode::Replicated { replicas: count }
            | ServiceMode::ReplicatedJob { total_completions: count, .. } => {
                usize::try_from(count).unwrap_or(usize::MAX)
            }
            ServiceMode::Global {} | ServiceMode::GlobalJob {} => slots.len(),
        };
        Self { changed_at: service.meta.updated_at, service, desired, slots, stopping_tasks }
    }

    pub(super) fn slots_at(&self, stage: SlotStage) -> impl Iterator<Item = &Slot> {
        self.slots.iter().filter(move |slot| slot.stage == stage)
    }

    /// The number of slots that run the current spec, and no other.
    #[must_use]
    pub fn running(&self) -> usize {
        self.slots_at(SlotStage::Running).count()
    }

    /// The number of slots in which an older spec runs.
    #[must_use]
    pub fn running_old(&self) -> usize {
        self.slots.iter().filter(|slot| slot.runs_old_task).count()
    }

    #[must_use]
    pub fn ended(&self) -> usize {
        self.slots_at(SlotStage::Ended).count()
    }

    /// Whether all tasks have done their work, and will not be restarted.
    #[must_use]
    pub fn has_completed(&self) -> bool {
        self.desired > 0 && self.ended() == self.desired && !self.has_ended_badly()
    }

    pub(super) fn has_ended_badly(&self) -> bool {
        self.slots_at(SlotStage::Ended).any(|slot| slot.state != TaskState::Complete)
    }

    pub(super) fn failures(&self) -> impl Iterator<Item = Failures> {
        self.slots.iter().filter_map(|slot| slot.failures)
    }

    /// The state of a task that is on its way to running. The error of a preparing task is an
    /// obstacle, whereas that of a starting one is only the latest result of its health check.
    #[must_use]
    pub fn starting_state(&self) -> Option<TaskState> {
        let starting = self.slots.iter().find(|slot| match slot.state {
            TaskState::Preparing => slot.reason.is_empty(),
            state => state == TaskState::Starting,
        });
        starting.map(|slot| slot.state)
    }

    /// The time at which all running tasks have run for the monitor period, without a longer watch.
    #[must_use]
    pub fn monitor_ends_at(&self, now: Timestamp) -> Timestamp {
        let starts =
            self.slots_at(SlotStage::Running).map(|slot| slot.changed_at.unless_ahead(now));
        starts.max().map_or(now, |start| start.plus(self.service.spec.update_config.monitor))
    }

    /// Why tasks are not running or were restarted, with the slot's stage; the most frequent first.
    #[must_use]
    pub fn reasons(&self) -> Vec<(SlotStage, &str)> {
        let mut counts: BTreeMap<(SlotStage, &str), usize> = BTreeMap::new();
        for slot in self.slots.iter().filter(|slot| !slot.reason.is_empty()) {
            *counts.entry((slot.stage, &slot.reason)).or_default() += 1;
        }
        let mut reasons: Vec<_> = counts.into_iter().collect();
        reasons.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
        reasons.into_iter().map(|(reason, _)| reason).collect()
    }

    #[must_use]
    pub fn main_reason(&self) -> Option<&str> {
        self.reasons().first().map(|&(_stage, reason)| reason)
    }
}

/// Derives a slot from its tasks, which are ordered from oldest to newest. `None` without tasks.
fn slot_of(service: &Service, tasks: &[&TaskProgress]) -> Option<Slot> {
    let all = || tasks.iter().copied();
    let runnable = || all().filter(|task| task.is_runnable());
    // The newest task with the current spec represents the slot.
    let live = runnable().rfind(|task| task.current).or_else(|| runnable().next_back());
    let shown = live.or_else(|| all().next_back())?;
    let is_job = service.spec.mode.is_job();
    // An update also replaces ended tasks, but it can wait long, as for a dependency. Without a
    // state, it has not begun yet.
    let awaits_update = !is_job
        && live.is_none()
        && all().all(|task| !task.current)
        && matches!(
            service.update_state(),
            None | Some(UpdateState::Updating | UpdateState::RollbackStarted)
        );
    let stage = match live {
        // A task that is stopped from outside, as for a restore, only gets its successor afterward.
        None if !awaits_update && (is_job || shown.state.is_terminal()) => SlotStage::Ended,
        Some(task) if task.state == TaskState::Running && runnable().all(|task| task.current) => {
            SlotStage::Running
        }
        Some(_) | None => SlotStage::Progressing,
    };
    let has_reason = |task: &&TaskProgress| !task.err.is_empty();
    let task_with_reason = match stage {
        // A running slot reports the error after which a task with the current spec was restarted.
        SlotStage::Running => {
            all().filter(|task| task.current && !task.is_runnable()).rfind(has_reason)
        }
        SlotStage::Progressing if awaits_update => None,
        // A waiting replacement has no error. The error of the previous task is the reason.
        SlotStage::Progressing => {
            Some(shown).filter(has_reason).or_else(|| all().rfind(has_reason))
        }
        SlotStage::Ended => Some(shown),
    };
    Some(Slot {
        stage,
        state: if awaits_update { TaskState::New } else { shown.state },
        reason: task_with_reason.map(|task| task.err.clone()).unwrap_or_default(),
        runs_old_task: runnable().any(|task| !task.current && task.state == TaskState::Running),
        changed_at: shown.changed_at,
        failures: live.filter(|task| task.current).and_then(|task| task.failures),
        longer_watch: shown.longer_watch,
    })
}
