//! Autolock: data on disk is unreadable without the unlock key, and a locked manager waits for it.

use std::io::Write as _;
use std::path::Path;
use std::process::Stdio;

use harness::image::ImageRecipe;
use harness::{Lab, Node, Signal, lab, wait_ok, wait_until};

const MANAGERS: usize = 3;
/// Index of the only worker, which follows the managers.
const WORKER: usize = MANAGERS;

/// Runs `swarm unlock`. Returns whether it succeeded, and all that it printed.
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
    drop(input); // Ends the input.
    let output = child.wait_with_output().unwrap();
    let text = [output.stdout, output.stderr].concat();
    (output.status.success(), String::from_utf8_lossy(&text).into_owned())
}

fn unlock_key(node: &Node) -> String {
    let key = node.run("swarm unlock-key -q");
    key.trim().to_owned()
}

/// The PEM file with the node's private key. Its headers have the data key of the Raft log.
fn key_file(node: &Node) -> String {
    std::fs::read_to_string(node.dir().join("state/certificates/swarm-node.key")).unwrap()
}

/// Collects all files below a directory, except images, container layers and logs.
fn collect_files(dir: &Path, found: &mut Vec<std::path::PathBuf>) {
    for entry in std::fs::read_dir(dir).unwrap().flatten() {
        let path = entry.path();
        let name = entry.file_name().into_string().unwrap();
        let is_user_data = ["images", "upper", "work", "rootfs", "etc", "log"]
            .contains(&name.as_str())
            && !path.ends_with("raft/log");
        let kind = entry.file_type().unwrap();
        // The link `etc` of a container points to a directory with a name of 64 characters.
        let is_etc_target = dir.ends_with("containers") && name.len() == 64;
        if kind.is_dir() && !is_user_data && !is_etc_target {
            collect_files(&path, found);
        } else if kind.is_file() {
            found.push(path);
        }
    }
}

fn may_be_plaintext(path: &Path) -> bool {
    let name = path.file_name().unwrap().to_string_lossy();
    // Certificates are public, and a node needs the addresses of managers before it has a key.
    // `state.json` and `exit.json` contain only numbers about processes; `made` and `lock` are
    // empty markers. The key file is PEM: the test checks it separately on managers, and autolock
    // excludes workers.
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

fn assert_nothing_readable_on_disks(lab: &Lab, secrets: &[String]) {
    for node in lab.nodes() {
        let mut found = vec![];
        collect_files(&node.dir().join("state"), &mut found);
        assert!(found.len() >= 4, "the search finds the state: {found:?}");
        for path in found {
            let bytes = std::fs::read(&path).unwrap();
            for secret in secrets {
                let is_leaked =
                    bytes.windows(secret.len()).any(|window| window == secret.as_bytes());
                assert!(!is_leaked, "{} holds {secret:?}", path.display());
            }
            if may_be_plaintext(&path) {
                continue;
            }
            // Encrypted data looks random: no block may be mostly printable and low in entropy.
            for block in bytes.chunks(1024).filter(|block| block.len() == 1024) {
                let printable =
                    block.iter().filter(|byte| byte.is_ascii_graphic() || **byte == b' ').count();
                let is_text = printable > 900 && entropy(block) < 6.2;
                assert!(!is_text, "{} holds text", path.display());
            }
        }
    }
}

/// Runs a service on all nodes. Its values start with `plain`, so the test can search for them.
fn run_service(lab: &Lab) {
    let recipe = ImageRecipe {
        name: "web:1",
        program: &lab.programs().web,
        command: &["/bin/web"],
        env: &[],
        check: &[],
    };
    lab.load_image(&recipe).unwrap();
    let create = "service create --detach --name plainname --mode global \
        --env PASSPHRASE=plainvalue --label team=plainlabel --container-label part=plainpart web:1";
    lab.node(0).run(create);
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
    lab.form_swarm(MANAGERS, 1).unwrap();
    run_service(&lab);
    let manager = lab.node(0);
    let error = manager.ctl(&["swarm", "unlock-key"]).unwrap_err().to_string();
    assert!(error.contains("no unlock key is set"), "{error}");
    let (is_unlocked, text) = unlock(manager, "SWMKEY-1-x");
    assert!(!is_unlocked && text.contains("not locked"), "{text}");

    let shown = manager.run("swarm update --autolock=true");
    let key = unlock_key(manager);
    assert!(key.starts_with("SWMKEY-1-") && shown.contains(&key), "{shown}");
    let is_locked = |node: &Node| key_file(node).contains("ENCRYPTED PRIVATE KEY");
    // Locking replaces the keys that were stored in plaintext. The headers `renew-key` (private
    // key) and `raft-dek-pending` (data key) mark pending replacements; the epoch counts rotations.
    for index in 0..MANAGERS {
        let node = lab.node(index);
        wait_until("the key file is locked, its private key and data key replaced", || {
            let file = key_file(node);
            Ok(is_locked(node)
                && !file.contains("renew-key")
                && !file.contains("raft-dek-pending")
                && file.contains("raft-dek-epoch: 1"))
        });
    }
    assert!(!is_locked(lab.node(WORKER)), "a worker is not locked");

    // After a restart the manager is locked and rejects requests. The others continue.
    let restarted = lab.node(1);
    let running = restarted.pids_of("web").unwrap();
    restarted.stop_daemon(Signal::TERM).unwrap();
    restarted.start_daemon().unwrap();
    assert_eq!(restarted.pids_of("web").unwrap(), running, "containers keep running");
    let info = restarted.run("info");
    assert!(info.contains("Swarm: locked"), "{info}");
    for locked in [&["node", "ls"][..], &["service", "ls"], &["swarm", "unlock-key"]] {
        let refused = restarted.ctl(locked).unwrap_err().to_string();
        assert!(refused.contains("swarm unlock"), "{locked:?}: {refused}");
    }
    // After a rotation, a locked manager needs the previous key (version 1) one last time.
    manager.run("swarm unlock-key --rotate");
    let rotated = unlock_key(manager);
    assert_ne!(rotated, key);
    let (is_unlocked, text) = unlock(restarted, &rotated);
    assert!(!is_unlocked && text.contains("invalid key"), "{text}");
    assert!(text.contains("version 1"), "{text}");
    let (is_unlocked, text) = unlock(restarted, "SWMKEY-1-nonsense");
    assert!(!is_unlocked && text.contains("invalid key"), "{text}");
    let (is_unlocked, text) = unlock(restarted, &key);
    assert!(is_unlocked, "{text}");
    wait_ok("the unlocked manager responds", || restarted.ctl(&["node", "ls"]));
    // The header `kek-version` is the version of the unlock key that encrypts the file.
    for index in 0..MANAGERS {
        wait_until("the rotated key is used", || {
            Ok(key_file(lab.node(index)).contains("kek-version: 2"))
        });
    }
    restarted.stop_daemon(Signal::KILL).unwrap();
    restarted.start_daemon().unwrap();
    let (is_unlocked, text) = unlock(restarted, &key);
    assert!(!is_unlocked, "the previous key is refused: {text}");
    let (is_unlocked, text) = unlock(restarted, &rotated);
    assert!(is_unlocked, "{text}");
    wait_ok("the unlocked manager responds", || restarted.ctl(&["node", "ls"]));

    let tokens = ["worker", "manager"].map(|role| {
        let token = manager.ctl(&["join-token", "-q", role]).unwrap();
        token.trim().to_owned()
    });
    // The daemon of a worker finds its tasks, although its disk contains no data about them.
    let worker = lab.node(WORKER);
    let before = worker.pids_of("web").unwrap();
    worker.stop_daemon(Signal::KILL).unwrap();
    worker.start_daemon().unwrap();
    wait_until("the worker is ready again", || {
        let nodes = manager.ctl(&["node", "ls"]).unwrap_or_default();
        Ok(nodes.matches("Ready").count() == MANAGERS + 1)
    });
    assert_eq!(worker.pids_of("web").unwrap(), before, "the task keeps running");

    let mut secrets = vec![key, rotated];
    secrets.extend(["plainname", "plainvalue", "plainlabel", "plainpart"].map(str::to_owned));
    secrets.extend(tokens);
    // Host names are searched in quotes, as in JSON: two bytes alone also occur in random data.
    secrets.extend(lab.nodes().iter().map(|node| format!("\"{}\"", node.name())));
    assert_nothing_readable_on_disks(&lab, &secrets);
    for node in lab.nodes() {
        let log = node.log_tail(usize::MAX);
        assert!(log.len() > 100, "the log is not empty");
        // Unlock keys and join tokens start with `SWM`.
        for secret in secrets.iter().filter(|secret| secret.starts_with("SWM")) {
            assert!(!log.contains(secret.as_str()), "{} logged a secret", node.name());
        }
        assert!(!log.contains("PRIVATE KEY"), "{} logged a key", node.name());
    }

    // Without autolock, a manager restarts without intervention.
    manager.run("swarm update --autolock=false");
    wait_until("the key file is no longer locked", || Ok(!is_locked(restarted)));
    restarted.stop_daemon(Signal::TERM).unwrap();
    restarted.start_daemon().unwrap();
    wait_ok("the manager responds", || restarted.ctl(&["node", "ls"]));
}

#[test]
fn daemon_drops_unneeded_privileges() {
    let Some(mut lab) = lab() else { return };
    let index = lab.add_node().unwrap();
    let node = lab.node(index);
    let pid = node.start_daemon().unwrap();
    // The daemon's PID is only valid in the node, so it is looked up in the node's own `/proc`.
    let proc = format!("/proc/{}/root/proc/{pid}", node_pid1(node));
    let read = |name: &str| std::fs::read_to_string(format!("{proc}/{name}")).unwrap();
    let status = read("status");
    let field = |name: &str| {
        let line = status.lines().find(|line| line.starts_with(name)).unwrap();
        line.split_whitespace().nth(1).unwrap().to_owned()
    };
    let permitted = u64::from_str_radix(&field("CapPrm:"), 16).unwrap();
    let bounding = u64::from_str_radix(&field("CapBnd:"), 16).unwrap();
    // The bits of CAP_SYS_MODULE, CAP_SYS_BOOT and CAP_SYS_ADMIN, from linux/capability.h.
    let sys_module = 1 << 16;
    let sys_boot = 1 << 22;
    let sys_admin = 1 << 21;
    assert_eq!(permitted & (sys_module | sys_boot), 0, "{status}");
    assert_eq!(permitted & sys_admin, sys_admin & bounding, "{status}");
    assert_eq!(field("Umask:"), "0077");
    let limits = read("limits");
    let core = limits.lines().find(|line| line.starts_with("Max core file size"));
    // The soft limit follows the four words of the name.
    assert_eq!(core.unwrap().split_whitespace().nth(4), Some("0"), "{limits}");
}

/// PID of the node's init process on the host: the child of the process that the lab started.
fn node_pid1(node: &Node) -> u32 {
    let outer = node.pid().unwrap();
    let path = format!("/proc/{outer}/task/{outer}/children");
    let children = std::fs::read_to_string(path).unwrap();
    children.split_whitespace().next().unwrap().parse().unwrap()
}
