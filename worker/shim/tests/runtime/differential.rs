//! Runs the same bundle with this runtime, crun and runc, and compares the view from inside.

use std::path::Path;
use std::process::Command;

use runtime::RuntimeSpec;
use runtime::spec::{
    CpuQuota, DeviceKind, DeviceNode, DeviceRule, IoKind, IoLimit, MountSource, Resources, Rlimit,
    RuntimeMount, Seccomp,
};
use serde_json::{Value, json};
use test_machine::{busybox, skip};

use crate::harness::{Host, bind_mount, has_cgroup_v1};

/// Prints what a container sees, in sections `== name`. Omits known differences of crun: it creates
/// `/dev/core` without `/proc/kcore`, and leaves the tmpfs on `/sys/fs/cgroup` writable. `reason`
/// keeps the end of an error, and the `sed` for mounts their path, type and options.
const SCRIPT: &str = r#"
section() { echo "== $1"; }; reason() { sed 's/.*: //'; }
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
  if [ -d $p ]; then touch $p/x 2>&1 | reason; elif [ -e $p ]; then (: >> $p) 2>&1 | reason; else echo none; fi; done
section cgroups; cut -d: -f2,3 /proc/self/cgroup | grep -E '^(memory|pids|cpu|cpuacct|devices|freezer)' | sort
cat /sys/fs/cgroup/memory/memory.limit_in_bytes /sys/fs/cgroup/pids/pids.max /sys/fs/cgroup/cpu/cpu.cfs_quota_us /sys/fs/cgroup/cpu/cpu.shares
section network; ls /sys/class/net; cat /sys/class/net/lo/operstate
section descriptors; ls /proc/1/fd # no pipe: the shell would hold its ends meanwhile
section options; cat /proc/sys/net/core/somaxconn /sys/fs/cgroup/cpuset/cpuset.cpus \
  /sys/fs/cgroup/memory/memory.memsw.limit_in_bytes /sys/fs/cgroup/memory/memory.swappiness \
  /sys/fs/cgroup/blkio/blkio.throttle.read_bps_device /sys/fs/cgroup/blkio/blkio.throttle.write_iops_device
(: < /dev/loop0) 2>&1 | reason; (: >> /dev/loop0) 2>&1 | reason; mkdir /tmp/made 2>&1 | reason
section process; cut -d' ' -f1,4,5,6 /proc/1/stat; grep ^SigBlk /proc/1/status
"#;

/// The name of the case that also has the settings of [`add_options`].
const OPTIONS_CASE: &str = "options";

const NAMESPACES: [&str; 7] = ["cgroup", "ipc", "mnt", "net", "pid", "user", "uts"];

const DEFAULT_CAPABILITIES: &str = "CHOWN DAC_OVERRIDE FSETID FOWNER MKNOD NET_RAW SETGID SETUID \
                                    SETFCAP SETPCAP NET_BIND_SERVICE SYS_CHROOT KILL AUDIT_WRITE";

/// The major number of loop devices, and the ID of the group `disk`.
const LOOP_MAJOR: u32 = 7;
const DISK_GID: u32 = 6;

#[tokio::test]
async fn crun_and_runc_agree() {
    let Some(host) = Host::new() else { return };
    if !has_cgroup_v1() {
        return skip("the comparison requires cgroup version 1");
    }
    let data = host.create_dir("data");
    std::fs::write(data.join("file"), "").unwrap();
    for (case, user) in [("root", "0:0"), ("user", "1000:1001"), (OPTIONS_CASE, "0:0")] {
        let is_restricted = case == "user";
        // The script compares its namespaces with those of this process, in `OUTSIDE_*`.
        let mut env = Vec::from(NAMESPACES.map(|kind| {
            let outside = std::fs::read_link(format!("/proc/self/ns/{kind}")).unwrap();
            format!("OUTSIDE_{kind}={}", outside.display())
        }));
        env.extend(["PATH=/bin".into(), "HOME=/h".into(), "HOSTNAME=diff".into()]);
        let mut spec = RuntimeSpec {
            env,
            cwd: "/tmp".into(),
            user: user.into(),
            hostname: "diff".into(),
            no_new_privileges: is_restricted,
            readonly_rootfs: is_restricted,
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
            ..host.sh(SCRIPT)
        };
        if case == OPTIONS_CASE {
            add_options(&mut spec);
        }
        let run = host.run(&spec).await;
        assert_eq!(run.status.code, 0, "{run:?}");
        let ours = sections(&run.stdout);
        for program in ["crun", "runc"] {
            let Some(output) = run_with(&host, program, case, &spec, &data) else { continue };
            let theirs = sections(&output);
            for (our_section, their_section) in ours.iter().zip(&theirs) {
                assert_eq!(our_section, their_section, "{case}: swarm-shim and {program}");
            }
            assert_eq!(ours.len(), theirs.len(), "no section is missing");
        }
    }
}

/// Adds a sysctl, a loop device, a seccomp profile and limits.
fn add_options(spec: &mut RuntimeSpec) {
    let kind = DeviceKind::Block;
    let major = LOOP_MAJOR;
    let minor = 0;
    spec.sysctls.insert("net.core.somaxconn".into(), "77".into());
    spec.devices = vec![DeviceNode {
        path: "/dev/loop0".into(),
        kind,
        major,
        minor,
        mode: 0o640,
        uid: 0,
        gid: DISK_GID,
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
        "syscalls": [
            { "names": ["mkdir", "mkdirat"], "action": "SCMP_ACT_ERRNO", "errnoRet": libc::ENOSPC },
        ],
    })
}

/// Adds the settings of [`add_options`] to the `config.json` for crun and runc.
fn add_oci_options(config: &mut Value) {
    let linux = &mut config["linux"];
    linux["sysctl"] = json!({ "net.core.somaxconn": "77" });
    linux["devices"] = json!([{
        "path": "/dev/loop0", "type": "b", "major": LOOP_MAJOR, "minor": 0,
        "fileMode": 0o640, "uid": 0, "gid": DISK_GID,
    }]);
    linux["seccomp"] = seccomp_profile();
    let resources = &mut linux["resources"];
    resources["devices"] = json!([
        { "allow": false, "access": "rwm" },
        { "allow": true, "type": "b", "major": LOOP_MAJOR, "minor": 0, "access": "r" },
    ]);
    resources["cpu"]["cpus"] = json!("0");
    resources["memory"]["swap"] = json!(96 << 20);
    resources["memory"]["swappiness"] = json!(20);
    resources["blockIO"] = json!({
        "throttleReadBpsDevice": [{ "major": LOOP_MAJOR, "minor": 0, "rate": 1 << 20 }],
        "throttleWriteIOPSDevice": [{ "major": LOOP_MAJOR, "minor": 0, "rate": 50 }],
    });
}

fn mounts(data: &Path) -> Vec<RuntimeMount> {
    let tmp = MountSource::Tmpfs { size_bytes: Some(1 << 20), mode: Some(0o1777) };
    vec![
        RuntimeMount { target: "/tmp".into(), source: tmp, readonly: false },
        RuntimeMount { readonly: true, ..bind_mount(data, "/data") },
    ]
}

/// Runs `spec` with another runtime, and returns its output; `None` if it is not installed.
fn run_with(
    host: &Host,
    program: &str,
    case: &str,
    spec: &RuntimeSpec,
    data: &Path,
) -> Option<String> {
    if Command::new(program).arg("--version").output().is_err() {
        test_machine::missing(&format!("needs the package {program}"));
        return None;
    }
    let bundle = host.dir.path().join(format!("{program}-{case}"));
    busybox::unpack(&bundle.join("rootfs")).unwrap();
    let id = format!("swarm-diff-{}-{program}-{case}", std::process::id());
    let mut config = oci_config(&id, spec, data);
    if case == OPTIONS_CASE {
        add_oci_options(&mut config);
    }
    std::fs::write(bundle.join("config.json"), config.to_string()).unwrap();
    // crun 1.8 rejects cgroup version 2 next to version 1, so a private mount namespace hides it.
    let script = "mount --make-rprivate / && { umount /sys/fs/cgroup/unified 2>/dev/null || true; } \
                  && exec \"$@\"";
    let output = Command::new("unshare")
        .args(["-m", "sh", "-c", script, "sh", program, "run", "--bundle"])
        .arg(&bundle)
        .arg(&id)
        .stdin(std::process::Stdio::null())
        .output()
        .unwrap();
    // The exit status is ignored, because `run` has usually deleted the container already.
    Command::new(program).args(["delete", "--force", &id]).output().unwrap();
    assert!(output.status.success(), "{program}: {}", String::from_utf8_lossy(&output.stderr));
    Some(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// The `config.json` that corresponds to `spec`, with Docker's default capabilities and mounts.
fn oci_config(id: &str, spec: &RuntimeSpec, data: &Path) -> Value {
    let capabilities: Vec<String> =
        DEFAULT_CAPABILITIES.split(' ').map(|name| format!("CAP_{name}")).collect();
    let ids: Vec<u32> = spec.user.split(':').map(|number| number.parse().unwrap()).collect();
    let [uid, gid] = ids[..] else { panic!("the user must be UID:GID") };
    let effective = if uid == 0 { json!(capabilities) } else { json!([]) };
    let mount = |path: &str, kind: &str, options: &[&str]| {
        json!({
            "destination": path, "type": kind, "source": kind, "options": options,
        })
    };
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
            "capabilities": {
                "bounding": capabilities, "effective": effective, "permitted": effective,
            },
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
                // Without a limit for swap, this runtime permits twice the memory in total.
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

/// The lines of each section of the script's output. The first line is the name of the section.
fn sections(output: &str) -> Vec<Vec<&str>> {
    assert!(output.starts_with("== "), "output before the first section: {output}");
    output.split("\n== ").map(|section| section.split('\n').collect()).collect()
}
