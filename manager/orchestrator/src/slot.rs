//! A slot: the current and previous tasks with the same position in a service.

use std::collections::BTreeMap;

use types::task::RestartCondition;
use types::{Task, TaskState};

use crate::service_plan::SlotKey;

/// Tasks of a slot, oldest first. Excludes tasks that are being removed.
#[derive(Clone, Debug, Default)]
pub(crate) struct Slot<'s> {
    pub(crate) tasks: Vec<&'s Task>,
}

/// Slots by their key. A slot is *filled* if it has a live task, or one that is not restarted.
pub(crate) type Slots<'s> = BTreeMap<SlotKey, Slot<'s>>;

pub(crate) fn group_by_slot<'s>(tasks: &[&'s Task]) -> Slots<'s> {
    let mut slots = Slots::new();
    for task in tasks.iter().filter(|task| task.desired_state < TaskState::Remove) {
        slots.entry(SlotKey::of(task)).or_default().tasks.push(task);
    }
    for slot in slots.values_mut() {
        slot.tasks.sort_by_key(|task| (task.meta.creation(), task.id));
    }
    slots
}

impl<'s> Slot<'s> {
    /// The runnable (*live*) tasks, which are meant to run now or later.
    pub(crate) fn live(&self) -> impl Iterator<Item = &'s Task> + '_ {
        self.tasks.iter().copied().filter(|task| task.is_runnable())
    }

    pub(crate) fn newest(&self) -> Option<&'s Task> {
        self.tasks.last().copied()
    }

    /// The tasks that were created after `task`, with any spec. Empty if `task` is not in the slot.
    pub(crate) fn successors(&self, task: &Task) -> impl DoubleEndedIterator<Item = &'s Task> {
        let start = self.index_of(task).map_or(self.tasks.len(), |index| index + 1);
        self.tasks[start..].iter().copied()
    }

    /// The task that was created immediately before `task`.
    pub(crate) fn predecessor(&self, task: &Task) -> Option<&'s Task> {
        self.index_of(task)?.checked_sub(1).map(|before| self.tasks[before])
    }

    fn index_of(&self, task: &Task) -> Option<usize> {
        self.tasks.iter().position(|other| other.id == task.id)
    }
}

pub(crate) fn has_ended(task: &Task) -> bool {
    task.status.state.is_terminal()
}

/// True if the task ended without being stopped, and its node did not fail.
pub(crate) fn has_ended_on_its_own(task: &Task) -> bool {
    matches!(task.status.state, TaskState::Complete | TaskState::Failed | TaskState::Rejected)
}

/// True if the task has ended although it should run, unless it was lost, for example in a reboot.
pub(crate) fn has_ended_badly(task: &Task) -> bool {
    let may_complete = task.spec.restart_policy.condition != RestartCondition::Any;
    let has_completed_as_allowed = may_complete && task.status.state == TaskState::Complete;
    has_ended_on_its_own(task) && !has_completed_as_allowed && !task.was_lost()
}

/// True if the task is unassigned and has an error text, with which the scheduler says why.
pub(crate) fn is_unschedulable(task: &Task) -> bool {
    task.status.state < TaskState::Assigned && !task.status.err.is_empty()
}
