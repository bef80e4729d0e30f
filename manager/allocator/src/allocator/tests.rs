//! Tests allocation, uniqueness and exhaustion in a [`World`], whose `settle` applies plans until
//! nothing changes. Objects have numeric IDs: `service_on(1, &[2], &[])` is service 1 on network 2
//! without ports, `ingress(9)` is network 9, and `create_task(3, 1)` creates task 3 of service 1.
//! `port` takes the published port (0 allocates one from 30000 on) and the target port. Subnets
//! read "SUBNET GATEWAY VNI". VNIs start at 4096, and subnets that share one are a *segment*.

use std::collections::BTreeSet;
use std::sync::Arc;

use store::{Action, ObjectId};
use types::network::{EndpointMode, NetworkAttachmentSpec, NetworkDriver, PublishMode};
use types::{NetworkId, Service, ServiceId, Task, TaskId, TaskState, TaskStatus};

use crate::fixture::{World, ingress, network, port, service_on};

fn update_service(world: &mut World, id: u128, change: impl FnOnce(&mut Service)) {
    let stored = world.state.service(ServiceId::from_number(id)).unwrap();
    let mut changed = Service::clone(stored);
    change(&mut changed);
    world.apply(vec![Action::Update(changed.into())]);
}

fn remove_service(world: &mut World, id: u128) {
    let id = ObjectId::Service(ServiceId::from_number(id));
    world.apply(vec![Action::Remove { id, version: None }]);
}

#[test]
fn tasks_without_networks_become_pending() {
    let mut world = World::new();
    world.create(service_on(1, &[], &[]));
    for id in 1..=450 {
        world.create_task(id, 1);
    }
    let plan = world.plan();
    let sizes: Vec<_> = plan.transactions.iter().map(Vec::len).collect();
    assert_eq!(sizes, [200, 200, 50], "a transaction has at most 200 actions");
    assert_eq!(world.plan(), plan, "the plan is repeated until it is committed");
    world.settle();
    let pending = |task: &&Arc<Task>| task.status.state == TaskState::Pending;
    assert_eq!(world.state.tasks().filter(pending).count(), 450);
    assert!(world.virtual_ips(1).is_empty());
    assert!(world.published_ports(1).is_empty());
}

#[test]
fn network_service_and_tasks_get_addresses() {
    let mut world = World::new();
    world.create(network(1, "web", &[]));
    world.create(service_on(1, &[1], &[]));
    world.create_task(1, 1);
    world.create_task(2, 1);
    world.settle();
    assert_eq!(world.subnets(1), ["10.0.0.0/24 10.0.0.1 4096"]);
    assert_eq!(world.virtual_ips(1), ["10.0.0.2/24"]);
    assert!(world.published_ports(1).is_empty());
    assert_eq!(world.addresses_or_reason(1), "10.0.0.3");
    assert_eq!(world.addresses_or_reason(2), "10.0.0.4");
    assert_eq!(world.task(1).attachments[0].aliases, ["alias1"], "`service_on` sets this alias");
    assert_eq!(world.task(1).status.message, "pending task scheduling");
}

#[test]
fn automatic_subnets_avoid_user_subnets() {
    let mut world = World::with_pools(&[("10.0.0.0/22", 24), ("192.168.0.0/16", 28)]);
    world.create(network(1, "mine", &["10.0.1.128/25"]));
    for id in 2..=6 {
        world.create(network(id, &format!("n{id}"), &[]));
    }
    world.settle();
    let subnets: Vec<_> = (1..=6).flat_map(|id| world.subnets(id)).collect();
    let expected = [
        "10.0.1.128/25 10.0.1.129 4096",
        "10.0.0.0/24 10.0.0.1 4097",
        "10.0.2.0/24 10.0.2.1 4098",
        "10.0.3.0/24 10.0.3.1 4099",
        "192.168.0.0/28 192.168.0.1 4100",
        "192.168.0.16/28 192.168.0.17 4101",
    ];
    assert_eq!(subnets, expected);
}

#[test]
fn address_families_share_a_segment() {
    let mut world = World::new();
    let mut dual = network(1, "dual", &["10.1.0.0/24", "10.2.0.0/24", "fd00:1::/64"]);
    dual.spec.pools[1].gateway = Some("10.2.0.9".parse().unwrap());
    world.create(dual);
    let mut automatic = network(2, "automatic", &[]);
    automatic.spec.ipv6 = true;
    world.create(automatic);
    world.create(service_on(1, &[1, 2], &[]));
    world.create_task(1, 1);
    world.settle();
    let subnets = world.subnets(1);
    assert_eq!(subnets[0], "10.1.0.0/24 10.1.0.1 4096");
    assert_eq!(subnets[1], "10.2.0.0/24 10.2.0.9 4097");
    assert_eq!(subnets[2], "fd00:1::/64 fd00:1::1 4096");
    // The second IPv4 subnet has no IPv6 subnet in the spec, and so gets an automatic one.
    assert!(subnets[3].starts_with("fd") && subnets[3].ends_with(" 4097"));
    let ipv6_subnet = &world.subnets(2)[1];
    assert!(ipv6_subnet.starts_with("fd") && ipv6_subnet.ends_with(" 4098"), "{ipv6_subnet}");
    // The task has an IPv4 and an IPv6 address on each of the two networks.
    assert!(world.addresses_or_reason(1).starts_with("10.1.0.3 fd00:1::3 10.0.0.3 fd"));
    world.change_leader();
    world.settle();
    assert_eq!(&world.subnets(2)[1], ipv6_subnet, "the prefix depends on the cluster only");
}

#[test]
fn allocation_order_survives_leader_change() {
    let mut world = World::new();
    world.create(network(1, "web", &["10.0.0.0/28"]));
    world.create(service_on(1, &[1], &[]));
    let mut allocated = vec![];
    for id in 1..=20 {
        world.create_task(id, 1);
        world.settle();
        allocated.push(world.addresses_or_reason(id));
        world.fail_task(id);
        if id % 3 == 0 {
            world.change_leader();
        }
        let task = ObjectId::Task(TaskId::from_number(id));
        world.apply(vec![Action::Remove { id: task, version: None }]);
    }
    // The /28 has the hosts 1 to 14, of which the gateway has 1 and the service 2.
    let expected: Vec<_> = (3..=14).chain(3..=10).map(|host| format!("10.0.0.{host}")).collect();
    assert_eq!(allocated, expected, "released addresses are reused last");
}

#[test]
fn allocations_are_unique() {
    let mut world = World::new();
    world.create(network(1, "web", &["10.0.0.0/25", "10.0.1.0/26"]));
    world.create(ingress(9));
    for id in 1..=10 {
        world.create(service_on(id, &[1], &[port(0, 80, PublishMode::Ingress)]));
    }
    // Each round spreads 120 new tasks over the 10 services, and finally fails them.
    for round in 0..5_u128 {
        let task_numbers = round * 1000 + 1..=round * 1000 + 120;
        for (number, service) in task_numbers.clone().zip((1..=10).cycle()) {
            world.create_task(number, service);
        }
        world.settle();
        world.change_leader();
        let mut seen = BTreeSet::new();
        let live = world.state.tasks().filter(|task| !task.status.state.is_terminal());
        let task_addresses = live.flat_map(|task| &task.attachments).flat_map(|attachment| {
            attachment.addresses.iter().map(|address| (attachment.network, address.addr()))
        });
        let vips = world
            .state
            .services()
            .flat_map(|service| &service.endpoint.virtual_ips)
            .map(|vip| (vip.network, vip.address.addr()));
        for (network, address) in task_addresses.chain(vips) {
            assert!(seen.insert((network, address)), "{address} twice");
        }
        assert_eq!(seen.len(), 10 * 2 + 120 * 2, "each service and task is on two networks");
        let ports: BTreeSet<_> = (1..=10).flat_map(|id| world.published_ports(id)).collect();
        assert_eq!(ports, (30_000..30_010).collect());
        task_numbers.for_each(|number| world.fail_task(number));
    }
}

#[test]
fn exhaustion_is_reported_and_resolved() {
    let mut world = World::new();
    world.create(network(1, "small", &["10.0.0.0/29"]));
    world.create(network(2, "large", &["10.0.1.0/24"]));
    world.create(service_on(1, &[2, 1], &[]));
    for id in 1..=6 {
        world.create_task(id, 1);
    }
    world.settle();
    let addresses: Vec<_> = (1..=6).map(|id| world.addresses_or_reason(id)).collect();
    let waiting = |addresses: &&String| addresses.starts_with("NEW");
    assert_eq!(addresses.iter().filter(waiting).count(), 2, "{addresses:?}");
    assert_eq!(
        addresses[5],
        "NEW network small has no free address in 10.0.0.0/29: waiting for a release"
    );
    assert_eq!(world.task(6).status.message, "waiting for addresses");
    let large = world.state.network(NetworkId::from_number(2)).unwrap();
    let free = world.state.allocations().free(large, &large.subnets[0]);
    // The /24 has 253 addresses besides the gateway. The service and four tasks have one each.
    assert_eq!(free, 253 - 5, "waiting tasks have no addresses on other networks");

    world.change_leader();
    world.settle();
    assert!(world.addresses_or_reason(5).starts_with("NEW"), "it is still waiting");
    world.fail_task(1);
    world.settle();
    assert!(!world.addresses_or_reason(5).starts_with("NEW"));
    assert!(world.addresses_or_reason(6).starts_with("NEW"));
    assert_eq!(world.task(5).status.err, "", "the error is cleared");
    let task = TaskId::from_number(6);
    world.apply(vec![Action::TaskDesired { task, desired: TaskState::Shutdown }]);
    world.settle();
    assert_eq!(world.addresses_or_reason(6), "", "a task that will not run needs no address");
}

#[test]
fn tasks_wait_for_address_of_service() {
    // The pool has room for one subnet, which the first network takes.
    let mut world = World::with_pools(&[("10.0.0.0/29", 29)]);
    world.create(network(1, "first", &[]));
    world.create(network(2, "second", &[]));
    world.create(service_on(1, &[2], &[]));
    world.create_task(1, 1);
    world.settle();
    let text = world.addresses_or_reason(1);
    assert!(text.starts_with("NEW network second has no subnet: every IPv4 subnet"), "{text}");
    let id = ObjectId::Network(NetworkId::from_number(1));
    world.apply(vec![Action::Remove { id, version: None }]);
    world.settle();
    assert_eq!(world.addresses_or_reason(1), "10.0.0.3");
    assert_eq!(world.subnets(2), ["10.0.0.0/29 10.0.0.1 4096"]);
}

#[test]
fn allocated_ports_are_stable() {
    let mut world = World::new();
    world.create(ingress(9));
    let fixed = port(30_000, 80, PublishMode::Ingress);
    let auto = port(0, 81, PublishMode::Ingress);
    let host = port(0, 82, PublishMode::Host);
    world.create(service_on(1, &[], &[fixed.clone(), auto.clone(), host.clone()]));
    world.create(service_on(2, &[], std::slice::from_ref(&auto)));
    world.settle();
    assert_eq!(world.published_ports(1), [30_000, 30_001, 0]);
    assert_eq!(world.published_ports(2), [30_002]);
    assert_eq!(world.virtual_ips(1).len(), 1, "an address on ingress");

    update_service(&mut world, 1, |service| {
        service.spec.endpoint.ports = vec![port(8080, 83, PublishMode::Ingress), auto.clone()];
    });
    world.change_leader();
    world.settle();
    assert_eq!(world.published_ports(1), [8080, 30_001]);
    world.create(service_on(3, &[], &[auto]));
    world.settle();
    assert_eq!(world.published_ports(3), [30_000], "the released port is reused");

    update_service(&mut world, 1, |service| service.spec.endpoint.ports.clear());
    world.settle();
    assert!(world.virtual_ips(1).is_empty());
    assert!(world.published_ports(1).is_empty());
    world.create_task(1, 1);
    world.create_task(2, 3);
    world.settle();
    assert_eq!(world.addresses_or_reason(1), "", "without ports there is no ingress attachment");
    assert!(world.addresses_or_reason(2).starts_with("10.255.0."));
}

#[test]
fn host_ports_are_assigned_to_task() {
    let mut world = World::new();
    let host = port(8080, 80, PublishMode::Host);
    world.create(service_on(1, &[], std::slice::from_ref(&host)));
    world.create_task(1, 1);
    world.settle();
    assert_eq!(world.task(1).host_ports, [host]);
    assert!(world.task(1).attachments.is_empty());
    assert_eq!(world.virtual_ips(1).len(), 0, "host mode needs no virtual IP");
}

#[test]
fn endpoint_follows_changes_of_spec() {
    let mut world = World::new();
    world.create(network(1, "a", &[]));
    world.create(network(2, "b", &[]));
    let mut local = network(3, "local", &["192.168.7.0/24"]);
    local.spec.driver = NetworkDriver::Bridge;
    world.create(local);
    world.create(service_on(1, &[1, 3], &[]));
    world.create_task(1, 1);
    world.settle();
    assert_eq!(world.virtual_ips(1), ["10.0.0.2/24"]);
    let address_counts: Vec<_> =
        world.task(1).attachments.iter().map(|attachment| attachment.addresses.len()).collect();
    assert_eq!(address_counts, [1, 0], "the node allocates addresses of a bridge");
    assert_eq!(world.subnets(3), Vec::<String>::new());

    update_service(&mut world, 1, |service| {
        service.spec.task = service_on(1, &[1, 2], &[]).spec.task;
    });
    world.settle();
    assert_eq!(world.virtual_ips(1), ["10.0.0.2/24", "10.0.1.2/24"]);
    update_service(&mut world, 1, |service| service.spec.endpoint.mode = EndpointMode::Dnsrr);
    world.settle();
    assert_eq!(world.virtual_ips(1), Vec::<String>::new());
    update_service(&mut world, 1, |service| service.spec.endpoint.mode = EndpointMode::Vip);
    world.settle();
    assert_eq!(world.virtual_ips(1), ["10.0.0.4/24", "10.0.1.3/24"], "released ones come last");
    world.fail_task(1);
    remove_service(&mut world, 1);
    let count_held = |id| world.state.allocations().addresses(NetworkId::from_number(id)).count();
    assert_eq!([1, 2].map(count_held), [0, 0], "all addresses are released");
}

#[test]
fn tasks_without_service_become_pending() {
    let mut world = World::new();
    world.create(network(1, "a", &[]));
    world.create(service_on(1, &[1], &[]));
    world.settle();
    world.create_task(1, 1);
    remove_service(&mut world, 1);
    world.settle();
    assert_eq!(world.task(1).status.state, TaskState::Pending);
    // `settle` panics if the allocator keeps planning for the ended task.
    world.apply(vec![Action::TaskStatus {
        task: TaskId::from_number(1),
        status: TaskStatus { state: TaskState::Shutdown, ..TaskStatus::default() },
    }]);
    world.settle();
}

#[test]
fn tasks_wait_for_unresolved_networks() {
    let mut world = World::new();
    let web = service_on(1, &[], &[]);
    let slot = 1;
    let mut task = Task::new(TaskId::from_number(1), &web, slot);
    // The control API resolves all names, but the store may contain one nevertheless.
    Arc::make_mut(&mut task.spec).networks =
        vec![NetworkAttachmentSpec { target: "back".into(), ..NetworkAttachmentSpec::default() }];
    world.create(web);
    world.create(task);
    world.settle();
    assert_eq!(world.addresses_or_reason(1), "NEW network back does not exist");
}
