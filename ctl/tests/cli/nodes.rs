//! Nodes and the swarm. The test daemon is the manager n1, which runs all tasks; n2 is a worker. It
//! only records `init`, `join` and `leave`, and answers `init` with a fixed node ID and token.

use super::*;

#[test]
fn nodes_are_updated_promoted_demoted_and_shown_with_their_tasks() {
    let daemon = Daemon::start();
    ok(&daemon, "node update --availability drain --label-add zone=a n2");
    let list = ok(&daemon, "node ls");
    let [_header, n1, n2, ..] = list.lines().collect::<Vec<_>>()[..] else { panic!("{list}") };
    assert!(n1.contains(" *   n1"), "a star marks the connected node: {list}");
    assert!(n1.contains("Leader"), "{list}");
    assert!(n2.contains("Drain"), "{list}");
    assert_eq!(ok(&daemon, "node inspect n2 --format {{.Spec.Labels.zone}}"), "a\n");
    assert_eq!(ok(&daemon, "node inspect self --format {{.ManagerStatus.Leader}}"), "true\n");
    assert_eq!(
        ok(&daemon, "node promote n1 n2"),
        "Node n1 is already a manager.\nNode n2 promoted to a manager in the swarm.\n"
    );
    assert_eq!(ok(&daemon, "node demote n2"), "Manager n2 demoted in the swarm.\n");
    let pretty = ok(&daemon, "node inspect --pretty n2");
    assert!(pretty.contains(" Availability:\t\tDrain"), "{pretty}");
    // Without `--update-monitor 0s`, the command would watch the new task for some seconds.
    ok(&daemon, "service create --name web --update-monitor 0s web:1");
    assert_eq!(ok(&daemon, "node ps --format {{.Name}}"), "web.1\n");
    assert_eq!(ok(&daemon, "node ps n2 -q"), "");
}

#[test]
fn swarm_is_initialized_joined_and_left() {
    let daemon = Daemon::start();
    let output = ok(&daemon, "init --advertise-addr 10.0.0.1 --availability pause");
    let first_line = "Swarm initialized: current node (n) is now a manager.";
    assert!(output.starts_with(first_line), "{output}");
    assert!(output.contains("    swarmctl join --token SWMTKN-1-w 10.0.0.1:2377\n"), "{output}");
    // 1 is the protobuf number of the availability `pause`, and 1s the default heartbeat.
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
    let requests_after_init = &daemon.requests()[1..];
    let expected =
        ["join 10.0.0.1:2377 SWMTKN-1-file", "join 10.0.0.1:99 SWMTKN-1-pipe", "leave force true"];
    assert_eq!(requests_after_init, expected);
}

#[test]
fn join_token_is_rotated_and_the_swarm_is_described() {
    let daemon = Daemon::start();
    let token = ok(&daemon, "join-token -q worker");
    assert!(token.starts_with("SWMTKN-1-"), "{token}");
    assert!(token.len() > 80, "a complete token has a digest and a secret: {token}");
    let rotated = ok(&daemon, "swarm join-token --rotate worker");
    assert!(rotated.starts_with("Successfully rotated worker join token.\n\nTo add a worker"));
    assert!(!rotated.contains(token.trim()), "{rotated}");
    assert!(ok(&daemon, "info").contains(" Nodes: 2\n"));
    assert_eq!(ok(&daemon, "info --format {{.Swarm.LocalNodeState}}"), "active\n");
}
