//! Allocated and released addresses. `allocate` takes the numbers of a task and a network.

use super::*;

#[test]
fn address_is_released_when_its_task_ends() {
    let mut world = World::new();
    let net = NetworkId::from_number(1);
    let holder = |world: &World| world.state.allocations().holder(net, "10.0.0.2".parse().unwrap());
    world.create(vec![network(1, "web", "10.0.0.0/29").into(), task(1).into(), task(2).into()]);
    world.apply(vec![allocate(1, 1, "10.0.0.2/29")]).unwrap();
    assert_eq!(holder(&world), Some(AddressOwner::Task(TaskId::from_number(1))));
    // This allocation was planned before the first was applied, and has the same address. It is
    // ignored, and task 2 waits for the next plan.
    world.apply(vec![allocate(2, 1, "10.0.0.2/29")]).unwrap();
    let second = world.state.task(TaskId::from_number(2)).unwrap();
    assert_eq!(second.status.state, TaskState::New);
    assert_eq!(world.state.tasks_on_network(net).count(), 1);

    let ended = |id| Action::TaskStatus {
        task: TaskId::from_number(id),
        status: status(TaskState::Failed),
    };
    world.apply(vec![ended(1)]).unwrap();
    assert_eq!(holder(&world), None, "released when the task has ended");
    world.apply(vec![allocate(2, 1, "10.0.0.2/29")]).unwrap();
    let remove = |id| Action::Remove { id: ObjectId::Task(TaskId::from_number(id)), version: None };
    world.apply(vec![remove(1)]).unwrap();
    let second_owner = Some(AddressOwner::Task(TaskId::from_number(2)));
    assert_eq!(holder(&world), second_owner, "removing the ended task does not release it");
    world.apply(vec![remove(2)]).unwrap();
    assert_eq!(world.state.allocations().addresses(net).count(), 0);
}

#[test]
fn allocation_continues_after_last_address_on_new_leader() {
    let mut world = World::new();
    let net = Arc::new(network(1, "web", "10.0.0.0/29"));
    world.create(vec![net.clone().into(), task(1).into()]);
    world.apply(vec![allocate(1, 1, "10.0.0.4/29")]).unwrap();
    let remove = Action::Remove { id: ObjectId::Task(TaskId::from_number(1)), version: None };
    world.apply(vec![remove]).unwrap();
    let restored = codec::decode_snapshot(&codec::encode_snapshot(&world.state)).unwrap();
    assert_eq!(restored.allocations(), world.state.allocations());
    let mut allocations = restored.allocations().clone();
    let mut allocated = vec![];
    let owner = AddressOwner::Task(TaskId::from_number(2));
    while let Some(address) = allocations.take(&net, &net.subnets[0], owner) {
        allocated.push(address.to_string());
    }
    assert_eq!(allocated, ["10.0.0.5", "10.0.0.6", "10.0.0.2", "10.0.0.3", "10.0.0.4"]);
    assert_eq!(allocations.free(&net, &net.subnets[0]), 0);
    allocations.release(net.id, "10.0.0.3".parse().unwrap());
    assert_eq!(allocations.free(&net, &net.subnets[0]), 1);

    let remove = Action::Remove { id: ObjectId::Network(net.id), version: None };
    world.apply(vec![remove]).unwrap();
    assert_eq!(world.state.allocations(), &Allocations::default());
}
