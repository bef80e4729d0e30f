//! Limits and restrictions are applied or refused.

use std::time::Duration;

use types::local::LocalSpec;
use types::resources::{BlockIoKind, BlockIoLimit, ResourceRequirements};

use super::{Node, spec, with};

type Change = fn(&mut ResourceRequirements);

fn of_no_disk(new: &mut ResourceRequirements, _: &mut Option<u64>) {
    new.limits.pids = 30;
    new.block_io.limits = vec![BlockIoLimit {
        path: "/dev/null".to_owned(),
        kind: BlockIoKind::ReadBytes,
        rate: 1 << 20,
    }];
}

#[tokio::test]
async fn limits_are_applied_or_refused() {
    let Some(node) = Node::new() else { return };
    let local = node.local();
    let limited = with(spec("exec sleep 1000"), |task| {
        task.resources.limits.pids = 20;
        task.resources.reservations.memory_bytes = 20 << 20;
        task.resources.block_io.weight = 500;
    });
    let warnings = local.create("db", limited).await.unwrap().warnings;
    let kept = local.get("db").unwrap().spec.task.resources.clone();
    let is_reserved = kept.reservations.memory_bytes > 0;
    let discarded = usize::from(kept.block_io.weight == 0) + usize::from(!is_reserved);
    assert_eq!(warnings.len(), discarded, "{warnings:?}");
    local.start("db").await.unwrap();
    let running = node.handle("db").await;
    let script = "cd /sys/fs/cgroup; \
                  cat pids/pids.max memory/memory.soft_limit_in_bytes pids.max memory.low 2> /dev/null";
    let read = ["sh", "-c", script].map(str::to_owned);
    let limits = async || running.exec(&read, Duration::from_mins(1)).await.unwrap().output;
    let before = limits().await;
    assert!(before.starts_with("20\n"), "{before}");
    assert_eq!(before.ends_with("\n20971520\n"), is_reserved, "{before}");

    let refusals: [(Change, &str); 2] = [
        (|new| new.cpu.cpuset_cpus = "9999".to_owned(), "is not available"),
        (
            |new| (new.limits.memory_bytes, new.reservations.memory_bytes) = (8 << 20, 9 << 20),
            "less than memory reservation",
        ),
    ];
    for (change, words) in refusals {
        let new = with(spec("true"), |task| change(&mut task.resources));
        let created = local.create("new", new).await.unwrap_err();
        let updated = local.update("db", None, move |new, _| change(new)).await.unwrap_err();
        for refused in [created, updated] {
            assert!(refused.to_string().contains(words), "{refused}");
        }
    }
    let refused = local.update("db", None, of_no_disk).await.unwrap_err();
    assert!(refused.to_string().contains("not a block device"), "{refused}");
    assert_eq!(limits().await, before);

    local.update("db", None, |new, _| new.limits.pids = 0).await.unwrap();
    let after = limits().await;
    assert!(!after.starts_with("20\n"), "{after}");
    assert_eq!(after.lines().last(), before.lines().last());
    node.clear().await;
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
    node.clear().await;
}

#[tokio::test]
async fn cgroup_namespace_can_be_that_of_the_node() {
    let Some(node) = Node::new() else { return };
    let own = std::fs::read_link("/proc/self/ns/cgroup").unwrap();
    for (name, mode, is_shared) in [("private", "", false), ("host", "host", true)] {
        let looking = LocalSpec {
            cgroupns_mode: mode.parse().unwrap(),
            ..spec("readlink /proc/self/ns/cgroup")
        };
        node.local().create(name, looking).await.unwrap();
        let seen = node.output(name).await;
        assert_eq!(seen[0] == own.to_str().unwrap(), is_shared, "{seen:?}");
    }
    node.clear().await;
}

#[tokio::test]
async fn cgroups_are_writable_on_request() {
    let Some(node) = Node::new() else { return };
    for (name, expected) in [("default", "ro"), ("writable", "rw")] {
        let script = spec("grep '^[^ ]* [^ ]* cgroup' /proc/mounts | head -n 1");
        let looking = with(script, |task| {
            task.container.privileges.writable_cgroups = expected == "rw";
        });
        node.local().create(name, looking).await.unwrap();
        let seen = node.output(name).await;
        assert!(seen[0].contains(&format!(" {expected},")), "{seen:?}");
    }
    node.clear().await;
}
