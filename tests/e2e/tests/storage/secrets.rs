//! Secrets are mounted, updated and rolled back, and only exist in the tmpfs of containers that use
//! them. The test searches daemons, shims, files and logs of all nodes.

use std::fs;
use std::io::BufRead as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use harness::{Lab, Signal, wait_ok};

const MANAGERS: usize = 3;
const WORKERS: usize = 1;
/// The name of the program in the image `web:1`.
const PROGRAM: &str = "web";

/// A unique text that is long enough not to occur by chance.
fn unique_text(name: &str) -> String {
    let uuid = fs::read_to_string("/proc/sys/kernel/random/uuid").unwrap();
    format!("{name}:{}", uuid.trim())
}

/// Runs `swarmctl` with data on standard input, because a file would be a copy of the secret.
fn ctl_with_input(lab: &Lab, line: &str, input: &str) {
    let finished = lab.node(0).finish(line, input);
    assert_eq!(finished.code, 0, "{line}: {finished:?}");
}

/// The PIDs of the lab's processes with this program name. Those that end meanwhile are skipped.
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
    let pids = pids_named(lab, PROGRAM);
    ensure!(pids.len() == 1, "containers: {pids:?}");
    Ok(PathBuf::from(format!("/proc/{}/root{path}", pids[0])))
}

/// Whether `haystack` contains `needle`. `skip_until`, which consumes the first byte of a match, is
/// fast even in a debug build: the daemons' memory is large.
fn contains_bytes(mut haystack: &[u8], needle: &[u8]) -> bool {
    while haystack.skip_until(needle[0]).unwrap() > 0 {
        if haystack.starts_with(&needle[1..]) {
            return true;
        }
    }
    false
}

/// Whether the readable memory of a process contains the text. Fails if a mapping disappears
/// meanwhile, so that the caller can try again.
fn memory_contains(pid: u32, needle: &[u8]) -> Result<bool> {
    let maps = fs::read_to_string(format!("/proc/{pid}/maps"))?;
    ensure!(!maps.is_empty(), "process {pid} has ended");
    let memory = fs::File::open(format!("/proc/{pid}/mem"))?;
    for line in maps.lines() {
        let (range, rest) = line.split_once(' ').context("a range and permissions")?;
        let is_kernel_page = line.contains("[vvar") || line.ends_with("[vsyscall]");
        // The code of a program is large, and equals its file.
        let is_code = rest.starts_with("r-xp");
        if !rest.starts_with('r') || is_kernel_page || is_code {
            continue;
        }
        let (start_hex, end_hex) = range.split_once('-').context("a range")?;
        let start = u64::from_str_radix(start_hex, 16)?;
        let length = u64::from_str_radix(end_hex, 16)? - start;
        let mut region = vec![0; usize::try_from(length)?];
        memory.read_exact_at(&mut region, start).with_context(|| format!("{pid}: {line}"))?;
        if contains_bytes(&region, needle) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Adds all files below a directory that contain the text to `found`.
fn search_files(dir: &Path, needle: &[u8], found: &mut Vec<String>) -> Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let kind = path.symlink_metadata()?.file_type();
        if kind.is_dir() {
            search_files(&path, needle, found)?;
        } else if kind.is_file() && contains_bytes(&fs::read(&path)?, needle) {
            found.push(path.display().to_string());
        }
    }
    Ok(())
}

/// The files, daemons and shims that contain the text. The tmpfs of containers is not searched.
/// Files and processes can vanish, so each search is repeated until it has read everything.
fn find_copies(lab: &Lab, text: &str) -> Vec<String> {
    let mut copies = vec![];
    wait_ok("a search of all files", || search_files(lab.dir(), text.as_bytes(), &mut copies));
    let daemons = pids_named(lab, "swarmd");
    assert!(daemons.len() >= MANAGERS + WORKERS, "the search finds only {daemons:?}");
    for (program, pids) in [("swarmd", daemons), ("swarm-shim", pids_named(lab, "swarm-shim"))] {
        for pid in pids {
            let has_copy = wait_ok("a search of the memory", || {
                Ok(fs::exists(format!("/proc/{pid}"))? && memory_contains(pid, text.as_bytes())?)
            });
            if has_copy {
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
    lab.load_example("1").unwrap();
    let first_secret = unique_text("first");
    let second_secret = unique_text("second");
    let search = || memory_contains(std::process::id(), first_secret.as_bytes());
    assert!(wait_ok("a search of this process", search), "the search works");

    ctl_with_input(&lab, "secret create db -", &first_secret);
    let template = "user={{.Service.Name}} password={{secret \"db\"}}\n";
    ctl_with_input(&lab, "config create --template-driver golang app.conf -", template);
    let create = "service create -d --name one --secret db \
                  --secret source=db,target=/etc/app/pw,uid=33,gid=34,mode=0400 \
                  --config source=app.conf,target=/etc/app/app.conf --update-monitor 1s \
                  --rollback-monitor 1s web:1";
    lab.node(0).run(create);
    lab.wait_running("one", 1);

    let read = |path: &str| fs::read_to_string(container_path(&lab, path).unwrap()).unwrap();
    assert_eq!(read("/run/secrets/db"), first_secret);
    assert_eq!(read("/etc/app/pw"), first_secret);
    assert_eq!(read("/etc/app/app.conf"), format!("user=one password={first_secret}\n"));
    for (path, mode_and_owner) in
        [("/etc/app/pw", (0o400, 33, 34)), ("/run/secrets/db", (0o444, 0, 0))]
    {
        let file = fs::metadata(container_path(&lab, path).unwrap()).unwrap();
        assert_eq!((file.mode() & 0o7777, file.uid(), file.gid()), mode_and_owner, "{path}");
    }
    let pid = pids_named(&lab, PROGRAM)[0];
    let mounts = fs::read_to_string(format!("/proc/{pid}/mountinfo")).unwrap();
    for target in ["/run/secrets", "/etc/app/pw", "/etc/app/app.conf"] {
        let has_mount_point = |line: &&str| line.split(' ').nth(4) == Some(target);
        let mount = mounts.lines().find(has_mount_point).expect(&mounts);
        assert!(mount.contains(" ro,nosuid,nodev,noexec"), "{mount}");
        assert!(mount.contains(" - tmpfs ") || mount.contains(" - ramfs "), "{mount}");
    }
    assert_eq!(find_copies(&lab, &first_secret), Vec::<String>::new(), "while it runs");

    // New content restarts the service, unless the user postpones it. A rollback restores the
    // previous version. The commands wait until the service is updated.
    let pids = pids_named(&lab, PROGRAM);
    ctl_with_input(&lab, "secret update --no-restart db -", &second_secret);
    assert_eq!(read("/run/secrets/db"), first_secret);
    assert_eq!(pids_named(&lab, PROGRAM), pids);
    lab.node(0).run("secret update --service one db"); // This applies the postponed version.
    assert_eq!(read("/run/secrets/db"), second_secret);
    lab.node(0).run("service rollback one");
    assert_eq!(read("/run/secrets/db"), first_secret);

    // A restarted daemon finds the container and its files.
    for index in 0..MANAGERS + WORKERS {
        lab.node(index).stop_daemon(Signal::TERM).unwrap();
        lab.node(index).start_daemon().unwrap();
        lab.wait_nodes_ready(MANAGERS + WORKERS);
    }
    assert_eq!(read("/run/secrets/db"), first_secret);

    lab.node(0).refuses("secret rm db", "in use by the following service: one");
    lab.node(0).run("service rm one");
    wait_ok("the container to be gone", || {
        let left = pids_named(&lab, PROGRAM);
        ensure!(left.is_empty(), "{left:?}");
        Ok(())
    });
    for text in [&first_secret, &second_secret] {
        assert_eq!(find_copies(&lab, text), Vec::<String>::new(), "after it ended");
    }
    lab.node(0).run("secret rm db");
}
