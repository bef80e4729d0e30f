//! The constraint enforcer: a control loop that rejects tasks whose node no longer meets their
//! requirements.

use std::collections::BTreeSet;

use store::{Action, Change, Plan, PlanContext, Planner, State, TASKS_PER_PLAN};
use types::constraint::all_match;
use types::node::Availability;
use types::trial::Side;
use types::{Node, NodeId, Task, TaskState, TaskStatus, Timestamp};

/// Rejects tasks whose node no longer meets their requirements. The orchestrator then applies the
/// restart policy.
#[derive(Debug, Default)]
pub struct Enforcer {
    dirty: BTreeSet<NodeId>,
}

impl Planner for Enforcer {
    fn observe(&mut self, change: &Change) {
        let [old, new] = [&change.old, &change.new].map(|object| object.as_ref()?.as_node());
        if let Some(new) = new
            && old.map(relevant_properties) != Some(relevant_properties(new))
        {
            self.dirty.insert(new.id);
        }
    }

    fn resync(&mut self, state: &State) {
        self.dirty = state.nodes().map(|node| node.id).collect();
    }

    fn plan(&mut self, context: &mut PlanContext<'_>) -> Plan {
        let mut actions = Vec::new();
        // Counts nodes and tasks, to limit the work of one plan.
        let mut checked = 0;
        while checked < TASKS_PER_PLAN
            && let Some(id) = self.dirty.pop_first()
        {
            checked += 1;
            // Tasks of drained nodes are stopped anyway, and paused nodes keep theirs, as in Swarm.
            if let Some(node) = context.state.node(id)
                && node.spec.availability == Availability::Active
            {
                let tasks: Vec<&Task> =
                    context.state.tasks_on_node(id).map(|task| &**task).collect();
                checked += tasks.len();
                let rejected = ineligible_tasks(context.state, node, tasks);
                actions.extend(rejected.map(|task| rejection(task, context.now)));
            }
        }
        let mut plan = Plan::default();
        plan.add_independent(actions);
        plan.wake_at = (!self.dirty.is_empty()).then_some(context.now);
        plan
    }
}

/// The properties of a node that affect which tasks it can run.
fn relevant_properties(node: &Node) -> impl PartialEq + use<'_> {
    (&node.spec, node.role, &node.description, node.status.addr)
}

/// Tasks that the node can no longer run. If its resources are insufficient, the oldest tasks
/// remain.
fn ineligible_tasks<'s>(
    state: &'s State,
    node: &'s Node,
    mut tasks: Vec<&'s Task>,
) -> impl Iterator<Item = &'s Task> {
    tasks.retain(|task| task.holds_resources() && task.desired_state <= TaskState::Complete);
    tasks.sort_by_key(|task| (task.meta.created_at, task.id));
    let description = node.description.as_ref();
    let mut free = description.map(|description| description.resources.clone());
    tasks.into_iter().filter(move |task| {
        if !meets_constraints(state, task, node) {
            return true;
        }
        let requested = &task.spec.resources.reservations;
        match &mut free {
            Some(free) if free.cover(requested) => {
                free.subtract(requested);
                false
            }
            Some(_) => true,
            // The node has not reported its resources.
            None => false,
        }
    })
}

/// Whether the node meets the constraints of the service, or of the task if the service is gone.
fn meets_constraints(state: &State, task: &Task, node: &Node) -> bool {
    let placement = match state.service(task.service_id) {
        // The orchestrator moves tasks of global services itself. A rejection would count as a
        // failure.
        Some(service) if service.spec.mode.is_global() => return true,
        // The constraints of a deployment do not apply to the tasks that it has not replaced yet:
        // those keep the constraints of the last version that worked.
        Some(service) if service.side(task) == Side::Stable => {
            let is_old = task.spec != service.spec.task;
            let working_spec = if is_old { service.fallback() } else { None };
            &working_spec.unwrap_or(service.stable_spec()).task.placement
        }
        Some(service) => &service.spec.task.placement,
        None => &task.spec.placement,
    };
    all_match(&placement.constraints, node)
}

fn rejection(task: &Task, now: Timestamp) -> Action {
    Action::TaskStatus {
        task: task.id,
        status: TaskStatus {
            state: TaskState::Rejected,
            timestamp: now,
            message: "task rejected by constraint enforcer".to_owned(),
            err: "assigned node no longer meets constraints".to_owned(),
            ..task.status.clone()
        },
    }
}

#[cfg(test)]
mod tests;
