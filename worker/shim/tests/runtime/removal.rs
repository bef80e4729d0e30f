//! Removal of what a malicious container creates: deep trees, deep cgroups and busy files.
//! `ID/upper` in the state directory is the writable layer of a container.

use std::path::Path;
use std::process::Command;

use runtime::Runtime;
use rustix::fs::{CWD, Mode, OFlags, mkdirat, openat};
use test_machine::{skip, until, with_timeout};

use crate::harness::{Host, rerun_with_mounts};

/// Creates nested directories through descriptors, because their path can exceed `PATH_MAX`.
fn nest(top: &Path, levels: usize) {
    let flags = OFlags::DIRECTORY | OFlags::CLOEXEC;
    let mut dir = openat(CWD, top, flags, Mode::empty()).unwrap();
    for _ in 0..levels {
        mkdirat(&dir, "d", Mode::RWXU).unwrap();
        dir = openat(&dir, "d", flags, Mode::empty()).unwrap();
    }
}

/// `std::fs::remove_dir_all` would fail here: it needs a file descriptor and stack space per level.
#[tokio::test]
async fn deep_tree_is_removed_with_its_container() {
    let Some(host) = Host::in_memory() else { return };
    let container = host.start("deep", &host.sh("mkdir /tree")).await;
    with_timeout(container.wait()).await.unwrap();
    let dir = host.options.state_dir.join("deep");
    nest(&dir.join("upper/tree"), 20_000);
    with_timeout(container.remove()).await.unwrap();
    assert!(!dir.exists());
    let trash = host.options.state_dir.join(".trash");
    until("an empty trash", async || trash.read_dir().unwrap().next().is_none()).await;
}

#[tokio::test]
async fn deep_cgroups_are_removed_with_their_container() {
    let Some(host) = Host::new() else { return };
    let container = host.start("deep", &host.sh("sleep 1000")).await;
    let Some(cgroup) = host.cgroups("deep").into_iter().next() else {
        skip("no cgroups are mounted");
        return;
    };
    nest(&cgroup, 2000);
    std::fs::create_dir_all(cgroup.join("d/d/other/child")).unwrap();
    with_timeout(container.remove()).await.unwrap();
    assert!(!cgroup.exists());
}

/// A container that cannot be removed neither blocks its removal forever nor the start of the
/// daemon.
#[tokio::test]
async fn container_that_cannot_be_removed_is_moved_to_trash() {
    // The test needs a mount namespace of its own. The setup command `true` changes nothing in it.
    if !rerun_with_mounts("removal::container_that_cannot_be_removed_is_moved_to_trash", "true") {
        return;
    }
    let Some(host) = Host::new() else { return };
    let container = host.start("stuck", &host.sh("mkdir /busy; echo > /file")).await;
    with_timeout(container.wait()).await.unwrap();
    let state_dir = host.options.state_dir.clone();
    let busy = state_dir.join("stuck/upper/busy");
    let run_on_path = |args: &[&str], path: &Path| {
        let status = Command::new(args[0]).args(&args[1..]).arg(path).status();
        assert!(status.unwrap().success());
    };
    run_on_path(&["mount", "-t", "tmpfs", "tmpfs"], &busy);
    with_timeout(container.remove()).await.unwrap();
    assert_eq!(host.runtime.list().unwrap(), Vec::<String>::new());
    let trash = state_dir.join(".trash");
    let entries = || trash.read_dir().unwrap().map(|entry| entry.unwrap().path());
    let trashed: Vec<_> = entries().collect();
    assert_eq!(trashed.len(), 1, "{trashed:?}");
    let file = trashed[0].join("upper/file");
    until("the removal of the rest", async || !file.exists()).await;
    // A new runtime starts despite the mount point. After the unmount, the next empties the trash.
    Runtime::new(host.options.clone()).unwrap();
    run_on_path(&["umount"], &trashed[0].join("upper/busy"));
    Runtime::new(host.options.clone()).unwrap();
    until("an empty trash", async || entries().next().is_none()).await;
}
