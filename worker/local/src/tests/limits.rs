//! Limits are applied or refused, and so are the settings for IPC namespaces and cgroups.

use std::time::Duration;

use test_machine::cgroup::{Controller, has_controllers};
use types::local::LocalSpec;
use types::resources::{BlockIoKind, BlockIoLimit, ResourceRequirements};

use super::{Node, spec, with_task};

type ResourceChange = fn(&mut ResourceRequirements);

/// An update with a valid PID limit and an invalid I/O limit, of which neither may take effect.
fn throttle_dev_null(resources: &mut ResourceRequirements, _cpu_period_us: &mut Option<u64>) {
    resources.limits.pids = 30;
    resources.block_io.limits = vec![BlockIoLimit {
        path: "/dev/null".to_owned(),
        kind: BlockIoKind::ReadBytes,
        rate: 1 << 20,
    }];
}

#[tokio::test]
async fn limits_are_applied_or_refused() {
    if !has_controllers(&[Controller::Memory, Controller::Pids]) {
        return;
    }
    let Some(node) = Node::new() else { return };
    let local = node.local();
    let limited = with_task(spec("exec sleep 1000"), |task| {
        task.resources.limits.pids = 20;
        task.resources.reservations.memory_bytes = 20_971_520;
        task.resources.block_io.weight = 500;
    });
    let warnings = local.create("db", limited).await.unwrap().warnings;
    // Depending on the host, the I/O weight and the reservation are discarded, each with a warning.
    let kept = local.get("db").unwrap().spec.task.resources.clone();
    let is_reserved = kept.reservations.memory_bytes > 0;
    let discarded_count = usize::from(kept.block_io.weight == 0) + usize::from(!is_reserved);
    assert_eq!(warnings.len(), discarded_count, "{warnings:?}");
    local.start("db").await.unwrap();
    let running = node.handle("db").await;
    // Prints the PID limit and then the memory reservation, with cgroup v1 or v2.
    let script = "cd /sys/fs/cgroup; \
                  cat pids/pids.max memory/memory.soft_limit_in_bytes pids.max memory.low 2> /dev/null";
    let read_command = ["sh", "-c", script].map(str::to_owned);
    let read_limits =
        async || running.exec(&read_command, Duration::from_mins(1)).await.unwrap().output;
    let initial_limits = read_limits().await;
    assert!(initial_limits.starts_with("20\n"), "{initial_limits}");
    assert_eq!(initial_limits.ends_with("\n20971520\n"), is_reserved, "{initial_limits}");

    // Creations and updates refuse these alike. The `None` in an update keeps the restart policy.
    let refusals: [(ResourceChange, &str); 2] = [
        (|resources| resources.cpu.cpuset_cpus = "9999".to_owned(), "is not available"),
        (
            |resources| {
                resources.limits.memory_bytes = 8 << 20;
                resources.reservations.memory_bytes = 9 << 20;
            },
            "less than memory reservation",
        ),
    ];
    for (change, expected_text) in refusals {
        let invalid = with_task(spec("true"), |task| change(&mut task.resources));
        let create_error = local.create("new", invalid).await.unwrap_err();
        let update = local.update("db", None, move |resources, _| change(resources));
        for refused in [create_error, update.await.unwrap_err()] {
            assert!(refused.to_string().contains(expected_text), "{refused}");
        }
    }
    let refused = local.update("db", None, throttle_dev_null).await.unwrap_err();
    assert!(refused.to_string().contains("not a block device"), "{refused}");
    assert_eq!(read_limits().await, initial_limits);

    // Zero lifts the PID limit, and the reservation stays.
    local.update("db", None, |resources, _| resources.limits.pids = 0).await.unwrap();
    let updated_limits = read_limits().await;
    assert!(!updated_limits.starts_with("20\n"), "{updated_limits}");
    assert_eq!(updated_limits.lines().last(), initial_limits.lines().last());
    node.remove_all().await;
    node.check_clean("removed");
}

#[tokio::test]
async fn only_shareable_ipc_namespaces_are_shared() {
    let Some(node) = Node::new() else { return };
    let with_ipc = |mode: &str| LocalSpec { ipc_mode: mode.parse().unwrap(), ..spec("true") };
    for (mode, is_shareable) in
        [("", false), ("private", false), ("none", false), ("shareable", true)]
    {
        let owner = node.local().create("", with_ipc(mode)).await.unwrap().name;
        let joining = with_ipc(&format!("container:{owner}"));
        let created = node.local().create("", joining).await;
        assert_eq!(created.is_ok(), is_shareable, "{mode}: {created:?}");
    }
    node.remove_all().await;
}

#[tokio::test]
async fn cgroup_namespace_can_be_that_of_the_node() {
    let Some(node) = Node::new() else { return };
    let own = std::fs::read_link("/proc/self/ns/cgroup").unwrap();
    for (name, mode, is_shared) in [("private", "", false), ("host", "host", true)] {
        let probe = LocalSpec {
            cgroupns_mode: mode.parse().unwrap(),
            ..spec("readlink /proc/self/ns/cgroup")
        };
        node.local().create(name, probe).await.unwrap();
        let lines = node.output(name).await;
        assert_eq!(lines[0] == own.to_str().unwrap(), is_shared, "{lines:?}");
    }
    node.remove_all().await;
}

#[tokio::test]
async fn cgroups_are_writable_on_request() {
    let Some(node) = Node::new() else { return };
    for (name, is_writable, expected) in [("default", false, "ro"), ("writable", true, "rw")] {
        let script = "grep '^[^ ]* [^ ]* cgroup' /proc/mounts | head -n 1";
        let probe = with_task(spec(script), |task| {
            task.container.privileges.writable_cgroups = is_writable;
        });
        node.local().create(name, probe).await.unwrap();
        let lines = node.output(name).await;
        assert!(lines[0].contains(&format!(" {expected},")), "{lines:?}");
    }
    node.remove_all().await;
}
