//! Options of a container (terminal, input, devices, limits, seccomp profiles, hooks), and leaks.

use std::borrow::Cow;
use std::os::unix::fs::MetadataExt;

use runtime::spec::{
    DeviceKind, DeviceNode, DeviceRule, Hook, IoKind, IoLimit, Resources, RuntimeMount, Seccomp,
};
use runtime::{RuntimeSpec, Step};
use test_machine::cgroup::{Controller, has_controllers};
use test_machine::{skip, until};

use crate::harness::{Host, bind_mount, has_cgroup_v1, rerun_with_mounts, tmpfs_mount};

/// The major number of loop devices.
const LOOP_MAJOR: u32 = 7;

#[tokio::test]
async fn program_runs_in_a_terminal_from_its_own_devpts() {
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
    // CVE-2025-52565: a terminal is never opened through a file of a volume or an image.
    let without_pts = RuntimeSpec { mounts: vec![tmpfs_mount("/dev/pts")], ..spec };
    assert_eq!(host.failed_step(&without_pts).await, Step::Stdio);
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
fn loop_device(access: &'static str) -> (DeviceNode, DeviceRule) {
    let node = DeviceNode {
        path: "/dev/disks/a".into(),
        kind: DeviceKind::Block,
        major: LOOP_MAJOR,
        minor: 0,
        mode: 0o640,
        uid: 0,
        gid: 33,
    };
    let rule = DeviceRule {
        kind: DeviceKind::Block,
        major: Some(LOOP_MAJOR),
        minor: None,
        access: Cow::Borrowed(access),
    };
    (node, rule)
}

#[tokio::test]
async fn devices_have_their_permissions() {
    let Some(host) = Host::new() else { return };
    let loop0 = std::fs::metadata("/dev/loop0");
    if !loop0.is_ok_and(|metadata| rustix::fs::major(metadata.rdev()) == LOOP_MAJOR) {
        return skip("no /dev/loop0");
    }
    let script = "stat -c '%F %a %g %t:%T' /dev/disks/a; (: < /dev/disks/a) && echo read; \
                  (: >> /dev/disks/a) && echo written; true";
    // `m` only permits `mknod`.
    for (access, expected) in [("r", "read\n"), ("rw", "read\nwritten\n"), ("m", "")] {
        let (node, rule) = loop_device(access);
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
    if !has_controllers(&[Controller::Cpuset, Controller::Io, Controller::Memory]) {
        return;
    }
    let Some(host) = Host::new() else { return };
    let limit = |kind, rate| IoLimit { major: LOOP_MAJOR, minor: 0, kind, rate };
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
    // `io.weight` scales 10..=1000 to 1..=10000, so 500 becomes 1 + 490 * 9999 / 990 = 4950.
    let is_set = |line: &str| match line.strip_prefix("io.weight:") {
        Some(value) => value == "default 4950",
        None => line.ends_with("weight:500") || line.ends_with("weight:default 500"),
    };
    assert!(run.stdout.lines().all(is_set), "{run:?}");
    let unsupported = host.runtime.try_limits("trial", &weighted).unwrap();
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
async fn hooks_prepare_the_file_system_or_fail_the_start() {
    let Some(host) = Host::new() else { return };
    // Like the hooks of GPU vendors, it finds the container's files through the state on its input.
    // It runs on the host, where `/etc/os-release` exists.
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
    let data = host.create_dir("data");
    std::fs::write(data.join("file"), "mounted\n").unwrap();
    let spec = RuntimeSpec {
        mounts: vec![RuntimeMount { readonly: true, ..bind_mount(&data, "/data") }],
        hooks: vec![hook(script), hook("exit 0")],
        readonly_rootfs: true,
        ..host.sh("cat /copied; grep -c -e /old -e config.json /proc/self/mountinfo")
    };
    // The final `0` shows that the mounts for the hooks, such as of the host's root, are gone.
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
fn no_start_leaks_descriptors() {
    // The test runs again in a process of its own, because other tests open files. It needs no
    // mounts, and the first run ends here.
    if !rerun_with_mounts("options::no_start_leaks_descriptors", "true") {
        return;
    }
    let async_runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    async_runtime.block_on(async {
        let Some(host) = Host::new() else { return };
        // Descriptor 3 is the directory that `ls` reads.
        let list_extra_descriptors = "ls /proc/self/fd | grep -v -x -e 0 -e 1 -e 2 -e 3; true";
        let (node, rule) = loop_device("r");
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
            // The remaining specs fail, at different steps.
            spec_with(&|spec| spec.args = vec!["/nonexistent".into()]),
            spec_with(&|spec| spec.user = "nobody".into()),
            spec_with(&|spec| spec.mounts = vec![tmpfs_mount("/proc/x")]),
            spec_with(&|spec| spec.layers = vec!["/nonexistent".into()]),
            spec_with(&|spec| spec.resources.memory_bytes = Some(1)),
            spec_with(&|spec| spec.cwd = "/proc/self/fd/3".into()),
            spec_with(&|spec| {
                spec.sysctls.insert("kernel.core_pattern".into(), "x".into());
            }),
        ];
        // The runtime keeps some descriptors from its first container, so counting starts after it.
        host.run(&specs[0]).await;
        until("the end of the thread that removes that container's files", async || {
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
