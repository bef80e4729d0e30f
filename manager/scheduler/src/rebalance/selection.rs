//! Selects tasks that have a better node than their own.
//!
//! Nodes compare as in the scheduler: by the service's tasks in each of their branches, then by its
//! tasks on the node, then by all tasks on the node. With the preferences zone and rack, a node's
//! *branches* are its zone, and its rack in that zone. A task only moves to a node that ranks
//! strictly better than its own would without it, so tasks never move back and forth.

use std::collections::{BTreeMap, HashMap, HashSet};

use store::State;
use types::container_spec::MountKind;
use types::rebalance::TaskMove;
use types::{Node, NodeId, Service, Task, TaskState};
use volumes::Volumes;

use crate::filter::{Requirements, is_ready};
use crate::load::{Loads, PlannedNode};

/// Limits the time of [`expected_moves`]. Each round has at most one move per service.
const ROUNDS_MAX: usize = 1000;

/// The reason why no task of the service can move, or `None` if they can.
#[must_use]
pub fn rebalancing_obstacle(state: &State, service: &Service) -> Option<String> {
    let spec = &service.spec;
    if spec.mode.replicas().is_none() {
        return Some(format!("its mode is {}", spec.mode.as_str()));
    }
    if service.is_migration() {
        return Some("it is a migration".to_owned());
    }
    // Data that outlives a task is in a named volume or in a writable bind mount.
    match spec.task.lasting_data() {
        Some(mount) if mount.kind == MountKind::Volume => {
            Some(format!("its data is in volume {}", mount.source))
        }
        Some(mount) => Some(format!("it can write to {} on its node", mount.source)),
        None if Volumes::new(state).node_of_paths(service).is_some() => {
            Some("it needs a path or a device of its node".to_owned())
        }
        None => service.is_changing().then(|| "its update has not ended".to_owned()),
    }
}

/// The tasks of these services that would move, with their new nodes.
#[must_use]
pub fn expected_moves<'s>(state: &'s State, services: &[&'s Service]) -> Vec<(&'s Task, NodeId)> {
    let mut projection = Projection::new(state);
    let mut unfinished: Vec<_> = services
        .iter()
        .map(|service| Movable::new(state, service, &service.rebalancing.moves))
        .collect();
    let started = services.iter().flat_map(|service| &service.rebalancing.moves);
    let with_task = |task_move: &TaskMove| Some((&**state.task(task_move.task)?, task_move.to));
    let mut moves: Vec<(&Task, NodeId)> = started.filter_map(with_task).collect();
    let any_node = |_: &Node| true;
    for _ in 0..ROUNDS_MAX {
        unfinished.retain_mut(|movable| {
            let Some((task, to)) = movable.take_next(&projection, &any_node) else { return false };
            projection.add_move(task, to);
            moves.push((task, to));
            true
        });
    }
    moves
}

/// The load of the nodes after the moves that have started.
pub(super) struct Projection<'s> {
    state: &'s State,
    loads: Loads,
    /// Number of tasks that are moving to each node.
    arrivals: HashMap<NodeId, usize>,
}

impl<'s> Projection<'s> {
    pub(super) fn new(state: &'s State) -> Self {
        let mut this = Self { state, loads: Loads::of(state.tasks()), arrivals: HashMap::new() };
        for service in state.services() {
            for task_move in &service.rebalancing.moves {
                let in_slot = state.tasks_in_slot(service.id, task_move.slot);
                let runnable = in_slot.filter(|task| task.is_runnable());
                let (old, new): (Vec<_>, Vec<_>) =
                    runnable.partition(|task| task.id == task_move.task);
                // While the old task runs, the move counts as one task on the target, whether its
                // replacement exists or not. Afterwards it is an arrival until the new task runs.
                if let Some(old) = old.first() {
                    new.iter().for_each(|task| this.loads.remove(task));
                    this.add_move(old, task_move.to);
                } else if new.iter().any(|task| task.status.state < TaskState::Running) {
                    *this.arrivals.entry(task_move.to).or_default() += 1;
                }
            }
        }
        this
    }

    /// Counts a task on the target of its move.
    pub(super) fn add_move(&mut self, task: &Task, to: NodeId) {
        self.loads.remove(task);
        // The old task keeps its resources and ports until it has stopped.
        self.loads.add(&Task { desired_state: TaskState::Shutdown, ..task.clone() });
        self.loads.add_on(to, task);
        *self.arrivals.entry(to).or_default() += 1;
    }

    pub(super) fn arrivals(&self, node: NodeId) -> usize {
        self.arrivals.get(&node).copied().unwrap_or_default()
    }
}

/// The tasks of a service that can move: they run on a ready node, and are alone in their slot.
pub(super) struct Movable<'s> {
    service: &'s Service,
    by_node: BTreeMap<NodeId, Vec<&'s Task>>,
}

impl<'s> Movable<'s> {
    pub(super) fn new(state: &'s State, service: &'s Service, started: &[TaskMove]) -> Self {
        let mut slots: BTreeMap<u64, Vec<&Task>> = BTreeMap::new();
        for task in state.tasks_of_service(service.id).filter(|task| task.is_runnable()) {
            slots.entry(task.slot).or_default().push(task);
        }
        for task_move in started {
            slots.remove(&task_move.slot);
        }
        let mut by_node: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for tasks in slots.values() {
            if let [task] = tasks[..]
                && task.status.state == TaskState::Running
                && let Some(node) = task.node_id.and_then(|id| state.node(id))
                && is_ready(node)
            {
                by_node.entry(node.id).or_default().push(task);
            }
        }
        Self { service, by_node }
    }

    /// Takes a task from the busiest node for which there is a better one.
    pub(super) fn take_next(
        &mut self,
        projection: &Projection<'_>,
        is_target: &dyn Fn(&Node) -> bool,
    ) -> Option<(&'s Task, NodeId)> {
        let state = projection.state;
        let loads = &projection.loads;
        let ranking = Ranking::new(self.service, projection);
        let mut sources: Vec<_> = self
            .by_node
            .iter()
            .filter_map(|(id, tasks)| Some((state.node(*id)?, *tasks.last()?)))
            .collect();
        // The busiest node comes first, ranked as it would be without one of its tasks.
        sources.sort_by_cached_key(|(node, _)| std::cmp::Reverse(ranking.rank(node, node)));
        let spec = &self.service.spec.task;
        let mut tried_branches = HashSet::new();
        for (from, task) in sources {
            // If no task can leave the busiest node of a branch, none can leave the others.
            if !tried_branches.insert(ranking.preference_values(from)) {
                continue;
            }
            let requirements = Requirements::new(task.service_id, spec, &task.host_ports);
            let mut best_rank = ranking.rank(from, from);
            let mut best = from.id;
            for node in state.nodes() {
                let rank = ranking.rank(node, from);
                if rank < best_rank
                    && is_target(node)
                    && !node.is_about_to_drain()
                    && requirements.check(PlannedNode::new(node, loads)).is_ok()
                {
                    best_rank = rank;
                    best = node.id;
                }
            }
            if best != from.id {
                self.by_node.get_mut(&from.id)?.pop();
                return Some((task, best));
            }
        }
        None
    }
}

/// The order of the nodes for a service.
struct Ranking<'a> {
    service: &'a Service,
    loads: &'a Loads,
    /// The number of the service's tasks in each branch, by its *path*: the values of the labels.
    branches: HashMap<Vec<&'a str>, u64>,
}

impl<'a> Ranking<'a> {
    fn new(service: &'a Service, projection: &'a Projection<'_>) -> Self {
        let mut this = Self { service, loads: &projection.loads, branches: HashMap::new() };
        for (id, count) in projection.loads.nodes_of(service.id) {
            let path =
                projection.state.node(id).map_or(vec![], |node| this.preference_values(node));
            for depth in 1..=path.len() {
                *this.branches.entry(path[..depth].to_vec()).or_default() += count;
            }
        }
        this
    }

    fn preference_values(&self, node: &'a Node) -> Vec<&'a str> {
        let preferences = self.service.spec.task.placement.preferences.iter();
        preferences.map(|preference| preference.value_on(node)).collect()
    }

    /// The rank of a node if `from` had one task less: the service's tasks in each of the node's
    /// branches, the service's tasks on the node, and all tasks on it. Lower is better.
    fn rank(&self, node: &'a Node, from: &'a Node) -> (Vec<u64>, u64, u64) {
        let path = self.preference_values(node);
        let source_path = self.preference_values(from);
        let branches = (1..=path.len()).map(|depth| {
            let count = self.branches.get(&path[..depth]).copied().unwrap_or_default();
            let is_source_branch = path[..depth] == source_path[..depth];
            count.saturating_sub(u64::from(is_source_branch))
        });
        let leaving = u64::from(node.id == from.id);
        (
            branches.collect(),
            self.loads.tasks_of(self.service.id, node.id).saturating_sub(leaving),
            self.loads.active_tasks(node.id).saturating_sub(leaving),
        )
    }
}
