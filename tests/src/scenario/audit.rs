//! Invariants that are checked for every commit of a scenario.

use std::collections::BTreeSet;

use store::{Action, Change, Object, State, TRANSACTION_ACTIONS_MAX};
use types::node::{Availability, NodeState};
use types::task_state::Owner;
use types::trial::Side;
use types::{NodeId, Task, TaskState};

/// Groups the checks. They compare task states, which are ordered by the progress of a task.
#[derive(Debug)]
pub struct Audit;

impl Audit {
    /// Checks that the leader loop named `planner` only proposes changes that are its job.
    ///
    /// # Panics
    /// If it does not.
    pub fn check_plan(planner: &str, actions: &[Action], state: &State) {
        assert!(!actions.is_empty() && actions.len() <= TRANSACTION_ACTIONS_MAX, "{planner}");
        for action in actions {
            let allowed = match action {
                Action::Create(Object::Task(task)) => {
                    planner == "orchestrator" && task.status.state.owner() == Owner::Orchestrator
                }
                Action::TaskDesired { task, desired } => {
                    planner == "orchestrator"
                        && state.task(*task).is_none_or(|task| {
                            *desired <= TaskState::Running || may_stop(state, task)
                        })
                }
                Action::Rollout { .. } => matches!(planner, "orchestrator" | "results"),
                Action::Scale { .. } => planner == "autoscaler",
                Action::Update(Object::Service(_)) => {
                    matches!(planner, "orchestrator" | "job starter" | "rebalancer" | "error rates")
                }
                Action::TaskAssign { status, .. } => {
                    planner == "scheduler" && status.state.owner() == Owner::Scheduler
                }
                Action::TaskStatus { task, status } => {
                    let stored = state.task(*task).map(|task| task.status.state);
                    may_report(planner, stored, status.state)
                }
                Action::Remove { id: store::ObjectId::Task(_), .. } => planner == "reaper",
                Action::TaskAllocate { status, .. } => {
                    planner == "allocator" && status.state.owner() == Owner::Allocator
                }
                Action::ServiceEndpoint { .. } | Action::Update(Object::Network(_)) => {
                    planner == "allocator"
                }
                Action::Update(Object::Cluster(_)) => {
                    matches!(planner, "gossip keys" | "volume mover")
                }
                Action::Update(Object::Secret(_)) => planner == "version reaper",
                Action::Remove { id: store::ObjectId::Stack(_), .. } => planner == "stack reaper",
                Action::Create(_)
                | Action::Update(_)
                | Action::Remove { .. }
                | Action::TaskConnect { .. }
                | Action::TaskDisconnect { .. }
                | Action::Recover { .. }
                | Action::NodeStatus { .. } => false,
            };
            assert!(allowed, "{planner} must not do {action:?}");
        }
    }

    /// Checks that task states never move backward, that assigned tasks keep their node, and that a
    /// task is only deleted before its assignment, after its end, or without its node.
    ///
    /// # Panics
    /// If the change violates a rule.
    pub fn check_change(change: &Change, state: &State) {
        match (&change.old, &change.new) {
            (Some(Object::Task(old)), Some(Object::Task(new))) => {
                assert!(new.status.state >= old.status.state, "backwards: {old:?} → {new:?}");
                assert!(new.desired_state >= old.desired_state, "backwards: {old:?} → {new:?}");
                assert!(old.node_id.is_none() || new.node_id == old.node_id, "moved: {new:?}");
            }
            (Some(Object::Task(old)), None) => {
                let is_node_removed = old.node_id.is_some_and(|node| state.node(node).is_none());
                let last_state = old.status.state;
                let is_inactive = last_state.is_terminal() || last_state < TaskState::Assigned;
                assert!(is_inactive || is_node_removed, "deleted while it ran: {old:?}");
            }
            (_, _) => {}
        }
    }

    /// Nodes with reservations above their resources.
    #[must_use]
    pub fn overcommitted(state: &State) -> Vec<NodeId> {
        let exceeds = |node: &types::Node| {
            let description = node.description.as_ref();
            let capacity = description.map(|stored| stored.resources.clone()).unwrap_or_default();
            let holders = state.tasks_on_node(node.id).filter(|task| task.holds_resources());
            let (cpus, memory) =
                holders.fold((0, 0), |(cpus, memory), task: &std::sync::Arc<Task>| {
                    let reserved = &task.spec.resources.reservations;
                    (cpus + reserved.nano_cpus, memory + reserved.memory_bytes)
                });
            cpus > capacity.nano_cpus || memory > capacity.memory_bytes
        };
        state.nodes().filter(|node| exceeds(node)).map(|node| node.id).collect()
    }
}

/// Whether the orchestrator may stop a task. During an undecided canary or blue-green trial, a
/// running task of the old ("stable") version may only stop if it is due for a forced update or a
/// new secret, its node is gone, down or drained, its slot has another task, or the service has
/// more slots than replicas.
fn may_stop(state: &State, task: &Task) -> bool {
    let Some(service) =
        state.service(task.service_id).filter(|service| service.open_trial().is_some())
    else {
        return true;
    };
    let is_stable =
        |task: &Task| service.side(task) == Side::Stable && task.desired_state < TaskState::Remove;
    let stable = || state.tasks_of_service(service.id).filter(|task| is_stable(task));
    let slots: BTreeSet<u64> = stable().map(|task| task.slot).collect();
    let node = task.node_id.and_then(|id| state.node(id));
    !is_stable(task)
        || !task.is_runnable()
        || task.spec.is_behind(&service.stable_spec().task)
        || task.status.state != TaskState::Running
        || node.is_none_or(|node| {
            node.status.state == NodeState::Down || node.spec.availability == Availability::Drain
        })
        || stable()
            .any(|other| other.slot == task.slot && other.id != task.id && other.is_runnable())
        || Some(slots.len() as u64) > service.spec.mode.replicas()
}

/// Whether `planner` may change the observed state of a task from `stored` to `reported`.
fn may_report(planner: &str, stored: Option<TaskState>, reported: TaskState) -> bool {
    match planner {
        "allocator" => reported.owner() == Owner::Allocator,
        // The scheduler explains why a task is pending, and ends tasks that never got a node.
        "scheduler" => {
            stored == Some(TaskState::Pending)
                && matches!(reported, TaskState::Pending | TaskState::Shutdown)
        }
        "enforcer" => reported == TaskState::Rejected,
        _ => false,
    }
}
