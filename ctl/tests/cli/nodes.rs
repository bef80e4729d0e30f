//! Nodes and the swarm. The test daemon is the manager n1, which runs all tasks; n2 is a worker.

use super::*;

#[test]
fn nodes_are_listed_updated_and_inspected() {
    let daemon = Daemon::start();
    ok(&daemon, "node update --availability drain --label-add zone=a n2");
    let list = ok(&daemon, "node ls");
    let lines: Vec<&str> = list.lines().collect();
    assert!(lines[1].contains(" *   n1"), "a star marks the connected node: {list}");
    assert!(lines[1].contains("Leader") && lines[2].contains("Drain"), "{list}");
    assert_eq!(ok(&daemon, "node inspect n2 --format {{.Spec.Labels.zone}}"), "a\n");
    assert_eq!(ok(&daemon, "node inspect self --format {{.ManagerStatus.Leader}}"), "true\n");
    assert_eq!(
        ok(&daemon, "node promote n1 n2"),
        "Node n1 is already a manager.\nNode n2 promoted to a manager in the swarm.\n"
    );
    assert_eq!(ok(&daemon, "node demote n2"), "Manager n2 demoted in the swarm.\n");
    let pretty = ok(&daemon, "node inspect --pretty n2");
    assert!(pretty.contains(" Availability:\t\tDrain"), "{pretty}");
    ok(&daemon, "service create --name web --update-monitor 0s web:1");
    assert_eq!(ok(&daemon, "node ps --format {{.Name}}"), "web.1\n");
    assert_eq!(ok(&daemon, "node ps n2 -q"), "");
}

#[test]
fn swarm_is_initialized_joined_and_left() {
    let daemon = Daemon::start();
    let output = ok(&daemon, "init --advertise-addr 10.0.0.1 --availability pause");
    assert!(
        output.starts_with("Swarm initialized: current node (n) is now a manager."),
        "{output}"
    );
    assert!(output.contains("    swarmctl join --token SWMTKN-1-w 10.0.0.1:2377\n"), "{output}");
    // The daemon records the protobuf number of the availability, which is 1 for `pause`.
    assert_eq!(daemon.requests(), ["init 10.0.0.1 availability 1 heartbeat 1s"]);

    // Joining reads the token from a file or from standard input.
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("token");
    std::fs::write(&file, "SWMTKN-1-file\n").unwrap();
    let joined = ok(&daemon, &format!("swarm join --token-file {} 10.0.0.1", file.display()));
    assert_eq!(joined, "This node joined a swarm as a worker.\n");
    let mut child = command(&daemon, "join --token - 10.0.0.1:99")
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    child.stdin.take().unwrap().write_all(b"SWMTKN-1-pipe\n").unwrap();
    assert!(child.wait().unwrap().success());
    assert_eq!(ok(&daemon, "leave --force"), "Node left the swarm.\n");
    assert_eq!(
        daemon.requests()[1..],
        ["join 10.0.0.1:2377 SWMTKN-1-file", "join 10.0.0.1:99 SWMTKN-1-pipe", "leave force true"]
    );
    // The test daemon only records `leave`, so the swarm remains. Rotation replaces its token.
    let token = ok(&daemon, "join-token -q worker");
    assert!(token.starts_with("SWMTKN-1-") && token.len() > 80, "{token}");
    let rotated = ok(&daemon, "swarm join-token --rotate worker");
    assert!(rotated.starts_with("Successfully rotated worker join token.\n\nTo add a worker"));
    assert!(!rotated.contains(token.trim()), "{rotated}");
    assert!(ok(&daemon, "info").contains(" Nodes: 2\n"));
    assert_eq!(ok(&daemon, "status --format {{.Swarm.LocalNodeState}}"), "active\n");
}
