//! Features of local containers: restarts, shared namespaces, pauses, limits, privileges, parents.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use runtime::log::Stream;
use runtime::secrets::ContainerSecrets;
use runtime::spec::{Namespace, Resources, RuntimeSpec};
use runtime::{Container, Runtime};
use test_machine::cgroup::{Controller, has_controllers};
use test_machine::{leftovers, skip, until, with_timeout};

use crate::harness::{Host, add_capability, read_log};

/// Runs the program of a container that has its files and is not running.
async fn start_existing(host: &Host, id: &str, spec: &RuntimeSpec) -> Container {
    let restarting = host.runtime.restart(id, spec, ContainerSecrets::default());
    let container = with_timeout(restarting).await.unwrap();
    with_timeout(container.start()).await.unwrap();
    container
}

#[tokio::test]
async fn container_runs_again_with_its_files_and_logs() {
    let Some(host) = Host::new() else { return };
    let spec = RuntimeSpec {
        keeps_files: true,
        // The script prints the number of its run, by counting the lines in `/runs`.
        ..host.sh("echo $0 >> /runs; busybox wc -l < /runs; rm /etc/passwd || exit 9; exit 7")
    };
    // A container that has only its files counts as exited, so even its first run is a restart.
    let never_run = host.runtime.make_files("c", &spec).unwrap();
    assert_eq!(never_run.exit_status().unwrap().unwrap().code, 0);
    // Only the first run can remove `/etc/passwd`, because later runs keep its changes.
    for (run, code) in [(1, 7), (2, 9), (3, 9)] {
        let container = start_existing(&host, "c", &spec).await;
        let status = with_timeout(container.wait()).await.unwrap();
        assert_eq!((status.code, status.error), (code, None));
        let expected: String = (1..=run).map(|number| format!("{number}\n")).collect();
        assert_eq!(read_log(&container.log_dir(), Stream::Stdout), expected);
        until("the end of the container", async || {
            host.cgroups("c").is_empty() && !host.has_mounts()
        })
        .await;
    }
    // A failed start keeps the files too.
    let missing = host.command(&["/missing"]);
    let restarting = host.runtime.restart("c", &missing, ContainerSecrets::default());
    let container = with_timeout(restarting).await.unwrap();
    assert!(with_timeout(container.start()).await.is_err());
    with_timeout(container.wait()).await.unwrap();
    let runs = std::fs::read_to_string(host.runtime.files_dir("c").join("runs")).unwrap();
    assert_eq!(runs.lines().count(), 3);
}

fn namespace(container: &Container, kind: &str) -> Namespace {
    Namespace::Join(PathBuf::from(format!("/proc/{}/ns/{kind}", container.pid())))
}

#[tokio::test]
async fn containers_share_namespaces() {
    let Some(host) = Host::new() else { return };
    let first = host.start("first", &host.sh("echo hello > /dev/shm/file; exec sleep 1000")).await;
    until("the file of the first container", async || {
        let file = format!("/proc/{}/root/dev/shm/file", first.pid());
        std::fs::read_to_string(file).is_ok_and(|text| text == "hello\n")
    })
    .await;
    // Both `sleep 2000` must end with the second container, although the PID namespace remains.
    let script = "cat /dev/shm/file; ps | grep -c '[s]leep 1000'; sleep 2000 & sleep 2000 & exit 3";
    let second = RuntimeSpec {
        pid: namespace(&first, "pid"),
        ipc: namespace(&first, "ipc"),
        ..host.sh(script)
    };
    let run = host.run(&second).await;
    assert_eq!((run.status.code, run.stdout.as_str()), (3, "hello\n1\n"), "{run:?}");
    assert_eq!(first.processes().unwrap(), [first.pid()]);
    let alone = host.sh("ls /dev/shm | busybox wc -l; ps | grep -c '[s]leep'");
    assert_eq!(host.run(&alone).await.stdout, "0\n0\n");
}

#[tokio::test]
async fn container_shares_namespaces_of_the_host() {
    let Some(host) = Host::new() else { return };
    let script = "for kind in pid ipc uts; do readlink /proc/self/ns/$kind; done; hostname";
    let shared = RuntimeSpec {
        pid: Namespace::Host,
        ipc: Namespace::Host,
        shares_hostname: true,
        ..host.sh(script)
    };
    let output = Command::new("sh").args(["-c", script]).output().unwrap();
    let expected = String::from_utf8(output.stdout).unwrap();
    let run = host.run(&shared).await;
    assert_eq!(run.stdout, expected, "{run:?}");
    let own = host.run(&host.sh(script)).await.stdout;
    assert!(own.lines().zip(expected.lines()).all(|(inside, outside)| inside != outside), "{own}");
}

#[tokio::test]
async fn container_pauses_and_gets_new_limits() {
    if !has_controllers(&[Controller::Memory, Controller::Pids]) {
        return;
    }
    let Some(host) = Host::new() else { return };
    let container = host.start("c", &host.sh("while :; do echo x; sleep 0.01; done")).await;
    let logged_bytes = || read_log(&container.log_dir(), Stream::Stdout).len();
    until("output", async || logged_bytes() > 0).await;
    with_timeout(container.set_paused(true)).await.unwrap();
    // The shim may still write what it has received. A second wait then proves the silence.
    let wait = Duration::from_millis(200);
    tokio::time::sleep(wait).await;
    let before = logged_bytes();
    tokio::time::sleep(wait).await;
    assert_eq!(logged_bytes(), before);
    with_timeout(container.set_paused(false)).await.unwrap();
    until("more output", async || logged_bytes() > before).await;

    let limits =
        Resources { memory_bytes: Some(64 << 20), pids_max: Some(77), ..Resources::default() };
    with_timeout(container.update(limits)).await.unwrap();
    let cgroups = host.cgroups("c");
    let read =
        |name: &str| cgroups.iter().find_map(|dir| std::fs::read_to_string(dir.join(name)).ok());
    assert_eq!(read("pids.max").unwrap(), "77\n");
    let memory = read("memory.max").or_else(|| read("memory.limit_in_bytes"));
    assert_eq!(memory.unwrap(), format!("{}\n", 64 << 20));
    // A paused container can be removed.
    with_timeout(container.set_paused(true)).await.unwrap();
    with_timeout(container.remove()).await.unwrap();
}

#[tokio::test]
async fn privileged_container_can_mount_and_write_to_sys() {
    let Some(host) = Host::new() else { return };
    // In a user namespace, a container has no privileges on the host.
    if host.options.userns_remap.is_some() {
        return;
    }
    let script = "mkdir /mnt && mount -t tmpfs tmpfs /mnt && grep -c ' /sys sysfs rw' /proc/mounts";
    let spec = RuntimeSpec {
        capabilities: add_capability("ALL"),
        seccomp: runtime::spec::Seccomp::Unconfined,
        without_apparmor: true,
        writable_sys: true,
        masked_paths: vec![],
        readonly_paths: vec![],
        ..host.sh(script)
    };
    let run = host.run(&spec).await;
    assert_eq!((run.status.code, run.stdout.as_str()), (0, "1\n"), "{run:?}");
}

/// A small ext4 file system with project quotas.
struct QuotaDisk {
    dir: tempfile::TempDir,
}

impl QuotaDisk {
    /// Returns `None` if this machine does not support it.
    fn mount() -> Option<Self> {
        let disk = Self { dir: tempfile::tempdir().unwrap() };
        let image = disk.dir.path().join("image");
        let root = disk.root();
        std::fs::create_dir(&root).unwrap();
        std::fs::File::create(&image).unwrap().set_len(64 << 20).unwrap();
        let succeeds =
            |command: &mut Command| command.output().is_ok_and(|output| output.status.success());
        let options = ["-q", "-O", "quota,project"];
        let is_mounted = succeeds(Command::new("mkfs.ext4").args(options).arg(&image))
            && succeeds(Command::new("mount").args(["-o", "loop,prjquota"]).args([&image, &root]));
        is_mounted.then_some(disk)
    }

    fn root(&self) -> PathBuf {
        self.dir.path().join("root")
    }
}

impl Drop for QuotaDisk {
    fn drop(&mut self) {
        // This fails if the disk could not be mounted.
        drop(Command::new("umount").arg(self.root()).output());
    }
}

#[tokio::test]
async fn size_of_written_files_is_limited() {
    let limited = |host: &Host| RuntimeSpec {
        storage_bytes: Some(4 << 20),
        keeps_files: true,
        ..host.sh("for i in 1 2 3; do busybox head -c 2000000 /dev/zero > /file$i || exit $i; done")
    };
    // A tmpfs has no project quotas.
    let Some(host) = Host::in_memory() else { return };
    let refused = host.try_run(&limited(&host)).await.unwrap_err().to_string();
    assert!(refused.contains("mounted with the option prjquota"), "{refused}");
    let Some(disk) = QuotaDisk::mount() else { return skip("the kernel has no project quotas") };
    let host = Host::on_file_system_of(&disk.root()).unwrap();
    match host.try_run(&limited(&host)).await {
        Ok(run) => {
            assert_eq!(run.status.code, 3, "the third file exceeds the quota: {run:?}");
            assert!(run.stderr.contains("quota exceeded"), "{run:?}");
        }
        // Kernels before Linux 5.14 cannot set the quota.
        Err(error) => assert!(error.to_string().contains("not implemented"), "{error}"),
    }
    let unlimited = RuntimeSpec { storage_bytes: None, ..limited(&host) };
    assert_eq!(host.run(&unlimited).await.status.code, 0);
}

#[tokio::test]
async fn container_has_the_requested_parent_cgroup() {
    if !has_controllers(&[Controller::Pids]) {
        return;
    }
    let Some(host) = Host::new() else { return };
    let parent = format!("{}-tenant/a", host.options.cgroup_parent);
    let spec = RuntimeSpec { cgroup_parent: parent.clone(), ..host.sh("exec sleep 1000") };
    let container = host.start("c", &spec).await;
    let path = format!("/proc/{}/cgroup", container.pid());
    let cgroups = std::fs::read_to_string(path).unwrap();
    assert!(cgroups.contains(&format!("/{parent}/c\n")), "{cgroups}");
    // The next daemon finds it too.
    let next_daemon = Runtime::new(host.options.clone()).unwrap();
    for runtime in [&host.runtime, &next_daemon] {
        assert!(runtime.usage().unwrap()["c"].processes > 0);
        let found = runtime.attach("c").await.unwrap().unwrap();
        assert_eq!(found.processes().unwrap(), [container.pid()]);
    }
    container.kill().await.unwrap();
    container.remove().await.unwrap();
    assert!(leftovers::cgroups(Path::new(&parent).join("c")).is_empty());
    // The runtime leaves the requested parents, so the test removes them.
    let (tenant, _) = parent.split_once('/').unwrap();
    for cgroup in [parent.as_str(), tenant].into_iter().flat_map(leftovers::cgroups) {
        std::fs::remove_dir(cgroup).unwrap();
    }
}

/// A container that was killed while paused can exit before the request to unpause it returns.
#[tokio::test]
async fn killed_container_can_be_unpaused() {
    let Some(host) = Host::new() else { return };
    for _ in 0..test_machine::short_or_long(10, 100) {
        let container = host.start("c", &host.sh("sleep 1000")).await;
        with_timeout(container.set_paused(true)).await.unwrap();
        with_timeout(container.signal(libc::SIGKILL)).await.unwrap();
        let unpaused = with_timeout(container.set_paused(false)).await;
        assert!(matches!(unpaused, Ok(()) | Err(runtime::Error::Ended(_))), "{unpaused:?}");
        with_timeout(container.remove()).await.unwrap();
    }
}
