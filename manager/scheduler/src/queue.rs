//! The tasks that need a node. Those of one service and spec version form a group. If no node suits
//! a group, it is checked once, however many tasks it has.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use types::{NodeId, ServiceId, Task, TaskId, Timestamp, Version};

use crate::volumes::has_volumes;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct GroupKey {
    service: ServiceId,
    spec_version: Version,
    /// Set if the task is preassigned: it was created for this node, and can run on no other.
    pub(crate) node: Option<NodeId>,
    /// Set if the task forms a group of its own, because it belongs to a node or to the data of its
    /// volumes.
    single_task: Option<TaskId>,
}

impl GroupKey {
    fn of(task: &Task) -> Self {
        Self {
            service: task.service_id,
            spec_version: task.spec_version,
            node: task.node_id,
            single_task: (task.node_id.is_some() || has_volumes(&task.spec)).then_some(task.id),
        }
    }
}

#[derive(Debug, Default, PartialEq)]
pub(crate) struct Group {
    /// The tasks by creation time, slot and ID.
    tasks: BTreeMap<(Timestamp, u64, TaskId), Arc<Task>>,
    /// Number of tasks with each reason for waiting, which is the error in their status.
    reasons: HashMap<String, usize>,
}

impl Group {
    /// The tasks, the longest waiting one first.
    pub(crate) fn tasks(&self) -> impl Iterator<Item = &Arc<Task>> {
        self.tasks.values()
    }

    /// True if all tasks have this reason for waiting in their status.
    pub(crate) fn all_wait_for(&self, reason: &str) -> bool {
        self.reasons.get(reason) == Some(&self.tasks.len())
    }
}

#[derive(Debug, Default)]
pub(crate) struct Queue {
    pub(crate) groups: BTreeMap<GroupKey, Group>,
    /// Groups to process in the next plan. The others wait for a change of a node or its load.
    due: BTreeSet<GroupKey>,
}

impl Queue {
    /// Follows a change of a task. `old` and `new` are `None` if the task does not exist or does
    /// not need a node, before and after the change respectively.
    pub(crate) fn replace(&mut self, old: Option<&Arc<Task>>, new: Option<&Arc<Task>>) {
        let rank = |task: &Task| (task.meta.created_at, task.slot, task.id);
        let old_key = old.map(|task| GroupKey::of(task));
        let new_key = new.map(|task| GroupKey::of(task));
        // A change of the status alone must neither make a group due, nor forget that it is due.
        let changes_group = old_key != new_key;
        if let Some((old, key)) = old.zip(old_key)
            && let Some(group) = self.groups.get_mut(&key)
        {
            group.tasks.remove(&rank(old));
            if let Some(count) = group.reasons.get_mut(&old.status.err) {
                *count -= 1;
            }
            group.reasons.retain(|_, count| *count > 0);
            if group.tasks.is_empty() && changes_group {
                self.groups.remove(&key);
                self.due.remove(&key);
            }
        }
        if let Some((new, key)) = new.zip(new_key) {
            let group = self.groups.entry(key).or_default();
            group.tasks.insert(rank(new), new.clone());
            *group.reasons.entry(new.status.err.clone()).or_default() += 1;
            if changes_group {
                self.due.insert(key);
            }
        }
    }

    pub(crate) fn retry_all(&mut self) {
        self.due = self.groups.keys().copied().collect();
    }

    /// The due groups. Preassigned tasks come first, as in Docker Swarm. If resources are scarce,
    /// the longest waiting tasks have priority.
    pub(crate) fn due(&self) -> Vec<(GroupKey, &Group)> {
        let mut due: Vec<_> =
            self.due.iter().filter_map(|key| Some((*key, self.groups.get(key)?))).collect();
        due.sort_by_cached_key(|(key, group)| {
            let is_preassigned = key.node.is_some();
            (Reverse(is_preassigned), group.tasks().next().map(|oldest| oldest.meta.created_at))
        });
        due
    }

    /// Takes a group without a suitable node out of the due ones, until [`Self::retry_all`].
    pub(crate) fn wait(&mut self, key: GroupKey) {
        self.due.remove(&key);
    }
}
