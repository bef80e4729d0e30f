//! Options of a container: terminal, devices, processors, block devices, seccomp profiles, hooks.

use std::borrow::Cow;
use std::os::unix::fs::MetadataExt;

use runtime::spec::{
    DeviceKind, DeviceNode, DeviceRule, Hook, IoKind, IoLimit, MountSource, Resources,
    RuntimeMount, Seccomp,
};
use runtime::{RuntimeSpec, Step};
use test_machine::{skip, until};

use crate::harness::{Host, has_cgroup_v1, private_bind, rerun_with_mounts};

#[tokio::test]
async fn program_runs_in_its_own_terminal() {
    let Some(host) = Host::new() else { return };
    let spec = RuntimeSpec {
        tty: true,
        user: "web".into(),
        ..host.sh("[ -t 0 ] && [ -t 1 ] && [ -t 2 ] && echo terminal; readlink /proc/self/fd/0; \
             (: < /dev/tty) && echo controlled; [ -c /dev/console ] && echo console; \
             echo $TERM; echo late >&2; exit 3")
    };
    let run = host.run(&spec).await;
    assert_eq!(run.status.code, 3);
    let expected = "terminal\r\n/dev/pts/0\r\ncontrolled\r\nconsole\r\nxterm\r\nlate\r\n";
    assert_eq!(run.stdout, expected, "{run:?}");
    let without_pts = RuntimeSpec {
        mounts: vec![RuntimeMount {
            target: "/dev/pts".into(),
            source: MountSource::Tmpfs { size_bytes: None, mode: None },
            readonly: false,
        }],
        ..spec
    };
    // CVE-2025-52565: a terminal is never opened through a file of a volume or an image.
    let error = host.try_run(&without_pts).await.unwrap_err();
    assert_eq!(error.fault().map(|fault| fault.step), Some(Step::Stdio), "{error}");
}

#[tokio::test]
async fn standard_input_is_empty_or_stays_open() {
    let Some(host) = Host::new() else { return };
    // `cat` exits with 0 at the end of its input. If it waits, SIGTERM from `timeout` gives 143.
    let script = "/bin/busybox timeout 1 cat; echo $?";
    assert_eq!(host.run(&host.sh(script)).await.stdout, "0\n");
    let open = RuntimeSpec { open_stdin: true, ..host.sh(script) };
    assert_eq!(host.run(&open).await.stdout, "143\n");
}

/// The loop device 7:0 as `/dev/disks/a`, and a rule that grants `access` to all loop devices.
fn disk(access: &'static str) -> (DeviceNode, DeviceRule) {
    let node = DeviceNode {
        path: "/dev/disks/a".into(),
        kind: DeviceKind::Block,
        major: 7,
        minor: 0,
        mode: 0o640,
        uid: 0,
        gid: 33,
    };
    let rule = DeviceRule {
        kind: DeviceKind::Block,
        major: Some(7),
        minor: None,
        access: Cow::Borrowed(access),
    };
    (node, rule)
}

#[tokio::test]
async fn devices_have_their_permissions() {
    let Some(host) = Host::new() else { return };
    if !std::fs::metadata("/dev/loop0").is_ok_and(|disk| rustix::fs::major(disk.rdev()) == 7) {
        skip("no /dev/loop0");
        return;
    }
    let script = "stat -c '%F %a %g %t:%T' /dev/disks/a; (: < /dev/disks/a) && echo read; \
                  (: >> /dev/disks/a) && echo written; true";
    // `m` only permits `mknod`.
    for (access, expected) in [("r", "read\n"), ("rw", "read\nwritten\n"), ("m", "")] {
        let (node, rule) = disk(access);
        let spec = RuntimeSpec {
            devices: vec![node],
            resources: Resources { devices: vec![rule], ..Resources::default() },
            ..host.sh(script)
        };
        let run = host.run(&spec).await;
        let expected = format!("block special file 640 33 7:0\n{expected}");
        assert_eq!(run.stdout, expected, "{access}: {run:?}");
    }
}

#[tokio::test]
async fn processors_swap_and_block_devices_are_limited() {
    let Some(host) = Host::new() else { return };
    let limit = |kind, rate| IoLimit { major: 7, minor: 0, kind, rate };
    let is_v1 = has_cgroup_v1();
    let resources = Resources {
        cpuset_cpus: "0".into(),
        cpuset_mems: "0".into(),
        memory_bytes: Some(64 << 20),
        // Unlimited swap.
        memory_and_swap_bytes: Some(u64::MAX),
        memory_swappiness: is_v1.then_some(10),
        io_limits: vec![limit(IoKind::ReadBytes, 1 << 20), limit(IoKind::WriteOperations, 50)],
        ..Resources::default()
    };
    let (script, expected) = if is_v1 {
        let script = "nproc; cd /sys/fs/cgroup; cat cpuset/cpuset.cpus cpuset/cpuset.mems \
                      memory/memory.swappiness blkio/blkio.throttle.read_bps_device \
                      blkio/blkio.throttle.write_iops_device";
        (script, "1\n0\n0\n10\n7:0 1048576\n7:0 50\n")
    } else {
        let script = "nproc; cd /sys/fs/cgroup; cat cpuset.cpus cpuset.mems memory.swap.max io.max";
        let expected = "1\n0\n0\nmax\n7:0 rbps=1048576 wbps=max riops=max wiops=50\n";
        (script, expected)
    };
    let spec = RuntimeSpec { resources: resources.clone(), ..host.sh(script) };
    assert_eq!(host.run(&spec).await.stdout, expected);
    // A weight is either set or reported as unsupported.
    let weighted = RuntimeSpec {
        resources: Resources { io_weight: Some(500), ..resources },
        ..host.sh("cd /sys/fs/cgroup; grep -H . blkio/blkio.*weight io.*weight")
    };
    let run = host.run(&weighted).await;
    // `io.weight` ranges from 1 to 10000 instead of 10 to 1000, so weight 500 becomes 4950.
    let is_set = |line: &str| match line.strip_prefix("io.weight:") {
        Some(value) => value == "default 4950",
        None => line.ends_with("weight:500") || line.ends_with("weight:default 500"),
    };
    assert!(run.stdout.lines().all(is_set), "{run:?}");
    let unsupported = host.runtime.try_limits("c", &weighted).unwrap();
    let is_reported = unsupported.contains(&runtime::Unsupported::IoWeight);
    assert_eq!(is_reported, run.stdout.is_empty(), "{run:?}");
}

#[tokio::test]
async fn seccomp_profile_of_a_user_applies() {
    let Some(host) = Host::new() else { return };
    // Error number 28 is ENOSPC.
    let profile = r#"{"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [
        {"names": ["mkdir", "mkdirat"], "action": "SCMP_ACT_ERRNO", "errnoRet": 28}]}"#;
    let spec = RuntimeSpec {
        seccomp: Seccomp::Custom(serde_json::from_str(profile).unwrap()),
        ..host.sh("mkdir /x; touch /y && echo made")
    };
    let run = host.run(&spec).await;
    assert!(run.stderr.contains("No space left on device"), "{run:?}");
    assert_eq!(run.stdout, "made\n");
}

#[tokio::test]
async fn hooks_prepare_the_file_system() {
    let Some(host) = Host::new() else { return };
    // The hook runs on the host and finds the container's files like the hooks of GPU vendors.
    let script = r#"
        bundle=$(sed 's/.*"bundle":"\([^"]*\)".*/\1/')
        grep -q '"path":"rootfs"' "$bundle/config.json" || exit 4
        cat "$bundle/rootfs/data/file" > "$bundle/rootfs/copied"
        [ -e /etc/os-release ] && echo "$GREETING" >> "$bundle/rootfs/copied""#;
    let hook = |script: &str| Hook {
        path: "/bin/sh".into(),
        args: ["sh", "-c", script].map(String::from).to_vec(),
        env: vec!["PATH=/usr/bin:/bin".into(), "GREETING=hello".into()],
        timeout_seconds: Some(10),
    };
    let data = host.dir.path().join("data");
    std::fs::create_dir(&data).unwrap();
    std::fs::write(data.join("file"), "mounted\n").unwrap();
    let spec = RuntimeSpec {
        mounts: vec![RuntimeMount {
            target: "/data".into(),
            source: private_bind(data),
            readonly: true,
        }],
        hooks: vec![hook(script), hook("exit 0")],
        readonly_rootfs: true,
        ..host.sh("cat /copied; grep -c -e /old -e config.json /proc/self/mountinfo")
    };
    // The final `0` shows that no mount that was made for the hooks remains in the container.
    assert_eq!(host.run(&spec).await.stdout, "mounted\nhello\n0\n");
    let failing = RuntimeSpec { hooks: vec![hook("echo no driver; exit 5")], ..host.sh("true") };
    let error = host.try_run(&failing).await.unwrap_err();
    assert!(error.to_string().contains("exit code 5: no driver"), "{error}");
    let slow_hook = Hook { timeout_seconds: Some(1), ..hook("sleep 60") };
    let slow = RuntimeSpec { hooks: vec![slow_hook], ..host.sh("true") };
    let error = host.try_run(&slow).await.unwrap_err();
    assert!(error.to_string().contains("did not end in time"), "{error}");
}

/// The number of open files of this process, which uses the runtime as the daemon does.
fn open_files() -> usize {
    std::fs::read_dir("/proc/self/fd").unwrap().count()
}

/// Escapes like CVE-2024-21626 need a leaked descriptor, so even failed starts must close theirs.
#[test]
fn no_path_leaks_descriptors() {
    // In a process of its own, because other tests open files. The command `true` mounts nothing.
    if !rerun_with_mounts("options::no_path_leaks_descriptors", "true") {
        return;
    }
    let executor = tokio::runtime::Builder::new_current_thread().enable_all().build();
    executor.unwrap().block_on(async {
        let Some(host) = Host::new() else { return };
        let list_extra_descriptors = "ls /proc/self/fd | grep -v -x -e 0 -e 1 -e 2 -e 3; true";
        let (node, rule) = disk("r");
        let bad_mount = RuntimeMount {
            target: "/proc/x".into(),
            source: MountSource::Tmpfs { size_bytes: None, mode: None },
            readonly: false,
        };
        let spec_with = |change: &dyn Fn(&mut RuntimeSpec)| {
            let mut spec = host.sh(list_extra_descriptors);
            change(&mut spec);
            spec
        };
        let specs = [
            spec_with(&|_| ()),
            spec_with(&|spec| spec.tty = true),
            spec_with(&|spec| spec.open_stdin = true),
            spec_with(&|spec| spec.init = true),
            spec_with(&|spec| spec.devices = vec![node.clone()]),
            spec_with(&|spec| spec.resources.devices = vec![rule.clone()]),
            spec_with(&|spec| spec.args = vec!["/nonexistent".into()]),
            spec_with(&|spec| spec.user = "nobody".into()),
            spec_with(&|spec| spec.mounts = vec![bad_mount.clone()]),
            spec_with(&|spec| spec.layers = vec!["/nonexistent".into()]),
            spec_with(&|spec| spec.resources.memory_bytes = Some(1)),
            spec_with(&|spec| spec.cwd = "/proc/self/fd/3".into()),
            spec_with(&|spec| {
                spec.sysctls.insert("kernel.core_pattern".into(), "x".into());
            }),
        ];
        // The runtime keeps some descriptors from its first container, so counting starts after it.
        let _ = host.try_run(&specs[0]).await;
        until("the end of the thread that removes its files", async || {
            let mut threads = std::fs::read_dir("/proc/self/task").unwrap().flatten();
            !threads.any(|thread| {
                std::fs::read(thread.path().join("comm")).is_ok_and(|name| name == b"removal\n")
            })
        })
        .await;
        let before = open_files();
        for spec in &specs {
            if let Ok(run) = host.try_run(spec).await {
                assert_eq!(run.stdout, "", "inherited descriptors of {spec:?}");
            }
            until(&format!("closed files after {spec:?}"), async || open_files() == before).await;
        }
    });
}
