//! Allocated and released addresses. `allocate` takes the numbers of a task and a network.

use super::*;

#[test]
fn address_is_released_when_its_task_ends() {
    let mut world = World::default();
    let network_id = NetworkId::from_number(1);
    let holder =
        |world: &World| world.state.allocations().holder(network_id, "10.0.0.2".parse().unwrap());
    world.create(vec![network(1, "web", "10.0.0.0/29").into(), task(1).into(), task(2).into()]);
    world.apply(vec![allocate(1, 1, "10.0.0.2/29")]).unwrap();
    assert_eq!(holder(&world), Some(AddressOwner::Task(TaskId::from_number(1))));
    // This allocation was planned before the first was applied, and has the same address. It is
    // ignored, and task 2 waits for the next plan.
    world.apply(vec![allocate(2, 1, "10.0.0.2/29")]).unwrap();
    let second = world.state.task(TaskId::from_number(2)).unwrap();
    assert_eq!(second.status.state, TaskState::New);
    assert_eq!(world.state.tasks_on_network(network_id).count(), 1);

    let ended =
        Action::TaskStatus { task: TaskId::from_number(1), status: status(TaskState::Failed) };
    world.apply(vec![ended]).unwrap();
    assert_eq!(holder(&world), None, "released when the task has ended");
    world.apply(vec![allocate(2, 1, "10.0.0.2/29")]).unwrap();
    let remove_task = |id| remove(ObjectId::Task(TaskId::from_number(id)));
    world.apply(vec![remove_task(1)]).unwrap();
    let second_task = Some(AddressOwner::Task(TaskId::from_number(2)));
    assert_eq!(holder(&world), second_task, "removing the ended task does not release it");
    world.apply(vec![remove_task(2)]).unwrap();
    assert_eq!(world.state.allocations().addresses(network_id).count(), 0);
}

#[test]
fn allocation_continues_after_last_address_on_new_leader() {
    let mut world = World::default();
    let web = Arc::new(network(1, "web", "10.0.0.0/29"));
    world.create(vec![web.clone().into(), task(1).into()]);
    world.apply(vec![allocate(1, 1, "10.0.0.4/29")]).unwrap();
    world.apply(vec![remove(ObjectId::Task(TaskId::from_number(1)))]).unwrap();
    // A new leader may know the state only from a snapshot.
    let restored = codec::decode_snapshot(&codec::encode_snapshot(&world.state)).unwrap();
    assert_eq!(restored.allocations(), world.state.allocations());
    let mut allocations = restored.allocations().clone();
    let mut allocated = vec![];
    let holder = AddressOwner::Task(TaskId::from_number(2));
    while let Some(address) = allocations.take(&web, &web.subnets[0], holder) {
        allocated.push(address.to_string());
    }
    // The search continues after .4, wraps around, and skips the gateway .1.
    assert_eq!(allocated, ["10.0.0.5", "10.0.0.6", "10.0.0.2", "10.0.0.3", "10.0.0.4"]);
    assert_eq!(allocations.free(&web, &web.subnets[0]), 0);
    allocations.release(web.id, "10.0.0.3".parse().unwrap());
    assert_eq!(allocations.free(&web, &web.subnets[0]), 1);

    world.apply(vec![remove(ObjectId::Network(web.id))]).unwrap();
    assert_eq!(world.state.allocations(), &Allocations::default(), "the position is forgotten");
}
