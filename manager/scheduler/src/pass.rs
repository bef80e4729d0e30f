//! A pass computes one plan of the scheduler: it assigns tasks, or explains why they wait. It
//! handles them in groups of equal tasks, until its budget is used up.

use store::{Action, State, TASKS_PER_PLAN};
use types::{NodeId, Task, TaskState, TaskStatus, Timestamp};

use crate::failures::Failures;
use crate::filter::{RejectionCounts, Requirements, trusted_keys};
use crate::load::{Loads, PlannedNode};
use crate::missing;
use crate::order::Orders;
use crate::queue::{Group, GroupKey};
use crate::spread::{SelectionInputs, Spread};
use crate::volumes::{Volumes, has_volumes};

/// Number of nodes whose evaluation takes as long as the assignment of a task.
const NODES_PER_TASK: usize = 4;

/// When a group needs the next pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Retry {
    /// The group is checked again, because the store ignores an assignment if the node has changed.
    InNextPlan,
    /// There was nothing to do, so the group waits for a change of a node or its load.
    AfterChange,
}

pub(crate) struct Pass<'a> {
    state: &'a State,
    now: Timestamp,
    loads: &'a mut Loads,
    /// The nodes sorted by their load, for each placement.
    orders: &'a mut Orders,
    failures: &'a Failures,
    volumes: Volumes<'a>,
    /// The assignments, which count in the loads until the pass ends.
    assignments: Vec<(NodeId, &'a Task)>,
    actions: Vec<Action>,
    /// Remaining work of this pass, in tasks.
    budget: usize,
}

impl<'a> Pass<'a> {
    pub(crate) fn new(
        state: &'a State,
        now: Timestamp,
        loads: &'a mut Loads,
        orders: &'a mut Orders,
        failures: &'a Failures,
    ) -> Self {
        Self {
            state,
            now,
            loads,
            orders,
            failures,
            volumes: Volumes::new(state),
            assignments: vec![],
            actions: vec![],
            budget: TASKS_PER_PLAN,
        }
    }

    pub(crate) fn is_exhausted(&self) -> bool {
        self.budget == 0
    }

    /// Assigns the tasks of a group, or stores why they wait.
    pub(crate) fn decide(&mut self, key: GroupKey, group: &'a Group) -> Retry {
        let Some(oldest) = group.tasks().next() else { return Retry::AfterChange };
        let mut requirements =
            Requirements::new(oldest.service_id, &oldest.spec, &oldest.host_ports)
                .with_trusted_keys(trusted_keys(self.state), &oldest.spec);
        let count_before = self.assignments.len();
        // A task of another service or slot may still have to release a volume.
        let wait_reason = if let Some(reason) = self.volumes.leaving_task_reason(oldest) {
            Some(reason)
        } else if let Some(node) = key.node {
            self.confirm_preassigned(oldest, node, &requirements)
        } else {
            let nodes_with_volumes = self.volumes.nodes_for(oldest);
            requirements.volumes = nodes_with_volumes.as_ref();
            self.spread(group, oldest, &requirements)
        };
        let placed_count = self.assignments.len() - count_before;
        let Some(reason) = wait_reason else { return Retry::InNextPlan };
        if !group.all_wait_for(&reason) {
            let rest = group.tasks().skip(placed_count);
            // Finding the reason may have used up the budget. Half a plan of tasks gets the reason
            // anyway, or the next pass would repeat the same work without progress.
            let limit = self.budget.max(TASKS_PER_PLAN / 2);
            for task in rest.filter(|task| task.status.err != reason).take(limit) {
                self.push(set_wait_reason(task, reason.clone(), self.now));
            }
            return Retry::InNextPlan;
        }
        if placed_count == 0 { Retry::AfterChange } else { Retry::InNextPlan }
    }

    /// Returns the actions, and removes the assignments from the loads. They count there again once
    /// the store has applied them.
    pub(crate) fn finish(self) -> Vec<Action> {
        for (node, task) in self.assignments {
            self.loads.remove_from(node, task);
            self.orders.mark_load_changed(node);
        }
        self.actions
    }

    /// Assigns a task that was created for one node, or returns the reason why it cannot run there.
    fn confirm_preassigned(
        &mut self,
        task: &'a Task,
        node: NodeId,
        requirements: &Requirements<'_>,
    ) -> Option<String> {
        let planned = self.state.node(node).map(|node| PlannedNode::new(node, self.loads));
        if let Some(reason) = planned.and_then(|planned| missing::wait_reason(planned.node, task)) {
            return Some(reason);
        }
        if planned.is_none_or(|planned| requirements.check(planned).is_err()) {
            self.budget = self.budget.saturating_sub(1);
            return Some(RejectionCounts::of(requirements, planned).explain());
        }
        self.loads.add_on(node, task);
        let message = "scheduler confirmed task can run on preassigned node";
        self.assign(task, node, message);
        None
    }

    /// Assigns as many tasks of a group as fit and as the budget allows. If one does not fit,
    /// neither does the rest of the group, and this returns the reason.
    fn spread(
        &mut self,
        group: &'a Group,
        oldest: &Task,
        requirements: &Requirements<'_>,
    ) -> Option<String> {
        let failures = self.failures;
        let penalty = &|node| failures.penalty(node, oldest.service_id, oldest.spec_version);
        let order = self.orders.get(&oldest.spec.placement, self.state, self.loads);
        let inputs =
            SelectionInputs { state: self.state, loads: self.loads, requirements, penalty };
        let mut spread = Spread::new(order, inputs);
        let tasks = || group.tasks().take(self.budget);
        // `place` also adds each task to the loads.
        let placed: Vec<_> = tasks().map_while(|task| Some((task, spread.place(task)?))).collect();
        let has_unplaced_task = tasks().nth(placed.len()).is_some();
        for (task, node) in placed {
            if has_volumes(&task.spec) {
                self.volumes.assign(task, node);
            }
            self.assign(task, node, "scheduler assigned task to node");
        }
        has_unplaced_task.then(|| self.explain(requirements))
    }

    /// The reason why no node is suitable. Checking all nodes is charged to the budget.
    fn explain(&mut self, requirements: &Requirements<'_>) -> String {
        let nodes = self.state.nodes();
        let planned: Vec<_> = nodes.map(|node| PlannedNode::new(node, self.loads)).collect();
        self.budget = self.budget.saturating_sub(1 + planned.len() / NODES_PER_TASK);
        match requirements.volumes {
            Some(nodes) => nodes.explain(requirements, &planned),
            None => RejectionCounts::of(requirements, planned).explain(),
        }
    }

    fn assign(&mut self, task: &'a Task, node: NodeId, message: &str) {
        self.assignments.push((node, task));
        self.orders.mark_load_changed(node);
        let status = TaskStatus {
            state: TaskState::Assigned,
            timestamp: self.now,
            message: message.to_owned(),
            ..TaskStatus::default()
        };
        self.push(Action::TaskAssign { task: task.id, node, status });
    }

    fn push(&mut self, action: Action) {
        self.budget = self.budget.saturating_sub(1);
        self.actions.push(action);
    }
}

fn set_wait_reason(task: &Task, err: String, now: Timestamp) -> Action {
    let status = TaskStatus { timestamp: now, err, ..task.status.clone() };
    Action::TaskStatus { task: task.id, status }
}
