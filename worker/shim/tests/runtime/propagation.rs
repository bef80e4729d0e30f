//! Mounts that appear below a bind mount. Each test runs itself again, by its name, in a mount
//! namespace where it can mount on `/mnt`. `rerun_with_mounts` returns `false` in the first run.

use std::process::Command;

use runtime::spec::{MountSource, Propagation, Relabel, RuntimeMount};
use runtime::{RuntimeSpec, Step};
use test_machine::with_timeout;

use crate::harness::{Host, add_capability, exec_script, rerun_with_mounts};

fn mount_tmpfs(path: &str) {
    std::fs::create_dir_all(path).unwrap();
    test_machine::run(Command::new("mount").args(["-t", "tmpfs", "none", path])).unwrap();
}

fn is_mounted(path: &str) -> bool {
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").unwrap();
    // The fifth field is the mount point.
    mounts.lines().any(|line| line.split(' ').nth(4) == Some(path))
}

/// A container with a bind mount of `path` on `/data`. It may mount, which AppArmor would forbid.
fn spec_with_bind(host: &Host, path: &str, propagation: Propagation) -> RuntimeSpec {
    RuntimeSpec {
        mounts: vec![RuntimeMount {
            target: "/data".into(),
            source: MountSource::Bind {
                path: path.into(),
                propagation,
                recursive: true,
                writable_below: false,
                relabel: Relabel::None,
            },
            readonly: false,
        }],
        capabilities: add_capability("SYS_ADMIN"),
        without_apparmor: true,
        ..host.sh("sleep 1000")
    }
}

#[tokio::test]
async fn bind_mounts_propagate_as_requested() {
    let name = "propagation::bind_mounts_propagate_as_requested";
    if !rerun_with_mounts(name, "mount -t tmpfs none /mnt && mount --make-shared /mnt") {
        return;
    }
    let Some(host) = Host::new() else { return };
    // Whether a new mount of the host appears in the container, and the reverse.
    for (propagation, appears_inside, appears_outside) in [
        (Propagation::Private, false, false),
        (Propagation::Slave, true, false),
        (Propagation::Shared, true, true),
    ] {
        let container = host.start("c", &spec_with_bind(&host, "/mnt", propagation)).await;
        let outer = format!("outer-{propagation:?}");
        let inner = format!("inner-{propagation:?}");
        mount_tmpfs(&format!("/mnt/{outer}"));
        let counting = format!("grep -c /data/{outer} /proc/self/mountinfo");
        let count = exec_script(&container, &counting).await.output;
        assert_eq!(count.trim() == "1", appears_inside, "{propagation:?}");
        let mounting =
            format!("mkdir /data/{inner} && mount -t tmpfs none /data/{inner} && echo ok");
        assert_eq!(exec_script(&container, &mounting).await.output, "ok\n");
        assert_eq!(is_mounted(&format!("/mnt/{inner}")), appears_outside, "{propagation:?}");
        with_timeout(container.remove()).await.unwrap();
    }
    // Shared propagation is refused for a source on a private mount, which all except `/mnt` are.
    let private = host.dir.path().to_str().unwrap();
    let error =
        host.try_run(&spec_with_bind(&host, private, Propagation::Shared)).await.unwrap_err();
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
    // The script prints where it can write. Without `recursive`, it does not see the tmpfs below.
    let script = "touch /data/x && echo top; touch /data/below/x && echo below; true";
    for (recursive, writable_below, expected) in
        [(true, false, ""), (true, true, "below\n"), (false, false, "")]
    {
        let mut spec = spec_with_bind(&host, "/mnt", Propagation::Private);
        spec.args = ["sh", "-c", script].map(String::from).to_vec();
        spec.mounts[0].readonly = true;
        spec.mounts[0].source = MountSource::Bind {
            path: "/mnt".into(),
            propagation: Propagation::Private,
            recursive,
            writable_below,
            relabel: Relabel::None,
        };
        let run = host.run(&spec).await;
        assert_eq!(run.stdout, expected, "{run:?}");
    }
}
