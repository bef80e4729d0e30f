//! Protection of keys: autolock, and the reduced privileges of the daemon.
//!
//! With autolock, data on disk is unreadable without the unlock key, and a manager waits for it.

use std::io::Write as _;
use std::path::Path;
use std::process::Stdio;

use harness::image::ImageRecipe;
use harness::{Lab, Node, Signal, lab, wait_ok, wait_until, words};

const MANAGERS: usize = 3;
/// Index of the only worker, which follows the managers.
const WORKER: usize = MANAGERS;
/// The files that need no encryption. Certificates are public, and a node needs the addresses of
/// managers before it has a key. `state.json` and `exit.json` contain only numbers about processes;
/// `made` and `lock` are empty markers. The key file is PEM: the test checks it separately on
/// managers, and autolock excludes workers.
const PLAINTEXT_FILES: &str = "swarm-root-ca.crt swarm-node.crt swarm-node.key swarm.json managers \
                               state.json exit.json made lock";

/// Runs `swarm unlock`. If it fails, the error is all that it printed.
fn unlock(node: &Node, key: &str) -> Result<(), String> {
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
    if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&text).into_owned()) }
}

fn unlock_key(node: &Node) -> String {
    node.run("swarm unlock-key -q").trim().to_owned()
}

/// The PEM file with the node's private key. Its headers have the data key (`dek`) that encrypts
/// the Raft log, and the version of the unlock key (`kek`) that encrypts the file.
fn key_file(node: &Node) -> String {
    std::fs::read_to_string(node.dir().join("state/certificates/swarm-node.key")).unwrap()
}

/// Collects all files below a directory, except for images, the layers and `/etc` of containers,
/// and their output. The Raft log is included, although its directory is also called `log`.
fn collect_files(dir: &Path, found: &mut Vec<std::path::PathBuf>) {
    for entry in std::fs::read_dir(dir).unwrap().flatten() {
        let path = entry.path();
        let name = entry.file_name().into_string().unwrap();
        let is_user_data = ["images", "upper", "work", "rootfs", "etc", "log"]
            .contains(&name.as_str())
            && !path.ends_with("raft/log");
        let kind = entry.file_type().unwrap();
        // The `/etc` files of a container lie in a directory that is named by an ID of 64 digits.
        let is_etc_target = dir.ends_with("containers") && name.len() == 64;
        if kind.is_dir() && !is_user_data && !is_etc_target {
            collect_files(&path, found);
        } else if kind.is_file() {
            found.push(path);
        }
    }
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
        assert!(found.len() >= 4, "the search must find several files of the state: {found:?}");
        for path in found {
            let bytes = std::fs::read(&path).unwrap();
            for secret in secrets {
                let is_leaked =
                    bytes.windows(secret.len()).any(|window| window == secret.as_bytes());
                assert!(!is_leaked, "{} holds {secret:?}", path.display());
            }
            if words(PLAINTEXT_FILES).iter().any(|name| path.ends_with(name)) {
                continue;
            }
            // Encrypted data looks random. In text, about 90 % of the bytes or more are printable,
            // and the entropy is little more than 6 bits per byte.
            for block in bytes.as_chunks::<1024>().0 {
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
        wait_until("the service runs", || Ok(node.pids_of("web")?.len() == 1));
    }
}

fn is_locked(node: &Node) -> bool {
    key_file(node).contains("ENCRYPTED PRIVATE KEY")
}

fn restart_daemon(node: &Node, signal: Signal) {
    node.stop_daemon(signal).unwrap();
    node.start_daemon().unwrap();
}

#[test]
fn locked_manager_encrypts_its_state_and_requires_unlock_key() {
    let Some(mut lab) = lab() else { return };
    lab.form_swarm(MANAGERS, 1).unwrap();
    run_service(&lab);
    let manager = lab.node(0);
    let key = enable_autolock(&lab);
    let rotated_key = rotate_while_a_manager_is_locked(&lab, &key);
    let tokens = ["worker", "manager"].map(|role| manager.run(&format!("join-token -q {role}")));
    check_worker_restart(&lab);
    check_disks_and_logs(&lab, &[&key, &rotated_key, tokens[0].trim(), tokens[1].trim()]);

    // Without autolock, a manager restarts without intervention.
    manager.run("swarm update --autolock=false");
    let restarted = lab.node(1);
    wait_until("the key file is no longer locked", || Ok(!is_locked(restarted)));
    restart_daemon(restarted, Signal::TERM);
    wait_ok("the manager responds", || restarted.ctl(&["node", "ls"]));
}

/// Returns the unlock key once it protects the key files of all managers.
fn enable_autolock(lab: &Lab) -> String {
    let manager = lab.node(0);
    manager.refuses("swarm unlock-key", "no unlock key is set");
    let error = unlock(manager, "SWMKEY-1-x").unwrap_err();
    assert!(error.contains("not locked"), "{error}");

    let shown = manager.run("swarm update --autolock=true");
    let key = unlock_key(manager);
    assert!(key.starts_with("SWMKEY-1-") && shown.contains(&key), "{shown}");
    // Locking replaces the keys that were stored in plaintext. The headers `renew-key` (private
    // key) and `raft-dek-pending` mark pending replacements. The epoch counts the data keys.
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
    key
}

/// Returns the new unlock key.
fn rotate_while_a_manager_is_locked(lab: &Lab, key: &str) -> String {
    let manager = lab.node(0);
    // After a restart the manager is locked and rejects requests. The others continue.
    let restarted = lab.node(1);
    let running = restarted.pids_of("web").unwrap();
    restart_daemon(restarted, Signal::TERM);
    assert_eq!(restarted.pids_of("web").unwrap(), running, "containers keep running");
    let info = restarted.run("info");
    assert!(info.contains("Swarm: locked"), "{info}");
    for command in ["node ls", "service ls", "swarm unlock-key"] {
        restarted.refuses(command, "swarm unlock");
    }
    // The locked manager misses the rotation, so it needs the previous key (version 1) once more.
    manager.run("swarm unlock-key --rotate");
    let rotated = unlock_key(manager);
    assert_ne!(rotated, key);
    let error = unlock(restarted, &rotated).unwrap_err();
    assert!(error.contains("invalid key") && error.contains("version 1"), "{error}");
    let error = unlock(restarted, "SWMKEY-1-nonsense").unwrap_err();
    assert!(error.contains("invalid key"), "{error}");
    unlock(restarted, key).unwrap();
    wait_ok("the unlocked manager responds", || restarted.ctl(&["node", "ls"]));
    for index in 0..MANAGERS {
        wait_until("the rotated key is used", || {
            Ok(key_file(lab.node(index)).contains("kek-version: 2"))
        });
    }
    restart_daemon(restarted, Signal::KILL);
    assert!(unlock(restarted, key).is_err(), "the previous key must be refused");
    unlock(restarted, &rotated).unwrap();
    wait_ok("the unlocked manager responds", || restarted.ctl(&["node", "ls"]));
    rotated
}

/// The daemon of a worker finds its tasks, although its disk contains no data about them.
fn check_worker_restart(lab: &Lab) {
    let worker = lab.node(WORKER);
    let before = worker.pids_of("web").unwrap();
    restart_daemon(worker, Signal::KILL);
    wait_until("the worker is ready again", || {
        let nodes = lab.node(0).ctl(&["node", "ls"])?;
        Ok(nodes.matches("Ready").count() == MANAGERS + 1)
    });
    assert_eq!(worker.pids_of("web").unwrap(), before, "the task keeps running");
}

/// `credentials` are the unlock keys and join tokens.
fn check_disks_and_logs(lab: &Lab, credentials: &[&str]) {
    let mut secrets: Vec<String> = credentials.iter().copied().map(str::to_owned).collect();
    secrets.extend(["plainname", "plainvalue", "plainlabel", "plainpart"].map(str::to_owned));
    // Host names are searched in quotes, as in JSON: a mere `n1` also occurs in random data.
    secrets.extend(lab.nodes().iter().map(|node| format!("\"{}\"", node.name())));
    assert_nothing_readable_on_disks(lab, &secrets);
    for node in lab.nodes() {
        let whole_log = node.log_tail(usize::MAX);
        assert!(whole_log.len() > 100, "the log is not empty");
        for credential in credentials {
            assert!(!whole_log.contains(*credential), "{} logged a secret", node.name());
        }
        assert!(!whole_log.contains("PRIVATE KEY"), "{} logged a key", node.name());
    }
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
    // The daemon keeps `CAP_SYS_ADMIN`, unless the machine of the test does not grant it at all.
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
