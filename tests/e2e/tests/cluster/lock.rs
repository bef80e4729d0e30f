//! Autolock: data on disk is unreadable without the unlock key, and a locked manager waits for it.

use std::io::Write as _;
use std::path::Path;
use std::process::Stdio;

use harness::image::ImageRecipe;
use harness::{Lab, Node, Signal, lab, wait_ok, wait_until};

fn unlock(node: &Node, key: &str) -> (bool, String) {
    let mut child = node
        .ctl_command(&["swarm", "unlock"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut input = child.stdin.take().unwrap();
    // The command may fail before it reads the key.
    drop(writeln!(input, "{key}"));
    drop(input);
    let output = child.wait_with_output().unwrap();
    let text = [output.stdout, output.stderr].concat();
    (output.status.success(), String::from_utf8_lossy(&text).into_owned())
}

fn unlock_key(node: &Node) -> String {
    let key = node.ctl(&["swarm", "unlock-key", "-q"]).unwrap();
    key.trim().to_owned()
}

fn key_file(node: &Node) -> String {
    std::fs::read_to_string(node.dir().join("state/certificates/swarm-node.key")).unwrap()
}

/// Collects all files below a directory, except images, container layers and logs.
fn files(dir: &Path, found: &mut Vec<std::path::PathBuf>) {
    for entry in std::fs::read_dir(dir).unwrap().flatten() {
        let path = entry.path();
        let name = entry.file_name().into_string().unwrap();
        let is_operators = ["images", "upper", "work", "rootfs", "etc", "log"]
            .contains(&name.as_str())
            && !path.ends_with("raft/log");
        let kind = entry.file_type().unwrap();
        // The target of the link `etc` of a container.
        let is_etc = dir.ends_with("containers") && name.len() == 64;
        if kind.is_dir() && !is_operators && !is_etc {
            files(&path, found);
        } else if kind.is_file() {
            found.push(path);
        }
    }
}

fn is_sealed_or_known(path: &Path) -> bool {
    let name = path.file_name().unwrap().to_string_lossy();
    // Readable files. Certificates are public, and a node needs the addresses of managers before it
    // has a key. States and exit records contain numbers of processes, and lock files are empty.
    // The key file is PEM; that of a manager is checked separately, that of a worker is not covered
    // by autolock.
    [
        "swarm-root-ca.crt",
        "swarm-node.crt",
        "swarm-node.key",
        "swarm.json",
        "managers",
        "state.json",
        "exit.json",
        "made",
        "lock",
    ]
    .contains(&&*name)
}

/// Entropy in bits per byte. Text has at most about 6.
fn entropy(bytes: &[u8]) -> f64 {
    let mut counts = [0_u32; 256];
    for byte in bytes {
        counts[usize::from(*byte)] += 1;
    }
    let total = f64::from(u32::try_from(bytes.len()).unwrap());
    counts
        .into_iter()
        .filter(|count| *count > 0)
        .map(|count| f64::from(count) / total)
        .map(|share| -share * share.log2())
        .sum()
}

fn scan(lab: &Lab, secrets: &[String]) {
    for node in lab.nodes() {
        let mut found = vec![];
        files(&node.dir().join("state"), &mut found);
        assert!(found.len() >= 4, "{found:?}");
        for path in found {
            let bytes = std::fs::read(&path).unwrap();
            for secret in secrets {
                let is_there =
                    bytes.windows(secret.len()).any(|window| window == secret.as_bytes());
                assert!(!is_there, "{} holds {secret:?}", path.display());
            }
            if is_sealed_or_known(&path) {
                continue;
            }
            // All parts except padding must look random.
            for piece in bytes.chunks(1024).filter(|piece| piece.len() == 1024) {
                let text =
                    piece.iter().filter(|byte| byte.is_ascii_graphic() || **byte == b' ').count();
                let is_text = text > 900 && entropy(piece) < 6.2;
                assert!(!is_text, "{} holds text", path.display());
            }
        }
    }
}

/// Runs a service with recognizable values on all nodes.
fn run_service(lab: &Lab) {
    let recipe = ImageRecipe {
        name: "web:1",
        program: &lab.programs().web,
        command: &["/bin/web"],
        env: &[],
        check: &[],
    };
    lab.load_image(&recipe).unwrap();
    let create = [
        "service",
        "create",
        "--detach",
        "--name",
        "plainname",
        "--mode",
        "global",
        "--env",
        "PASSPHRASE=plainvalue",
        "--label",
        "team=plainlabel",
        "--container-label",
        "part=plainpart",
        "web:1",
    ];
    lab.node(0).ctl(&create).unwrap();
    for node in lab.nodes() {
        wait_until("the service runs", || {
            Ok(node.pids_of("web").is_ok_and(|pids| pids.len() == 1))
        });
    }
}

#[test]
#[expect(clippy::too_many_lines, reason = "one scenario in sequential steps")]
fn locked_manager_encrypts_its_state_and_requires_unlock_key() {
    let Some(mut lab) = lab() else { return };
    lab.form_swarm(3, 1).unwrap();
    run_service(&lab);
    let first = lab.node(0);
    let none = first.ctl(&["swarm", "unlock-key"]).unwrap_err().to_string();
    assert!(none.contains("no unlock key is set"), "{none}");
    let open = unlock(first, "SWMKEY-1-x");
    assert!(!open.0 && open.1.contains("not locked"), "{open:?}");

    let shown = first.ctl(&["swarm", "update", "--autolock=true"]).unwrap();
    let key = unlock_key(first);
    assert!(key.starts_with("SWMKEY-1-") && shown.contains(&key), "{shown}");
    let is_locked = |node: &Node| key_file(node).contains("ENCRYPTED PRIVATE KEY");
    for index in 0..3 {
        let node = lab.node(index);
        wait_until("the key file is locked, its private key and data key replaced", || {
            let file = key_file(node);
            Ok(is_locked(node)
                && !file.contains("renew-key")
                && !file.contains("raft-dek-pending")
                && file.contains("raft-dek-epoch: 1"))
        });
    }
    assert!(!is_locked(lab.node(3)), "a worker is not locked");

    // After a restart the manager is locked and rejects requests. The others continue.
    let second = lab.node(1);
    let running = second.pids_of("web").unwrap();
    second.stop_daemon(Signal::TERM).unwrap();
    second.start_daemon().unwrap();
    assert_eq!(second.pids_of("web").unwrap(), running, "containers keep running");
    let info = second.ctl(&["info"]).unwrap();
    assert!(info.contains("Swarm: locked"), "{info}");
    for locked in [&["node", "ls"][..], &["service", "ls"], &["swarm", "unlock-key"]] {
        let refused = second.ctl(locked).unwrap_err().to_string();
        assert!(refused.contains("swarm unlock"), "{locked:?}: {refused}");
    }
    // Rotate the unlock key while this manager is locked. It needs the key that it was locked with,
    // and then uses the new one.
    first.ctl(&["swarm", "unlock-key", "--rotate"]).unwrap();
    let rotated = unlock_key(first);
    assert_ne!(rotated, key);
    let (done, text) = unlock(second, &rotated);
    assert!(!done && text.contains("invalid key"), "{text}");
    assert!(text.contains("version 1"), "{text}");
    let (done, text) = unlock(second, "SWMKEY-1-nonsense");
    assert!(!done && text.contains("invalid key"), "{text}");
    let (done, text) = unlock(second, &key);
    assert!(done, "{text}");
    wait_ok("the unlocked manager responds", || second.ctl(&["node", "ls"]));
    for index in 0..3 {
        wait_until("the rotated key is used", || {
            Ok(key_file(lab.node(index)).contains("kek-version: 2"))
        });
    }
    second.stop_daemon(Signal::KILL).unwrap();
    second.start_daemon().unwrap();
    let (done, text) = unlock(second, &key);
    assert!(!done, "the previous key still works: {text}");
    let (done, text) = unlock(second, &rotated);
    assert!(done, "{text}");
    wait_ok("the unlocked manager responds", || second.ctl(&["node", "ls"]));

    let tokens = ["worker", "manager"].map(|role| {
        let token = first.ctl(&["join-token", "-q", role]).unwrap();
        token.trim().to_owned()
    });
    // The daemon of a worker finds its tasks, although its disk contains no data about them.
    let worker = lab.node(3);
    let before = worker.pids_of("web").unwrap();
    worker.stop_daemon(Signal::KILL).unwrap();
    worker.start_daemon().unwrap();
    wait_until("the worker is ready again", || {
        let nodes = first.ctl(&["node", "ls"]).unwrap_or_default();
        Ok(nodes.matches("Ready").count() == 4)
    });
    assert_eq!(worker.pids_of("web").unwrap(), before, "the task was replaced");

    let mut secrets = vec![key, rotated];
    secrets.extend(["plainname", "plainvalue", "plainlabel", "plainpart"].map(str::to_owned));
    secrets.extend(tokens);
    secrets.extend(lab.nodes().iter().map(|node| format!("\"{}\"", node.name())));
    scan(&lab, &secrets);
    for node in lab.nodes() {
        let log = node.log_tail(usize::MAX);
        assert!(log.len() > 100);
        for secret in secrets.iter().filter(|secret| secret.starts_with("SWM")) {
            assert!(!log.contains(secret.as_str()), "{} logged a secret", node.name());
        }
        assert!(!log.contains("PRIVATE KEY"), "{} logged a key", node.name());
    }

    // Without autolock, a manager restarts without intervention.
    first.ctl(&["swarm", "update", "--autolock=false"]).unwrap();
    wait_until("the key file is no longer locked", || Ok(!is_locked(second)));
    second.stop_daemon(Signal::TERM).unwrap();
    second.start_daemon().unwrap();
    wait_ok("the manager responds", || second.ctl(&["node", "ls"]));
}

#[test]
fn daemon_drops_unneeded_privileges() {
    let Some(mut lab) = lab() else { return };
    let index = lab.add_node().unwrap();
    let node = lab.node(index);
    let pid = node.start_daemon().unwrap();
    let proc = format!("/proc/{}/root/proc/{pid}", node_pid1(node));
    let read = |name: &str| std::fs::read_to_string(format!("{proc}/{name}")).unwrap();
    let status = read("status");
    let field = |name: &str| {
        let line = status.lines().find(|line| line.starts_with(name)).unwrap();
        line.split_whitespace().nth(1).unwrap().to_owned()
    };
    let permitted = u64::from_str_radix(&field("CapPrm:"), 16).unwrap();
    let bounding = u64::from_str_radix(&field("CapBnd:"), 16).unwrap();
    let sys_module = 1 << 16;
    let sys_boot = 1 << 22;
    let sys_admin = 1 << 21;
    assert_eq!(permitted & (sys_module | sys_boot), 0, "{status}");
    assert_eq!(permitted & sys_admin, sys_admin & bounding, "{status}");
    assert_eq!(field("Umask:"), "0077");
    let limits = read("limits");
    let core = limits.lines().find(|line| line.starts_with("Max core file size"));
    assert_eq!(core.unwrap().split_whitespace().nth(4), Some("0"), "{limits}");
}

/// PID of the node's init process on the host: the child of the process that the lab started.
fn node_pid1(node: &Node) -> u32 {
    let outer = node.pid().unwrap();
    let path = format!("/proc/{outer}/task/{outer}/children");
    let children = std::fs::read_to_string(path).unwrap();
    children.split_whitespace().next().unwrap().parse().unwrap()
}
