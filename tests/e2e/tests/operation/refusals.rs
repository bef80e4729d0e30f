//! Invalid input: a clear message, the correct exit code, and no partial changes.

use anyhow::ensure;
use harness::{Finished, Node, Task, swarm, wait_ok, wait_until, words};

/// The exit code of a failed request.
const FAILED: i32 = 1;
/// The exit code of invalid usage.
const USAGE: i32 = 2;

/// Runs `swarmctl`. Describes its result unless it has this exit code, and this text in its errors,
/// ignoring case. An empty text accepts any message.
fn mismatch(node: &Node, args: &[&str], code: i32, expected: &str) -> Option<String> {
    let finished = Finished::run(&mut node.ctl_command(args), "");
    let has_text = finished.errors.to_lowercase().contains(&expected.to_lowercase());
    let is_expected = finished.code == code && has_text && !finished.errors.contains("panicked");
    (!is_expected).then(|| format!("{args:?} must give {code} and {expected:?}: {finished:?}"))
}

#[track_caller]
fn assert_refused(node: &Node, args: &[&str], code: i32, expected: &str) {
    assert_eq!(mismatch(node, args, code, expected), None);
}

#[test]
fn invalid_membership_commands_are_refused() {
    let Some(mut lab) = swarm(1, 0) else { return };
    let index = lab.add_node().unwrap();
    lab.node(index).start_daemon().unwrap();
    let manager = lab.node(0);
    let newcomer = lab.node(index);
    let token = manager.ctl(&["join-token", "-q", "worker"]).unwrap();
    let token = token.trim();
    let manager_address = format!("{}:2377", manager.address());

    assert_refused(manager, &["init"], FAILED, "already part of a swarm");
    let join = ["join", "--token", token, &manager_address];
    assert_refused(manager, &join, FAILED, "already part of a swarm");
    assert_refused(newcomer, &["node", "ls"], FAILED, "not a swarm manager");
    assert_refused(newcomer, &["leave"], FAILED, "not part of a swarm");

    let join_fails = |token: &str, expected: &str| {
        assert_refused(newcomer, &["join", "--token", token, &manager_address], FAILED, expected);
    };
    join_fails("nonsense", "token");
    join_fails(&token[..token.len() - 1], "token");
    // A token ends with the digest of the root CA, which has 50 digits, and a secret.
    let (without_secret, secret) = token.rsplit_once('-').unwrap();
    join_fails(&format!("{without_secret}-{}", "0".repeat(secret.len())), "token");
    let foreign_token = format!("SWMTKN-1-{}-{secret}", "1".repeat(50));
    join_fails(&foreign_token, "root");
    // No node of the lab has this address.
    assert_refused(newcomer, &["join", "--token", token, "10.0.0.200:2377"], FAILED, "10.0.0.200");
    let status = newcomer.ctl(&["info", "--format", "{{.Swarm.LocalNodeState}}"]).unwrap();
    assert_eq!(status.trim(), "inactive", "no partial state is left");

    newcomer.ctl(&join).unwrap(); // The manager is `n1`, and the newcomer `n2`.
    assert_refused(manager, &["leave"], FAILED, "--force");
    assert_refused(manager, &["node", "demote", "n1"], FAILED, "last manager");
    assert_refused(manager, &["node", "rm", "n2"], FAILED, "not down");
    assert_refused(manager, &["node", "rm", "n1"], FAILED, "manager");
    assert_refused(manager, &["node", "inspect", "missing"], FAILED, "not found");
}

#[test]
fn invalid_service_commands_are_refused() {
    let Some(lab) = swarm(1, 0) else { return };
    let node = lab.node(0);
    node.run("service create -d --name taken --replicas 0 web:1");
    let table = [
        ("service create -d --name taken web:1", FAILED, "name conflicts"),
        ("service create -d --name under_score! web:1", FAILED, "name"),
        ("service create -d --name UPPER/slash web:1", FAILED, "name"),
        ("service create -d --constraint node.role=worker web:1", FAILED, "constraint"),
        ("service create -d --constraint node.role~=worker web:1", FAILED, "constraint"),
        ("service create -d --replicas -1 web:1", USAGE, "replicas"),
        ("service create -d --replicas 99999999999999999999 web:1", USAGE, "replicas"),
        ("service create -d --limit-memory 1k web:1", FAILED, "memory"),
        ("service create -d --restart-condition sometimes web:1", USAGE, "restart-condition"),
        ("service create -d Not:A:Reference", FAILED, "reference"),
        ("service create -d --mount type=bind,target=/a web:1", FAILED, "source"),
        ("service scale nowhere=3", FAILED, "not found"),
        ("service scale taken=-3", USAGE, "replicas"),
        ("service inspect nowhere", FAILED, "not found"),
        ("service rm nowhere", FAILED, "not found"),
        ("service rollback taken", FAILED, "previous spec"),
        ("service logs nowhere", FAILED, "not found"),
        ("no-such-verb", USAGE, "no-such-verb"),
    ];
    for (line, code, expected) in table {
        assert_refused(node, &words(line), code, expected);
    }
    let names = node.ctl(&["service", "ls", "--format", "{{.Name}}"]).unwrap();
    assert_eq!(names.trim(), "taken", "rejected commands create nothing");
}

/// Network and port errors: the command, its exit code, and a part of its message. The test first
/// creates the networks `taken`, `wire` and `lan` (which uses `wire`), and the service `user`.
const NETWORK_REFUSALS: &[(&str, i32, &str)] = &[
    ("network create taken", FAILED, "already exists"),
    ("network create host", FAILED, "already exists"),
    ("network create a/b", FAILED, "DNS name component"),
    ("network create -d weave x", USAGE, "use overlay, bridge, macvlan"),
    ("network create -d host x", FAILED, "select driver overlay"),
    ("network create --ipv4=false x", FAILED, "use --ipv6 to add IPv6"),
    ("network create --subnet 10.0.0 x", USAGE, "subnet"),
    ("network create --subnet 10.0.0.0/31 x", FAILED, "ipam configuration"),
    ("network create --subnet 10.70.0.0/25 x", FAILED, "choose another subnet"),
    ("network create --subnet fd00:7::/64 x", FAILED, "--ipv6"),
    (
        "network create --subnet 10.71.0.0/24 --gateway 10.72.0.1 x",
        USAGE,
        "add a --subnet that contains it",
    ),
    (
        "network create --subnet 10.71.0.0/24 --ip-range 10.72.0.0/25 x",
        USAGE,
        "add a --subnet that contains it",
    ),
    ("network create --opt encrypt x", FAILED, "valid options are encrypted"),
    ("network create --opt mtu=12 x", FAILED, "576 to 65535"),
    ("network create --ingress x", FAILED, "remove it first"),
    ("network create --ingress --attachable x", FAILED, "cannot be attachable"),
    ("network create -d macvlan x", FAILED, "--opt parent=NAME"),
    ("network create -d bridge --opt encrypted x", FAILED, "use -d overlay"),
    ("network create --config-only x", FAILED, "with -d"),
    ("network create -d bridge --config-from taken x", FAILED, "--config-only"),
    ("network create -d bridge --config-from wire x", FAILED, "use -d macvlan"),
    ("network create --label com.docker.swarm.predefined=1 x", FAILED, "omit it"),
    ("network rm taken", FAILED, "--network-rm"),
    ("network rm wire", FAILED, "remove that network first"),
    ("network rm bridge", FAILED, "pre-defined network"),
    ("network rm ingress", FAILED, "in use by service"),
    ("network inspect nowhere", FAILED, "not found"),
    ("network connect taken user.1", FAILED, "network create --attachable"),
    ("network disconnect taken user.1", FAILED, "--network-rm taken"),
    ("service create -d --network nowhere web:1", FAILED, "not found"),
    ("service create -d --network ingress web:1", FAILED, "publish a port"),
    ("service create -d --network wire web:1", FAILED, "--config-from wire"),
    ("service create -d --network taken --network taken web:1", FAILED, "twice"),
    ("service create -d --publish 8080:80 web:1", FAILED, "service user"),
    ("service create -d --publish 1:1 --publish 1:2 web:1", FAILED, "duplicate"),
    ("service create -d --publish 192.0.2.999:90:80 web:1", USAGE, "192.0.2.999"),
    ("service create -d --publish 99999:80 web:1", USAGE, "99999"),
    ("service create -d --endpoint-mode dnsrr --publish 81:80 web:1", FAILED, "use mode=host"),
    ("service create -d --network host --publish 82:80 web:1", FAILED, "routing mesh"),
    ("service create -d --dns 0.0.0.0 web:1", FAILED, "use a unicast address"),
    ("service create -d --dns-option a,b,c=\u{e9} web:1", FAILED, "such as ndots:2"),
    ("service create -d --host db web:1", USAGE, "NAME:IP"),
    ("service update -d --publish-add 83:80 --endpoint-mode dnsrr user", FAILED, "mode=host"),
];

#[test]
fn invalid_network_commands_are_refused() {
    let Some(lab) = swarm(1, 0) else { return };
    let node = lab.node(0);
    for line in [
        "network create --subnet 10.70.0.0/24 taken",
        "network create -d macvlan --config-only --opt parent=eth0 wire",
        "network create -d macvlan --config-from wire lan",
        "service create -d --name user --network taken --publish 8080:8080 web:1",
    ] {
        node.run(line);
    }
    wait_ok("the task to run", || {
        let tasks = node.tasks("user")?;
        ensure!(tasks.first().is_some_and(Task::is_running), "{tasks:#?}");
        Ok(())
    });
    let names = |kind| node.ctl(&[kind, "ls", "--format", "{{.Name}}"]).unwrap();
    let before = (names("network"), names("service"));
    let mismatches: Vec<String> = NETWORK_REFUSALS
        .iter()
        .filter_map(|(line, code, expected)| mismatch(node, &words(line), *code, expected))
        .collect();
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
    assert_eq!((names("network"), names("service")), before);
}

#[test]
fn missing_image_rejects_the_task() {
    let Some(lab) = swarm(1, 0) else { return };
    let node = lab.node(0);
    node.run("service create --name running web:1");
    node.run(
        "service create -d --name unresolved --no-resolve-image --restart-condition none nowhere:9",
    );
    // `unresolved` and both commands each retry the registry for a while, so they run in parallel.
    std::thread::scope(|scope| {
        // A command that resolves the image fails before a task exists.
        for line in
            ["service create --name never nowhere:9", "service update --image nowhere:9 running"]
        {
            scope.spawn(move || {
                assert_refused(node, &words(line), FAILED, "no such image: nowhere:9");
            });
        }
    });
    wait_ok("the task to be rejected", || {
        let tasks = node.tasks("unresolved")?;
        let is_rejected = tasks.first().is_some_and(|task| task.state == "Rejected");
        let names_image = tasks.iter().any(|task| task.error.contains("nowhere:9"));
        ensure!(is_rejected && names_image, "{tasks:#?}");
        Ok(())
    });
}

#[test]
fn invalid_image_commands_are_refused() {
    let Some(mut lab) = harness::lab() else { return };
    lab.form_swarm(1, 0).unwrap();
    lab.load_example("1").unwrap();
    lab.wait_nodes_ready(1);
    let node = lab.node(0);
    let good = std::fs::read(lab.dir().join("web-1.tar")).unwrap(); // From `load_examples`.
    let before = node.ctl(&["image", "ls", "-q", "--no-trunc"]).unwrap();
    let load_fails = |name: &str, bytes: &[u8], expected: &str| {
        let path = lab.dir().join(name);
        std::fs::write(&path, bytes).unwrap();
        assert_refused(node, &["image", "load", &path.to_string_lossy()], FAILED, expected);
    };
    load_fails("truncated.tar", &good[..good.len() / 2], "");
    load_fails("empty.tar", b"", "");
    load_fails("noise.tar", &[7; 4096], "");
    // Flip a byte in the layer, so that its digest does not match.
    let mut corrupt = good.clone();
    let middle = corrupt.len() / 2;
    corrupt[middle] ^= 0xff;
    load_fails("lying.tar", &corrupt, "digest");
    assert_refused(node, &["image", "load", "/no/such/file"], FAILED, "/no/such/file");
    assert_refused(node, &["image", "inspect", "nowhere"], FAILED, "nowhere");
    node.run("service create -d --name user web:1");
    wait_until("a container of the image", || Ok(!node.pids_of("web")?.is_empty()));
    assert_refused(node, &["image", "rm", "web:1"], FAILED, "use");
    assert_eq!(node.ctl(&["image", "ls", "-q", "--no-trunc"]).unwrap(), before);
}

#[test]
fn second_daemon_on_same_directory_is_rejected() {
    let Some(mut lab) = harness::lab() else { return };
    let index = lab.add_node().unwrap();
    let node = lab.node(index);
    node.start_daemon().unwrap();
    let output = std::process::Command::new(&lab.programs().swarmd)
        .args(["--state-dir", &node.dir().join("state").to_string_lossy()])
        .args(["--socket", &node.dir().join("other.sock").to_string_lossy()])
        .arg("--shim")
        .arg(&lab.programs().shim)
        .output()
        .unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{stderr}");
    assert!(stderr.contains("in use") || stderr.contains("already"), "{stderr}");
    node.ctl(&["info"]).unwrap();
}
