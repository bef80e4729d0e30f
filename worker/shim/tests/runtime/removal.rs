//! Removal of what a malicious container creates: deep trees, deep cgroups and busy files.
//! In the state directory, `ID/upper` is the writable layer of a container, and `.trash` holds what
//! is removed in the background.

use std::path::Path;
use std::process::Command;

use runtime::Runtime;
use rustix::fs::{CWD, Mode, OFlags, mkdirat, openat};
use test_machine::{run, skip, until, with_timeout};

use crate::harness::{Host, rerun_with_mounts};

/// Creates nested directories through descriptors, because their path can exceed `PATH_MAX`.
fn create_nested_directories(top: &Path, levels: usize) {
    let flags = OFlags::DIRECTORY | OFlags::CLOEXEC;
    let mut dir = openat(CWD, top, flags, Mode::empty()).unwrap();
    for _ in 0..levels {
        mkdirat(&dir, "d", Mode::RWXU).unwrap();
        dir = openat(&dir, "d", flags, Mode::empty()).unwrap();
    }
}

/// `std::fs::remove_dir_all` would fail at this depth: it needs a descriptor and stack per level.
#[tokio::test]
async fn deep_tree_is_removed_with_its_container() {
    let Some(host) = Host::in_memory() else { return };
    let container = host.start("deep", &host.sh("mkdir /tree")).await;
    with_timeout(container.wait()).await.unwrap();
    let dir = host.options.state_dir.join("deep");
    create_nested_directories(&dir.join("upper/tree"), 20_000);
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
        return skip("no cgroups are mounted");
    };
    create_nested_directories(&cgroup, 2000);
    // The tree also has a branch.
    std::fs::create_dir_all(cgroup.join("d/d/other/child")).unwrap();
    with_timeout(container.remove()).await.unwrap();
    assert!(!cgroup.exists());
}

/// A container that cannot be removed neither blocks its removal forever nor the start of the
/// daemon.
#[tokio::test]
async fn container_that_cannot_be_removed_is_moved_to_trash() {
    // The test runs again in a mount namespace, without any setup. The first run ends here.
    if !rerun_with_mounts("removal::container_that_cannot_be_removed_is_moved_to_trash", "true") {
        return;
    }
    let Some(host) = Host::new() else { return };
    let container = host.start("stuck", &host.sh("mkdir /busy; echo > /file")).await;
    with_timeout(container.wait()).await.unwrap();
    let state_dir = host.options.state_dir.clone();
    let busy = state_dir.join("stuck/upper/busy");
    // A mount point cannot be removed.
    run(Command::new("mount").args(["-t", "tmpfs", "tmpfs"]).arg(&busy)).unwrap();
    with_timeout(container.remove()).await.unwrap();
    assert_eq!(host.runtime.list().unwrap(), Vec::<String>::new());
    let trash = state_dir.join(".trash");
    let entries = || trash.read_dir().unwrap().map(|entry| entry.unwrap().path());
    let trashed: Vec<_> = entries().collect();
    assert_eq!(trashed.len(), 1, "{trashed:?}");
    let file = trashed[0].join("upper/file");
    until("the removal of all except the mount point", async || !file.exists()).await;
    // A new runtime starts despite the mount point. After the unmount, another empties the trash.
    Runtime::new(host.options.clone()).unwrap();
    run(Command::new("umount").arg(trashed[0].join("upper/busy"))).unwrap();
    Runtime::new(host.options.clone()).unwrap();
    until("an empty trash", async || entries().next().is_none()).await;
}
