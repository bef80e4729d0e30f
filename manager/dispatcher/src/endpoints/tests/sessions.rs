//! The endpoint table of one node, which `World::update` sends. `service` takes a number, the
//! numbers of its networks, and whether it publishes a port; `task` a number, service and node.

use super::*;

/// These tests make no random changes, so any seed works.
const SEED: u64 = 1;

#[test]
fn single_node_receives_no_peers() {
    let mut world = World::new(SEED);
    let alone = service(1, &[1], false);
    let other = service(2, &[2], false);
    world.commit(vec![
        Action::Create(alone.clone().into()),
        Action::Create(other.clone().into()),
        Action::Create(task(1, &alone, NodeId::from_number(1)).into()),
        Action::Create(task(2, &other, NodeId::from_number(2)).into()),
    ]);
    let node = NodeId::from_number(1);
    world.update(node);
    let table = &world.sessions[&node].table;
    let task = TaskId::from_number(1).to_string();
    assert_eq!(table.tasks.keys().collect::<Vec<_>>(), [&task]);
    assert_eq!((table.services.len(), table.networks.len()), (1, 1));
    assert!(table.peers.is_empty());
    assert_eq!(table.settings.as_ref().unwrap().index, 1, "the first node has network index 1");
    assert!(!table.tasks[&task].serving, "the task is not running yet");
}

#[test]
fn endpoints_contain_the_expanded_hostname() {
    let mut world = World::new(SEED);
    let node = NodeId::from_number(1);
    for (number, hostname, expected) in [
        (1, "rq-{{.Task.Slot}}", "rq-1"),
        (2, "{{.Service.Name}}.example.com", "s2.example.com"),
        (3, "plain", "plain"),
        (4, "", ""),
        // An invalid template or hostname gives an empty hostname; the node rejects such a task.
        (5, "{{.Task.Nme}}", ""),
        (6, "a b{{.Task.Slot}}", ""),
    ] {
        let mut service = service(number, &[1], false);
        Arc::make_mut(&mut service.spec.task).container.hostname = hostname.to_owned();
        world.commit(vec![
            Action::Create(service.clone().into()),
            Action::Create(task(number, &service, node).into()),
        ]);
        world.update(node);
        let id = TaskId::from_number(number).to_string();
        let endpoint = &world.sessions[&node].table.tasks[&id];
        assert_eq!(endpoint.hostname, expected, "{hostname}");
    }
}

#[test]
fn unchanged_records_are_not_sent_again() {
    let mut world = World::new(SEED);
    let web = service(1, &[1], true);
    world.commit(vec![
        Action::Create(web.clone().into()),
        Action::Create(task(1, &web, NodeId::from_number(1)).into()),
    ]);
    let node = NodeId::from_number(1);
    world.update(node);
    let session = world.sessions.get_mut(&node).unwrap();
    let everything = DirtyEndpoints {
        has_joined_or_left: true,
        settings: true,
        networks: session.sent.networks.keys().copied().collect(),
        services: session.sent.services.keys().copied().collect(),
        tasks: session.sent.tasks.keys().copied().collect(),
        nodes: session.sent.nodes.keys().copied().collect(),
    };
    let own_networks = &session.own_networks;
    let changes =
        session.sent.incremental(&world.state, node, own_networks, everything, &mut world.shared);
    assert_eq!(changes, []);
}

#[test]
fn audit_finds_and_sends_missed_records() {
    let mut world = World::new(SEED);
    let web = service(1, &[1], true);
    let node = NodeId::from_number(1);
    world.commit(vec![
        Action::Create(web.clone().into()),
        Action::Create(task(1, &web, node).into()),
    ]);
    world.update(node);
    world.commit(vec![Action::Create(task(2, &web, NodeId::from_number(2)).into())]);
    let state = world.state.clone();
    let session = world.sessions.get_mut(&node).unwrap();
    // Simulates a bug: the session is not notified that the record of task 2 has changed.
    session.dirty = DirtyEndpoints::default();
    let first_audit = Stale::find(&session.sent, &state, node);
    let descriptions = first_audit.descriptions();
    let expected = format!("task {}", TaskId::from_number(2));
    assert!(descriptions.contains(&expected), "{descriptions:?}");
    let missed = Stale::find(&session.sent, &state, node).persisting(&first_audit);
    assert_eq!(missed, first_audit);
    // If the second audit finds no difference, the update was only in transit.
    assert!(Stale::default().persisting(&first_audit).is_empty());
    let mut dirty = DirtyEndpoints::default();
    let own_networks = &session.own_networks;
    missed.mark(&mut dirty);
    let fingerprint_before = session.sent.count_and_fingerprint();
    let changes = session.sent.incremental(&state, node, own_networks, dirty, &mut world.shared);
    assert_eq!(changes.len(), descriptions.len());
    assert!(Stale::find(&session.sent, &state, node).is_empty());
    assert_ne!(session.sent.count_and_fingerprint(), fingerprint_before);
}

#[test]
fn tasks_of_routes_go_only_to_proxies_until_they_publish_a_port() {
    let mut world = World::new(SEED);
    let routed = service(FIRST_ROUTED, &[], false);
    let [own, proxy, other] = [1, 2, 3].map(NodeId::from_number);
    let tasks_on = |world: &mut World, node| {
        world.update(node);
        world.sessions[&node].table.tasks.len()
    };
    world.commit(vec![
        Action::Create(routed.clone().into()),
        Action::ServiceEndpoint { service: routed.id, endpoint: allocate(&routed) },
        Action::Create(task(1, &routed, own).into()),
    ]);
    assert_eq!([proxy, other].map(|node| tasks_on(&mut world, node)), [0, 0]);
    world.commit(vec![world.toggle_manager(proxy)]);
    assert_eq!([proxy, other].map(|node| tasks_on(&mut world, node)), [1, 0]);
    world.commit(vec![toggle_port(world.state.service(routed.id).unwrap())]);
    let endpoint = allocate(world.state.service(routed.id).unwrap());
    world.commit(vec![Action::ServiceEndpoint { service: routed.id, endpoint }]);
    assert_eq!([proxy, other].map(|node| tasks_on(&mut world, node)), [1, 1]);
}
