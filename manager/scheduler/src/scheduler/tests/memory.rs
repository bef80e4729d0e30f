//! Placement by measured memory. Each node has 1000 bytes, of which 50 should stay free.

use types::ServiceId;
use types::memory::{MemoryReport, NodeMemory};

use super::*;

/// Nodes with this much free memory. Task 1 of service 1 runs on node 1, and uses 300 bytes.
fn measured(free: &[u64]) -> World {
    let mut world = World::with_nodes(free.len() as u128);
    world.create(vec![placed(1, 1, &spec_with(|_| {}), 1, TaskState::Running)]);
    for (number, &free_bytes) in (1..).zip(free) {
        let node = NodeMemory { total_bytes: 1000, free_bytes };
        let mut report = MemoryReport { node, ..MemoryReport::default() };
        if number == 1 {
            report.tasks.insert(TaskId::from_number(1), 300);
            report.services.insert(ServiceId::from_number(1), 300);
        }
        world.scheduler.memory.change(|reports| {
            reports.insert(NodeId::from_number(number), Arc::new(report));
        });
    }
    world
}

#[test]
fn nodes_without_enough_memory_come_last() {
    for batch_size in [3, 1] {
        let mut world = measured(&[0, 349, 650]);
        for numbers in [2, 3, 4].chunks(batch_size) {
            world.create(
                numbers.iter().map(|&number| task(number, 1, &spec_with(|_| {}))).collect(),
            );
            world.step();
        }
        let nodes = [2, 3, 4].map(|number| world.task(number).node_id.unwrap());
        assert_eq!(nodes, [3, 3, 2].map(NodeId::from_number));
    }
}

#[test]
fn stand_in_waits_for_memory_only_until_its_node_is_down() {
    for (free, expected) in [(350, TaskState::Assigned), (349, TaskState::Pending)] {
        let mut world = measured(&[700, free]);
        world.edit_node(1, |node| {
            node.status.state = NodeState::Unknown;
            node.status.is_unreachable = true;
        });
        world.create(vec![Task { slot: 1, ..task(2, 1, &spec_with(|_| {})) }]);
        world.step();
        assert_eq!(world.step(), []);
        assert_eq!(world.state_of(2), expected);
        assert_eq!(world.reason_of(2).contains("free memory"), expected == TaskState::Pending);
        world.edit_node(1, |node| node.status.state = NodeState::Down);
        world.step();
        assert_eq!(world.state_of(2), TaskState::Assigned);
    }
}
