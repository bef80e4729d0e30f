//! Isolation: a container sees its own namespaces and file system, and only the requested parts of
//! the host.

use std::path::Path;

use runtime::Step;
use runtime::spec::{
    Dns, HostEntry, MountSource, Namespace, Propagation, Relabel, RuntimeMount, RuntimeSpec,
};
use test_machine::with_timeout;

use crate::harness::{Host, add_capability, bind_mount, rerun_with_mounts, tmpfs_mount};

fn read_only_bind(source: &Path, target: &str) -> RuntimeMount {
    RuntimeMount { readonly: true, ..bind_mount(source, target) }
}

#[tokio::test]
async fn container_has_its_own_namespaces() {
    let Some(host) = Host::new() else { return };
    let kinds = ["net", "mnt", "pid", "ipc", "uts", "cgroup"];
    let read_links = kinds.map(|kind| format!("readlink /proc/self/ns/{kind}")).join("; ");
    let script = format!("{read_links}; sed 's/.*://' /proc/self/cgroup | sort -u; echo $$");
    let run = host.run(&host.sh(&script)).await;
    let lines: Vec<_> = run.stdout.lines().collect();
    for (kind, inside) in kinds.iter().zip(&lines) {
        let outside = std::fs::read_link(format!("/proc/self/ns/{kind}")).unwrap();
        assert_ne!(outside.to_str(), Some(*inside), "{kind}");
    }
    assert_eq!(lines[kinds.len()..], ["/", "1"], "its cgroups are root cgroups, and its PID is 1");
    let on_host_network = RuntimeSpec { network: Namespace::Host, ..host.sh(&script) };
    let run = host.run(&on_host_network).await;
    let outside = std::fs::read_link("/proc/self/ns/net").unwrap();
    assert_eq!(run.stdout.lines().next(), outside.to_str(), "the line of `net`");
}

#[tokio::test]
async fn signal_handlers_and_mask_are_reset() {
    let Some(host) = Host::new() else { return };
    // `grep` runs without a shell, because shells ignore some signals themselves.
    let run = host.run(&host.command(&["grep", "^Sig[BIC]", "/proc/self/status"])).await;
    let zeros = "0000000000000000";
    let expected = format!("SigBlk:\t{zeros}\nSigIgn:\t{zeros}\nSigCgt:\t{zeros}\n");
    assert_eq!(run.stdout, expected);
}

#[tokio::test]
async fn network_of_another_process_can_be_joined() {
    let Some(host) = Host::new() else { return };
    let first = host.start("first", &host.command(&["sleep", "1000"])).await;
    let namespace = format!("/proc/{}/ns/net", first.pid());
    let expected = std::fs::read_link(&namespace).unwrap();
    let network = Namespace::Join(namespace.into());
    let run = host.run(&RuntimeSpec { network, ..host.sh("readlink /proc/self/ns/net") }).await;
    assert_eq!(run.stdout.trim(), expected.to_str().unwrap());
    let network = Namespace::Join("/nonexistent".into());
    assert_eq!(host.failed_step(&RuntimeSpec { network, ..host.sh("true") }).await, Step::Network);
    with_timeout(first.remove()).await.unwrap();
}

#[tokio::test]
async fn own_network_has_a_working_loopback() {
    let Some(host) = Host::new() else { return };
    let run = host.run(&host.sh("cat /sys/class/net/lo/operstate; ls /sys/class/net")).await;
    assert_eq!(run.stdout, "unknown\nlo\n", "an interface without carrier detection that is up");
}

#[tokio::test]
async fn layers_must_exist_and_are_never_changed() {
    let Some(host) = Host::new() else { return };
    let top = host.dir.path().join("top");
    std::fs::create_dir_all(top.join("etc")).unwrap();
    std::fs::write(top.join("etc/motd"), "top").unwrap();
    std::fs::write(host.image.join("etc/motd"), "bottom").unwrap();
    let spec = RuntimeSpec {
        layers: vec![top.clone(), host.image.clone()],
        ..host.sh("cat /etc/motd; echo changed > /etc/motd; rm /etc/group; cat /etc/motd")
    };
    assert_eq!(host.run(&spec).await.stdout, "topchanged\n");
    assert_eq!(std::fs::read_to_string(top.join("etc/motd")).unwrap(), "top");
    assert!(host.image.join("etc/group").exists());
    let missing = RuntimeSpec { layers: vec!["/nonexistent".into()], ..host.sh("true") };
    let error = host.try_run(&missing).await.unwrap_err();
    assert!(error.to_string().contains("/nonexistent"), "{error}");
}

#[tokio::test]
async fn readonly_root_leaves_mounts_writable() {
    let Some(host) = Host::new() else { return };
    let spec = RuntimeSpec {
        readonly_rootfs: true,
        mounts: vec![tmpfs_mount("/scratch")],
        ..host.sh("touch /x; touch /etc/x; touch /scratch/x && touch /dev/shm/x && echo ok")
    };
    let run = host.run(&spec).await;
    assert_eq!(run.stdout, "ok\n", "{run:?}");
    assert_eq!(run.stderr.matches("Read-only file system").count(), 2, "{run:?}");
}

#[tokio::test]
async fn tmpfs_and_bind_mounts_have_their_options() {
    let Some(host) = Host::new() else { return };
    let shared = host.create_dir("shared");
    std::fs::write(shared.join("file"), "of the machine").unwrap();
    let source = MountSource::Tmpfs { size_bytes: Some(1 << 20), mode: Some(0o750) };
    let spec = RuntimeSpec {
        mounts: vec![
            // This mount is listed before its parent, so the runtime must sort them.
            bind_mount(&shared, "/data/deep"),
            RuntimeMount { source, ..tmpfs_mount("/data") },
            read_only_bind(&shared, "/fixed"),
            read_only_bind(&shared.join("file"), "/etc/one"),
        ],
        ..host.sh(r"stat -c %a /data
            df -k /data | tail -n 1 | tr -s ' ' | grep -o '^[^ ]* [0-9]*'
            cat /data/deep/file; echo; echo new > /data/deep/new; cat /etc/one; echo
            touch /fixed/x; touch /etc/one
            grep -E ' /(data|fixed) ' /proc/self/mountinfo |
                sed 's/.* \(\/[a-z]*\) \([^ ]*\) .*/\1 \2/' # keeps the path and the options")
    };
    let run = host.run(&spec).await;
    let lines: Vec<_> = run.stdout.lines().collect();
    // The mode and size in KiB of the tmpfs, the file through two mounts, and then mount options.
    assert_eq!(lines[..4], ["750", "tmpfs 1024", "of the machine", "of the machine"], "{run:?}");
    assert!(lines[4..].contains(&"/data rw,nosuid,nodev,noexec,relatime"), "{run:?}");
    assert!(lines[4..].iter().any(|line| line.starts_with("/fixed ro,")), "{run:?}");
    assert_eq!(run.stderr.matches("Read-only file system").count(), 2, "{run:?}");
    assert_eq!(std::fs::read_to_string(shared.join("new")).unwrap(), "new\n");
    assert!(!shared.join("x").exists());
}

#[tokio::test]
async fn invalid_mounts_are_refused() {
    let Some(host) = Host::new() else { return };
    for (mount, reason) in [
        (bind_mount(Path::new("/nonexistent"), "/x"), "/nonexistent"),
        (bind_mount(Path::new("relative"), "/x"), "absolute"),
        (tmpfs_mount("/proc/x"), "/proc"),
        (tmpfs_mount("/proc"), "over /proc"),
        (tmpfs_mount("//proc/self"), "into /proc"),
        (tmpfs_mount("/"), "root directory"),
        (tmpfs_mount("/bin/sh/x"), "Not a directory"),
    ] {
        let spec = RuntimeSpec { mounts: vec![mount], ..host.sh("true") };
        let error = host.try_run(&spec).await.unwrap_err();
        assert_eq!(error.fault().map(|fault| fault.step), Some(Step::Mount), "{error}");
        assert!(error.to_string().contains(reason), "{error}");
    }
}

#[tokio::test]
async fn readonly_bind_includes_submounts() {
    let Some(host) = Host::new() else { return };
    // A container with a tmpfs provides a directory with a mount below it.
    let mounts = vec![tmpfs_mount("/srv/below")];
    let provider_spec = RuntimeSpec { mounts, ..host.command(&["sleep", "1000"]) };
    let provider = host.start("provider", &provider_spec).await;
    for recursive in [true, false] {
        let source = MountSource::Bind {
            path: format!("/proc/{}/root/srv", provider.pid()).into(),
            propagation: Propagation::Private,
            recursive,
            writable_below: false,
            relabel: Relabel::None,
        };
        let mount = RuntimeMount { target: "/bound".into(), source, readonly: true };
        let spec = RuntimeSpec { mounts: vec![mount], ..host.sh("touch /bound/below/x; true") };
        match host.try_run(&spec).await {
            // The write hits the tmpfs or, without `recursive`, the directory that it covers.
            Ok(run) => assert!(run.stderr.contains("Read-only"), "{run:?}"),
            // Old kernels can only clone mounts of the current namespace, so the mount step fails.
            Err(error) => {
                assert_eq!(error.fault().map(|fault| fault.step), Some(Step::Mount), "{error}");
            }
        }
    }
    with_timeout(provider.remove()).await.unwrap();
}

#[tokio::test]
async fn kernel_paths_are_masked_or_readonly() {
    let Some(host) = Host::new() else { return };
    let script = "for file in kcore keys timer_list interrupts; do
            [ -e /proc/$file ] && head -c 1 /proc/$file; done
        ls -A /sys/firmware /proc/acpi 2>/dev/null | grep -v :
        for path in /proc/sys/vm/swappiness /proc/sysrq-trigger /sys/kernel/mm/ksm/run; do
            [ -e $path ] && (echo 1 > $path) 2>&1; done; true";
    let run = host.run(&host.sh(script)).await;
    // Masked paths print nothing, so each line is the error of a write.
    let refused = run.stdout.matches("Read-only file system").count();
    assert!(refused >= 1, "{run:?}");
    assert_eq!(run.stdout.trim().lines().count(), refused, "unexpected entries: {run:?}");
    // A wildcard masks a part of each CPU's directory. Emulated CPUs have no `thermal_throttle`.
    let spec = RuntimeSpec {
        masked_paths: vec!["/sys/devices/system/cpu/*/topology".into()],
        ..host.sh("find /sys/devices/system/cpu/cpu0/topology")
    };
    let run = host.run(&spec).await;
    assert_eq!(run.stdout, "/sys/devices/system/cpu/cpu0/topology\n", "{run:?}");
    // `/proc/sys` stays read-only even with all capabilities.
    let spec = RuntimeSpec {
        capabilities: add_capability("ALL"),
        ..host.sh("echo 1 > /proc/sys/vm/swappiness")
    };
    assert!(host.run(&spec).await.stderr.contains("Read-only"));
}

#[tokio::test]
async fn namespaced_sysctls_can_be_set() {
    let Some(host) = Host::new() else { return };
    let mut spec = host.sh("cat /proc/sys/net/core/somaxconn /proc/sys/kernel/shmmni");
    spec.sysctls.insert("net.core.somaxconn".into(), "77".into());
    spec.sysctls.insert("kernel.shmmni".into(), "88".into());
    assert_eq!(host.run(&spec).await.stdout, "77\n88\n");
    let mut spec = host.sh("true");
    spec.sysctls.insert("kernel.core_pattern".into(), "|/evil".into());
    assert_eq!(host.failed_step(&spec).await, Step::Sysctl);
}

#[tokio::test]
async fn hosts_and_resolv_conf_match_the_spec() {
    let Some(host) = Host::new() else { return };
    let spec = RuntimeSpec {
        hostname: "me".into(),
        extra_hosts: vec![HostEntry {
            address: "10.1.2.3".parse().unwrap(),
            names: vec!["db".into()],
        }],
        dns: Some(Dns {
            nameservers: vec!["127.0.0.11".parse().unwrap()],
            search: Vec::new(),
            options: vec!["ndots:0".into()],
        }),
        ..host.sh("tail -n 2 /etc/hosts; cat /etc/resolv.conf; echo x >> /etc/hosts && echo ok")
    };
    let run = host.run(&spec).await;
    let expected = "127.0.0.1\tme\n10.1.2.3\tdb\nnameserver 127.0.0.11\noptions ndots:0\nok\n";
    assert_eq!(run.stdout, expected);
    let on_host = RuntimeSpec { network: Namespace::Host, ..host.sh("cat /etc/hosts; hostname") };
    let run = host.run(&on_host).await;
    let hosts = std::fs::read_to_string("/etc/hosts").unwrap();
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap();
    assert_eq!(run.stdout.trim_end(), format!("{hosts}{name}").trim_end());
}

#[tokio::test]
async fn container_inherits_no_host_resources() {
    let name = "isolation::container_inherits_no_host_resources";
    // The test runs again with shared mounts, as on a host with systemd. The first run ends here.
    if !rerun_with_mounts(name, "mount --make-rshared /") {
        return;
    }
    let Some(host) = Host::new() else { return };
    let run = host
        .run(&host.sh("for f in /proc/1/fd/*; do readlink $f; done; readlink /proc/1/exe"))
        .await;
    for line in run.stdout.lines() {
        let is_own = line == "/dev/null" || line.starts_with("pipe:") || line == "/bin/busybox";
        assert!(is_own, "{line} in {run:?}");
    }
    assert_eq!(run.stdout.lines().count(), 4, "three standard streams and the program: {run:?}");
    let run = host.run(&host.sh("cat /proc/self/mountinfo")).await;
    assert!(!run.stdout.contains(" /old"), "the former root is unmounted: {run:?}");
    assert!(run.stdout.lines().all(|line| !line.contains("shared:")), "all are private: {run:?}");
}
