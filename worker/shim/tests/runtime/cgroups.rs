//! Containers with nested cgroups, and hosts that mount only cgroup version 2 or hide the cgroup
//! mounts as `ip netns exec` does. The tests of such hosts run again in their own mount namespace.

use std::process::Command;
use std::time::Duration;

use runtime::spec::Resources;
use runtime::{RuntimeSpec, Step};
use test_machine::cgroup::{Controller, has_controllers};
use test_machine::{until, with_timeout};

use crate::harness::{Host, add_capability, has_cgroup_v1, is_rerun, rerun_with_mounts};
use crate::limits::memory_limit;

#[tokio::test]
async fn containers_run_with_cgroup_version_2_only() {
    // On a host with version 2, a new mount would reset options such as `nsdelegate` for all.
    let replace = "umount -R /sys/fs/cgroup && mount -t cgroup2 none /sys/fs/cgroup";
    let mounts = if has_cgroup_v1() { replace } else { "true" };
    if !rerun_with_mounts("cgroups::containers_run_with_cgroup_version_2_only", mounts) {
        return;
    }
    let Some(host) = Host::new() else { return };
    // Despite all capabilities, the container cannot read `/dev/mem` (1:1) or write to its cgroup.
    let script = "grep ^0: /proc/self/cgroup; [ -r /sys/fs/cgroup/cgroup.procs ] || exit; \
                  mknod /mem c 1 1 && echo made; head -c 1 /mem || echo refused; \
                  head -c 1 /dev/zero > /dev/null && echo zero; \
                  echo 1 > /sys/fs/cgroup/cgroup.freeze || echo read-only; exit 3";
    let run =
        host.run(&RuntimeSpec { capabilities: add_capability("ALL"), ..host.sh(script) }).await;
    assert_eq!(run.status.code, 3, "the script runs to its end");
    // The first line shows that the container sees its cgroup as the root.
    assert_eq!(run.stdout, "0::/\nmade\nrefused\nzero\nread-only\n", "{run:?}");

    // The container is created in its cgroup and killed through it.
    let container = host.start("c", &host.sh("sleep 1000 & sleep 1000")).await;
    let cgroup = host.cgroups("c").pop().expect("a cgroup");
    let procs = std::fs::read_to_string(cgroup.join("cgroup.procs")).unwrap();
    assert!(procs.lines().any(|pid| pid == container.pid().to_string()), "{procs}");
    kill_shim(&host, "c");
    let status = with_timeout(container.wait()).await.unwrap();
    assert_eq!(status.error.map(|fault| fault.step), Some(Step::ShimDied));
    assert!(host.cgroups("c").is_empty());
    with_timeout(container.remove()).await.unwrap();

    // If version 2 lacks the controller for a limit, the start fails instead of ignoring the limit.
    let resources = Resources { pids_max: Some(10), ..Resources::default() };
    let limited = RuntimeSpec { resources, ..host.sh("cat /sys/fs/cgroup/pids.max") };
    if Controller::Pids.is_available() {
        assert_eq!(host.run(&limited).await.stdout, "10\n");
    } else {
        let error = host.try_run(&limited).await.unwrap_err();
        assert_eq!(error.fault().map(|fault| fault.step), Some(Step::Cgroup), "{error}");
    }
}

#[tokio::test]
async fn limits_apply_although_cgroup_hierarchies_are_hidden() {
    if !is_rerun() && !has_controllers(&[Controller::Memory]) {
        return;
    }
    // `ip netns exec` mounts a new /sys.
    let mounts = "umount -l /sys && mount -t sysfs sysfs /sys && [ ! -e /sys/fs/cgroup/memory ]";
    if !rerun_with_mounts("cgroups::limits_apply_although_cgroup_hierarchies_are_hidden", mounts) {
        return;
    }
    let Some(host) = Host::new() else { return };
    let script = "ls /sys/fs/cgroup; sed 's/.*://' /proc/self/cgroup | sort -u; exit 3";
    let run = host.run(&host.sh(script)).await;
    assert_eq!(run.status.code, 3, "the script runs to its end: {run:?}");
    // The container sees its cgroups as roots, and has the mounts of version 1 or of version 2.
    assert!(run.stdout.ends_with("/\n"), "{run:?}");
    assert!(run.stdout.contains("memory") || run.stdout.contains("cgroup.procs"), "{run:?}");
    // Doubles a shell variable until the memory is exhausted.
    let script = "x=0123456789; while :; do x=$x$x; done";
    let run = host.run(&RuntimeSpec { resources: memory_limit(12), ..host.sh(script) }).await;
    assert!(run.status.oom_killed, "{run:?}");
    // A running container can be removed too.
    let container = host.start("c", &host.command(&["sleep", "1000"])).await;
    with_timeout(container.remove()).await.unwrap();
}

/// Docker in Docker and systemd create cgroups below their container's. With version 2, an exec
/// then cannot join the container's cgroup, because it passes controllers to its children.
#[tokio::test]
async fn programs_enter_a_container_with_nested_cgroups() {
    if !has_controllers(&[Controller::Memory]) {
        return;
    }
    let Some(host) = Host::new() else { return };
    if host.options.userns_remap.is_some() {
        return;
    }
    let nest = "mkdir -p a/init && echo 1 > a/init/cgroup.procs";
    let script = if has_cgroup_v1() {
        format!("cd /sys/fs/cgroup/memory && {nest}")
    } else {
        format!("cd /sys/fs/cgroup && {nest} && echo +memory > cgroup.subtree_control")
    };
    let spec = RuntimeSpec {
        writable_sys: true,
        without_apparmor: true,
        ..host.sh(&format!("{script} && touch /ready && exec sleep 1000"))
    };
    let container = host.start("c", &spec).await;
    let ready = host.runtime.files_dir("c").join("ready");
    until("nested cgroups", async || ready.exists()).await;
    let program = ["echo".to_owned(), "inside".to_owned()];
    let result = container.exec(&program, Duration::from_mins(1)).await;
    assert_eq!(result.unwrap().output, "inside\n");

    // Without the shim, the runtime itself kills the processes and removes the nested cgroups.
    kill_shim(&host, "c");
    with_timeout(container.wait()).await.unwrap();
    assert!(host.cgroups("c").is_empty());
}

fn kill_shim(host: &Host, id: &str) {
    let shim = host.shim_pid(id).to_string();
    let killed = Command::new("kill").args(["-9", &shim]).status();
    assert!(killed.unwrap().success());
}
