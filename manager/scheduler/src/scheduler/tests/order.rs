//! The scheduler keeps the nodes sorted between plans. These orders must lead to the same decisions
//! as an evaluation of all nodes.

use super::*;
use crate::filter::Requirements;
use crate::fixture::labeled;
use crate::load::PlannedNode;

/// The node that the documented spread rules select for a task with at most one preference, found
/// by ranking all nodes.
fn best_node(state: &State, task: &Task) -> Option<NodeId> {
    let mut loads = Loads::default();
    state.tasks().for_each(|task| loads.add(task));
    let requirements = Requirements::new(task.service_id, &task.spec, &[]);
    let preference = task.spec.placement.preferences.first();
    let zone = |node: &Node| preference.map(|preference| preference.value_on(node).to_owned());
    let service_tasks = |node: &Node| loads.tasks_of(task.service_id, node.id);
    let rank = |node: &&Arc<Node>| {
        let neighbors = state.nodes().filter(|other| zone(other) == zone(node));
        let in_zone: u64 = neighbors.map(|neighbor| service_tasks(neighbor)).sum();
        (in_zone, zone(node), service_tasks(node), loads.active_tasks(node.id), node.id)
    };
    let is_suitable =
        |node: &&Arc<Node>| requirements.check(PlannedNode::new(node, &loads)).is_ok();
    let best = state.nodes().filter(is_suitable).min_by_key(rank);
    best.map(|node| node.id)
}

#[test]
fn kept_orders_select_the_best_of_all_nodes() {
    let specs = [
        spec(|_| {}),
        spec(|task| task.placement.constraints = vec!["node.labels.zone!=a".into()]),
        spec(|task| task.placement.preferences = vec!["node.labels.zone".into()]),
        spec(|task| task.placement.max_replicas = 2),
        spec(|task| {
            task.placement.preferences = vec!["node.labels.zone".into()];
            task.resources.reservations.nano_cpus = 1_500_000_000;
        }),
    ];
    let mut bench = Bench::with_nodes(0);
    // A linear congruential generator, so that every run has the same random changes.
    let mut dice = 11_usize;
    let mut assigned = 0;
    let mut roll = |sides: usize| {
        dice = dice.wrapping_mul(1_103_515_245).wrapping_add(12_345) % (1 << 31);
        (dice >> 8) % sides
    };
    // Each round adds, pauses or relabels one of 9 nodes, creates up to 4 tasks of one service,
    // checks each decision, and removes about every 20th task.
    for round in 0..300_u128 {
        let number = 1 + roll(9) as u128;
        let zone = ["a", "b", "c"][roll(3)];
        match (bench.state.node(NodeId::from_number(number)), roll(4)) {
            (None, _) => {
                bench.apply(vec![Action::Create(labeled(number, &[("zone", zone)]).into())])
            }
            (_, 0) => bench.edit_node(number, |node| node.spec.availability = Availability::Pause),
            (_, _) => {
                bench.edit_node(number, |node| node.spec = labeled(number, &[("zone", zone)]).spec)
            }
        }
        let service = roll(specs.len());
        let new = (0..roll(5) as u128)
            .map(|number| task(round * 10 + number, service as u128, &specs[service]));
        bench.create(new.collect());
        for action in bench.plan() {
            let (task, node) = match &action {
                Action::TaskAssign { task, node, .. } => (*task, Some(*node)),
                Action::TaskStatus { task, .. } => (*task, None),
                other => panic!("{other:?}"),
            };
            let task = bench.state.task(task).unwrap();
            assert_eq!(node, best_node(&bench.state, task), "round {round}");
            assigned += usize::from(node.is_some());
            bench.apply(vec![action]);
        }
        let ended = bench
            .state
            .tasks()
            .filter(|_| roll(20) == 0)
            .map(|task| Action::Remove { id: store::ObjectId::Task(task.id), version: None });
        bench.apply(ended.collect());
    }
    assert!(assigned > 300, "enough tasks find a node: {assigned}");
}

#[test]
fn many_tasks_are_planned_in_parts() {
    let mut bench = Bench::with_nodes(3);
    let limited = spec(|task| task.placement.max_replicas = 2_000);
    bench.create((1..=12_000).map(|number| task(number, 1, &limited)).collect());
    let sizes: Vec<usize> = (0..4).map(|_| bench.step().len()).collect();
    // 6000 tasks fit, and the other 6000 get a reason. A plan has a budget of 5000 tasks, and
    // finding the reason costs the second plan one of them.
    assert_eq!(sizes, [5_000, 4_999, 2_001, 0]);
    assert_eq!(bench.status(6_000), (TaskState::Assigned, String::new()));
    assert!(bench.reason_of(12_000).contains("max replicas"));
}
