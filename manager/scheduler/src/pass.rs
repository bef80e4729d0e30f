//! A pass computes one plan of the scheduler: it assigns tasks, or explains why they wait. It
//! handles them in groups of equal tasks, until its budget is used up.

use store::{Action, State, TASKS_PER_PLAN};
use types::{NodeId, Task, TaskState, TaskStatus, Timestamp};

use crate::failures::Failures;
use crate::filter::{RejectionCounts, Requirements};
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
    /// Its changes are not stored yet, and the store ignores an assignment if the node has changed.
    InNextPlan,
    /// There was nothing to do, so the group waits for a change of a node or its load.
    AfterChange,
}

pub(crate) struct Pass<'a> {
    state: &'a State,
    now: Timestamp,
    loads: &'a mut Loads,
    orders: &'a mut Orders,
    failures: &'a Failures,
    volumes: Volumes<'a>,
    /// The assignments, which count in the loads until the pass ends.
    claims: Vec<(NodeId, &'a Task)>,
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
            claims: vec![],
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
        let keys = self.state.cluster().map_or(&[][..], |cluster| &cluster.spec.trusted_keys);
        let mut requirements =
            Requirements::new(oldest.service_id, &oldest.spec, &oldest.host_ports)
                .with_trusted_keys(keys, &oldest.spec);
        let claims_before = self.claims.len();
        let wait_reason = if let Some(reason) = self.volumes.wait_for_leaving_task(oldest) {
            Some(reason)
        } else if let Some(node) = key.node {
            self.confirm_preassigned(oldest, node, &requirements)
        } else {
            let with_volumes = self.volumes.nodes_for(oldest);
            requirements.volumes = with_volumes.as_ref();
            let is_full = self.spread(group, oldest, &requirements);
            if is_full { Some(self.explain(&requirements)) } else { None }
        };
        let placed = self.claims.len() - claims_before;
        let Some(reason) = wait_reason else { return Retry::InNextPlan };
        if !group.all_wait_for(&reason) {
            let rest = group.tasks().skip(placed);
            // Finding the reason may have used up the budget. Some tasks get the reason anyway, or
            // the next pass would repeat the same work without progress.
            let limit = self.budget.max(TASKS_PER_PLAN / 2);
            for task in rest.filter(|task| task.status.err != reason).take(limit) {
                self.push(waiting_status(task, reason.clone(), self.now));
            }
            return Retry::InNextPlan;
        }
        if placed == 0 { Retry::AfterChange } else { Retry::InNextPlan }
    }

    /// Returns the actions, and removes the assignments from the loads. They count there again once
    /// the store has applied them.
    pub(crate) fn finish(self) -> Vec<Action> {
        for (node, task) in self.claims {
            self.loads.release(node, task);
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
        if let Some(obstacle) = planned.and_then(|planned| missing::obstacle(planned.node, task)) {
            return Some(obstacle);
        }
        if planned.is_none_or(|planned| requirements.check(planned).is_err()) {
            self.budget = self.budget.saturating_sub(1);
            return Some(RejectionCounts::of(requirements, planned).explain());
        }
        self.loads.claim(node, task);
        let message = "scheduler confirmed task can run on preassigned node";
        self.assign(task, node, message);
        None
    }

    /// Assigns as many tasks of a group as fit and as the budget allows. Returns true if a task did
    /// not fit, in which case the rest of its group does not fit either.
    fn spread(&mut self, group: &'a Group, oldest: &Task, requirements: &Requirements<'_>) -> bool {
        let all_failures = self.failures;
        let failures = &|node| all_failures.weight(node, oldest.service_id, oldest.spec_version);
        let order = self.orders.of(&oldest.spec.placement, self.state, self.loads);
        let state = self.state;
        let inputs = SelectionInputs { state, loads: self.loads, requirements, failures };
        let mut spread = Spread::new(order, inputs);
        let tasks = || group.tasks().take(self.budget);
        let placed: Vec<_> = tasks().map_while(|task| Some((task, spread.place(task)?))).collect();
        let is_full = tasks().nth(placed.len()).is_some();
        for (task, node) in placed {
            if has_volumes(&task.spec) {
                self.volumes.assign(task, node);
            }
            self.assign(task, node, "scheduler assigned task to node");
        }
        is_full
    }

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
        self.claims.push((node, task));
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

fn waiting_status(task: &Task, err: String, now: Timestamp) -> Action {
    Action::TaskStatus {
        task: task.id,
        status: TaskStatus { timestamp: now, err, ..task.status.clone() },
    }
}
