//! Malicious images and volumes. Each attack has worked against some runtime.

use std::fs::Permissions;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use runtime::secrets::{ContainerSecrets, MountTarget, SecretMount};
use runtime::spec::{ExecSpec, Namespace, RuntimeMount, TerminalSize};
use runtime::volume::VolumeData;
use runtime::{ContentFile, RuntimeSpec, Step};
use rustix::fs::{CWD, FileType, Mode, mknodat};
use test_machine::{until, with_timeout};

use crate::escape::DESCRIPTORS;
use crate::harness::{Host, add_capability, bind_mount, tmpfs_mount};
use crate::volumes::{RACE_ATTEMPTS, is_empty, relative_to_any_directory, volume};

/// Returns two layers: a new one with symbolic links (path and target), and below it the image.
fn layers_with_links(host: &Host, name: &str, links: &[(&str, &str)]) -> Vec<PathBuf> {
    let layer = host.dir.path().join(name);
    for (path, target) in links {
        let path = layer.join(path);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        symlink(target, path).unwrap();
    }
    vec![layer, host.image.clone()]
}

#[tokio::test]
async fn image_with_symlinked_kernel_directories_is_rejected() {
    let Some(host) = Host::new() else { return };
    let outside = host.create_dir("outside");
    let relative_outside = relative_to_any_directory(&outside);
    let targets = ["/etc", outside.to_str().unwrap(), relative_outside.as_str(), "/proc/1/root"];
    for name in ["proc", "dev", "sys"] {
        for (index, target) in targets.into_iter().enumerate() {
            let layers = layers_with_links(&host, &format!("{name}-{index}"), &[(name, target)]);
            let error = host.try_run(&RuntimeSpec { layers, ..host.sh("true") }).await.unwrap_err();
            let fault = error.fault().expect("the shim reports the failed step");
            assert_eq!(fault.step, Step::Mount, "{error}");
            assert!(fault.reason.contains("symbolic link"), "{error}");
        }
    }
    assert!(is_empty(&outside));
}

/// A mount in `/proc` could redirect what the runtime writes there (CVE-2025-52881).
#[tokio::test]
async fn links_cannot_lead_mounts_into_proc_or_onto_the_root() {
    let Some(host) = Host::new() else { return };
    let data = host.create_dir("data");
    let mut accepted = Vec::new();
    let cases = [
        ("tmpfs", "/proc/tty", "leads into /proc"),
        ("volume", "../proc/self/attr", "leads into /proc"),
        ("bind", "/proc", "leads into /proc"),
        ("secret", "/proc/version", "leads into /proc"),
        ("etc/hosts", "/proc/version", "leads into /proc"),
        ("tmpfs", "/", "root directory"),
        ("bind", "..", "root directory"),
    ];
    for (number, (link, target, reason)) in cases.into_iter().enumerate() {
        let id = format!("link-{number}");
        let spec = RuntimeSpec {
            layers: layers_with_links(&host, &id, &[(link, target)]),
            mounts: vec![tmpfs_mount("/tmpfs"), bind_mount(&data, "/bind")],
            volumes: vec![volume("/volume", VolumeData::Directory(data.clone()))],
            ..host.sh("true")
        };
        let file = ContentFile { path: "key".into(), uid: 0, gid: 0, mode: 0o400, data: b"text" };
        let secret = SecretMount {
            mount: host.runtime.content_mount(&[file]).unwrap(),
            target: MountTarget::Files(vec![("key".into(), "/secret".into())]),
        };
        let secrets = ContainerSecrets { env: vec![], mounts: vec![secret] };
        let Err(error) = with_timeout(host.runtime.create_with(&id, &spec, secrets)).await else {
            accepted.push((link, target));
            continue;
        };
        assert_eq!(error.fault().map(|fault| fault.step), Some(Step::Mount), "{error}");
        assert!(error.to_string().contains(reason), "{error}");
    }
    assert_eq!(accepted, []);
}

/// Most images link `/var/run` to `/run`, LXCFS replaces `/proc/meminfo`, and monitoring agents
/// mount the node's `/proc` with other mounts on top.
#[tokio::test]
async fn mount_targets_that_runc_permits_are_accepted() {
    let Some(host) = Host::new() else { return };
    let data = host.create_dir("data");
    let file = data.join("file");
    std::fs::write(&file, "mounted\n").unwrap();
    let links = [("var/run", "/run"), ("memory", "/proc/meminfo")];
    let spec = RuntimeSpec {
        layers: layers_with_links(&host, "links", &links),
        mounts: vec![
            bind_mount(&data, "/var/run/app"),
            bind_mount(&file, "/memory"),
            RuntimeMount { readonly: true, ..bind_mount(Path::new("/proc"), "/node") },
            bind_mount(&file, "/node/version"),
        ],
        ..host.sh("cat /run/app/file /proc/meminfo /node/version")
    };
    assert_eq!(host.run(&spec).await.stdout, "mounted\n".repeat(3));
}

#[tokio::test]
async fn sysctls_are_refused_if_the_joined_network_is_that_of_the_node() {
    let Some(host) = Host::new() else { return };
    let network = Namespace::Join(format!("/proc/{}/ns/net", std::process::id()).into());
    let mut spec = RuntimeSpec { network, ..host.sh("true") };
    // No kernel has this parameter, so even a faulty runtime changes nothing.
    spec.sysctls.insert("net.no_such_parameter".into(), "1".into());
    let error = host.try_run(&spec).await.unwrap_err();
    assert!(error.to_string().contains("network of the host"), "{error}");
}

#[tokio::test]
async fn terminal_is_not_created_from_a_file_that_covers_ptmx() {
    let Some(host) = Host::new() else { return };
    let file = host.dir.path().join("file");
    std::fs::write(&file, "").unwrap();
    let mounts = vec![bind_mount(&file, "/dev/pts/ptmx")];
    let container = host.start("c", &RuntimeSpec { mounts, ..host.sh("sleep 1000") }).await;
    let terminal = Some(TerminalSize::default());
    let program = ExecSpec { args: vec!["true".into()], terminal, ..ExecSpec::default() };
    let error = container.spawn(&program).await.unwrap_err();
    assert_eq!(error.fault().unwrap().errno, Some(libc::EXDEV), "{error}");
}

/// CVE-2023-25809 of runc.
#[tokio::test]
async fn cgroups_are_read_only_without_a_cgroup_namespace() {
    let Some(host) = Host::new() else { return };
    let spec = RuntimeSpec { shares_cgroups: true, ..host.sh("grep /sys/fs/cgroup /proc/mounts") };
    let run = host.run(&spec).await;
    assert_eq!(run.status.code, 0, "{run:?}");
    assert!(run.stdout.lines().all(|mount| mount.contains(" ro,")), "{run:?}");
}

/// CVE-2026-88264 and CVE-2026-88265 of crun.
#[tokio::test]
async fn links_in_dev_of_the_image_are_not_used() {
    let Some(host) = Host::new() else { return };
    let outside = host.create_dir("outside");
    let target = relative_to_any_directory(&outside.join("file"));
    let links = ["dev/console", "dev/null", "dev/ptmx"].map(|path| (path, target.as_str()));
    let layers = layers_with_links(&host, "links", &links);
    let spec = RuntimeSpec { layers, tty: true, ..host.sh("stat -c %F /dev/console /dev/null") };
    assert_eq!(host.run(&spec).await.stdout, "character special file\r\n".repeat(2));
    assert!(is_empty(&outside));
}

/// With `init`, PID 1 stays a copy of the shim, whose memory has the options of volumes.
#[tokio::test]
async fn container_cannot_open_the_memory_of_the_runtime() {
    let Some(host) = Host::new() else { return };
    let spec = RuntimeSpec { init: true, without_apparmor: true, ..host.sh(": < /proc/1/mem") };
    let run = host.run(&spec).await;
    assert!(run.stderr.contains("Permission denied"), "{run:?}");
}

/// Opening a device can have effects on the node. A socket stands in for it here, because an
/// attempt to open that has an error of its own.
#[tokio::test]
async fn user_files_are_checked_before_they_are_opened() {
    let Some(host) = Host::new() else { return };
    mknodat(CWD, host.image.join("socket"), FileType::Socket, Mode::RUSR, 0).unwrap();
    for (name, target, reason) in [
        ("special", "/socket", "not a regular file"),
        ("kernel", "/proc/version", "belongs to the kernel"),
    ] {
        let layers = layers_with_links(&host, name, &[("etc/passwd", target)]);
        let error = host.try_run(&RuntimeSpec { layers, ..host.sh("true") }).await.unwrap_err();
        assert!(error.to_string().contains(reason), "{error}");
    }
}

#[tokio::test]
async fn symlinks_in_the_image_stay_inside() {
    let Some(host) = Host::new() else { return };
    let outside = host.create_dir("outside");
    let relative_outside = relative_to_any_directory(&outside);
    let before = std::fs::read_to_string("/etc/hosts").unwrap();
    let layers = layers_with_links(
        &host,
        "links",
        &[
            ("data", &relative_outside),
            ("work", outside.to_str().unwrap()),
            ("etc/hosts", "../../../../../../../../etc/hosts-elsewhere"),
            ("etc/resolv.conf", "/run/deep/resolv.conf"),
        ],
    );
    let spec = RuntimeSpec {
        layers,
        cwd: "/work/made".into(),
        mounts: vec![tmpfs_mount("/data/made")],
        hostname: "marker".into(),
        ..host.sh("pwd; grep -c marker /etc/hosts-elsewhere
            cat /run/deep/resolv.conf >/dev/null && echo read")
    };
    let run = host.run(&spec).await;
    // The targets of the links are inside the container, and contain the generated files: one
    // line of `hosts` has the hostname, and `resolv.conf` can be read.
    assert!(run.stdout.contains(&format!("{}/made", outside.display())), "{run:?}");
    assert!(run.stdout.ends_with("1\nread\n"), "{run:?}");
    assert!(is_empty(&outside), "no file was created outside");
    assert_eq!(std::fs::read_to_string("/etc/hosts").unwrap(), before);
    assert!(!Path::new("/etc/hosts-elsewhere").exists());
}

/// Magic links are those in `/proc` that lead to an open file, regardless of the root directory.
#[tokio::test]
async fn magic_links_in_the_image_or_as_working_directory_are_rejected() {
    let Some(host) = Host::new() else { return };
    for (number, target) in
        ["/proc/1/root/tmp", "/proc/self/cwd", "/proc/self/fd/0"].into_iter().enumerate()
    {
        let name = format!("magic-{number}");
        let layers = layers_with_links(&host, &name, &[("etc/hostname", target), ("work", target)]);
        let spec = RuntimeSpec { layers, ..host.sh("true") };
        let error = host.try_run(&spec).await.unwrap_err();
        assert_eq!(error.fault().map(|fault| fault.step), Some(Step::Mount));
        assert!(error.to_string().contains("magic link"), "{error}");
    }
    for number in DESCRIPTORS {
        let spec = RuntimeSpec { cwd: format!("/proc/self/fd/{number}"), ..host.sh("true") };
        assert_eq!(host.failed_step(&spec).await, Step::Cwd);
    }
}

#[tokio::test]
async fn container_cannot_overwrite_the_runtime() {
    let Some(host) = Host::new() else { return };
    let spec = RuntimeSpec {
        // PID 1 then stays a copy of the shim.
        init: true,
        // The AppArmor profile would already deny access to PID 1, which is unconfined.
        without_apparmor: true,
        capabilities: add_capability("ALL"),
        ..host.sh(
            "readlink /proc/1/exe; (echo x > /proc/1/exe) 2>&1; head -c 4 /proc/1/exe | tail -c 3",
        )
    };
    let run = host.run(&spec).await;
    // In a user namespace, the container can neither see nor read the program of PID 1.
    let is_visible = host.options.userns_remap.is_none();
    assert_eq!(run.stdout.starts_with("/memfd:swarm-shim (deleted)\n"), is_visible, "{run:?}");
    let refused = ["Text file busy", "Operation not permitted", "Permission denied"];
    assert!(refused.iter().any(|words| run.stdout.contains(words)), "{run:?}");
    assert_eq!(run.stdout.ends_with("ELF\n"), is_visible, "the magic number of a program: {run:?}");
    // The interpreter of this script is the runtime's program, as in CVE-2019-5736. Whether or not
    // it runs, the next container uses an unmodified shim.
    std::fs::write(host.image.join("bin/evil"), "#!/proc/self/exe\n").unwrap();
    std::fs::set_permissions(host.image.join("bin/evil"), Permissions::from_mode(0o755)).unwrap();
    let _ = host.try_run(&host.command(&["evil"])).await;
    assert_eq!(host.run(&host.sh("echo fine")).await.stdout, "fine\n");
}

/// Files are masked with the null device (1:3), even if the image has another `/dev/null`.
#[tokio::test]
async fn masked_files_are_empty_with_any_image() {
    let Some(host) = Host::new() else { return };
    let layer = host.dir.path().join("null");
    std::fs::create_dir_all(layer.join("dev")).unwrap();
    std::fs::write(layer.join("dev/null"), "not null").unwrap();
    let spec = RuntimeSpec {
        layers: vec![layer, host.image.clone()],
        ..host.sh("cat /proc/keys /dev/null; stat -c '%F %t:%T' /proc/keys")
    };
    let run = host.run(&spec).await;
    assert_eq!(run.stdout, "character special file 1:3\n", "{run:?}");
}

#[tokio::test]
async fn special_and_endless_user_files_are_rejected() {
    let Some(host) = Host::new() else { return };
    for (index, target) in ["/dev/zero", "/dev/stdin", "/proc/self/exe"].into_iter().enumerate() {
        let layers =
            layers_with_links(&host, &format!("passwd-{index}"), &[("etc/passwd", target)]);
        let spec = RuntimeSpec { layers, user: "web".into(), ..host.sh("id") };
        assert_eq!(host.failed_step(&spec).await, Step::User, "{target}");
    }
}

/// A numeric user is never looked up as a name, and too large IDs do not wrap to 0 (CVE-2024-40635,
/// CVE-2026-46680). The requested group is also a supplementary group (CVE-2023-25173).
#[tokio::test]
async fn numeric_users_are_numbers() {
    let Some(host) = Host::new() else { return };
    // These names are numbers, but stand for other IDs. The script prints UID, GID and groups.
    let passwd = "0:x:7:7::/:/bin/sh\n2147483648:x:0:0::/:/bin/sh\n1234:x:0:0::/:/bin/sh\n";
    std::fs::write(host.image.join("etc/passwd"), passwd).unwrap();
    std::fs::write(host.image.join("etc/group"), "77:x:0:\n").unwrap();
    for (user, expected) in [
        ("0", Some("0 0 0\n")),
        ("1234", Some("1234 0 0\n")),
        ("1234:77", Some("1234 77 77\n")),
        ("2147483648", None),
        ("4294967296", None),
        ("1:4294967296", None),
        ("-1", None),
    ] {
        let spec = RuntimeSpec { user: user.into(), ..host.sh("echo $(id -u) $(id -g) $(id -G)") };
        let run = host.try_run(&spec).await.ok();
        assert_eq!(run.map(|run| run.stdout).as_deref(), expected, "{user}");
    }
}

/// A `/etc` that leads out of the image is resolved inside it, for reading users and for mounting
/// the generated files (the class of CVE-2026-41579).
#[tokio::test]
async fn symlinked_etc_stays_inside() {
    let Some(host) = Host::new() else { return };
    let before = std::fs::read_to_string("/etc/hosts").unwrap();
    std::fs::rename(host.image.join("etc"), host.image.join("files")).unwrap();
    for target in ["/files", "../../../../../../files"] {
        // In the first round, there is no link to remove.
        let _ = std::fs::remove_file(host.image.join("etc"));
        symlink(target, host.image.join("etc")).unwrap();
        let spec = RuntimeSpec {
            user: "web".into(),
            hostname: "marker".into(),
            ..host.sh("id -u; grep -c marker /files/hosts")
        };
        assert_eq!(host.run(&spec).await.stdout, "1000\n1\n", "ID and hostname, with {target}");
    }
    assert_eq!(std::fs::read_to_string("/etc/hosts").unwrap(), before);
}

/// Inheritable capabilities would let programs with file capabilities gain them (CVE-2022-24769,
/// CVE-2022-29162).
#[tokio::test]
async fn inheritable_capabilities_are_empty() {
    let Some(host) = Host::new() else { return };
    for user in ["", "web"] {
        let spec = RuntimeSpec {
            user: user.into(),
            capabilities: add_capability("ALL"),
            // Without its zeros, an empty mask leaves only the name of the set.
            ..host.sh("grep -E 'Cap(Inh|Amb)' /proc/self/status | tr -d '0\\t\\n'")
        };
        assert_eq!(host.run(&spec).await.stdout, "CapInh:CapAmb:\n", "{user:?}");
    }
}

/// A volume in which a directory and a link are swapped continuously (CVE-2021-30465). Mount
/// targets must always be created inside the container.
#[tokio::test]
async fn concurrent_symlink_changes_cannot_escape_the_root() {
    let Some(host) = Host::new() else { return };
    let volume = host.create_dir("volume");
    let outside = host.create_dir("outside");
    let mounts = vec![bind_mount(&volume, "/volume"), tmpfs_mount("/volume/dir/below")];
    let spec = RuntimeSpec { mounts, ..host.sh("true") };
    std::fs::create_dir(volume.join("dir")).unwrap();
    symlink(&outside, volume.join("link")).unwrap();
    let stop = Arc::new(AtomicBool::new(false));
    let racer_stop = Arc::clone(&stop);
    let racer = std::thread::spawn(move || {
        let mut swaps = 0u64;
        while !racer_stop.load(Ordering::Relaxed) {
            for (from, to) in [("dir", "spare"), ("link", "dir"), ("spare", "link")] {
                // This can fail if the runtime creates `dir` between two renames.
                let _ = std::fs::rename(volume.join(from), volume.join(to));
            }
            swaps += 1;
        }
        swaps
    });
    for _ in 0..RACE_ATTEMPTS {
        // The container may fail because of the race, but must not change the host.
        let _ = host.try_run(&spec).await;
    }
    stop.store(true, Ordering::Relaxed);
    assert!(racer.join().unwrap() > 100, "too few swaps for a race");
    assert!(is_empty(&outside), "no file was created outside");
    assert!(!host.has_mounts());
}

#[tokio::test]
async fn thirty_forking_loops_that_ignore_signals_end_with_their_container() {
    let Some(host) = Host::new() else { return };
    let script = "i=0; while [ $i -lt 30 ]; do \
                  (trap '' TERM HUP INT; while :; do sleep 0.01 & wait; done) & \
                  i=$((i+1)); done; sleep 1000";
    let container = host.start("bomb", &host.sh(script)).await;
    let dir = host.cgroups("bomb").into_iter().find(|dir| dir.join("cgroup.procs").exists());
    let procs = dir.expect("a cgroup").join("cgroup.procs");
    let count = || std::fs::read_to_string(&procs).unwrap().lines().count();
    until("more than 30 processes", async || count() > 30).await;
    with_timeout(container.remove()).await.unwrap();
    assert!(host.cgroups("bomb").is_empty());
}
