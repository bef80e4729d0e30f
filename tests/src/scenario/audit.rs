//! Invariants that are checked for every commit of a scenario. They compare task states, which are
//! ordered by the progress of a task, and identify planners by their names in `manager::loops`.

use std::collections::BTreeSet;

use store::{Action, Change, Object, State, TRANSACTION_ACTIONS_MAX};
use types::node::{Availability, NodeState};
use types::task_state::Owner;
use types::trial::Side;
use types::{NodeId, Task, TaskState};

/// Asserts that the leader loop named `planner` only proposes changes that are its job.
pub(super) fn check_plan(planner: &str, actions: &[Action], state: &State) {
    let count = actions.len();
    assert!((1..=TRANSACTION_ACTIONS_MAX).contains(&count), "{planner} plans {count} actions");
    for action in actions {
        let allowed = match action {
            Action::Create(Object::Task(task)) => {
                planner == "orchestrator" && task.status.state.owner() == Owner::Orchestrator
            }
            Action::TaskDesired { task: id, desired } => {
                let keeps_running = *desired <= TaskState::Running;
                planner == "orchestrator"
                    && (keeps_running || state.task(*id).is_none_or(|task| may_stop(state, task)))
            }
            Action::Rollout { .. } => matches!(planner, "orchestrator" | "results" | "releases"),
            Action::Scale { .. } => planner == "autoscaler",
            // It starts a stack whose data has returned.
            Action::Update(Object::Service(new)) if planner == "volume mover" => {
                state.service(new.id).is_some_and(|stored| stored.is_stopped && !new.is_stopped)
            }
            // It moves a replica ahead.
            Action::Update(Object::Service(new)) if planner == "drainer" => {
                state.service(new.id).is_some_and(|stored| {
                    let rebalancing = stored.rebalancing.clone();
                    types::Service { rebalancing, ..types::Service::clone(new) } == **stored
                })
            }
            Action::Update(Object::Service(_)) => {
                matches!(
                    planner,
                    "orchestrator" | "job starter" | "rebalancer" | "error rates" | "releases"
                )
            }
            Action::TaskAssign { status, .. } => {
                planner == "scheduler" && status.state.owner() == Owner::Scheduler
            }
            Action::TaskStatus { task: id, status } => {
                let stored = state.task(*id).map(|task| task.status.state);
                may_report(planner, stored, status.state)
            }
            Action::Remove { id: store::ObjectId::Task(_), .. } => planner == "reaper",
            Action::TaskAllocate { status, .. } => {
                planner == "allocator" && status.state.owner() == Owner::Allocator
            }
            Action::ServiceEndpoint { .. } | Action::Update(Object::Network(_)) => {
                planner == "allocator"
            }
            // Only the addresses of a task pass to its successor.
            Action::Update(Object::Task(task)) => {
                let stored = state.task(task.id);
                let has_same_states = stored.is_some_and(|stored| {
                    stored.status == task.status && stored.desired_state == task.desired_state
                });
                planner == "allocator" && has_same_states
            }
            Action::Update(Object::Cluster(_)) => {
                matches!(planner, "gossip keys" | "volume mover" | "backup watch" | "drainer")
            }
            Action::Update(Object::Node(node)) => {
                state.node(node.id).is_some_and(|stored| may_update_node(planner, stored, node))
            }
            Action::Update(Object::Secret(_)) => planner == "version reaper",
            Action::Remove { id: store::ObjectId::Stack(_), .. } => planner == "stack reaper",
            Action::Create(_)
            | Action::Update(_)
            | Action::Remove { .. }
            | Action::TaskConnect { .. }
            | Action::TaskDisconnect { .. }
            | Action::Recover { .. }
            | Action::TagLookup { .. }
            | Action::NodeStatus { .. } => false,
        };
        assert!(allowed, "{planner} must not do {action:?}");
    }
}

fn may_update_node(planner: &str, stored: &types::Node, new: &types::Node) -> bool {
    let without_slots = |node: &types::Node| {
        let mut node = node.clone();
        if let Some(description) = &mut node.description {
            description.used_paths.clear();
            for volume in description.volumes.iter_mut().chain(&mut description.unlisted_volumes) {
                volume.slots.clear();
                volume.layouts.clear();
            }
        }
        node
    };
    match planner {
        // A failover writes its source unchanged, so that it fails if that node has returned.
        "backup watch" => stored == new,
        "drainer" => {
            types::Node { spec: stored.spec.clone(), drain: stored.drain.clone(), ..new.clone() }
                == *stored
        }
        "volume mover" => without_slots(stored) == without_slots(new),
        _ => false,
    }
}

/// Checks that task states never move backward, that assigned tasks keep their node, and that a
/// task is only deleted before its assignment, after its end, or without its node.
pub(super) fn check_change(change: &Change, state: &State) {
    match (&change.old, &change.new) {
        (Some(Object::Task(old)), Some(Object::Task(new))) => {
            assert!(new.status.state >= old.status.state, "backwards: {old:?} → {new:?}");
            let is_forward = new.desired_state >= old.desired_state;
            assert!(is_forward || is_reinstated(old, new, state), "backwards: {old:?} → {new:?}");
            assert!(old.node_id.is_none() || new.node_id == old.node_id, "moved: {new:?}");
        }
        (_, Some(Object::Cluster(new))) => {
            let ids: BTreeSet<u64> = new.volume_moves.iter().map(|moving| moving.id).collect();
            assert_eq!(ids.len(), new.volume_moves.len(), "a move is stored twice");
        }
        (Some(Object::Task(old)), None) => {
            let is_node_removed = old.node_id.is_some_and(|node| state.node(node).is_none());
            let last_state = old.status.state;
            let is_inactive = last_state.is_terminal() || last_state < TaskState::Assigned;
            assert!(is_inactive || is_node_removed, "deleted while it ran: {old:?}");
        }
        _ => {}
    }
}

/// Whether the stop of a running task is taken back in the commit that makes its node ready.
fn is_reinstated(old: &Task, new: &Task, state: &State) -> bool {
    let node = new.node_id.and_then(|id| state.node(id));
    (old.desired_state, new.desired_state) == (TaskState::Shutdown, TaskState::Running)
        && new.status.state == TaskState::Running
        && node.is_some_and(|node| {
            node.status.state == NodeState::Ready && node.meta.version == new.meta.version
        })
}

/// Nodes with reservations above their resources.
#[must_use]
pub fn overcommitted(state: &State) -> Vec<NodeId> {
    state.nodes().filter(|node| is_overcommitted(state, node)).map(|node| node.id).collect()
}

fn is_overcommitted(state: &State, node: &types::Node) -> bool {
    let capacity = node.description.clone().unwrap_or_default().resources;
    let holders = || state.tasks_on_node(node.id).filter(|task| task.holds_resources());
    let reservations = || holders().map(|task| &task.spec.resources.reservations);
    let nano_cpus: u64 = reservations().map(|reserved| reserved.nano_cpus).sum();
    let memory_bytes: u64 = reservations().map(|reserved| reserved.memory_bytes).sum();
    nano_cpus > capacity.nano_cpus || memory_bytes > capacity.memory_bytes
}

/// Whether the orchestrator may stop a task. During an undecided canary or blue-green trial, a
/// running task of the old ("stable") version may only stop for one of four reasons.
fn may_stop(state: &State, task: &Task) -> bool {
    let in_trial = state.service(task.service_id).filter(|service| service.open_trial().is_some());
    let Some(service) = in_trial else { return true };
    let is_stable =
        |task: &Task| service.side(task) == Side::Stable && task.desired_state < TaskState::Remove;
    let stable = || state.tasks_of_service(service.id).filter(|task| is_stable(task));
    if !is_stable(task) || !task.is_runnable() || task.status.state != TaskState::Running {
        return true;
    }
    let is_forced_or_has_old_secret = task.spec.is_behind(&service.stable_spec().task);
    let has_lost_node = task.node_id.and_then(|id| state.node(id)).is_none_or(|node| {
        node.status.state == NodeState::Down || node.spec.availability == Availability::Drain
    });
    let has_replacement =
        stable().any(|other| other.slot == task.slot && other.id != task.id && other.is_runnable());
    // A global service has no number of replicas, so any of its tasks may be surplus.
    let slots: BTreeSet<u64> = stable().map(|other| other.slot).collect();
    let has_surplus = service.spec.mode.replicas().is_none_or(|count| slots.len() as u64 > count);
    is_forced_or_has_old_secret || has_lost_node || has_replacement || has_surplus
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
