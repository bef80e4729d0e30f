//! Invalid input: a clear message, the correct exit code, and no partial changes.

use std::process::Output;

use anyhow::ensure;
use harness::{Lab, Node, Task, wait_ok, wait_until, words};

/// Runs `swarmctl`, and expects this exit code (1: the request failed, 2: invalid usage) and this
/// text in its errors, ignoring case. An empty text accepts any message.
#[track_caller]
fn refused(node: &Node, args: &[&str], code: i32, expected: &str) {
    let Output { status, stderr, .. } = node.ctl_command(args).output().unwrap();
    let stderr = String::from_utf8_lossy(&stderr);
    assert_eq!(status.code(), Some(code), "{args:?}: {stderr}");
    assert!(
        stderr.to_lowercase().contains(&expected.to_lowercase()),
        "{args:?} should mention {expected:?}: {stderr}"
    );
    assert!(!stderr.contains("panicked"), "{stderr}");
}

fn form_one_manager(lab: &mut Lab) {
    lab.form_swarm(1, 0).unwrap();
    lab.load_examples().unwrap();
    lab.wait_nodes_ready(1);
}

#[test]
fn membership() {
    let Some(mut lab) = harness::lab() else { return };
    form_one_manager(&mut lab);
    let index = lab.add_node().unwrap();
    lab.node(index).start_daemon().unwrap();
    let manager = lab.node(0);
    let newcomer = lab.node(index);
    let token = manager.ctl(&["join-token", "-q", "worker"]).unwrap();
    let token = token.trim();
    let manager_address = format!("{}:2377", manager.address());

    refused(manager, &["init"], 1, "already part of a swarm");
    refused(manager, &["join", "--token", token, &manager_address], 1, "already part of a swarm");
    refused(newcomer, &["node", "ls"], 1, "not a swarm manager");
    refused(newcomer, &["leave"], 1, "not part of a swarm");

    let join_fails = |token: &str, expected: &str| {
        refused(newcomer, &["join", "--token", token, &manager_address], 1, expected);
    };
    join_fails("nonsense", "token");
    join_fails(&token[..token.len() - 1], "token");
    // A token ends with the root CA's digest (50 characters) and a secret (25), here a wrong one.
    let wrong_secret = format!("{}{}", &token[..token.len() - 25], "0".repeat(25));
    join_fails(&wrong_secret, "token");
    // A token of another cluster: the digest does not match.
    let foreign = format!("SWMTKN-1-{}-{}", "1".repeat(50), &token[token.len() - 25..]);
    join_fails(&foreign, "root");
    let unreachable = "10.0.0.200:2377";
    refused(newcomer, &["join", "--token", token, unreachable], 1, "10.0.0.200");
    let status = newcomer.ctl(&["info", "--format", "{{.Swarm.LocalNodeState}}"]).unwrap();
    assert_eq!(status.trim(), "inactive", "no partial state is left");

    newcomer.ctl(&["join", "--token", token, &manager_address]).unwrap();
    refused(manager, &["leave"], 1, "--force");
    refused(manager, &["node", "demote", "n1"], 1, "last manager");
    refused(manager, &["node", "rm", "n2"], 1, "not down");
    refused(manager, &["node", "rm", "n1"], 1, "manager");
    refused(manager, &["node", "inspect", "missing"], 1, "not found");
}

#[test]
fn services() {
    let Some(mut lab) = harness::lab() else { return };
    form_one_manager(&mut lab);
    let node = lab.node(0);
    node.run("service create -d --name taken --replicas 0 web:1");
    let table = [
        ("service create -d --name taken web:1", 1, "name conflicts"),
        ("service create -d --name under_score! web:1", 1, "name"),
        ("service create -d --name UPPER/slash web:1", 1, "name"),
        ("service create -d --constraint node.role=worker web:1", 1, "constraint"),
        ("service create -d --constraint node.role~=worker web:1", 1, "constraint"),
        ("service create -d --replicas -1 web:1", 2, "replicas"),
        ("service create -d --replicas 99999999999999999999 web:1", 2, "replicas"),
        ("service create -d --limit-memory 1k web:1", 1, "memory"),
        ("service create -d --restart-condition sometimes web:1", 2, "restart-condition"),
        ("service create -d Not:A:Reference", 1, "reference"),
        ("service create -d --mount type=bind,target=/a web:1", 1, "source"),
        ("service scale nowhere=3", 1, "not found"),
        ("service scale taken=-3", 2, "replicas"),
        ("service inspect nowhere", 1, "not found"),
        ("service rm nowhere", 1, "not found"),
        ("service rollback taken", 1, "previous spec"),
        ("service logs nowhere", 1, "not found"),
        ("no-such-verb", 2, "no-such-verb"),
    ];
    for (line, code, expected) in table {
        refused(node, &words(line), code, expected);
    }
    let names = node.ctl(&["service", "ls", "--format", "{{.Name}}"]).unwrap();
    assert_eq!(names.trim(), "taken", "rejected commands create nothing");
}

/// Network and port errors: the command, its exit code, and a part of its message. The test
/// `networks` first creates the networks `taken` and `wire`, and the service `user`.
const NETWORKS: &[(&str, i32, &str)] = &[
    ("network create taken", 1, "already exists"),
    ("network create host", 1, "already exists"),
    ("network create a/b", 1, "DNS name component"),
    ("network create -d weave x", 2, "use overlay, bridge, macvlan"),
    ("network create -d host x", 1, "select driver overlay"),
    ("network create --ipv4=false x", 1, "use --ipv6 to add IPv6"),
    ("network create --subnet 10.0.0 x", 2, "subnet"),
    ("network create --subnet 10.0.0.0/31 x", 1, "ipam configuration"),
    ("network create --subnet 10.70.0.0/25 x", 1, "choose another subnet"),
    ("network create --subnet fd00:7::/64 x", 1, "--ipv6"),
    (
        "network create --subnet 10.71.0.0/24 --gateway 10.72.0.1 x",
        2,
        "add a --subnet that contains it",
    ),
    (
        "network create --subnet 10.71.0.0/24 --ip-range 10.72.0.0/25 x",
        2,
        "add a --subnet that contains it",
    ),
    ("network create --opt encrypt x", 1, "valid options are encrypted"),
    ("network create --opt mtu=12 x", 1, "576 to 65535"),
    ("network create --ingress x", 1, "remove it first"),
    ("network create --ingress --attachable x", 1, "cannot be attachable"),
    ("network create -d macvlan x", 1, "--opt parent=NAME"),
    ("network create -d bridge --opt encrypted x", 1, "use -d overlay"),
    ("network create --config-only x", 1, "with -d"),
    ("network create -d bridge --config-from taken x", 1, "--config-only"),
    ("network create -d bridge --config-from wire x", 1, "use -d macvlan"),
    ("network create --label com.docker.swarm.predefined=1 x", 1, "omit it"),
    ("network rm taken", 1, "--network-rm"),
    ("network rm wire", 1, "remove that network first"),
    ("network rm bridge", 1, "pre-defined network"),
    ("network rm ingress", 1, "in use by service"),
    ("network inspect nowhere", 1, "not found"),
    ("network connect taken user.1", 1, "network create --attachable"),
    ("network disconnect taken user.1", 1, "--network-rm taken"),
    ("service create -d --network nowhere web:1", 1, "not found"),
    ("service create -d --network ingress web:1", 1, "publish a port"),
    ("service create -d --network wire web:1", 1, "--config-from wire"),
    ("service create -d --network taken --network taken web:1", 1, "twice"),
    ("service create -d --publish 8080:80 web:1", 1, "service user"),
    ("service create -d --publish 1:1 --publish 1:2 web:1", 1, "duplicate"),
    ("service create -d --publish 192.0.2.999:90:80 web:1", 2, "192.0.2.999"),
    ("service create -d --publish 99999:80 web:1", 2, "99999"),
    ("service create -d --endpoint-mode dnsrr --publish 81:80 web:1", 1, "use mode=host"),
    ("service create -d --network host --publish 82:80 web:1", 1, "routing mesh"),
    ("service create -d --dns 0.0.0.0 web:1", 1, "use a unicast address"),
    ("service create -d --dns-option a,b,c=\u{e9} web:1", 1, "such as ndots:2"),
    ("service create -d --host db web:1", 2, "NAME:IP"),
    ("service update -d --publish-add 83:80 --endpoint-mode dnsrr user", 1, "mode=host"),
];

#[test]
fn networks() {
    let Some(mut lab) = harness::lab() else { return };
    form_one_manager(&mut lab);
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
    let mut mismatches = vec![];
    for (line, code, expected) in NETWORKS {
        let output = node.ctl_command(&words(line)).output().unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        let is_expected = stderr.to_lowercase().contains(&expected.to_lowercase());
        if output.status.code() != Some(*code) || !is_expected || stderr.contains("panicked") {
            mismatches.push(format!("{line}: {:?} {stderr}", output.status.code()));
        }
    }
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
    assert_eq!((names("network"), names("service")), before);
}

#[test]
fn missing_image_rejects_the_task() {
    let Some(mut lab) = harness::lab() else { return };
    form_one_manager(&mut lab);
    let node = lab.node(0);
    node.run("service create --name found web:1");
    node.run(
        "service create -d --name ghost --no-resolve-image --restart-condition none nowhere:9",
    );
    // `ghost` and both commands each retry the registry for a while, so they run in parallel.
    std::thread::scope(|scope| {
        // A command that resolves the image fails before a task exists.
        for line in
            ["service create --name lost nowhere:9", "service update --image nowhere:9 found"]
        {
            scope.spawn(move || refused(node, &words(line), 1, "no such image: nowhere:9"));
        }
    });
    wait_ok("the task to be rejected", || {
        let tasks = node.tasks("ghost")?;
        let is_rejected = tasks.first().is_some_and(|task| task.state == "Rejected");
        let names_image = tasks.iter().any(|task| task.error.contains("nowhere:9"));
        ensure!(is_rejected && names_image, "{tasks:#?}");
        Ok(())
    });
}

#[test]
fn images() {
    let Some(mut lab) = harness::lab() else { return };
    form_one_manager(&mut lab);
    let node = lab.node(0);
    let good = std::fs::read(lab.dir().join("web-1.tar")).unwrap(); // From `load_examples`.
    let before = node.ctl(&["image", "ls", "-q", "--no-trunc"]).unwrap();
    let load = |name: &str, bytes: &[u8], expected: &str| {
        let path = lab.dir().join(name);
        std::fs::write(&path, bytes).unwrap();
        refused(node, &["image", "load", &path.to_string_lossy()], 1, expected);
    };
    load("truncated.tar", &good[..good.len() / 2], "");
    load("empty.tar", b"", "");
    load("noise.tar", &[7; 4096], "");
    // Flip a byte in the layer, so that its digest does not match.
    let mut corrupt = good.clone();
    let middle = corrupt.len() / 2;
    corrupt[middle] ^= 0xff;
    load("lying.tar", &corrupt, "digest");
    refused(node, &["image", "load", "/no/such/file"], 1, "/no/such/file");
    refused(node, &["image", "inspect", "nowhere"], 1, "nowhere");
    node.run("service create -d --name user web:1");
    wait_until("a container of the image", || Ok(!node.pids_of("web")?.is_empty()));
    refused(node, &["image", "rm", "web:1"], 1, "use");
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
