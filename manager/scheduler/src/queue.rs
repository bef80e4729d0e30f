//! The tasks that need a node. Those of one service and spec version form a batch. If no node suits
//! a batch, it is checked once, however many tasks it has.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use types::volume_layout::data_binds;
use types::{NodeId, ServiceId, Task, TaskId, Timestamp, Version};
use volumes::has_volumes;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BatchKey {
    service: ServiceId,
    spec_version: Version,
    /// Set if the task is preassigned: it was created for this node, and can run on no other.
    pub(crate) node: Option<NodeId>,
    /// Set if the task forms a batch of its own, because it belongs to a node or to the data of its
    /// volumes, or is a stand-in. The slot comes first, so that lower slots have the first choice
    /// among copies.
    single_task: Option<(u64, TaskId)>,
}

impl BatchKey {
    fn of(task: &Task) -> Self {
        let has_data = has_volumes(&task.spec) || data_binds(&task.spec.container).next().is_some();
        Self {
            service: task.service_id,
            spec_version: task.spec_version,
            node: task.node_id,
            single_task: (task.node_id.is_some() || has_data || task.is_stand_in)
                .then_some((task.slot, task.id)),
        }
    }
}

type Rank = ((Version, Timestamp), u64, TaskId);

#[derive(Debug, Default, PartialEq)]
pub(crate) struct Batch {
    /// The tasks by age, slot and ID.
    tasks: BTreeMap<Rank, Arc<Task>>,
    /// Number of tasks with each reason for waiting, which is the error in their status.
    reasons: HashMap<String, usize>,
}

impl Batch {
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
    pub(crate) batches: BTreeMap<BatchKey, Batch>,
    /// Batches to process in the next plan. The others wait for a change of a node or its load.
    due: BTreeSet<BatchKey>,
}

impl Queue {
    /// Follows a change of a task. `old` and `new` are `None` if the task does not exist or does
    /// not need a node, before and after the change respectively.
    pub(crate) fn replace(&mut self, old: Option<&Arc<Task>>, new: Option<&Arc<Task>>) {
        let rank = |task: &Task| (task.meta.creation(), task.slot, task.id);
        let old_key = old.map(|task| BatchKey::of(task));
        let new_key = new.map(|task| BatchKey::of(task));
        // A change of the status alone must neither make a batch due, nor forget that it is due.
        let changes_batch = old_key != new_key;
        if let Some((old, key)) = old.zip(old_key)
            && let Some(batch) = self.batches.get_mut(&key)
        {
            batch.tasks.remove(&rank(old));
            if let Some(count) = batch.reasons.get_mut(&old.status.err) {
                *count -= 1;
            }
            batch.reasons.retain(|_, count| *count > 0);
            if batch.tasks.is_empty() && changes_batch {
                self.batches.remove(&key);
                self.due.remove(&key);
            }
        }
        if let Some((new, key)) = new.zip(new_key) {
            let batch = self.batches.entry(key).or_default();
            batch.tasks.insert(rank(new), new.clone());
            *batch.reasons.entry(new.status.err.clone()).or_default() += 1;
            if changes_batch {
                self.due.insert(key);
            }
        }
    }

    pub(crate) fn retry_all(&mut self) {
        self.due = self.batches.keys().copied().collect();
    }

    /// The due batches. Preassigned tasks come first, as in Docker Swarm. If resources are scarce,
    /// the longest waiting tasks have priority.
    pub(crate) fn due(&self) -> Vec<(BatchKey, &Batch)> {
        let mut due: Vec<_> =
            self.due.iter().filter_map(|key| Some((*key, self.batches.get(key)?))).collect();
        due.sort_by_cached_key(|(key, batch)| {
            let is_preassigned = key.node.is_some();
            (Reverse(is_preassigned), batch.tasks().next().map(|oldest| oldest.meta.creation()))
        });
        due
    }

    /// Takes a batch without a suitable node out of the due ones, until [`Self::retry_all`].
    pub(crate) fn wait(&mut self, key: BatchKey) {
        self.due.remove(&key);
    }
}
