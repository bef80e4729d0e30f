//! Published ports whose backends change or are missing. `Mesh::new` and `published` take the tasks
//! (0, 1) behind port 8080. `nodes[0]`, `rules[0]` and `bridges(1)` belong to node 1, at 10.0.0.1.

use test_machine::{eventually, uninterrupted};

use super::*;

#[test]
fn local_tasks_are_preferred_if_requested() -> Result<()> {
    let Some(mut mesh) = Mesh::new(&[0, 1])? else { return Ok(()) };
    let [frontend, _] = Frontend::published(Protocol::Tcp, 8080);
    let mut service = service(&[0, 1], task_v4);
    service.prefers_local = true;
    service.backends[0].is_local = true;
    let changed = BTreeMap::from([(frontend, Some(service))]);
    mesh.rules[0].change(changed)?;
    for _ in 0..4 {
        assert_eq!(mesh.client.request("10.0.0.1:8080")?.0, "task0");
    }
    Ok(())
}

#[test]
fn port_without_tasks_rejects_connections() -> Result<()> {
    let Some(mesh) = Mesh::new(&[])? else { return Ok(()) };
    for address in ["10.0.0.1:8080", "[fd00::2]:8080"] {
        for from in [&mesh.client, &mesh.nodes[0]] {
            let refused = from.request(address).expect_err("no server");
            assert_eq!(error_kind(&refused), Some(ErrorKind::ConnectionRefused));
        }
        let refused = request_udp(&mesh.client.udp(address)?).expect_err("no server");
        assert_eq!(error_kind(&refused), Some(ErrorKind::ConnectionRefused));
    }
    Ok(())
}

#[test]
fn udp_flows_move_from_removed_task() -> Result<()> {
    let Some(mut mesh) = Mesh::new(&[0, 1])? else { return Ok(()) };
    let socket = mesh.client.udp("10.0.0.1:8080")?;
    let (first, _) = request_udp(&socket)?;
    let remaining_task = if first == "task0" { 1 } else { 0 };
    let applied = mesh.rules[0].replace(bridges(1), published(&[remaining_task]))?;
    assert_eq!(applied.flows_forgotten, 1);
    assert_ne!(request_udp(&socket)?.0, first);
    Ok(())
}

#[test]
fn connections_to_removed_task_are_reset() -> Result<()> {
    let Some(mut mesh) = Mesh::new(&[1])? else { return Ok(()) };
    let mut waiting = Vec::new();
    for to in ["10.0.0.1:8080", "[fd00::1]:8080"] {
        for client in [&mesh.client, &mesh.nodes[0]] {
            let mut conversation = client.connect(to)?;
            assert_eq!(conversation.request()?.0, "task1");
            waiting.push((to, conversation));
        }
    }
    mesh.tasks[1].ip("link set ing0 down")?;
    let gone = [task_v4(1), task_v6(1)].into();
    mesh.rules[0].replace(bridges(1), published(&[0]))?;
    assert_eq!(mesh.rules[0].forget_backends(&gone)?, waiting.len());
    for (to, mut conversation) in waiting {
        let read = uninterrupted(|| conversation.0.read(&mut [0])).expect_err(to);
        assert_eq!(read.kind(), ErrorKind::ConnectionReset, "{to}");
    }
    Ok(())
}

/// Deleting closed connections one by one would delay the next change of the rules.
#[test]
fn closed_connections_are_left_alone_and_their_ports_are_balanced_again() -> Result<()> {
    let Some(mut mesh) = Mesh::new(&[1])? else { return Ok(()) };
    let to: SocketAddr = "10.0.0.1:8080".parse()?;
    let download = || {
        mesh.client.inside(|| {
            let socket = rustix::net::socket(AddressFamily::INET, SocketType::STREAM, None)?;
            rustix::net::bind(&socket, &SocketAddr::new(CLIENT.parse()?, 4000))?;
            rustix::net::connect(&socket, &to)?;
            let mut conversation = Conversation(socket.into());
            let (task, _) = conversation.request()?;
            // The server closes first, after a bulk response, so the client can reuse its port.
            conversation.0.write_all(BULK_REQUEST)?;
            conversation.0.read_to_end(&mut Vec::new())?;
            Ok(task)
        })
    };
    assert_eq!(download()?, "task1");
    eventually("the end of the connection", || Ok(mesh.client.run("ss", "-Htan")?.is_empty()))?;
    mesh.rules[0].replace(bridges(1), published(&[0]))?;
    assert_eq!(mesh.rules[0].forget_backends(&[task_v4(1)].into())?, 0);
    assert_eq!(download()?, "task0");
    Ok(())
}

#[test]
fn unanswered_handshake_moves_to_another_task() -> Result<()> {
    let Some(mut mesh) = Mesh::new(&[])? else { return Ok(()) };
    // Task 94 (10.255.0.99) is on a failed node: its address is known but does not respond.
    mesh.nodes[0].ip("neigh add 10.255.0.99 lladdr 02:00:00:00:de:ad dev ingress")?;
    let [frontend, _] = Frontend::published(Protocol::Tcp, 8080);
    let with_tasks = |tasks| Services::from([(frontend, service(tasks, task_v4))]);
    mesh.rules[0].replace(bridges(1), with_tasks(&[94]))?;
    let mut pending = mesh.client.start_connecting("10.0.0.1:8080")?;
    let applied = mesh.rules[0].replace(bridges(1), with_tasks(&[1]))?;
    assert_eq!(applied.flows_forgotten, 1);
    assert_eq!(pending.request()?.0, "task1");
    Ok(())
}

#[test]
fn verify_finds_no_differences() -> Result<()> {
    let Some(mut mesh) = Mesh::new(&[0, 1])? else { return Ok(()) };
    for return_path in &mut mesh.return_paths {
        assert!(return_path.verify()?.is_empty(), "{:?}", return_path.verify()?);
    }
    for rules in &mut mesh.rules {
        assert!(rules.verify()?.is_empty(), "{:?}", rules.verify()?);
    }
    // Removing the rules and then their interface succeeds.
    mesh.return_paths[0].clear()?;
    mesh.tasks[0].ip("link del ing0")?;
    Ok(())
}
