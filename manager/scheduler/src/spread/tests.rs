//! Distribution of tasks over nodes and *branches*: nodes with the same value of a preferred label.
//! Nodes are numbered from 1, and have 4 CPUs. `with_tasks` and `with_failures` take the number of
//! a node first and a count last. The expected arrays have the number of new tasks on each node.

use std::collections::BTreeMap;
use std::sync::Arc;

use store::{Action, Transaction};
use types::{Node, ServiceId, TaskSpec, TaskState, Timestamp, Version};

use super::*;
use crate::fixture::{labeled_node, node, placed, task};
use crate::order::Orders;

const SERVICE: u128 = 1;
const OTHER_SERVICE: u128 = 2;

struct Case {
    nodes: Vec<Node>,
    spec: TaskSpec,
    loads: Loads,
    failures: BTreeMap<NodeId, usize>,
    last_task_number: u128,
}

impl Case {
    fn new(nodes: impl IntoIterator<Item = Node>) -> Self {
        Self {
            nodes: nodes.into_iter().collect(),
            spec: TaskSpec::default(),
            loads: Loads::default(),
            failures: BTreeMap::new(),
            last_task_number: 0,
        }
    }

    /// Adds running tasks of a service to a node.
    fn with_tasks(mut self, node: u128, service: u128, count: u128) -> Self {
        for _ in 0..count {
            self.last_task_number += 1;
            let spec = Arc::new(TaskSpec::default());
            let running = placed(self.last_task_number, service, &spec, node, TaskState::Running);
            self.loads.add(&running);
        }
        self
    }

    /// Sets the penalty of a node. The scheduler counts no fewer than 5 failures.
    fn with_failures(mut self, node: u128, failures: usize) -> Self {
        self.failures.insert(NodeId::from_number(node), failures);
        self
    }

    fn with_spec(mut self, edit: impl FnOnce(&mut TaskSpec)) -> Self {
        edit(&mut self.spec);
        self
    }

    fn spread_over(self, preferences: &[&str]) -> Self {
        let preferences = preferences.iter().map(|&text| text.into()).collect();
        self.with_spec(|spec| spec.placement.preferences = preferences)
    }

    /// Places up to `count` tasks, and returns the number that each node has received.
    fn distribute(&self, count: usize) -> Vec<usize> {
        let requirements = Requirements::new(ServiceId::from_number(SERVICE), &self.spec, &[]);
        let mut state = State::default();
        let actions = self.nodes.iter().map(|node| Action::Create(node.clone().into()));
        let transaction = Transaction { now: Timestamp::default(), actions: actions.collect() };
        state.apply(Version { index: 1 }, &transaction).unwrap();
        let mut orders = Orders::default();
        let mut loads = self.loads.clone();
        let order = orders.get(&self.spec.placement, &state, &loads);
        let inputs = SelectionInputs {
            has_memory: &|_| true,
            state: &state,
            loads: &mut loads,
            requirements: &requirements,
            penalty: &|node| self.failures.get(&node).copied().unwrap_or(0),
        };
        let mut spread = Spread::new(order, inputs);
        let new_task = task(0, SERVICE, &Arc::new(self.spec.clone()));
        let mut distributed: BTreeMap<NodeId, usize> = BTreeMap::new();
        for node in (0..count).filter_map(|_| spread.place(&new_task)) {
            *distributed.entry(node).or_default() += 1;
        }
        self.nodes.iter().map(|node| distributed.get(&node.id).copied().unwrap_or(0)).collect()
    }
}

fn equal_nodes(count: u128) -> Case {
    Case::new((1..=count).map(node))
}

#[test]
fn equal_nodes_get_equal_numbers_of_tasks() {
    assert_eq!(equal_nodes(3).distribute(0), [0, 0, 0]);
    assert_eq!(equal_nodes(3).distribute(7), [3, 2, 2]);
    assert_eq!(equal_nodes(4).distribute(8), [2, 2, 2, 2]);
    assert!(equal_nodes(0).distribute(3).is_empty());
}

#[test]
fn existing_differences_are_balanced() {
    assert_eq!(equal_nodes(3).with_tasks(1, SERVICE, 3).distribute(3), [0, 2, 1]);
    let uneven = equal_nodes(3).with_tasks(1, SERVICE, 2).with_tasks(2, SERVICE, 1);
    assert_eq!(uneven.distribute(6), [1, 2, 3]);
}

#[test]
fn tasks_of_service_have_priority_over_total() {
    let case = || equal_nodes(2).with_tasks(1, OTHER_SERVICE, 5).with_tasks(2, SERVICE, 1);
    assert_eq!(case().distribute(1), [1, 0], "fewer tasks of the service, but more in total");
    assert_eq!(case().distribute(2), [1, 1], "fewer tasks in total");
}

#[test]
fn nodes_with_failures_are_used_last() {
    assert_eq!(equal_nodes(2).with_failures(1, 5).distribute(3), [0, 3]);
    assert_eq!(equal_nodes(2).with_failures(1, 7).with_failures(2, 6).distribute(3), [0, 3]);
    assert_eq!(equal_nodes(1).with_failures(1, 9).distribute(3), [3], "it is the only node");
    let full = equal_nodes(2).with_failures(1, 5).with_spec(|spec| spec.placement.max_replicas = 2);
    assert_eq!(full.distribute(3), [1, 2]);
}

#[test]
fn filters_apply_after_each_assignment() {
    let limited = equal_nodes(2).with_spec(|spec| spec.placement.max_replicas = 2);
    assert_eq!(limited.distribute(9), [2, 2]);
    let reserving =
        equal_nodes(2).with_spec(|spec| spec.resources.reservations.nano_cpus = 1_500_000_000);
    assert_eq!(reserving.distribute(9), [2, 2], "two times 1.5 of 4 processors");
}

fn nodes_in_zones() -> Vec<Node> {
    vec![
        labeled_node(1, &[("zone", "a"), ("rack", "1")]),
        labeled_node(2, &[("zone", "a"), ("rack", "1")]),
        labeled_node(3, &[("zone", "a"), ("rack", "2")]),
        labeled_node(4, &[("zone", "b"), ("rack", "1")]),
    ]
}

#[test]
fn zones_get_equal_numbers_of_tasks() {
    let case = || Case::new(nodes_in_zones()).spread_over(&["node.labels.zone"]);
    assert_eq!(case().distribute(6), [1, 1, 1, 3]);
    assert_eq!(case().distribute(7), [2, 1, 1, 3], "the remainder goes to the first branch");
    assert_eq!(case().with_tasks(4, SERVICE, 4).distribute(4), [2, 1, 1, 0], "old tasks count");
}

#[test]
fn preferences_are_nested() {
    let case = Case::new(nodes_in_zones()).spread_over(&["node.labels.zone", "node.labels.rack"]);
    assert_eq!(case.distribute(8), [1, 1, 2, 4]);
}

#[test]
fn unlabeled_nodes_form_a_branch() {
    let unlabeled = Case::new(nodes_in_zones().into_iter().chain([node(5)]));
    assert_eq!(unlabeled.spread_over(&["node.labels.zone"]).distribute(6), [1, 1, 0, 2, 2]);
}

#[test]
fn full_branches_are_skipped() {
    let case = Case::new(nodes_in_zones())
        .spread_over(&["node.labels.zone"])
        .with_spec(|spec| spec.placement.max_replicas = 1);
    assert_eq!(case.distribute(6), [1, 1, 1, 1]);
    let constrained = Case::new(nodes_in_zones())
        .spread_over(&["node.labels.zone"])
        .with_spec(|spec| spec.placement.constraints = vec!["node.labels.zone==a".into()]);
    assert_eq!(constrained.distribute(4), [2, 1, 1, 0]);
}

#[test]
fn engine_labels_are_supported_and_others_ignored() {
    let mut nodes = vec![node(1), node(2), node(3)];
    for (node, disk) in nodes.iter_mut().zip(["ssd", "ssd", "hdd"]) {
        let description = node.description.as_mut().unwrap();
        description.engine_labels.insert("disk".into(), disk.into());
    }
    let spread_over = |preference: &str| Case::new(nodes.clone()).spread_over(&[preference]);
    assert_eq!(spread_over("engine.labels.disk").distribute(4), [1, 1, 2]);
    // These are not a label, lack its name, or lack its prefix.
    for other in ["node.hostname", "node.labels.", "disk"] {
        assert_eq!(spread_over(other).distribute(3), [1, 1, 1], "{other}");
    }
}
