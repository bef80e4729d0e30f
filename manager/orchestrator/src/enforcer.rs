//! The constraint enforcer: a control loop that rejects tasks whose node no longer meets their
//! requirements.

use std::collections::BTreeSet;

use store::{Action, Change, Object, Plan, PlanContext, Planner, State, TASKS_PER_PLAN};
use types::constraint::all_match;
use types::node::Availability;
use types::trial::Side;
use types::{Node, NodeId, Task, TaskState, TaskStatus, Timestamp};

/// The orchestrator applies the restart policy to the tasks that this planner rejects.
#[derive(Debug, Default)]
pub struct Enforcer {
    dirty: BTreeSet<NodeId>,
}

impl Planner for Enforcer {
    fn observe(&mut self, change: &Change) {
        let old = change.old.as_ref().and_then(Object::as_node);
        if let Some(new) = change.new.as_ref().and_then(Object::as_node)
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
        let mut work_done = 0;
        while work_done < TASKS_PER_PLAN
            && let Some(id) = self.dirty.pop_first()
        {
            work_done += 1;
            // Tasks of drained nodes are stopped anyway, and paused nodes keep theirs, as in Swarm.
            if let Some(node) = context.state.node(id)
                && node.spec.availability == Availability::Active
            {
                let tasks: Vec<&Task> =
                    context.state.tasks_on_node(id).map(|task| &**task).collect();
                work_done += tasks.len();
                let rejected = ineligible_tasks(context.state, node, tasks);
                actions.extend(rejected.into_iter().map(|task| rejection(task, context.now)));
            }
        }
        let mut plan = Plan::default();
        plan.add_independent(actions);
        // The remaining nodes are planned at once.
        plan.wake_at = (!self.dirty.is_empty()).then_some(context.now);
        plan
    }
}

/// The properties of a node that affect which tasks it can run.
fn relevant_properties(node: &Node) -> impl PartialEq + use<'_> {
    (&node.spec, node.role, &node.description, node.status.addr)
}

/// Tasks that the node can no longer run. If it lacks resources, the oldest tasks remain.
fn ineligible_tasks<'s>(state: &State, node: &Node, mut tasks: Vec<&'s Task>) -> Vec<&'s Task> {
    let is_ordered_to_stop = |task: &Task| task.desired_state > TaskState::Complete;
    tasks.retain(|task| task.holds_resources() && !is_ordered_to_stop(task));
    tasks.sort_by_key(|task| (task.meta.creation(), task.id));
    // A node that has not reported its resources has no limit.
    let mut free = node.description.as_ref().map(|description| description.resources.clone());
    let mut rejected = Vec::new();
    for task in tasks {
        let requested = &task.spec.resources.reservations;
        let fits = free.as_ref().is_none_or(|resources| resources.cover(requested));
        if !fits || !meets_constraints(state, task, node) {
            rejected.push(task);
        } else if let Some(resources) = &mut free {
            resources.subtract(requested);
        }
    }
    rejected
}

/// Whether the node meets the constraints of the service, or of the task if the service is gone.
fn meets_constraints(state: &State, task: &Task, node: &Node) -> bool {
    let spec = match state.service(task.service_id) {
        // The orchestrator moves tasks of global services itself. A rejection would count as a
        // failure.
        Some(service) if service.spec.mode.is_global() => return true,
        // All tasks are stable, except the new ones of a trial. Those that a deployment has not
        // replaced yet keep the constraints of the last version that worked (`fallback`).
        Some(service) if service.side(task) == Side::Stable => {
            let is_old = task.spec != service.spec.task;
            let working_spec = if is_old { service.fallback() } else { None };
            &working_spec.unwrap_or(service.stable_spec()).task
        }
        // The new tasks of a trial have the constraints of the current spec.
        Some(service) => &service.spec.task,
        None => &task.spec,
    };
    all_match(&spec.placement.constraints, node) || state.outlasts_promotion(task, spec, node)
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
