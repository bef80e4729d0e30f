//! Many sessions, which are commands such as `exec` that connect to a container, leave nothing
//! behind, although almost half of them end because their client is killed.

mod slow;

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::ensure;
use harness::{HostOptions, Node, leftovers, short_or_long, wait_ok, words};

/// Sessions before the first measurement, after which caches are full.
const WARM_UP_SESSIONS: usize = 40;
const PARALLEL_SESSIONS: usize = 4;
/// Permitted growth of a program's resident memory, in KiB. The latest events and Raft entries use
/// up to 29 MiB after thousands of sessions.
const MEMORY_GROWTH_KIB_MAX: u64 = 32 << 10;

#[test]
fn many_sessions_leave_nothing_behind() {
    let Some(lab) = harness::lab_with_busybox(HostOptions::default(), &[]) else { return };
    let only_node = lab.node(0);
    check_sessions(only_node, only_node, short_or_long(60, 200));
}

/// Runs sessions through `manager` to a container on `node`.
fn check_sessions(manager: &Node, node: &Node, sessions: usize) {
    let constraint = format!("--constraint=node.hostname=={}", node.name());
    manager.run(&format!("service create --update-monitor 0s --name=web {constraint} busybox:1"));
    let pid = node.container_pids().unwrap()[0];
    // An echo server in the container, for the sessions that forward a port.
    let listen = || Ok(TcpListener::bind((Ipv4Addr::LOCALHOST, 80))?);
    let listener = node.inside_of(pid, listen).unwrap();
    std::thread::spawn(move || {
        for client in listener.incoming().map(Result::unwrap) {
            std::thread::spawn(move || std::io::copy(&mut &client, &mut &client));
        }
    });
    run_sessions(manager, WARM_UP_SESSIONS);
    let programs = [(manager, "swarmd"), (node, "swarmd"), (node, "swarm-shim")]
        .map(|(host, name)| (host, host.pids_of(name).unwrap()[0]));
    let memory = || programs.map(|(host, pid)| host.memory_kib(pid).unwrap());
    let wait_settled = |before: Option<&Resources>| {
        wait_ok("the end of all sessions", || {
            // Two equal counts show that nothing is still ending.
            let first_count = count_resources(node, &programs);
            let second_count = count_resources(node, &programs);
            // Less than before is fine: something else may have ended in the meantime.
            let is_clean = before.is_none_or(|before| {
                let number_before = |name| before.get(name).copied().unwrap_or_default();
                second_count.iter().all(|(name, number)| *number <= number_before(name))
            });
            ensure!(first_count == second_count, "{first_count:?}, {second_count:?}");
            ensure!(is_clean, "{second_count:?}, before {before:?}");
            Ok(second_count)
        })
    };
    let resources_before = wait_settled(None);
    let memory_before = memory();
    run_sessions(manager, sessions);
    wait_settled(Some(&resources_before));
    for (after, before) in memory().into_iter().zip(memory_before) {
        assert!(after < before + MEMORY_GROWTH_KIB_MAX, "{before} KiB before, {after} KiB after");
    }
}

fn run_sessions(node: &Node, count: usize) {
    let next = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        for _ in 0..PARALLEL_SESSIONS {
            scope.spawn(|| {
                loop {
                    match next.fetch_add(1, Ordering::Relaxed) {
                        number if number >= count => break,
                        number => session(node, number),
                    }
                }
            });
        }
    });
}

/// Runs the kind of session that `number` selects. Most odd numbers kill their client midway.
fn session(node: &Node, number: usize) {
    match number % 8 {
        0 | 2 => drop(node.run("exec web.1 /bin/busybox true")),
        4 => drop(node.run("exec web.1 /bin/busybox id")),
        6 => drop(node.run("top web.1")),
        1 | 5 => {
            let mut exec = spawn_client(node, "exec -i web.1 /bin/busybox cat");
            exec.stdin.as_mut().unwrap().write_all(b"x").unwrap();
            kill_after(exec, "x");
        }
        3 => forward_port_and_kill(node),
        // `stats` needs a second for its first output, so it runs only rarely.
        _ if number % 40 == 7 => kill_after(spawn_client(node, "stats web"), "\n"),
        _ => drop(node.run("top web.1 aux")),
    }
}

fn forward_port_and_kill(node: &Node) {
    let mut forwarding = spawn_client(node, "port-forward --address 127.0.0.1 web.1 :80");
    // It prints `Forwarding from ADDRESS -> 80`.
    let line = read_until(&mut forwarding, " -> 80");
    let mut client = TcpStream::connect(words(&line)[2]).unwrap();
    client.write_all(b"x").unwrap();
    client.read_exact(&mut [0]).unwrap();
    kill_after(forwarding, "\n");
}

fn read_until(client: &mut Child, end: &str) -> String {
    let output = client.stdout.as_mut().unwrap();
    let mut text = String::new();
    while !text.ends_with(end) {
        let mut byte = [0];
        output.read_exact(&mut byte).unwrap();
        text.push(char::from(byte[0]));
    }
    text
}

fn spawn_client(node: &Node, line: &str) -> Child {
    node.ctl_command(&words(line)).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap()
}

/// Kills a client after it has printed this text.
fn kill_after(mut client: Child, last: &str) {
    read_until(&mut client, last);
    client.kill().unwrap();
    client.wait().unwrap();
}

/// Counts of processes, mounts, descriptors, files and cgroups, which sessions could leak.
type Resources = BTreeMap<String, usize>;

/// `programs` are daemons and a shim, with their nodes and PIDs.
fn count_resources(node: &Node, programs: &[(&Node, u32)]) -> Resources {
    let root_of = |node: &Node| PathBuf::from(format!("/proc/{}/root", node.pid().unwrap()));
    let root = root_of(node);
    let mut resources = Resources::new();
    for entry in entries(&root.join("proc")) {
        if entry.file_name().to_string_lossy().parse::<u32>().is_ok()
            && let Ok(program) = std::fs::read_to_string(entry.path().join("comm"))
        {
            *resources.entry(format!("processes {}", program.trim_end())).or_default() += 1;
        }
    }
    for (host, pid) in programs {
        let process = root_of(host).join("proc").join(pid.to_string());
        let label = format!("{pid} on {}", host.name());
        let mounts = std::fs::read_to_string(process.join("mountinfo")).unwrap();
        resources.insert(format!("mounts of {label}"), mounts.lines().count());
        resources.insert(format!("descriptors of {label}"), entries(&process.join("fd")).count());
    }
    for dir in [root.join("run/swarm"), node.state_dir().join("worker")] {
        resources.insert(format!("files in {}", dir.display()), count_entries(&dir));
    }
    let cgroups = leftovers::cgroups(node.cgroup_parent());
    resources.insert("cgroups".to_owned(), cgroups.iter().map(|dir| count_entries(dir)).sum());
    resources
}

/// The entries of a directory. Errors are ignored, because entries vanish while sessions end.
fn entries(dir: &Path) -> impl Iterator<Item = std::fs::DirEntry> {
    std::fs::read_dir(dir).into_iter().flatten().flatten()
}

/// Number of files and directories below a directory.
fn count_entries(dir: &Path) -> usize {
    let with_children = |entry: std::fs::DirEntry| match entry.file_type() {
        Ok(kind) if kind.is_dir() => 1 + count_entries(&entry.path()),
        _ => 1,
    };
    entries(dir).map(with_children).sum()
}
