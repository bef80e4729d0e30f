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
    check_sessions(lab.node(0), lab.node(0), short_or_long(60, 200));
}

/// Runs sessions through `manager` to a container on `node`.
fn check_sessions(manager: &Node, node: &Node, sessions: usize) {
    let constraint = format!("--constraint=node.hostname=={}", node.name());
    let create = ["service", "create", "--name=web", &constraint, "busybox:1"];
    manager.ctl(&create).unwrap();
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
        .map(|(node, name)| (node, node.pids_of(name).unwrap()[0]));
    let memory = || programs.map(|(node, pid)| node.memory_kib(pid).unwrap());
    let wait_settled = |before: Option<&Resources>| {
        wait_ok("the end of all sessions", || {
            let first_count = count_resources(node, &programs);
            let second_count = count_resources(node, &programs);
            // Less than before is fine: something else may have ended in the meantime.
            let is_clean = before.is_none_or(|before| {
                let number_before = |name| before.get(name).copied().unwrap_or_default();
                second_count.iter().all(|(name, number)| *number <= number_before(name))
            });
            ensure!(
                first_count == second_count && is_clean,
                "{first_count:?}, {second_count:?}, before {before:?}"
            );
            Ok(second_count)
        })
    };
    let before = wait_settled(None);
    let memory_before = memory();
    run_sessions(manager, sessions);
    wait_settled(Some(&before));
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
            let mut exec = start(node, &words("exec -i web.1 /bin/busybox cat"));
            exec.stdin.as_mut().unwrap().write_all(b"x").unwrap();
            kill_after(exec, b'x');
        }
        3 => {
            let mut forwarding = start(node, &words("port-forward --address 127.0.0.1 web.1 :80"));
            let mut line = vec![];
            let output = forwarding.stdout.as_mut().unwrap();
            while !line.ends_with(b" -> 80") {
                let mut byte = [0];
                output.read_exact(&mut byte).unwrap();
                line.push(byte[0]);
            }
            let line = String::from_utf8(line).unwrap();
            let address = line.split(' ').nth(2).unwrap();
            let mut client = TcpStream::connect(address).unwrap();
            client.write_all(b"x").unwrap();
            client.read_exact(&mut [0]).unwrap();
            kill_after(forwarding, b'\n');
        }
        // `stats` needs a second for its first output, so it runs only rarely.
        _ if number % 40 == 7 => kill_after(start(node, &words("stats web")), b'\n'),
        _ => drop(node.run("top web.1 aux")),
    }
}

fn start(node: &Node, args: &[&str]) -> Child {
    let mut command = node.ctl_command(args);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap()
}

/// Kills a client after it has printed this byte.
fn kill_after(mut client: Child, last: u8) {
    let mut byte = [0];
    let output = client.stdout.as_mut().unwrap();
    while byte[0] != last {
        output.read_exact(&mut byte).unwrap();
    }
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
    for name in names(&root.join("proc")) {
        if name.parse::<u32>().is_ok()
            && let Ok(program) = std::fs::read_to_string(root.join("proc").join(name).join("comm"))
        {
            let name = format!("processes {}", program.trim_end());
            *resources.entry(name).or_default() += 1;
        }
    }
    for (node, pid) in programs {
        let process = root_of(node).join("proc").join(pid.to_string());
        let label = format!("{pid} on {}", node.name());
        let mounts = std::fs::read_to_string(process.join("mountinfo")).unwrap();
        resources.insert(format!("mounts of {label}"), mounts.lines().count());
        let descriptors = names(&process.join("fd")).len();
        resources.insert(format!("descriptors of {label}"), descriptors);
    }
    for dir in [root.join("run/swarm"), node.state_dir().join("worker")] {
        resources.insert(format!("files in {}", dir.display()), count_entries(&dir));
    }
    let cgroups = leftovers::cgroups(node.cgroup_parent());
    let cgroups = cgroups.iter().map(|dir| count_entries(dir)).sum();
    resources.insert("cgroups".to_owned(), cgroups);
    resources
}

fn names(dir: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()
}

/// Number of files and directories below a directory.
fn count_entries(dir: &Path) -> usize {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let with_children = |entry: std::fs::DirEntry| match entry.file_type() {
        Ok(kind) if kind.is_dir() => 1 + count_entries(&entry.path()),
        _ => 1,
    };
    entries.map(with_children).sum()
}
