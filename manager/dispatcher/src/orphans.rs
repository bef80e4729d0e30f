//! Marks tasks as orphaned if their node has been down for too long.

use std::collections::BTreeMap;
use std::time::Duration;

use store::{Action, State};
use types::node::NodeState;
use types::{NodeId, TaskState, TaskStatus, Timestamp};

/// Time after which the tasks of a node that is down are orphaned.
const ORPHANED_AFTER: Duration = Duration::from_secs(24 * 3600);

/// Time since which nodes are down, as known to this leader.
#[derive(Debug, Default)]
pub(crate) struct Orphans {
    down_since: BTreeMap<NodeId, Timestamp>,
}

impl Orphans {
    /// Returns the status changes for the tasks that become orphaned now.
    pub(crate) fn plan(&mut self, state: &State, now: Timestamp) -> Vec<Action> {
        let is_down =
            |id: &NodeId| state.node(*id).is_some_and(|node| node.status.state == NodeState::Down);
        self.down_since.retain(|id, _| is_down(id));
        let mut actions = vec![];
        for node in state.nodes().filter(|node| is_down(&node.id)) {
            // The time is remembered, because any later change of the node moves `updated_at`. A
            // new leader may therefore count from a later time, which only delays the orphaning.
            let since = *self.down_since.entry(node.id).or_insert(node.meta.updated_at);
            if now.since(since) < ORPHANED_AFTER {
                continue;
            }
            let held = state.tasks_on_node(node.id).filter(|task| task.holds_resources());
            actions.extend(held.map(|task| Action::TaskStatus {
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
        let hours = |n: u64| start.plus(Duration::from_secs(n * 3600));
        let mut state = State::default();
        let apply = |state: &mut State, index, now, actions| {
            let version = Version { index };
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
        apply(&mut state, 1, start, create);
        let mut orphans = Orphans::default();
        assert!(orphans.plan(&state, hours(23)).is_empty());
        // Setting a label does not extend the time.
        let mut labeled = types::Node::clone(state.node(NodeId::from_number(1)).unwrap());
        labeled.spec.labels.insert("a".to_owned(), "b".to_owned());
        apply(&mut state, 2, hours(23), vec![Action::Update(labeled.into())]);
        let actions = orphans.plan(&state, hours(24));
        let [Action::TaskStatus { task, status }] = actions.as_slice() else {
            panic!("expected one orphaned task, got {actions:?}");
        };
        assert_eq!((*task, status.state), (TaskId::from_number(1), TaskState::Orphaned));
        apply(&mut state, 3, hours(24), actions.clone());
        assert!(orphans.plan(&state, hours(25)).is_empty(), "a task is only orphaned once");
    }
}
