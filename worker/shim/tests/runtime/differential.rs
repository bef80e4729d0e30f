//! Runs the same bundle with this runtime, crun and runc, and compares the view from inside.

use std::path::Path;
use std::process::Command;

use runtime::RuntimeSpec;
use runtime::spec::{
    CpuQuota, DeviceKind, DeviceNode, DeviceRule, IoKind, IoLimit, Resources, Rlimit, Seccomp,
};
use serde_json::{Value, json};
use test_machine::{busybox, skip};

use crate::harness::{Host, has_cgroup_v1, private_bind};

/// Prints what a container sees, in sections `== name`. Omits known differences of crun: it creates
/// `/dev/core` without `/proc/kcore`, and leaves the tmpfs on `/sys/fs/cgroup` writable.
const SCRIPT: &str = r#"
section() { echo "== $1"; }
section identity; grep -E '^(Uid|Gid|Groups|Cap|NoNewPrivs|Seccomp:)' /proc/self/status; id
section limits; sed 's/  */ /g' /proc/self/limits
section environment; env | grep -v ^_= | sort; pwd; hostname; umask; cat /proc/self/oom_score_adj
section namespaces; for n in cgroup ipc mnt net pid user uts; do
  [ "$(readlink /proc/self/ns/$n)" = "$(eval echo \$OUTSIDE_$n)" ] && echo "$n shared" || echo "$n own"; done
section devices; for d in /dev/*; do [ $d = /dev/core ] && continue; stat -c '%n %F %a %t:%T' $d; [ -L $d ] && readlink $d; done
section mounts; sed 's/^[0-9]* [0-9]* [^ ]* \([^ ]*\) \([^ ]*\) \([^ ]*\) .*- \([^ ]*\) [^ ]* .*/\2 \4 \3/' /proc/self/mountinfo \
  | grep -E '^/(proc|dev|dev/pts|dev/shm|dev/mqueue|sys|tmp|data) ' | sort
section masked; for p in /proc/acpi /proc/kcore /proc/keys /proc/timer_list /proc/sched_debug /sys/firmware /proc/scsi; do
  if [ -d $p ]; then echo "$p $(ls -A $p | grep -c .) entries"; elif [ -e $p ]; then echo "$p $(head -c 10 $p | grep -c .) lines"; else echo "$p none"; fi; done
section readonly; for p in /proc/sys/kernel/panic /proc/sysrq-trigger /proc/irq/default_smp_affinity /sys/kernel/mm /etc/passwd /data/file; do
  if [ -d $p ]; then touch $p/x 2>&1 | sed 's/.*: //'; elif [ -e $p ]; then (: >> $p) 2>&1 | sed 's/.*: //'; else echo none; fi; done
section cgroups; cut -d: -f2,3 /proc/self/cgroup | grep -E '^(memory|pids|cpu|cpuacct|devices|freezer)' | sort
cat /sys/fs/cgroup/memory/memory.limit_in_bytes /sys/fs/cgroup/pids/pids.max /sys/fs/cgroup/cpu/cpu.cfs_quota_us /sys/fs/cgroup/cpu/cpu.shares
section network; ls /sys/class/net; cat /sys/class/net/lo/operstate
section descriptors; ls /proc/1/fd # no pipe: the shell would hold its ends meanwhile
section options; cat /proc/sys/net/core/somaxconn /sys/fs/cgroup/cpuset/cpuset.cpus \
  /sys/fs/cgroup/memory/memory.memsw.limit_in_bytes /sys/fs/cgroup/memory/memory.swappiness \
  /sys/fs/cgroup/blkio/blkio.throttle.read_bps_device /sys/fs/cgroup/blkio/blkio.throttle.write_iops_device
(: < /dev/loop0) 2>&1 | sed 's/.*: //'; (: >> /dev/loop0) 2>&1 | sed 's/.*: //'; mkdir /tmp/made 2>&1 | sed 's/.*: //'
section process; cut -d' ' -f1,4,5,6 /proc/1/stat; grep ^SigBlk /proc/1/status
"#;

/// The name of the case that also has the settings of [`add_options`].
const OPTIONS_CASE: &str = "options";

const NAMESPACES: [&str; 7] = ["cgroup", "ipc", "mnt", "net", "pid", "user", "uts"];

#[tokio::test]
async fn crun_and_runc_agree() {
    let Some(host) = Host::new() else { return };
    if !has_cgroup_v1() {
        skip("the comparison requires cgroup version 1");
        return;
    }
    let data = host.dir.path().join("data");
    std::fs::create_dir(&data).unwrap();
    std::fs::write(data.join("file"), "").unwrap();
    for (case, user, no_new_privileges, readonly_rootfs) in [
        ("root", "0:0", false, false),
        ("user", "1000:1001", true, true),
        (OPTIONS_CASE, "0:0", false, false),
    ] {
        let mut spec = host.sh(SCRIPT);
        // The script compares its namespaces with those of this process, in `OUTSIDE_*`.
        spec.env = NAMESPACES
            .iter()
            .map(|kind| {
                let own = std::fs::read_link(format!("/proc/self/ns/{kind}")).unwrap();
                format!("OUTSIDE_{kind}={}", own.display())
            })
            .collect();
        spec.env.extend(["PATH=/bin".into(), "HOME=/h".into(), "HOSTNAME=diff".into()]);
        spec = RuntimeSpec {
            cwd: "/tmp".into(),
            user: user.into(),
            hostname: "diff".into(),
            no_new_privileges,
            readonly_rootfs,
            seccomp: Seccomp::Unconfined,
            oom_score_adj: 100,
            rlimits: vec![Rlimit { name: "nofile".into(), soft: 512, hard: 1024 }],
            mounts: mounts(&data),
            resources: Resources {
                cpu: Some(CpuQuota { quota_us: 50_000, period_us: 100_000 }),
                cpu_shares: Some(512),
                memory_bytes: Some(64 << 20),
                pids_max: Some(64),
                ..Resources::default()
            },
            ..spec
        };
        if case == OPTIONS_CASE {
            add_options(&mut spec);
        }
        let ours = host.run(&spec).await;
        assert_eq!(ours.status.code, 0, "{ours:?}");
        let ours = sections(&ours.stdout);
        for runtime in ["crun", "runc"] {
            let Some(theirs) = run_with(&host, runtime, case, &spec, &data) else { continue };
            let theirs = sections(&theirs);
            for ((section, ours), (_, theirs)) in ours.iter().zip(&theirs) {
                assert_eq!(
                    ours, theirs,
                    "{section} of {case}: swarm-shim (left) and {runtime} (right)"
                );
            }
            assert_eq!(ours.len(), theirs.len());
        }
    }
}

/// Adds a sysctl, a loop device, a seccomp profile and limits.
fn add_options(spec: &mut RuntimeSpec) {
    let kind = DeviceKind::Block;
    let major = 7;
    let minor = 0;
    spec.sysctls.insert("net.core.somaxconn".into(), "77".into());
    spec.devices = vec![DeviceNode {
        path: "/dev/loop0".into(),
        kind,
        major,
        minor,
        mode: 0o640,
        uid: 0,
        gid: 6,
    }];
    spec.seccomp = Seccomp::Custom(serde_json::from_value(seccomp_profile()).unwrap());
    let resources = &mut spec.resources;
    resources.devices =
        vec![DeviceRule { kind, major: Some(major), minor: Some(minor), access: "r".into() }];
    resources.cpuset_cpus = "0".into();
    resources.memory_and_swap_bytes = Some(96 << 20);
    resources.memory_swappiness = Some(20);
    let limit = |kind, rate| IoLimit { major, minor, kind, rate };
    resources.io_limits =
        vec![limit(IoKind::ReadBytes, 1 << 20), limit(IoKind::WriteOperations, 50)];
}

fn seccomp_profile() -> Value {
    json!({
        "defaultAction": "SCMP_ACT_ALLOW",
        "architectures": ["SCMP_ARCH_X86_64", "SCMP_ARCH_X86"],
        "syscalls": [{ "names": ["mkdir", "mkdirat"], "action": "SCMP_ACT_ERRNO", "errnoRet": libc::ENOSPC }],
    })
}

/// Adds the settings of [`add_options`] to the `config.json` for crun and runc.
fn add_oci_options(config: &mut Value) {
    let linux = &mut config["linux"];
    linux["sysctl"] = json!({ "net.core.somaxconn": "77" });
    linux["devices"] = json!([
        { "path": "/dev/loop0", "type": "b", "major": 7, "minor": 0, "fileMode": 0o640, "uid": 0, "gid": 6 }
    ]);
    linux["seccomp"] = seccomp_profile();
    let resources = &mut linux["resources"];
    resources["devices"] = json!([
        { "allow": false, "access": "rwm" },
        { "allow": true, "type": "b", "major": 7, "minor": 0, "access": "r" },
    ]);
    resources["cpu"]["cpus"] = json!("0");
    resources["memory"]["swap"] = json!(96 << 20);
    resources["memory"]["swappiness"] = json!(20);
    resources["blockIO"] = json!({
        "throttleReadBpsDevice": [{ "major": 7, "minor": 0, "rate": 1 << 20 }],
        "throttleWriteIOPSDevice": [{ "major": 7, "minor": 0, "rate": 50 }],
    });
}

fn mounts(data: &Path) -> Vec<runtime::spec::RuntimeMount> {
    use runtime::spec::{MountSource, RuntimeMount};
    let tmp = MountSource::Tmpfs { size_bytes: Some(1 << 20), mode: Some(0o1777) };
    let bind = private_bind(data.to_owned());
    vec![
        RuntimeMount { target: "/tmp".into(), source: tmp, readonly: false },
        RuntimeMount { target: "/data".into(), source: bind, readonly: true },
    ]
}

/// Runs `spec` with another runtime, and returns its output; `None` if it is not installed.
fn run_with(
    host: &Host,
    runtime: &str,
    case: &str,
    spec: &RuntimeSpec,
    data: &Path,
) -> Option<String> {
    if Command::new(runtime).arg("--version").output().is_err() {
        test_machine::missing(&format!("needs the package {runtime}"));
        return None;
    }
    let bundle = host.dir.path().join(format!("{runtime}-{case}"));
    busybox::unpack(&bundle.join("rootfs")).unwrap();
    let id = format!("swarm-diff-{}-{runtime}-{case}", std::process::id());
    let mut config = oci_config(&id, spec, data);
    if case == OPTIONS_CASE {
        add_oci_options(&mut config);
    }
    let config = serde_json::to_vec(&config).unwrap();
    std::fs::write(bundle.join("config.json"), config).unwrap();
    // crun 1.8 does not support cgroup version 2 next to version 1, so version 2 is unmounted.
    let script = "mount --make-rprivate / && { umount /sys/fs/cgroup/unified 2>/dev/null || true; } \
                  && exec \"$@\"";
    let output = Command::new("unshare")
        .args(["-m", "sh", "-c", script, "sh", runtime, "run", "--bundle"])
        .arg(&bundle)
        .arg(&id)
        .stdin(std::process::Stdio::null())
        .output()
        .unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    // The exit status is ignored, because `run` has usually deleted the container already.
    Command::new(runtime).args(["delete", "--force", &id]).output().unwrap();
    assert!(output.status.success(), "{runtime}: {}", text(&output.stderr));
    Some(text(&output.stdout))
}

/// The `config.json` that corresponds to `spec`, with Docker's default capabilities and mounts.
fn oci_config(id: &str, spec: &RuntimeSpec, data: &Path) -> Value {
    let caps: Vec<String> = [
        "CHOWN",
        "DAC_OVERRIDE",
        "FSETID",
        "FOWNER",
        "MKNOD",
        "NET_RAW",
        "SETGID",
        "SETUID",
        "SETFCAP",
        "SETPCAP",
        "NET_BIND_SERVICE",
        "SYS_CHROOT",
        "KILL",
        "AUDIT_WRITE",
    ]
    .iter()
    .map(|name| format!("CAP_{name}"))
    .collect();
    let is_root = spec.user.starts_with("0:");
    let (uid, gid) = if is_root { (0, 0) } else { (1000, 1001) };
    let effective = if is_root { json!(caps) } else { json!([]) };
    let mount = |destination: &str, kind: &str, options: &[&str]| json!({ "destination": destination, "type": kind, "source": kind, "options": options });
    let namespaces =
        ["pid", "network", "ipc", "uts", "mount", "cgroup"].map(|kind| json!({ "type": kind }));
    json!({
        "ociVersion": "1.0.2",
        "process": {
            "terminal": false,
            "user": { "uid": uid, "gid": gid, "umask": 0o022, "additionalGids": [gid] },
            "args": spec.args,
            "env": spec.env,
            "cwd": spec.cwd,
            "capabilities": { "bounding": caps, "effective": effective, "permitted": effective },
            "rlimits": [{ "type": "RLIMIT_NOFILE", "soft": 512, "hard": 1024 }],
            "noNewPrivileges": spec.no_new_privileges,
            "oomScoreAdj": spec.oom_score_adj,
        },
        "root": { "path": "rootfs", "readonly": spec.readonly_rootfs },
        "hostname": spec.hostname,
        "mounts": [
            mount("/proc", "proc", &["nosuid", "noexec", "nodev"]),
            mount("/dev", "tmpfs", &["nosuid", "strictatime", "mode=755", "size=65536k"]),
            mount("/dev/pts", "devpts", &["nosuid", "noexec", "newinstance", "ptmxmode=0666", "mode=0620", "gid=5"]),
            mount("/dev/shm", "tmpfs", &["nosuid", "noexec", "nodev", "mode=1777", "size=65536k"]),
            mount("/dev/mqueue", "mqueue", &["nosuid", "noexec", "nodev"]),
            mount("/sys", "sysfs", &["nosuid", "noexec", "nodev", "ro"]),
            mount("/sys/fs/cgroup", "cgroup", &["nosuid", "noexec", "nodev", "relatime", "ro"]),
            mount("/tmp", "tmpfs", &["nosuid", "noexec", "nodev", "mode=1777", "size=1m"]),
            { "destination": "/data", "type": "bind", "source": data, "options": ["rbind", "ro", "rprivate"] },
        ],
        "linux": {
            "cgroupsPath": format!("/{id}"),
            "resources": {
                "devices": [{ "allow": false, "access": "rwm" }],
                "memory": { "limit": 64 << 20, "swap": 128 << 20 },
                "cpu": { "shares": 512, "quota": 50_000, "period": 100_000 },
                "pids": { "limit": 64 },
            },
            "namespaces": namespaces,
            "maskedPaths": spec.masked_paths,
            "readonlyPaths": spec.readonly_paths,
        },
    })
}

/// Sections of the script's output by name.
fn sections(output: &str) -> Vec<(String, Vec<String>)> {
    let mut sections: Vec<(String, Vec<String>)> = Vec::new();
    for line in output.lines() {
        match (line.strip_prefix("== "), sections.last_mut()) {
            (Some(name), _) => sections.push((name.to_owned(), Vec::new())),
            (None, Some((_, lines))) => lines.push(line.to_owned()),
            (None, None) => panic!("output before the first section: {line}"),
        }
    }
    sections
}
