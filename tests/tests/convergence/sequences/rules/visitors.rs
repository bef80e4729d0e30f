//! The tasks that answer visitors (clients of routes), and the rules for stopping tasks and for
//! writing to a volume. In a trial, the stable and the candidate side share the requests; the share
//! is a percentage. Candidates of an abandoned trial are withdrawn, and get none.

use std::collections::BTreeSet;

use store::State;
use swarm_tests::scenario::{Behavior, World};
use types::constraint::all_match;
use types::node::{Availability, NodeState};
use types::trial::Side;
use types::update::{FailureAction, UpdateConfig, UpdateOrder, UpdateState};
use types::{NodeId, Service, Task, TaskState};

use super::super::Verdict;
use super::{ensure, is_good, update_state, version};

/// A slot: `(number, None)` in a replicated service, and `(0, node)` in a global one.
pub(super) type SlotName = (u64, Option<NodeId>);

/// The tasks of a service, as visitors reach them at one moment.
#[derive(Debug, Default)]
pub(super) struct VisitorView {
    /// The versions of the tasks that accept requests.
    pub(super) versions: BTreeSet<u64>,
    /// The slots of these tasks.
    pub(super) slots: BTreeSet<SlotName>,
    /// The slots with a task that runs or shall run.
    pub(super) filled_slots: BTreeSet<SlotName>,
    /// The version of the tasks that can get requests now or after their start, if all agree.
    pub(super) sole_version: Option<u64>,
    /// Whether all tasks that can get requests are running.
    pub(super) is_settled: bool,
    /// Whether requests go to a port on which their task does not listen.
    pub(super) has_wrong_port: bool,
    /// Whether the stable tasks answer because no candidate can.
    pub(super) lacks_candidates: bool,
}

fn slot(task: &Task) -> SlotName {
    if task.slot == 0 { (0, task.node_id) } else { (task.slot, None) }
}

/// Whether the managers let proxies use the task. Its side may still get no requests.
fn serves(state: &State, task: &Task) -> bool {
    let node = task.node_id.and_then(|id| state.node(id));
    task.is_runnable()
        && task.status.state == TaskState::Running
        && node.is_some_and(|node| node.status.state != NodeState::Down)
}

impl VisitorView {
    pub(super) fn of(world: &World, service: &Service) -> Self {
        let state = world.state();
        let tasks = || state.tasks_of_service(service.id).filter(|task| task.is_runnable());
        let has_candidates =
            tasks().any(|task| service.side(task) == Side::Candidate && serves(state, task));
        let has_share = |task: &Task| match (service.side(task), service.candidate_share()) {
            (Side::Withdrawn, _) | (Side::Candidate, Some(0)) => false,
            (Side::Stable, Some(100)) => !has_candidates,
            _ => true,
        };
        let mut visitors = Self {
            filled_slots: tasks().map(|task| slot(task)).collect(),
            lacks_candidates: service.candidate_share() == Some(100) && !has_candidates,
            is_settled: true,
            ..Self::default()
        };
        let mut eligible_versions = BTreeSet::new();
        for task in tasks().filter(|task| has_share(task)) {
            eligible_versions.insert(version(&task.spec));
            // A rollback can also reject tasks that have the same image as their successors.
            let is_rolling_back = update_state(service) == Some(UpdateState::RollbackStarted);
            visitors.is_settled &= !is_rolling_back || task.spec == service.spec.task;
            if !serves(state, task) {
                visitors.is_settled = false;
                continue;
            }
            // A task from before a change of a port still gets its requests on the old port.
            let old_routes = service.other_routes(task);
            let routes = service.spec.routes().into_iter();
            let mut ports = routes.map(|route| {
                old_routes.iter().find(|old| old.host == route.host).unwrap_or(&route).port
            });
            if ports.any(|port| port != Behavior::of(&task.spec).port) {
                visitors.has_wrong_port = true;
                continue;
            }
            visitors.versions.insert(version(&task.spec));
            visitors.slots.insert(slot(task));
        }
        if eligible_versions.len() == 1 {
            visitors.sole_version = eligible_versions.first().copied();
        }
        visitors
    }
}

/// The number of slots that these settings may leave without a task; `usize::MAX` for no limit.
fn slots_down_max(config: &UpdateConfig) -> usize {
    match (config.order, config.failure_action) {
        (UpdateOrder::StartFirst, _) => 0,
        (UpdateOrder::StopFirst, FailureAction::Continue) => usize::MAX, // Failures add up.
        (UpdateOrder::StopFirst, _) => config.parallelism as usize,
    }
}

/// Checks that the leader has not stopped more working tasks since the `previous` state than the
/// update settings allow. Only the slots in `served`, which have had a working task, count.
pub(super) fn check_stops(
    world: &World,
    previous: &State,
    service: &Service,
    served: &BTreeSet<SlotName>,
) -> Verdict {
    let state = world.state();
    let tasks = || state.tasks_of_service(service.id);
    let is_down = |name: &SlotName| !tasks().any(|task| slot(task) == *name && serves(state, task));
    let is_stop_requested = |task: &Task| {
        let node = task.node_id.and_then(|id| state.node(id));
        task.desired_state == TaskState::Remove
            || service.side(task) == Side::Withdrawn
            || state.volume_moves().iter().any(|moving| moving.evicts(task.id))
            || node.is_some_and(|node| {
                node.spec.availability == Availability::Drain
                    || !all_match(&service.spec.task.placement.constraints, node)
            })
    };
    let just_stopped = tasks().filter(|task| {
        !serves(state, task) && previous.task(task.id).is_some_and(|old| serves(previous, old))
    });
    let (requested, unrequested): (Vec<_>, Vec<_>) =
        just_stopped.partition(|task| is_stop_requested(task));
    // Only a good task that the leader has stopped counts, and only if its slot now has no other.
    let leaves_gap =
        |task: &Task| !task.is_runnable() && is_good(&task.spec) && is_down(&slot(task));
    let Some(stopped) = unrequested.iter().find(|task| leaves_gap(task)) else { return Ok(()) };
    // Slots that are new, or wait for a node, are not the fault of an update.
    let is_replacement = |task: &Task| {
        // The scheduler explains in the error why it has found no node.
        let has_no_node = task.status.state < TaskState::Assigned && !task.status.err.is_empty();
        let replaces = tasks()
            .any(|other| slot(other) == slot(task) && other.desired_state == TaskState::Shutdown);
        task.is_runnable()
            && !has_no_node
            && replaces
            && service.side(task) == service.side(stopped)
    };
    let slots = tasks().filter(|task| is_replacement(task)).map(|task| slot(task));
    let mut down: BTreeSet<SlotName> =
        slots.filter(|name| served.contains(name) && is_down(name)).collect();
    // A requested stop does not wait for the update, which may just have stopped another task.
    down.retain(|name| requested.iter().all(|task| slot(task) != *name));
    // The stops may stem from an update or a rollback with either spec: the highest limit applies.
    let specs = service.previous_spec.iter().chain([&service.spec]);
    let configs = specs.flat_map(|spec| [&spec.update_config, &spec.rollback_config]);
    let limit = configs.map(slots_down_max).max().unwrap_or_default();
    ensure(down.len() <= limit, "working tasks only stop as the settings allow", || {
        format!("{} has stopped, and {} slots are down", stopped.name(), down.len())
    })
}

/// Checks that at most one process uses the volume of the database, the only service with mounts.
pub(super) fn check_writers(world: &World) -> Verdict {
    let writers = world.state().tasks().filter(|task| {
        !task.spec.container.mounts.is_empty() && world.workers().has_process(task.id)
    });
    let names: Vec<String> =
        writers.map(|task| format!("{} on {:?}", task.name(), task.node_id)).collect();
    ensure(names.len() <= 1, "a volume has one writer", || format!("{names:?}"))
}
