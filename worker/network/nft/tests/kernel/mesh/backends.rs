//! Published ports whose backends change or are missing, and the rules that the kernel then has.
//!
//! `Mesh::new` and `published` take the numbers of the tasks (0 and 1) that serve port 8080. Node 1
//! (10.0.0.1, fd00::1) has `nats[0]` and `bridges(1)`, and node 2 has fd00::2. To *forget* a
//! connection is to delete its conntrack entry.

use test_machine::{eventually, uninterrupted};

use super::*;

#[test]
fn local_tasks_are_preferred_if_requested() -> Result<()> {
    let Some(mut mesh) = Mesh::new(&[0, 1])? else { return Ok(()) };
    let [frontend, _ipv6] = Frontend::published(Protocol::Tcp, 8080);
    let mut local_first = Service { prefers_local: true, ..service(&[0, 1], task_v4) };
    local_first.backends[0].is_local = true;
    mesh.nats[0].change(BTreeMap::from([(frontend, Some(local_first))]))?;
    // Without the preference, every second request would reach the other task.
    for _ in 0..4 {
        assert_eq!(mesh.client.request("10.0.0.1:8080")?.label, "task0");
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
    let first = request_udp(&socket)?.label;
    let remaining_task = if first == "task0" { 1 } else { 0 };
    let applied = mesh.nats[0].replace(bridges(1), published(&[remaining_task]))?;
    assert_eq!(applied.flows_forgotten, 1);
    assert_ne!(request_udp(&socket)?.label, first);
    Ok(())
}

#[test]
fn connections_to_removed_task_are_reset() -> Result<()> {
    let Some(mut mesh) = Mesh::new(&[1])? else { return Ok(()) };
    let mut waiting = Vec::new();
    for to in ["10.0.0.1:8080", "[fd00::1]:8080"] {
        for client in [&mesh.client, &mesh.nodes[0]] {
            let mut connection = client.connect(to)?;
            assert_eq!(connection.request()?.label, "task1");
            waiting.push((to, connection));
        }
    }
    mesh.tasks[1].ip("link set ing0 down")?; // The task vanishes from the ingress network.
    let gone = [task_v4(1), task_v6(1)].into();
    mesh.nats[0].replace(bridges(1), published(&[0]))?;
    assert_eq!(mesh.nats[0].forget_backends(&gone)?, waiting.len());
    for (to, mut connection) in waiting {
        let read = uninterrupted(|| connection.stream.read(&mut [0])).expect_err(to);
        assert_eq!(read.kind(), ErrorKind::ConnectionReset, "{to}");
    }
    Ok(())
}

/// Deleting closed connections one by one would delay the next change of the rules.
#[test]
fn closed_connections_are_left_alone_and_their_ports_are_balanced_again() -> Result<()> {
    let Some(mut mesh) = Mesh::new(&[1])? else { return Ok(()) };
    let to: SocketAddr = "10.0.0.1:8080".parse()?;
    let reused_port = 4000;
    let download = || {
        mesh.client.inside(|| {
            let socket = rustix::net::socket(AddressFamily::INET, SocketType::STREAM, None)?;
            rustix::net::bind(&socket, &SocketAddr::new(CLIENT.parse()?, reused_port))?;
            rustix::net::connect(&socket, &to)?;
            let mut connection = Connection { stream: socket.into() };
            let task = connection.request()?.label;
            // After this request the server closes first, so the client can reuse its port.
            connection.stream.write_all(BULK_REQUEST)?;
            connection.stream.read_to_end(&mut Vec::new())?;
            Ok(task)
        })
    };
    assert_eq!(download()?, "task1");
    eventually("the end of the connection", || Ok(mesh.client.run("ss", "-Htan")?.is_empty()))?;
    mesh.nats[0].replace(bridges(1), published(&[0]))?;
    assert_eq!(mesh.nats[0].forget_backends(&[task_v4(1)].into())?, 0);
    assert_eq!(download()?, "task0");
    Ok(())
}

#[test]
fn unanswered_handshake_moves_to_another_task() -> Result<()> {
    let Some(mut mesh) = Mesh::new(&[])? else { return Ok(()) };
    // Task 94 (10.255.0.99) is on a failed node: its address is known but does not respond.
    mesh.nodes[0].ip("neigh add 10.255.0.99 lladdr 02:00:00:00:de:ad dev ingress")?;
    let [frontend, _ipv6] = Frontend::published(Protocol::Tcp, 8080);
    let with_tasks = |tasks| Services::from([(frontend, service(tasks, task_v4))]);
    mesh.nats[0].replace(bridges(1), with_tasks(&[94]))?;
    let mut pending = mesh.client.start_connecting("10.0.0.1:8080")?;
    let applied = mesh.nats[0].replace(bridges(1), with_tasks(&[1]))?;
    assert_eq!(applied.flows_forgotten, 1);
    assert_eq!(pending.request()?.label, "task1");
    Ok(())
}

#[test]
fn verify_finds_no_differences() -> Result<()> {
    let Some(mut mesh) = Mesh::new(&[0, 1])? else { return Ok(()) };
    for index in 0..2 {
        for difference in [mesh.return_paths[index].verify()?, mesh.nats[index].verify()?] {
            assert!(difference.is_empty(), "{difference:?}");
        }
    }
    // Once the rules of a task are cleared, its ingress interface can be deleted.
    mesh.return_paths[0].clear()?;
    mesh.tasks[0].ip("link del ing0")?;
    Ok(())
}
