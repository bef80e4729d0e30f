//! Selects nodes by spreading tasks evenly. The preferences `node.labels.zone` and
//! `node.labels.rack` form a tree of zones, racks and nodes. Each task goes to the zone with the
//! fewest tasks of its service, there to the rack with the fewest, and there to the best node.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::ops::Bound;

use store::State;
use types::{NodeId, Task};

use crate::filter::Requirements;
use crate::load::{Loads, PlannedNode};
use crate::order::{Order, SortedNodes};

/// Fields compare in this order, and smaller values have priority, as in Docker Swarm.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    failure_penalty: usize,
    service_tasks: u64,
    /// The tasks of all services.
    active_tasks: u64,
    /// Distinguishes equal nodes, so that the same state always results in the same plan.
    id: NodeId,
}

/// Tree of nodes with one level per preference.
#[derive(Debug, Default)]
struct Branch<'a> {
    /// Number of the service's tasks in this branch, including those on unsuitable nodes.
    tasks: u64,
    /// True after a task did not fit into this branch.
    is_full: bool,
    /// The branches of the next level, by the value of its preference.
    children: BTreeMap<&'a str, Branch<'a>>,
    /// Only at the last level.
    leaf: Option<Leaf>,
}

/// The nodes with the same values for all preferences. *Unused* nodes, on which this service has
/// neither tasks nor failures, come first, in the order of their active tasks in [`SortedNodes`].
/// The used nodes are only ranked when no unused node is suitable.
#[derive(Debug)]
struct Leaf {
    /// Identifies the leaf in [`SortedNodes`].
    index: usize,
    /// The number of active tasks and the node after which the search for an unused node continues.
    resume_at: Bound<(u64, NodeId)>,
    /// The used nodes, the best first. `None` until the unused ones have run out.
    used_nodes: Option<BinaryHeap<Reverse<Rank>>>,
}

pub(crate) struct SelectionInputs<'a> {
    pub(crate) state: &'a State,
    pub(crate) loads: &'a mut Loads,
    pub(crate) requirements: &'a Requirements<'a>,
    /// Returns the penalty of a node for recent failures of the service.
    pub(crate) penalty: &'a dyn Fn(NodeId) -> usize,
    /// Whether a node has enough measured memory for the next task.
    pub(crate) has_memory: &'a dyn Fn(NodeId) -> bool,
}

/// Distributes equal tasks over the nodes, one at a time.
pub(crate) struct Spread<'a> {
    root: Branch<'a>,
    sorted: &'a mut SortedNodes,
    inputs: SelectionInputs<'a>,
}

impl<'a> Spread<'a> {
    /// Builds the tree from `order`, which has the eligible nodes for each path of label values.
    pub(crate) fn new(order: &'a mut Order, inputs: SelectionInputs<'a>) -> Self {
        let leaves = &order.leaves;
        let sorted = &mut order.nodes;
        let mut tasks_by_leaf = vec![0; leaves.len()];
        // The numbers of tasks are only needed to choose between several branches.
        if leaves.len() > 1 {
            for (node, count) in inputs.loads.nodes_of(inputs.requirements.service) {
                if let Some(leaf) = sorted.leaf_of(node) {
                    tasks_by_leaf[leaf] += count;
                }
            }
        }
        let mut root = Branch::default();
        for (label_values, &index) in leaves {
            let mut branch = &mut root;
            for value in label_values {
                branch = branch.children.entry(value).or_default();
                branch.tasks += tasks_by_leaf[index];
            }
            branch.leaf = Some(Leaf { index, resume_at: Bound::Unbounded, used_nodes: None });
        }
        Self { root, sorted, inputs }
    }

    /// Selects the best node and adds the task to its load. `None` if the task fits on no node.
    pub(crate) fn place(&mut self, task: &Task) -> Option<NodeId> {
        let node = self.root.select(self.sorted, &self.inputs)?;
        self.inputs.loads.add_on(node, task);
        self.sorted.set_load(node, self.inputs.loads.active_tasks(node));
        Some(node)
    }
}

impl SelectionInputs<'_> {
    fn rank(&self, (active_tasks, id): (u64, NodeId)) -> Rank {
        Rank {
            failure_penalty: (self.penalty)(id),
            service_tasks: self.loads.tasks_of(self.requirements.service, id),
            active_tasks,
            id,
        }
    }

    fn is_suitable(&self, id: NodeId) -> bool {
        let node = self.state.node(id).map(|node| PlannedNode::new(node, self.loads));
        node.is_some_and(|node| self.requirements.check(node).is_ok()) && (self.has_memory)(id)
    }
}

impl Branch<'_> {
    fn select(&mut self, sorted: &SortedNodes, inputs: &SelectionInputs<'_>) -> Option<NodeId> {
        let selected = match &mut self.leaf {
            Some(leaf) => leaf.select(sorted, inputs),
            None => loop {
                // The branch with the fewest tasks, or the first of equal ones.
                let open = self.children.values_mut().filter(|branch| !branch.is_full);
                let Some(branch) = open.min_by_key(|branch| branch.tasks) else { break None };
                if let Some(node) = branch.select(sorted, inputs) {
                    break Some(node);
                }
            },
        };
        match selected {
            Some(_) => self.tasks += 1,
            None => self.is_full = true,
        }
        selected
    }
}

impl Leaf {
    fn select(&mut self, sorted: &SortedNodes, inputs: &SelectionInputs<'_>) -> Option<NodeId> {
        let nodes = sorted.of_leaf(self.index);
        let is_unused = |rank: &Rank| rank.failure_penalty == 0 && rank.service_tasks == 0;
        if self.used_nodes.is_none() {
            let rest = nodes.range((self.resume_at, Bound::Unbounded));
            let mut unused = rest.map(|entry| inputs.rank(*entry)).filter(is_unused);
            if let Some(best) = unused.find(|rank| inputs.is_suitable(rank.id)) {
                self.resume_at = Bound::Excluded((best.active_tasks, best.id));
                return Some(best.id);
            }
        }
        let used_nodes = self.used_nodes.get_or_insert_with(|| {
            let candidates = nodes.iter().map(|entry| inputs.rank(*entry));
            candidates.filter(|rank| !is_unused(rank)).map(Reverse).collect()
        });
        // Loads only grow, so an unsuitable node is dropped. The best one returns with the task.
        while let Some(Reverse(best)) = used_nodes.pop() {
            if inputs.is_suitable(best.id) {
                used_nodes.push(Reverse(Rank {
                    service_tasks: best.service_tasks + 1,
                    active_tasks: best.active_tasks + 1,
                    ..best
                }));
                return Some(best.id);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests;
