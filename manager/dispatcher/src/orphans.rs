//! Marks the tasks of a node that is down for too long as orphaned, which frees their resources.

use std::collections::BTreeMap;
use std::time::Duration;

use store::{Action, State};
use types::node::NodeState;
use types::{NodeId, TaskState, TaskStatus, Timestamp};

/// Time after which the tasks of a node that is down are orphaned. Their error text repeats it.
const ORPHANED_AFTER: Duration = Duration::from_hours(24);

#[derive(Debug, Default)]
pub(crate) struct OrphanPlanner {
    /// Time since which nodes are down, as known to this leader.
    down_since: BTreeMap<NodeId, Timestamp>,
}

impl OrphanPlanner {
    /// Returns the status changes for the tasks that become orphaned now.
    pub(crate) fn plan(&mut self, state: &State, now: Timestamp) -> Vec<Action> {
        let is_down =
            |id: &NodeId| state.node(*id).is_some_and(|node| node.status.state == NodeState::Down);
        self.down_since.retain(|id, _| is_down(id));
        let mut actions = vec![];
        for node in state.nodes().filter(|node| is_down(&node.id)) {
            // The time is remembered, because any later change of the node moves `updated_at`. A
            // new leader may therefore count from a later time, which only delays the orphaning.
            let since = self.down_since.entry(node.id).or_insert(node.meta.updated_at);
            *since = now.min(*since);
            if now.since(*since) < ORPHANED_AFTER {
                continue;
            }
            let unfinished = state.tasks_on_node(node.id).filter(|task| task.holds_resources());
            actions.extend(unfinished.map(|task| Action::TaskStatus {
                task: task.id,
                status: TaskStatus {
                    state: TaskState::Orphaned,
                    timestamp: now,
                    message: "orphaned".to_owned(),
                    err: "the node has been down for 24 hours".to_owned(),
                    ..task.status.clone()
                },
            }));
        }
        actions
    }
}

#[cfg(test)]
mod tests {
    use store::{Object, Transaction};
    use types::{TaskId, Version};

    use super::*;
    use crate::tests::fixture::{node, task};

    #[test]
    fn tasks_are_orphaned_after_node_is_down_for_a_day() {
        let start = Timestamp::from_secs(1_000_000);
        let after_hours = |hours| start.plus(Duration::from_hours(hours));
        let mut state = State::default();
        let apply = |state: &mut State, now, actions| {
            let version = Version { index: state.version().index + 1 };
            state.apply(version, &Transaction { now, actions }).unwrap();
        };
        // Node 1 is down with a running and a failed task; task 3 runs on node 2.
        let create = vec![
            Action::Create(Object::from(node(1, NodeState::Down))),
            Action::Create(Object::from(node(2, NodeState::Ready))),
            Action::Create(Object::from(task(1, 1, TaskState::Running))),
            Action::Create(Object::from(task(2, 1, TaskState::Failed))),
            Action::Create(Object::from(task(3, 2, TaskState::Running))),
        ];
        apply(&mut state, start, create);
        let mut orphans = OrphanPlanner::default();
        assert!(orphans.plan(&state, after_hours(23)).is_empty());
        // Setting a label does not restart the 24 hours.
        let mut labeled = types::Node::clone(state.node(NodeId::from_number(1)).unwrap());
        labeled.spec.labels.insert("a".to_owned(), "b".to_owned());
        apply(&mut state, after_hours(23), vec![Action::Update(labeled.into())]);
        let actions = orphans.plan(&state, after_hours(24));
        let [Action::TaskStatus { task: task_id, status }] = actions.as_slice() else {
            panic!("expected one orphaned task, got {actions:?}");
        };
        assert_eq!((*task_id, status.state), (TaskId::from_number(1), TaskState::Orphaned));
        apply(&mut state, after_hours(24), actions.clone());
        assert!(orphans.plan(&state, after_hours(25)).is_empty(), "a task is only orphaned once");
    }
}
