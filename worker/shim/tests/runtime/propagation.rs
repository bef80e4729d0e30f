//! Mounts that appear below a bind mount. Each test runs itself again in a mount namespace of its
//! own, where it can mount on `/mnt`.

use std::path::Path;
use std::process::Command;

use runtime::spec::{CapabilityChanges, MountSource, Propagation, RuntimeMount};
use runtime::{Container, RuntimeSpec, Step};
use test_machine::{TIMEOUT, with_timeout};

use crate::harness::{Host, rerun_with_mounts};

fn mount_tmpfs(path: &str) {
    std::fs::create_dir_all(path).unwrap();
    let mounted = Command::new("mount").args(["-t", "tmpfs", "none", path]).status();
    assert!(mounted.unwrap().success(), "{path}");
}

fn is_mounted(path: &str) -> bool {
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").unwrap();
    // The fifth field is the mount point.
    mounts.lines().any(|line| line.split(' ').nth(4) == Some(path))
}

/// A container that has a bind mount of `path` on `/data`, and may mount file systems itself.
fn spec(host: &Host, path: &str, propagation: Propagation) -> RuntimeSpec {
    RuntimeSpec {
        mounts: vec![RuntimeMount {
            target: "/data".into(),
            source: MountSource::Bind {
                path: path.into(),
                propagation,
                recursive: true,
                writable_below: false,
                relabel: Default::default(),
            },
            readonly: false,
        }],
        capabilities: CapabilityChanges { add: vec!["SYS_ADMIN".into()], drop: vec![] },
        without_apparmor: true,
        ..host.sh("sleep 1000")
    }
}

async fn exec(container: &Container, script: &str) -> String {
    let args = ["sh", "-c", script].map(String::from);
    with_timeout(container.exec(&args, TIMEOUT)).await.unwrap().output
}

#[tokio::test]
async fn bind_mounts_propagate_as_requested() {
    let name = "propagation::bind_mounts_propagate_as_requested";
    if !rerun_with_mounts(name, "mount -t tmpfs none /mnt && mount --make-shared /mnt") {
        return;
    }
    let Some(host) = Host::new() else { return };
    // Whether a new mount of the host appears in the container, and the reverse.
    for (index, propagation, appears_inside, appears_outside) in [
        (0, Propagation::Private, false, false),
        (1, Propagation::Slave, true, false),
        (2, Propagation::Shared, true, true),
    ] {
        let container = host.start("c", &spec(&host, "/mnt", propagation)).await;
        let outer = format!("/mnt/outer{index}");
        let inner = format!("inner{index}");
        mount_tmpfs(&outer);
        let script = format!("grep -c /data/outer{index} /proc/self/mountinfo");
        let count = exec(&container, &script).await;
        assert_eq!(count.trim() == "1", appears_inside, "{propagation:?}");
        let script = format!("mkdir /data/{inner} && mount -t tmpfs none /data/{inner} && echo ok");
        assert_eq!(exec(&container, &script).await, "ok\n");
        assert_eq!(is_mounted(&format!("/mnt/{inner}")), appears_outside, "{propagation:?}");
        with_timeout(container.remove()).await.unwrap();
    }
    // Shared propagation has no effect if the source is on a private mount, so it is refused.
    let private = host.dir.path().to_str().unwrap();
    let error = host.try_run(&spec(&host, private, Propagation::Shared)).await.unwrap_err();
    assert_eq!(error.fault().map(|fault| fault.step), Some(Step::Mount));
    assert!(error.to_string().contains("not on a shared mount"), "{error}");
}

#[tokio::test]
async fn mounts_below_a_read_only_bind_mount_can_be_writable() {
    let name = "propagation::mounts_below_a_read_only_bind_mount_can_be_writable";
    if !rerun_with_mounts(name, "mount -t tmpfs none /mnt") {
        return;
    }
    let Some(host) = Host::new() else { return };
    mount_tmpfs("/mnt/below");
    assert!(Path::new("/mnt/below").exists());
    for (recursive, writable_below, expected) in
        [(true, false, ""), (true, true, "below\n"), (false, false, "")]
    {
        let mut spec = spec(&host, "/mnt", Propagation::Private);
        spec.args =
            host.sh("touch /data/x && echo top; touch /data/below/x && echo below; true").args;
        spec.mounts[0].readonly = true;
        spec.mounts[0].source = MountSource::Bind {
            path: "/mnt".into(),
            propagation: Propagation::Private,
            recursive,
            writable_below,
            relabel: Default::default(),
        };
        let run = host.run(&spec).await;
        assert_eq!(run.stdout, expected, "{run:?}");
    }
}
