//! Conflicts between networks, and the `network_index` of nodes. `service` takes its number, the
//! numbers of its networks and its ports; `allocate` takes the numbers of a task and a network.

use super::*;

#[test]
fn overlapping_networks_are_rejected() {
    let mut world = World::new();
    let with_pool = |id, name: &str, subnet: &str| {
        let mut network = network(id, name, subnet);
        network.spec.pools = vec![AddressPool {
            subnet: network.subnets[0].subnet,
            range: None,
            gateway: None,
            aux: [].into(),
        }];
        network.subnets.clear();
        network
    };
    world.create(vec![network(1, "web", "10.0.0.0/24").into()]);
    for subnet in ["10.0.0.0/24", "10.0.0.128/25", "10.0.0.0/16"] {
        let error = world.refusal(Action::Create(with_pool(2, "db", subnet).into()));
        assert!(error.contains("of network web"), "{error}");
    }
    let mut macvlan = with_pool(3, "lan", "10.0.0.0/24");
    macvlan.spec.driver = NetworkDriver::Macvlan;
    world.create(vec![macvlan.into(), with_pool(4, "db", "10.0.1.0/24").into()]);
    world.create(vec![ingress(5, "10.0.2.0/24").into()]);
    // A second ingress network is rejected even if neither its name nor its subnets conflict.
    let mut second = Network { subnets: vec![], ..ingress(6, "10.0.2.0/24") };
    second.spec.name = "other".into();
    let error = world.refusal(Action::Create(second.into()));
    assert!(error.contains("ingress network ingress already exists"), "{error}");
}

#[test]
fn network_in_use_cannot_be_removed() {
    let mut world = World::new();
    world.create(vec![
        network(1, "web", "10.0.0.0/24").into(),
        network(2, "db", "10.0.1.0/24").into(),
        ingress(9, "10.0.9.0/24").into(),
        service(1, &[1], vec![]).into(),
        service(2, &[], vec![published(80, 80, PublishMode::Ingress)]).into(),
        task(1).into(),
    ]);
    world.apply(vec![allocate(1, 2, "10.0.1.2/24")]).unwrap();
    let remove =
        |id| Action::Remove { id: ObjectId::Network(NetworkId::from_number(id)), version: None };
    for (id, expected) in
        [(1, "in use by service s1"), (2, "in use by task s1.1"), (9, "in use by service s2")]
    {
        let error = world.refusal(remove(id));
        assert!(error.contains(expected), "{error}");
    }
    let on_unknown_network = service(3, &[7], vec![]);
    let error = world.refusal(Action::Create(on_unknown_network.into()));
    assert!(error.starts_with("network "), "{error}");
    let service_removals = [ServiceId::from_number(1), ServiceId::from_number(2)]
        .map(|id| Action::Remove { id: ObjectId::Service(id), version: None });
    world.apply(service_removals.to_vec()).unwrap();
    world.apply(vec![remove(1), remove(9)]).unwrap();
    let publishing = service(4, &[], vec![published(81, 80, PublishMode::Ingress)]);
    let error = world.refusal(Action::Create(publishing.into()));
    assert!(error.contains("no ingress network"), "{error}");
}

#[test]
fn node_indexes_are_unique_and_permanent() {
    let mut world = World::new();
    world.create(vec![node(5).into(), node(3).into(), node(7).into()]);
    let index = |world: &World, id| {
        let node = world.state.node(NodeId::from_number(id));
        node.map(|node| node.network_index)
    };
    let indexes = [5, 3, 7].map(|id| index(&world, id).unwrap());
    assert_eq!(indexes, [1, 2, 3]);
    let mut changed = Node::clone(world.state.node(NodeId::from_number(3)).unwrap());
    changed.network_index = 1;
    world.apply(vec![Action::Update(changed.into())]).unwrap();
    assert_eq!(index(&world, 3), Some(2), "the index never changes");
    let remove = Action::Remove { id: ObjectId::Node(NodeId::from_number(5)), version: None };
    world.apply(vec![remove]).unwrap();
    world.create(vec![node(9).into()]);
    assert_eq!(index(&world, 9), Some(1), "the index of a removed node is reused");
}
