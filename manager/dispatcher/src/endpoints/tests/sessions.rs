//! Records of a single session. `service` takes a number, the numbers of its networks, and whether
//! it publishes a port; `task` takes a number, its service and its node.

use super::*;

#[test]
fn single_node_receives_no_peers() {
    let mut world = World::new(1);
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
    let known = &world.sessions[&node].known;
    let task = TaskId::from_number(1).to_string();
    assert_eq!(known.tasks.keys().collect::<Vec<_>>(), [&task]);
    assert_eq!((known.services.len(), known.networks.len()), (1, 1));
    assert!(known.peers.is_empty());
    assert_eq!(known.settings.as_ref().unwrap().index, 1);
    assert!(!known.tasks[&task].serving);
}

#[test]
fn endpoints_contain_the_expanded_hostname() {
    let mut world = World::new(1);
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
        let known = &world.sessions[&node].known.tasks[&id];
        assert_eq!(known.hostname, expected, "{hostname}");
    }
}

#[test]
fn unchanged_records_are_not_sent_again() {
    let mut world = World::new(1);
    let web = service(1, &[1], true);
    world.commit(vec![
        Action::Create(web.clone().into()),
        Action::Create(task(1, &web, NodeId::from_number(1)).into()),
    ]);
    let node = NodeId::from_number(1);
    world.update(node);
    let session = world.sessions.get_mut(&node).unwrap();
    let everything = DirtyEndpoints {
        network_set: true,
        settings: true,
        networks: session.sent.networks.keys().copied().collect(),
        services: session.sent.services.keys().copied().collect(),
        tasks: session.sent.tasks.keys().copied().collect(),
        nodes: session.sent.nodes.keys().copied().collect(),
    };
    let own_networks = session.own_networks.clone();
    let changes =
        session.sent.incremental(&world.state, node, own_networks, everything, &mut world.shared);
    assert_eq!(changes, []);
}

#[test]
fn audit_finds_and_sends_missed_records() {
    let mut world = World::new(1);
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
    // Simulates a missing dirty mark.
    session.dirty = DirtyEndpoints::default();
    let first_audit = Stale::find(&session.sent, &state, node);
    let texts = first_audit.texts();
    let expected = format!("task {}", TaskId::from_number(2));
    assert!(texts.contains(&expected), "{texts:?}");
    let missed = Stale::find(&session.sent, &state, node).persisting(&first_audit);
    assert_eq!(missed, first_audit);
    // If the second audit finds no difference, the update was only in transit.
    assert!(Stale::default().persisting(&first_audit).is_empty());
    let mut dirty = DirtyEndpoints::default();
    let own_networks = session.own_networks.clone();
    missed.mark(&mut dirty);
    let sum_before = session.sent.sum();
    let changes = session.sent.incremental(&state, node, own_networks, dirty, &mut world.shared);
    assert_eq!(changes.len(), texts.len());
    assert!(Stale::find(&session.sent, &state, node).is_empty());
    assert_ne!(session.sent.sum(), sum_before);
}
