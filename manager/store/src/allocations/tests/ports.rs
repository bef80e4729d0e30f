//! Published ports. `published` takes the published port, or 0 to have one allocated, and the
//! target port. `service(1, …)` is named `s1`. The `object` of a conflict is its message.

use super::*;

#[test]
fn reserved_ports_cannot_be_published() {
    let mut world = World::default();
    let mut manager = node(1);
    manager.manager_status =
        Some(types::node::ManagerStatus { raft_id: 1, addr: "192.0.2.1:2377".to_owned() });
    world.create(vec![ingress(9, "10.0.0.0/24").into(), manager.into()]);
    let cases = [
        (2377, Protocol::Tcp, Some("managers")),
        (2377, Protocol::Udp, None),
        (7946, Protocol::Udp, Some("gossip")),
        (7946, Protocol::Tcp, Some("image transfer")),
        (51820, Protocol::Udp, Some("encrypted networks")),
    ];
    for (service_id, (number, protocol, purpose)) in (1..).zip(cases) {
        let port = PublishedPort { protocol, ..published(number, 80, PublishMode::Ingress) };
        let created =
            world.apply(vec![Action::Create(service(service_id, &[], vec![port]).into())]);
        let expected_message = purpose.map(|purpose| {
            let other_way = if number == 51820 {
                "move those with `swarmctl update --wireguard-port 51821`, or "
            } else {
                ""
            };
            format!("port {number}/{protocol} is reserved for {purpose}: {other_way}publish another port")
        });
        assert_eq!(created.err().map(|refusal| refusal.object), expected_message);
    }
}

#[test]
fn port_is_published_by_one_service() {
    use PublishMode::{Host, Ingress};
    // Only two ports in host mode do not clash, because their tasks can use different nodes.
    let cases = [
        (Ingress, Ingress, true),
        (Ingress, Host, true),
        (Host, Ingress, true),
        (Host, Host, false),
    ];
    for (first_mode, second_mode, clashes) in cases {
        let mut world = World::default();
        world.create(vec![
            ingress(9, "10.0.0.0/24").into(),
            service(1, &[], vec![published(80, 8080, first_mode)]).into(),
        ]);
        let other = service(2, &[], vec![published(80, 8081, second_mode)]);
        let result = world.apply(vec![Action::Create(other.into())]);
        assert_eq!(result.is_err(), clashes, "{first_mode:?} {second_mode:?}");
        if let Err(refusal) = result {
            assert!(
                refusal.object.starts_with("port 80/tcp is already in use by service s1"),
                "{refusal}"
            );
        }
        // The same port number with another protocol never conflicts.
        let mut udp = published(80, 8081, second_mode);
        udp.protocol = Protocol::Udp;
        world.create(vec![service(3, &[], vec![udp]).into()]);
    }
}

#[test]
fn allocated_port_belongs_to_one_service_until_its_spec_changes() {
    const PORT: u16 = 30_000;
    let mut world = World::default();
    let requested = published(0, 8080, PublishMode::Ingress);
    let first = service(1, &[], vec![requested.clone()]);
    world.create(vec![ingress(9, "10.0.0.0/24").into(), first.clone().into()]);
    let endpoint = Endpoint {
        spec: first.spec.endpoint.clone(),
        ports: vec![published(PORT, 8080, PublishMode::Ingress)],
        kept_addresses: vec![],
        virtual_ips: vec![],
    };
    let allocate_endpoint = |id: u128, endpoint: &Endpoint| Action::ServiceEndpoint {
        service: ServiceId::from_number(id),
        endpoint: endpoint.clone(),
    };
    let before = world.state.service(first.id).unwrap().meta.version;
    world.apply(vec![allocate_endpoint(1, &endpoint)]).unwrap();
    let stored = world.state.service(first.id).unwrap().clone();
    assert_eq!(stored.endpoint, endpoint);
    assert_eq!(stored.meta.version, before, "a concurrent update by a user is not stale");
    assert_eq!(allocated_port(&stored, &requested), Some(PORT));

    // A second service that was planned with the same port does not get it.
    world.create(vec![service(2, &[], vec![requested]).into()]);
    world.apply(vec![allocate_endpoint(2, &endpoint)]).unwrap();
    let second = world.state.service(ServiceId::from_number(2)).unwrap();
    assert_eq!(second.endpoint, Endpoint::default());

    // The port is free as soon as the first service no longer requests it, even before the
    // allocator runs.
    let mut changed = Service::clone(&stored);
    changed.spec.endpoint.ports.clear();
    changed.endpoint = Endpoint::default();
    world.apply(vec![Action::Update(changed.into())]).unwrap();
    let kept = &world.state.service(first.id).unwrap().endpoint;
    assert_eq!(kept, &endpoint, "only the allocator changes the endpoint");
    let holder_count =
        |world: &World| world.state.allocations().port_holders(Protocol::Tcp, PORT).count();
    assert_eq!(holder_count(&world), 0);
    world.apply(vec![allocate_endpoint(1, &endpoint)]).unwrap();
    assert_eq!(holder_count(&world), 0, "an allocation for the old spec is ignored");
}
