//! Work that spans several plans. The scheduler keeps the nodes sorted between them, and must still
//! decide as if it evaluated all nodes. Many tasks are divided over several plans.

use super::*;
use crate::filter::Requirements;
use crate::fixture::labeled_node;
use crate::load::PlannedNode;

/// The best node for a task with at most one preference, found by ranking all nodes: by the tasks
/// of the service in the zone, the zone's name, those tasks on the node, all its tasks, and its ID.
fn best_node(state: &State, task: &Task) -> Option<NodeId> {
    let mut loads = Loads::default();
    state.tasks().for_each(|task| loads.add(task));
    let requirements = Requirements::new(task.service_id, &task.spec, &task.host_ports);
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
        spec_with(|_| {}),
        spec_with(|task| task.placement.constraints = vec!["node.labels.zone!=a".into()]),
        spec_with(|task| task.placement.preferences = vec!["node.labels.zone".into()]),
        spec_with(|task| task.placement.max_replicas = 2),
        spec_with(|task| {
            task.placement.preferences = vec!["node.labels.zone".into()];
            task.resources.reservations.nano_cpus = 1_500_000_000;
        }),
    ];
    let mut world = World::with_nodes(0);
    // A linear congruential generator, so that every run has the same random changes.
    let mut dice = 11_usize;
    let mut roll = |sides: usize| {
        dice = dice.wrapping_mul(1_103_515_245).wrapping_add(12_345) % (1 << 31);
        (dice >> 8) % sides
    };
    let mut assigned = 0;
    // Each round adds, pauses or relabels one of 9 nodes, creates up to 4 tasks of one service,
    // checks each decision, and removes about every 20th task.
    for round in 0..300_u128 {
        let node_number = 1 + roll(9) as u128;
        let fresh = labeled_node(node_number, &[("zone", ["a", "b", "c"][roll(3)])]);
        let should_pause = roll(4) == 0;
        if world.state.node(fresh.id).is_none() {
            world.apply(vec![Action::Create(fresh.into())]);
        } else if should_pause {
            world.edit_node(node_number, |node| node.spec.availability = Availability::Pause);
        } else {
            // The new spec also ends a pause.
            world.edit_node(node_number, |node| node.spec = fresh.spec);
        }
        let spec_index = roll(specs.len());
        // Each round has its own ten task numbers, and each spec its own service.
        let new_task =
            |offset: u128| task(round * 10 + offset, spec_index as u128, &specs[spec_index]);
        world.create((0..roll(5) as u128).map(new_task).collect());
        for action in world.plan() {
            let (task_id, node) = match &action {
                Action::TaskAssign { task, node, .. } => (*task, Some(*node)),
                Action::TaskStatus { task, .. } => (*task, None),
                other => panic!("{other:?}"),
            };
            let planned = world.state.task(task_id).unwrap();
            assert_eq!(node, best_node(&world.state, planned), "round {round}");
            assigned += usize::from(node.is_some());
            world.apply(vec![action]);
        }
        let removed = world.state.tasks().filter(|_| roll(20) == 0);
        let remove = |id| Action::Remove { id: store::ObjectId::Task(id), version: None };
        let removals = removed.map(|task| remove(task.id)).collect();
        world.apply(removals);
    }
    assert!(assigned > 300, "on average, each round assigns a task: {assigned}");
}

#[test]
fn many_tasks_are_planned_in_parts() {
    let mut world = World::with_nodes(3);
    let limited = spec_with(|task| task.placement.max_replicas = 2_000);
    world.create((1..=12_000).map(|number| task(number, 1, &limited)).collect());
    let sizes: Vec<usize> = (0..4).map(|_| world.step().len()).collect();
    // Each step plans and applies. 6000 tasks fit, and the other 6000 get a reason. A plan has a
    // budget of 5000 tasks. In the second one, checking all nodes for the reason counts as a task.
    assert_eq!(sizes, [5_000, 4_999, 2_001, 0]);
    assert_eq!(world.state_and_reason(6_000), (TaskState::Assigned, ""));
    assert!(world.reason_of(12_000).contains("max replicas"));
}
