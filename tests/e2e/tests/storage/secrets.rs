//! Secrets only exist in the tmpfs of containers that use them. The test searches daemons, shims,
//! files and logs of all nodes.

use std::fs;
use std::io::{BufRead as _, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use harness::{Finished, Lab, Signal, wait_ok};

const MANAGERS: usize = 3;
const WORKERS: usize = 1;

/// A unique text that is long enough not to occur by chance.
fn marker(name: &str) -> String {
    let noise = fs::read("/proc/sys/kernel/random/uuid").unwrap();
    format!("{name}:{}", String::from_utf8_lossy(&noise).trim())
}

/// Runs `swarmctl` with data on standard input, because a file would be a copy of the secret.
fn ctl_with_input(lab: &Lab, args: &[&str], input: &str) -> Result<()> {
    let finished = Finished::run(&mut lab.node(0).ctl_command(args), input);
    ensure!(finished.code == 0, "{args:?}: {}", finished.errors);
    Ok(())
}

/// The PIDs of the lab's processes with this program name.
fn pids_named(lab: &Lab, name: &str) -> Vec<u32> {
    let node_pids = lab.pids();
    let all = fs::read_dir("/proc").unwrap().flatten();
    all.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .filter(|pid| {
            fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|comm| comm.trim() == name)
        })
        .filter(|pid| is_descendant(*pid, &node_pids))
        .collect()
}

/// Whether a process is one of `ancestors`, or descends from one.
fn is_descendant(mut pid: u32, ancestors: &[u32]) -> bool {
    while pid > 1 {
        if ancestors.contains(&pid) {
            return true;
        }
        let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
        let parent = status.lines().find_map(|line| line.strip_prefix("PPid:"));
        pid = parent.and_then(|parent| parent.trim().parse().ok()).unwrap_or(0);
    }
    false
}

/// The path at which the host reaches a file of the only container.
fn container_path(lab: &Lab, path: &str) -> Result<PathBuf> {
    let pids = pids_named(lab, "web");
    ensure!(pids.len() == 1, "containers: {pids:?}");
    Ok(PathBuf::from(format!("/proc/{}/root{path}", pids[0])))
}

/// Searches with `skip_until`, which is fast even in a debug build: the daemons' memory is large.
fn has_bytes(mut haystack: &[u8], needle: &[u8]) -> bool {
    while haystack.skip_until(needle[0]).unwrap() > 0 {
        if haystack.starts_with(&needle[1..]) {
            return true;
        }
    }
    false
}

/// Whether the readable memory of a process contains the text.
fn memory_holds(pid: u32, needle: &[u8]) -> Result<bool> {
    let maps = fs::read_to_string(format!("/proc/{pid}/maps"))?;
    let mut memory = fs::File::open(format!("/proc/{pid}/mem"))?;
    for line in maps.lines() {
        let mut words = line.split_whitespace();
        let range = words.next().unwrap_or("");
        let permissions = words.next().unwrap_or("");
        let is_kernel_page = line.ends_with("[vvar]") || line.ends_with("[vsyscall]");
        if !permissions.starts_with('r') || is_kernel_page {
            continue;
        }
        let (from, to) = range.split_once('-').context("a range")?;
        let from = u64::from_str_radix(from, 16)?;
        let to = u64::from_str_radix(to, 16)?;
        let mut region = vec![0; usize::try_from(to - from)?];
        memory.seek(SeekFrom::Start(from))?;
        // Mappings can change, and some are not readable.
        let mut length = 0;
        while length < region.len() {
            match memory.read(&mut region[length..]) {
                Ok(0) | Err(_) => break,
                Ok(count) => length += count,
            }
        }
        if has_bytes(&region[..length], needle) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Appends all files below a directory that contain the text to `found`.
fn files_holding(dir: &Path, needle: &[u8], found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        let Ok(kind) = entry.file_type() else { continue };
        if kind.is_dir() {
            files_holding(&path, needle, found);
        } else if kind.is_file() && fs::read(&path).is_ok_and(|bytes| has_bytes(&bytes, needle)) {
            found.push(path);
        }
    }
}

/// All places that contain the text but should not.
fn copies(lab: &Lab, text: &str) -> Vec<String> {
    let mut found = vec![];
    files_holding(lab.dir(), text.as_bytes(), &mut found);
    let mut copies: Vec<String> = found.iter().map(|path| path.display().to_string()).collect();
    for program in ["swarmd", "swarm-shim"] {
        for pid in pids_named(lab, program) {
            if memory_holds(pid, text.as_bytes()).unwrap_or(false) {
                copies.push(format!("memory of {program} {pid}"));
            }
        }
    }
    copies
}

#[test]
fn secrets_are_only_on_nodes_that_use_them() {
    let Some(mut lab) = harness::lab() else { return };
    lab.form_swarm(MANAGERS, WORKERS).unwrap();
    lab.load_examples().unwrap();
    let first_secret = marker("first");
    let second_secret = marker("second");
    assert!(memory_holds(std::process::id(), first_secret.as_bytes()).unwrap(), "the search works");

    ctl_with_input(&lab, &["secret", "create", "db", "-"], &first_secret).unwrap();
    let template = "user={{.Service.Name}} password={{secret \"db\"}}\n";
    let create = ["config", "create", "--template-driver", "golang", "app.conf", "-"];
    ctl_with_input(&lab, &create, template).unwrap();
    let create = "service create -d --name one --secret db \
                  --secret source=db,target=/etc/app/pw,uid=33,gid=34,mode=0400 \
                  --config source=app.conf,target=/etc/app/app.conf --update-monitor 1s \
                  --rollback-monitor 1s web:1";
    lab.node(0).run(create);
    lab.wait_running("one", 1);
    let lab = &lab;

    let read = |path: &str| fs::read_to_string(container_path(lab, path).unwrap()).unwrap();
    assert_eq!(read("/run/secrets/db"), first_secret);
    assert_eq!(read("/etc/app/pw"), first_secret);
    assert_eq!(read("/etc/app/app.conf"), format!("user=one password={first_secret}\n"));
    let file = fs::metadata(container_path(lab, "/etc/app/pw").unwrap()).unwrap();
    assert_eq!((file.mode() & 0o7777, file.uid(), file.gid()), (0o400, 33, 34));
    let file = fs::metadata(container_path(lab, "/run/secrets/db").unwrap()).unwrap();
    assert_eq!((file.mode() & 0o7777, file.uid(), file.gid()), (0o444, 0, 0));
    let pid = pids_named(lab, "web")[0];
    let mounts = fs::read_to_string(format!("/proc/{pid}/mountinfo")).unwrap();
    for target in ["/run/secrets", "/etc/app/pw", "/etc/app/app.conf"] {
        let mount = mounts
            .lines()
            .find(|line| line.split(' ').nth(4) == Some(target)) // The mount point.
            .unwrap_or_else(|| panic!("{target} in\n{mounts}"));
        assert!(mount.contains(" ro,nosuid,nodev,noexec"), "{mount}");
        assert!(mount.contains(" - tmpfs ") || mount.contains(" - ramfs "), "{mount}");
    }
    assert_eq!(copies(lab, &first_secret), Vec::<String>::new(), "while it runs");

    // New content restarts the service, unless the user postpones it. A rollback restores the
    // previous version.
    let pids = pids_named(lab, "web");
    let store = ["secret", "update", "--no-restart", "db", "-"];
    ctl_with_input(lab, &store, &second_secret).unwrap();
    assert_eq!((read("/run/secrets/db"), pids_named(lab, "web")), (first_secret.clone(), pids));
    ctl_with_input(lab, &["secret", "update", "--service", "one", "db"], "").unwrap();
    assert_eq!(read("/run/secrets/db"), second_secret);
    lab.node(0).ctl(&["service", "rollback", "one"]).unwrap();
    assert_eq!(read("/run/secrets/db"), first_secret);

    // A restarted daemon finds the container and its files.
    for index in 0..MANAGERS + WORKERS {
        lab.node(index).stop_daemon(Signal::TERM).unwrap();
        lab.node(index).start_daemon().unwrap();
        lab.wait_nodes_ready(MANAGERS + WORKERS);
    }
    assert_eq!(read("/run/secrets/db"), first_secret);

    let refused = lab.node(0).ctl(&["secret", "rm", "db"]).unwrap_err().to_string();
    assert!(refused.contains("in use by the following service: one"), "{refused}");
    lab.node(0).ctl(&["service", "rm", "one"]).unwrap();
    wait_ok("the container to be gone", || {
        let left = pids_named(lab, "web");
        ensure!(left.is_empty(), "{left:?}");
        Ok(())
    });
    for text in [&first_secret, &second_secret] {
        assert_eq!(copies(lab, text), Vec::<String>::new(), "after it ended");
    }
    lab.node(0).ctl(&["secret", "rm", "db"]).unwrap();
}
