//! Selects tasks that have a better node than their own.
//!
//! Nodes compare as in the scheduler: by the service's tasks in each of their branches, then by its
//! tasks on the node, then by all tasks on the node. A branch is a set of nodes with equal values
//! for the first spread preferences, such as a zone. A task only moves to a node that ranks
//! strictly better than its own would without it, so tasks never move back and forth.

use std::collections::{BTreeMap, HashMap};

use store::State;
use types::container_spec::MountKind;
use types::rebalance::TaskMove;
use types::{Node, NodeId, Service, Task, TaskState};

use crate::filter::{Requirements, is_ready};
use crate::load::{Loads, PlannedNode};

/// Maximum number of rounds in [`expected_moves`]. Each has at most one move per service.
const ROUNDS_MAX: usize = 1000;

/// The reason why no task of the service can move.
#[must_use]
pub fn rebalancing_obstacle(service: &Service) -> Option<String> {
    let spec = &service.spec;
    if spec.mode.replicas().is_none() {
        return Some(format!("its mode is {}", spec.mode.as_str()));
    }
    match spec.task.lasting_data() {
        Some(mount) if mount.kind == MountKind::Volume => {
            Some(format!("its data is in volume {}", mount.source))
        }
        Some(mount) => Some(format!("it can write to {} on its node", mount.source)),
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
    let mut moves: Vec<_> =
        started.filter_map(|moving| Some((&**state.task(moving.task)?, moving.to))).collect();
    for _ in 0..ROUNDS_MAX {
        unfinished.retain_mut(|movable| {
            let next = movable.take_next(&projection, &|_| true);
            let Some((task, to)) = next else { return false };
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
    arrivals: HashMap<NodeId, usize>,
}

impl<'s> Projection<'s> {
    pub(super) fn new(state: &'s State) -> Self {
        let mut this = Self { state, loads: Loads::default(), arrivals: HashMap::new() };
        state.tasks().for_each(|task| this.loads.add(task));
        for service in state.services() {
            for moving in &service.rebalancing.moves {
                let runnable =
                    state.tasks_in_slot(service.id, moving.slot).filter(|task| task.is_runnable());
                let (old, new): (Vec<_>, Vec<_>) =
                    runnable.partition(|task| task.id == moving.task);
                // While the old task runs, the move counts as one task on the target, whether its
                // replacement exists or not. Afterwards it is an arrival until the new task runs.
                if let Some(old) = old.first() {
                    new.iter().for_each(|task| this.loads.remove(task));
                    this.add_move(old, moving.to);
                } else if new.iter().any(|task| task.status.state < TaskState::Running) {
                    *this.arrivals.entry(moving.to).or_default() += 1;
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
        self.loads.claim(to, task);
        *self.arrivals.entry(to).or_default() += 1;
    }

    /// Number of tasks that are moving to a node.
    pub(super) fn arrivals(&self, node: NodeId) -> usize {
        self.arrivals.get(&node).copied().unwrap_or_default()
    }
}

/// The tasks of a service that can move.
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
        for moving in started {
            slots.remove(&moving.slot);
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
        sources.sort_by_cached_key(|(node, _)| std::cmp::Reverse(ranking.rank(node, node)));
        let spec = &self.service.spec.task;
        let keys = state.cluster().map_or(&[][..], |cluster| &cluster.spec.trusted_keys);
        let mut tried_branches = std::collections::HashSet::new();
        for (from, task) in sources {
            // The other nodes of a branch have even less to gain than its busiest one.
            if !tried_branches.insert(ranking.preference_values(from)) {
                continue;
            }
            let requirements = Requirements::new(task.service_id, spec, &task.host_ports)
                .with_trusted_keys(keys, spec);
            let mut best_rank = ranking.rank(from, from);
            let mut best = from.id;
            for node in state.nodes() {
                let rank = ranking.rank(node, from);
                if rank < best_rank
                    && is_target(node)
                    && requirements.check(PlannedNode::new(node, loads)).is_ok()
                {
                    best_rank = rank;
                    best = node.id;
                }
            }
            if best != from.id {
                return Some((self.by_node.get_mut(&from.id)?.pop()?, best));
            }
        }
        None
    }
}

/// The order of the nodes for a service.
struct Ranking<'a> {
    service: &'a Service,
    loads: &'a Loads,
    /// The number of the service's tasks in each branch, by the values that lead to the branch.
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
            count.saturating_sub(u64::from(path[..depth] == source_path[..depth]))
        });
        let leaving = u64::from(node.id == from.id);
        (
            branches.collect(),
            self.loads.tasks_of(self.service.id, node.id).saturating_sub(leaving),
            self.loads.active_tasks(node.id).saturating_sub(leaving),
        )
    }
}
