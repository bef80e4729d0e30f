//! Conflicts between networks, and the `network_index` of nodes. The first argument of each helper
//! is an ID. `service` then takes the IDs of its networks, and `allocate` that of one network.

use types::network::NetworkDriver;

use super::*;

#[test]
fn overlapping_networks_are_rejected() {
    let mut world = World::default();
    // A network that requests a subnet, which is not allocated yet.
    let with_pool = |id, name: &str, cidr: &str| {
        let mut requesting = Network { subnets: vec![], ..network(id, name, cidr) };
        let subnet = cidr.parse().unwrap();
        requesting.spec.pools =
            vec![AddressPool { subnet, range: None, gateway: None, aux: [].into() }];
        requesting
    };
    world.create(vec![network(1, "web", "10.0.0.0/24").into()]);
    for subnet in ["10.0.0.0/24", "10.0.0.128/25", "10.0.0.0/16"] {
        let error = world.refusal(Action::Create(with_pool(2, "db", subnet).into()));
        assert!(error.contains("of network web"), "{error}");
    }
    // A macvlan network may overlap, so its creation succeeds.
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
fn used_networks_cannot_be_removed_and_missing_ones_cannot_be_used() {
    let mut world = World::default();
    world.create(vec![
        network(1, "web", "10.0.0.0/24").into(),
        network(2, "db", "10.0.1.0/24").into(),
        ingress(9, "10.0.9.0/24").into(),
        service(1, &[1], vec![]).into(),
        service(2, &[], vec![published(80, 80, PublishMode::Ingress)]).into(),
        task(1).into(),
    ]);
    world.apply(vec![allocate(1, 2, "10.0.1.2/24")]).unwrap();
    let remove_network = |id| remove(ObjectId::Network(NetworkId::from_number(id)));
    for (id, expected) in
        [(1, "in use by service s1"), (2, "in use by task s1.1"), (9, "in use by service s2")]
    {
        let error = world.refusal(remove_network(id));
        assert!(error.contains(expected), "{error}");
    }
    let on_unknown_network = service(3, &[7], vec![]);
    let error = world.refusal(Action::Create(on_unknown_network.into()));
    assert!(error.starts_with("network "), "the missing network is named: {error}");
    let remove_service = |id| remove(ObjectId::Service(ServiceId::from_number(id)));
    world.apply(vec![remove_service(1), remove_service(2)]).unwrap();
    world.apply(vec![remove_network(1), remove_network(9)]).unwrap();
    let publishing = service(4, &[], vec![published(81, 80, PublishMode::Ingress)]);
    let error = world.refusal(Action::Create(publishing.into()));
    assert!(error.contains("no ingress network"), "{error}");
}

#[test]
fn node_indexes_are_unique_and_kept_until_removal() {
    let mut world = World::default();
    world.create(vec![node(5).into(), node(3).into(), node(7).into()]);
    let index_of = |world: &World, id| {
        let node = world.state.node(NodeId::from_number(id));
        node.map(|node| node.network_index)
    };
    let indexes = [5, 3, 7].map(|id| index_of(&world, id).unwrap());
    assert_eq!(indexes, [1, 2, 3]);
    let mut changed = Node::clone(world.state.node(NodeId::from_number(3)).unwrap());
    changed.network_index = 1;
    world.apply(vec![Action::Update(changed.into())]).unwrap();
    assert_eq!(index_of(&world, 3), Some(2), "the index never changes");
    world.apply(vec![remove(ObjectId::Node(NodeId::from_number(5)))]).unwrap();
    world.create(vec![node(9).into()]);
    assert_eq!(index_of(&world, 9), Some(1), "the index of a removed node is reused");
}
