//! Nodes with a bad disk or without a controller.

use types::fitness::{CgroupController, DiskState};

use super::*;

fn set_disk(world: &mut World, number: u128, disk: DiskState) {
    world.edit_node(number, |node| node.description.as_mut().unwrap().disk = disk);
}

#[test]
fn tasks_wait_for_a_usable_disk() {
    for (disk, reason) in [
        (DiskState::Full, "the disk is nearly full"),
        (DiskState::ReadOnly, "the disk is read-only"),
        (DiskState::Unfit, "the file system does not support overlayfs"),
    ] {
        let mut world = World::with_nodes(1);
        set_disk(&mut world, 1, disk);
        let spec = spec_with(|_| {});
        world.create(vec![task(1, 1, &spec), placed(2, 2, &spec, 1, TaskState::Pending)]);
        world.step();
        for number in [1, 2] {
            assert_eq!(world.reason_of(number), format!("no suitable node ({reason} on 1 node)"));
        }
        set_disk(&mut world, 1, DiskState::Usable);
        world.step();
        assert_eq!([1, 2].map(|number| world.state_of(number)), [TaskState::Assigned; 2]);
    }
}

#[test]
fn a_full_node_only_takes_back_what_it_has_run() {
    let same = spec_with(|_| {});
    for (disk, spec, expected) in [
        (DiskState::Full, same.clone(), vec![3]),
        (DiskState::Full, reserving_cpus(1), vec![]),
        (DiskState::ReadOnly, same.clone(), vec![]),
    ] {
        let mut world = World::with_nodes(1);
        set_disk(&mut world, 1, disk);
        // The new slots have waited longer than the successor, and must not take its place.
        world.create(vec![
            placed(9, 1, &same, 1, TaskState::Failed),
            task(1, 1, &spec),
            task(2, 1, &spec),
        ]);
        world.create(vec![Task { slot: 9, ..task(3, 1, &spec) }]);
        for _ in 0..3 {
            world.step();
        }
        let assigned = (1..=3).filter(|number| world.state_of(*number) == TaskState::Assigned);
        assert_eq!(assigned.collect::<Vec<_>>(), expected, "{disk:?}");
    }
}

#[test]
fn only_tasks_with_a_limit_need_its_controller() {
    let mut world = World::with_nodes(1);
    world.edit_node(1, |node| {
        node.description.as_mut().unwrap().missing_controllers = vec![CgroupController::Memory];
    });
    let with_memory = spec_with(|spec| spec.resources.limits.memory_bytes = 64 << 20);
    let with_pids = spec_with(|spec| spec.resources.limits.pids = 10);
    world.create(vec![task(1, 1, &with_memory), task(2, 2, &with_pids)]);
    world.step();
    assert_eq!(world.reason_of(1), "no suitable node (no memory controller on 1 node)");
    assert_eq!(world.state_of(2), TaskState::Assigned);
}
