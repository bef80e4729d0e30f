//! Assignment sets: the tasks that a node must know, and their changes.
//!
//! A session starts with a complete set, which replaces everything that the node has. Incremental
//! sets follow. Each set names the number of its predecessor, and an agent that finds a gap opens a
//! new session. Secrets and configs precede the tasks that use them, and are removed after them.
//!
//! ```text
//! kind          applies_to   results_in   changes
//! complete      0            1            update secret db, update task web.1
//! incremental   1            2            update task web.1 (desired state: shutdown)
//! incremental   2            3            remove task web.1, remove secret db
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proto::dispatcher::{self as wire, assignment_change::Change, assignments::Kind};
use store::State;
use types::{NodeId, Task, TaskId, TaskState};

use crate::content::{self, ContentDiff};

type Changes = Vec<wire::AssignmentChange>;

/// Tasks that were sent in a session.
#[derive(Debug)]
pub(crate) struct Assignments {
    node: NodeId,
    sent: BTreeMap<TaskId, Arc<Task>>,
    last_set_number: u64,
}

impl Assignments {
    pub(crate) fn new(node: NodeId) -> Self {
        Self { node, sent: BTreeMap::new(), last_set_number: 0 }
    }

    /// Returns the complete set, with the secrets and configs in `contents`. The `held` tasks still
    /// receive clients from other nodes, so they are sent as they were before their stop.
    pub(crate) fn complete_set(
        &mut self,
        state: &State,
        held: Vec<Task>,
        contents: ContentDiff,
    ) -> wire::Assignments {
        let tasks = state.tasks_on_node(self.node).filter(|task| is_assigned(task, self.node));
        self.sent = tasks.map(|task| (task.id, task.clone())).collect();
        self.sent.extend(held.into_iter().map(|task| (task.id, Arc::new(task))));
        let mut changes = contents.updates;
        changes.extend(self.sent.values().map(|task| update_of(state, task)));
        self.next_set(Kind::Complete, state, changes)
    }

    /// The version of a task that the node has.
    pub(crate) fn sent(&self, task: TaskId) -> Option<&Task> {
        self.sent.get(&task).map(Arc::as_ref)
    }

    /// Returns the changes of the `dirty` tasks, between those of their secrets and configs
    /// (`contents`). Records them as sent, so they must be passed to [`Self::incremental_set`].
    pub(crate) fn changes_for(
        &mut self,
        state: &State,
        dirty: &BTreeSet<TaskId>,
        contents: ContentDiff,
    ) -> Changes {
        let mut changes = contents.updates;
        for id in dirty {
            let current = state.task(*id).filter(|task| is_assigned(task, self.node));
            match (current, self.sent.get(id)) {
                (Some(current), Some(sent)) if is_same_assignment(sent, current) => {
                    // Shares the store's copy instead of keeping an old one alive.
                    self.sent.insert(*id, current.clone());
                }
                (Some(current), _) => {
                    changes.push(update_of(state, current));
                    self.sent.insert(*id, current.clone());
                }
                (None, Some(_)) => {
                    changes.push(removal_of(*id));
                    self.sent.remove(id);
                }
                (None, None) => {}
            }
        }
        changes.extend(contents.removals);
        changes
    }

    pub(crate) fn incremental_set(&mut self, state: &State, changes: Changes) -> wire::Assignments {
        self.next_set(Kind::Incremental, state, changes)
    }

    fn next_set(&mut self, kind: Kind, state: &State, changes: Changes) -> wire::Assignments {
        let applies_to = self.last_set_number;
        self.last_set_number += 1;
        wire::Assignments {
            kind: kind.into(),
            applies_to,
            results_in: self.last_set_number,
            changes,
            version: state.version().index,
            // The session adds the traces when it sends the set.
            traces: BTreeMap::new(),
        }
    }
}

/// Whether a change from `old` to `new` may be relevant for the node.
pub(crate) fn may_affect_node(old: &Task, new: &Task) -> bool {
    let has_reached_assigned = |task: &Task| task.status.state >= TaskState::Assigned;
    has_reached_assigned(old) != has_reached_assigned(new)
        || !is_same_assignment(old, new)
        || content::may_affect_contents(old, new)
}

/// Whether the node must receive this task. Tasks of local containers are not sent, because the
/// node runs those itself.
fn is_assigned(task: &Task, node: NodeId) -> bool {
    task.node_id == Some(node) && task.status.state >= TaskState::Assigned && !task.is_local()
}

/// Whether two versions of a task give the node the same work. The status is left out, so that the
/// agent's own reports are not sent back to it.
fn is_same_assignment(old: &Task, new: &Task) -> bool {
    old.desired_state == new.desired_state
        && old.node_id == new.node_id
        && old.spec_version == new.spec_version
        && old.slot == new.slot
        && old.service_id == new.service_id
        && old.service_name == new.service_name
        && old.attachments == new.attachments
        && (Arc::ptr_eq(&old.spec, &new.spec) || old.spec == new.spec)
        // Unlike other statuses, `Orphaned` is set by the managers, so the agent must receive it.
        && (old.status.state == TaskState::Orphaned) == (new.status.state == TaskState::Orphaned)
}

/// Whether a task is a member is decided here, so that it also holds for those that already run.
fn update_of(state: &State, task: &Task) -> wire::AssignmentChange {
    let mut message = proto::objects::Task::from(task);
    message.may_be_unhealthy = task.spec.rules().keeps_unhealthy_members()
        && state.service(task.service_id).is_some_and(|service| !state.set_of(service).is_empty());
    wire::AssignmentChange { change: Some(Change::UpdateTask(Box::new(message))) }
}

fn removal_of(task: TaskId) -> wire::AssignmentChange {
    wire::AssignmentChange { change: Some(Change::RemoveTask(task.to_string())) }
}
