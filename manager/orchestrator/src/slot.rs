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

pub(crate) fn group<'s>(tasks: &[&'s Task]) -> BTreeMap<SlotKey, Slot<'s>> {
    let mut slots: BTreeMap<SlotKey, Slot<'s>> = BTreeMap::new();
    for task in tasks.iter().filter(|task| task.desired_state < TaskState::Remove) {
        slots.entry(SlotKey::of(task)).or_default().tasks.push(task);
    }
    for slot in slots.values_mut() {
        slot.tasks.sort_by_key(|task| (task.meta.created_at, task.id));
    }
    slots
}

impl<'s> Slot<'s> {
    /// The tasks that are meant to run, now or later: their desired state is at most RUNNING.
    pub(crate) fn live(&self) -> impl Iterator<Item = &'s Task> + '_ {
        self.tasks.iter().copied().filter(|task| task.is_runnable())
    }

    pub(crate) fn newest(&self) -> Option<&'s Task> {
        self.tasks.last().copied()
    }

    /// The tasks that were created after `task`, including those of a version that was rolled back.
    pub(crate) fn successors(&self, task: &Task) -> impl DoubleEndedIterator<Item = &'s Task> {
        let index = self.tasks.iter().position(|other| other.id == task.id);
        self.tasks[index.map_or(self.tasks.len(), |index| index + 1)..].iter().copied()
    }

    /// The task that was created before `task`.
    pub(crate) fn predecessor(&self, task: &Task) -> Option<&'s Task> {
        let index = self.tasks.iter().position(|other| other.id == task.id)?;
        index.checked_sub(1).map(|before| self.tasks[before])
    }
}

pub(crate) fn has_ended(task: &Task) -> bool {
    task.status.state.is_terminal()
}

/// True if the task ended without being stopped, and its node did not fail.
pub(crate) fn has_ended_on_its_own(task: &Task) -> bool {
    matches!(task.status.state, TaskState::Complete | TaskState::Failed | TaskState::Rejected)
}

/// True if the task has ended although it should still run, unless it vanished, as in a reboot.
pub(crate) fn has_ended_badly(task: &Task) -> bool {
    let may_complete = task.spec.restart_policy.condition != RestartCondition::Any;
    has_ended_on_its_own(task)
        && !(task.status.state == TaskState::Complete && may_complete)
        && !task.was_lost()
}

/// True if no node has the volume, the port or the resources that the task needs.
pub(crate) fn has_no_node(task: &Task) -> bool {
    task.status.state < TaskState::Assigned && !task.status.err.is_empty()
}
