//! A pass computes one plan of the scheduler: it assigns tasks, or explains why they wait. It
//! handles them in batches of equal tasks, until its budget is used up.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use store::{Action, State, TASKS_PER_PLAN};
use types::fitness::DiskState;
use types::{NodeId, Task, TaskState, TaskStatus, Timestamp};
use volumes::{Bond, Placement, Volumes};

use crate::failures::Failures;
use crate::filter::{RejectionCounts, Requirements};
use crate::groups::{Demand, Groups};
use crate::load::{Loads, PlannedNode};
use crate::memory::Memory;
use crate::order::Orders;
use crate::queue::{Batch, BatchKey};
use crate::returns::returns_to_full_node;
use crate::sets::Occupancy;
use crate::sidecars::{self, Tie};
use crate::spread::{SelectionInputs, Spread};
use crate::waiting;

/// Number of nodes whose evaluation takes as long as the assignment of a task.
const NODES_PER_TASK: usize = 4;

const STAND_IN_WAITS: &str = "no suitable node has enough free memory; waiting until the unreachable \
                              node returns or is down";

/// Whether a task may go to a node on which its measured memory does not fit.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Overcommit {
    Forbidden,
    Allowed,
}

/// When a batch needs the next pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Retry {
    /// The batch is checked again, because the store ignores an assignment if the node has changed.
    InNextPlan,
    /// There was nothing to do, so the batch waits for a change of a node or its load.
    AfterChange,
}

pub(crate) struct Pass<'a> {
    state: &'a State,
    now: Timestamp,
    loads: &'a mut Loads,
    /// The nodes sorted by their load, for each placement.
    orders: &'a mut Orders,
    failures: &'a Failures,
    memory: Memory<'a>,
    volumes: Volumes<'a>,
    groups: Groups<'a>,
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
        memory: Memory<'a>,
    ) -> Self {
        Self {
            state,
            now,
            loads,
            orders,
            failures,
            memory,
            volumes: Volumes::new(state),
            groups: Groups::new(state),
            assignments: vec![],
            actions: vec![],
            budget: TASKS_PER_PLAN,
        }
    }

    pub(crate) fn is_exhausted(&self) -> bool {
        self.budget == 0
    }

    /// Lets the members of a group follow its first one at once, so that no other task takes the
    /// room for which their node was selected.
    pub(crate) fn with_groups_together(
        &mut self,
        due: Vec<(BatchKey, &'a Batch)>,
    ) -> Vec<(BatchKey, &'a Batch)> {
        let mut first_of_group = HashMap::new();
        let mut ranked = vec![];
        for (position, (key, batch)) in due.into_iter().enumerate() {
            let task = batch.tasks().next();
            let group = task.and_then(|task| self.groups.find(&self.volumes, task, Bond::Volumes));
            let rank =
                group.map_or(position, |group| *first_of_group.entry(group).or_insert(position));
            // A task that only prefers the node of its stack leaves the room to those that need it.
            let yields = group.is_none()
                && task.is_some_and(|task| {
                    task.spec.rules().prefers_one_node() && task.spec.lasting_data().is_none()
                });
            ranked.push(((yields, rank), (key, batch)));
        }
        ranked.sort_by_key(|(rank, _)| *rank);
        ranked.into_iter().map(|(_, entry)| entry).collect()
    }

    /// Assigns the tasks of a batch, or stores why they wait.
    pub(crate) fn decide(&mut self, key: BatchKey, batch: &'a Batch) -> Retry {
        let Some(oldest) = batch.tasks().next() else { return Retry::AfterChange };
        let requirements = Requirements::new(oldest.service_id, &oldest.spec, &oldest.host_ports);
        let count_before = self.assignments.len();
        // A task of another service or slot may still have to release a volume.
        let wait_reason = if let Some(obstacle) = self.volumes.leaving_user(oldest) {
            Some(obstacle.to_string())
        } else if let Some(node) = key.node {
            self.confirm_preassigned(oldest, node, &requirements)
        } else {
            let placement = self.volumes.placement(oldest);
            let placement = placement.as_ref();
            match sidecars::tie(self.state, &self.volumes, oldest, placement) {
                Tie::Free => self.place(batch, oldest, requirements, placement, None),
                Tie::To(nodes) => self.place(batch, oldest, requirements, placement, Some(&nodes)),
                Tie::Soon => return Retry::AfterChange,
                Tie::Blocked { sidecar, problem } => Some(problem.describe(sidecar)),
            }
        };
        let placed_count = self.assignments.len() - count_before;
        let Some(reason) = wait_reason else { return Retry::InNextPlan };
        if !batch.all_wait_for(&reason) {
            let rest = batch.tasks().skip(placed_count);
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
        if let Some(obstacle) =
            planned.and_then(|planned| self.volumes.obstacle_on(planned.node, task))
        {
            return Some(obstacle.to_string());
        }
        let is_return = planned.is_some_and(|planned| {
            returns_to_full_node(self.state, &self.volumes, task, planned.node)
        });
        let requirements =
            &if is_return { requirements.accepting_full_disk() } else { *requirements };
        if planned.is_none_or(|planned| requirements.check(planned).is_err()) {
            self.budget = self.budget.saturating_sub(1);
            return Some(RejectionCounts::of(requirements, planned).explain());
        }
        self.loads.add_on(node, task);
        self.memory.assign(task.service_id, node);
        let message = "scheduler confirmed task can run on preassigned node";
        self.assign(task, node, message);
        None
    }

    /// Assigns tasks to the nodes that their volumes and groups allow, or returns why they wait.
    /// `tied` narrows the `placement` of their data to the nodes of a sidecar or its guests.
    fn place(
        &mut self,
        batch: &'a Batch,
        oldest: &Task,
        requirements: Requirements<'_>,
        placement: Option<&Placement>,
        tied: Option<&BTreeSet<NodeId>>,
    ) -> Option<String> {
        let nodes = tied.or(placement.map(|placement| &placement.nodes));
        let own = requirements.within(nodes);
        let preferred = match self.nodes_of_groups(oldest, &own) {
            Ok(preferred) => preferred.or_else(|| self.vacant_nodes(oldest, &own)),
            Err(awaited) => return Some(self.explain(oldest, Some(&awaited), &requirements)),
        };
        let narrowed = requirements.within(preferred.as_ref().or(nodes));
        let count_before = self.assignments.len();
        let is_early = oldest.is_stand_in && self.state.has_unreachable_peer(oldest);
        // A node on which the service keeps failing is worse than one with little memory.
        let ranks_by_memory =
            is_early || !self.failures.avoids_nodes(oldest.service_id, oldest.spec_version);
        if ranks_by_memory && !self.spread(batch.tasks(), oldest, &narrowed, Overcommit::Forbidden)
        {
            return None;
        }
        let rest = batch.tasks().skip(self.assignments.len() - count_before);
        if is_early && self.state.nodes().any(|node| self.is_suitable(node.id, &own)) {
            // A stand-in has no data, so it can also run outside the preferred nodes.
            let waits = self.spread(rest, oldest, &own, Overcommit::Forbidden);
            return waits.then(|| STAND_IN_WAITS.to_owned());
        }
        let has_unplaced_task = self.spread(rest, oldest, &narrowed, Overcommit::Allowed);
        let placed_count = self.assignments.len() - count_before;
        if has_unplaced_task && self.return_to_full_nodes(batch, placed_count, own) {
            return None;
        }
        has_unplaced_task.then(|| match tied.filter(|_| placement.is_none()) {
            Some(nodes) => sidecars::explain(self.state, self.loads, nodes, &own),
            None => self.explain(oldest, placement, &own),
        })
    }

    /// Assigns the tasks that found no other node to the full nodes on which they have run. Returns
    /// whether there were any.
    fn return_to_full_nodes(
        &mut self,
        batch: &'a Batch,
        placed_count: usize,
        requirements: Requirements<'_>,
    ) -> bool {
        let state = self.state;
        let full: Vec<_> = state.nodes().filter(|node| node.disk() == DiskState::Full).collect();
        if full.is_empty() {
            return false;
        }
        let relaxed = requirements.accepting_full_disk();
        let count_before = self.assignments.len();
        for task in batch.tasks().skip(placed_count) {
            let mut own =
                full.iter().filter(|node| returns_to_full_node(state, &self.volumes, task, node));
            let Some(node) = own.find(|node| self.is_suitable(node.id, &relaxed)) else { continue };
            self.loads.add_on(node.id, task);
            self.memory.assign(task.service_id, node.id);
            self.groups.assign(&self.volumes, task, node.id);
            self.volumes.assign(task, node.id);
            self.assign(task, node.id, "scheduler assigned task to node");
            if self.is_exhausted() {
                break;
            }
        }
        self.assignments.len() > count_before
    }

    /// The suitable ones of [`Volumes::vacant_nodes`]; `None` if there are none.
    fn vacant_nodes(
        &self,
        task: &Task,
        requirements: &Requirements<'_>,
    ) -> Option<BTreeSet<NodeId>> {
        let mut nodes = self.volumes.vacant_nodes(task);
        nodes.retain(|id| self.is_suitable(*id, requirements));
        (!nodes.is_empty()).then_some(nodes)
    }

    fn is_suitable(&self, id: NodeId, requirements: &Requirements<'_>) -> bool {
        let planned = self.state.node(id).map(|node| PlannedNode::new(node, self.loads));
        planned.is_some_and(|planned| requirements.check(planned).is_ok())
    }

    /// Those of the suitable nodes that the groups of a task prefer; `None` if they prefer none.
    /// The error is what its group waits for.
    fn nodes_of_groups(
        &mut self,
        task: &Task,
        requirements: &Requirements<'_>,
    ) -> Result<Option<BTreeSet<NodeId>>, Box<Placement>> {
        // The task's own volumes leave no choice.
        if requirements.nodes.is_some_and(|nodes| nodes.len() <= 1) {
            return Ok(None);
        }
        let is_bound = task.spec.rules().keeps_sharers_together()
            && self.groups.find(&self.volumes, task, Bond::Volumes).is_some();
        let mut selected: Option<BTreeSet<NodeId>> = None;
        let occupancy = self.occupancy(task);
        for bond in [Bond::Volumes, Bond::Stack] {
            if let (Bond::Stack, Some(occupancy)) = (bond, &occupancy) {
                let all = || self.state.nodes().map(|node| node.id).collect();
                let mut nodes = selected.unwrap_or_else(all);
                // A node that keeps rejecting the member is worse than one with another member.
                nodes.retain(|id| {
                    self.is_suitable(*id, requirements)
                        && (is_bound
                            || self.failures.penalty(*id, task.service_id, task.spec_version) == 0)
                });
                occupancy.keep_emptiest(&mut nodes);
                return Ok((!nodes.is_empty()).then_some(nodes));
            }
            let preferences = match self.groups.demand(&self.volumes, self.loads, task, bond) {
                Demand::Wait(awaited) => return Err(Box::new(awaited)),
                Demand::Prefer(preferences) => preferences,
            };
            for mut nodes in preferences {
                nodes.retain(|id| {
                    // Only data is worth a node on which the service keeps failing.
                    let is_failing =
                        self.failures.penalty(*id, task.service_id, task.spec_version) > 0;
                    selected.as_ref().is_none_or(|selected| selected.contains(id))
                        && self.is_suitable(*id, requirements)
                        && (bond == Bond::Volumes || is_bound || !is_failing)
                });
                if !nodes.is_empty() {
                    selected = Some(nodes);
                }
            }
        }
        Ok(selected)
    }

    /// Where the members are, if the task or a service of its group belongs to a set. The slots of a
    /// service whose set has no other service are spread like all replicas.
    fn occupancy(&mut self, task: &Task) -> Option<Occupancy> {
        if !task.spec.rules().spreads_sets() {
            return None;
        }
        let group = self.groups.companions(&self.volumes, task);
        if matches!(group[..], [only] if self.state.set_of(only).len() <= 1) {
            return None;
        }
        let planned = |service| {
            let own = self.assignments.iter().filter(|(_, task)| task.service_id == service);
            own.map(|(node, _)| *node).collect()
        };
        Occupancy::around(self.state, &self.volumes, &group, planned)
    }

    /// Assigns as many tasks of a batch as fit and as the budget allows. If one does not fit,
    /// neither does the rest of the batch, and this returns true.
    fn spread(
        &mut self,
        tasks: impl Iterator<Item = &'a Arc<Task>>,
        oldest: &Task,
        requirements: &Requirements<'_>,
        overcommit: Overcommit,
    ) -> bool {
        let failures = self.failures;
        let penalty = &|node| failures.penalty(node, oldest.service_id, oldest.spec_version);
        let memory = &self.memory;
        let has_memory =
            &|node| overcommit == Overcommit::Allowed || memory.fits(oldest.service_id, node);
        let order = self.orders.get(&oldest.spec.placement, self.state, self.loads);
        let inputs = SelectionInputs {
            state: self.state,
            loads: self.loads,
            requirements,
            penalty,
            has_memory,
        };
        let mut spread = Spread::new(order, inputs);
        let mut placed = vec![];
        let mut has_unplaced_task = false;
        for task in tasks.take(self.budget) {
            // `place` also adds the task to the loads.
            let Some(node) = spread.place(task) else {
                has_unplaced_task = true;
                break;
            };
            memory.assign(task.service_id, node);
            placed.push((task, node));
        }
        if let Some(&(task, node)) = placed.first() {
            self.groups.assign(&self.volumes, task, node);
        }
        for (task, node) in placed {
            self.volumes.assign(task, node);
            self.assign(task, node, "scheduler assigned task to node");
        }
        has_unplaced_task
    }

    /// The reason why no node is suitable. Checking all nodes is charged to the budget.
    fn explain(
        &mut self,
        task: &Task,
        placement: Option<&Placement>,
        requirements: &Requirements<'_>,
    ) -> String {
        let nodes = self.state.nodes();
        let planned: Vec<_> = nodes.map(|node| PlannedNode::new(node, self.loads)).collect();
        self.budget = self.budget.saturating_sub(1 + planned.len() / NODES_PER_TASK);
        match placement {
            Some(placement) => {
                waiting::explain(self.state, &self.volumes, task, placement, requirements, &planned)
            }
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
