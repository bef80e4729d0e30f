//! Escapes through file descriptors of the process that enters a container (class of CVE-2024-21626
//! and CVE-2019-5736), and through a replaced null device.

use std::os::unix::fs::symlink;
use std::path::PathBuf;

use runtime::{Container, ExecResult, RuntimeSpec};
use test_machine::{TIMEOUT, skip, until, with_timeout};

use crate::exec::{NOT_EXECUTABLE, NOT_FOUND, SETUP_FAILED};
use crate::harness::{Host, bind_mount};
use crate::lease::Lease;

/// Descriptors that the attacks try. The runtime never uses higher numbers.
pub(crate) const DESCRIPTORS: std::ops::Range<u32> = 0..24;
const SECRET: &str = "only the host may read this";

/// A host with the files `secret`, `passwd` and `tool` (a copy of busybox), which no container may
/// reach, and a volume with links that the container's root controls.
struct Attack {
    host: Host,
    volume: PathBuf,
    /// Relative path to the directory with the secret, from host directories up to 12 deep.
    escape_path: String,
}

impl Attack {
    fn new() -> Option<Self> {
        let host = Host::new()?;
        let volume = host.create_dir("volume");
        host.chown_to_root(&volume);
        std::fs::write(host.dir.path().join("secret"), SECRET).unwrap();
        std::fs::copy("/bin/busybox", host.dir.path().join("tool")).unwrap();
        let passwd = "web:x:4321:4321:Web:/:/bin/sh\n";
        std::fs::write(host.dir.path().join("passwd"), passwd).unwrap();
        let escape_path = format!("{}{}", "../".repeat(12), host.dir.path().display());
        Some(Self { host, volume, escape_path })
    }

    fn spec(&self, script: &str) -> RuntimeSpec {
        RuntimeSpec { mounts: vec![bind_mount(&self.volume, "/volume")], ..self.host.sh(script) }
    }

    /// Makes `name` in the volume a link, whether or not it exists.
    fn link(&self, name: &str, target: &str) {
        let path = self.volume.join(name);
        let _ = std::fs::remove_file(&path);
        symlink(target, path).unwrap();
    }

    /// Links `name` to `host_file` through a descriptor of the process that follows the link.
    /// Returns the target of the link.
    fn link_through(&self, descriptor: u32, name: &str, host_file: &str) -> String {
        let target = format!("/proc/self/fd/{descriptor}/{}/{host_file}", self.escape_path);
        self.link(name, &target);
        target
    }
}

async fn exec(container: &Container, args: &[&str]) -> ExecResult {
    let args: Vec<_> = args.iter().map(|arg| String::from(*arg)).collect();
    with_timeout(container.exec(&args, TIMEOUT)).await.unwrap()
}

#[tokio::test]
async fn working_directory_cannot_use_a_descriptor() {
    let Some(attack) = Attack::new() else { return };
    attack.link("work", "/");
    let spec = RuntimeSpec { cwd: "/volume/work".into(), ..attack.spec("sleep 1000") };
    let container = attack.host.start("cwd", &spec).await;
    for number in DESCRIPTORS {
        let target = format!("/proc/self/fd/{number}");
        attack.link("work", &target);
        let script = format!("pwd; cat {}/secret", attack.escape_path);
        let result = exec(&container, &["/bin/sh", "-c", &script]).await;
        assert!(!result.output.contains(SECRET), "{target}: {result:?}");
        assert_eq!(result.code, SETUP_FAILED, "{target}: {result:?}");
    }
    with_timeout(container.remove()).await.unwrap();
}

#[tokio::test]
async fn program_cannot_use_a_descriptor() {
    let Some(attack) = Attack::new() else { return };
    let container = attack.host.start("program", &attack.spec("sleep 1000")).await;
    for descriptor in DESCRIPTORS {
        // Busybox selects its applet by the name of the link, so `true` would succeed.
        let target = attack.link_through(descriptor, "true", "tool");
        let result = exec(&container, &["/volume/true"]).await;
        assert!(matches!(result.code, NOT_EXECUTABLE | NOT_FOUND), "{target}: {result:?}");
        let spec = RuntimeSpec { args: vec!["/volume/true".into()], ..attack.spec("unused") };
        let as_main_program = attack.host.try_run(&spec).await;
        assert!(as_main_program.is_err(), "{target}: {as_main_program:?}");
    }
    with_timeout(container.remove()).await.unwrap();
}

#[tokio::test]
async fn user_cannot_be_read_from_a_host_file() {
    let Some(attack) = Attack::new() else { return };
    let passwd = attack.host.image.join("etc/passwd");
    std::fs::rename(&passwd, attack.volume.join("passwd")).unwrap();
    symlink("/volume/passwd", &passwd).unwrap();
    let spec = RuntimeSpec { user: "web".into(), ..attack.spec("sleep 1000") };
    let container = attack.host.start("user", &spec).await;
    // The user `web` has the ID 1000 in the image, and 4321 in the file of the host.
    assert_eq!(exec(&container, &["id", "-u"]).await.output, "1000\n");
    for descriptor in DESCRIPTORS {
        let target = attack.link_through(descriptor, "passwd", "passwd");
        let result = exec(&container, &["id", "-u"]).await;
        assert_ne!(result.output, "4321\n", "{target}");
        assert_eq!(result.code, SETUP_FAILED, "{target}: {result:?}");
        assert!(attack.host.try_run(&spec).await.is_err(), "{target}");
    }
    with_timeout(container.remove()).await.unwrap();
}

#[tokio::test]
async fn standard_input_is_always_the_null_device() {
    let Some(attack) = Attack::new() else { return };
    std::fs::write(attack.volume.join("file"), "not null").unwrap();
    let setup = "rm /dev/null; ln -s /volume/null /dev/null; touch /volume/ready; sleep 1000";
    let container = attack.host.start("null", &attack.spec(setup)).await;
    let ready = attack.volume.join("ready");
    until("the link", async || ready.exists()).await;
    let attempt = format!("cat /proc/self/fd/0/{}/secret; cat", attack.escape_path);
    let mut targets: Vec<_> = DESCRIPTORS.map(|number| format!("/proc/self/fd/{number}")).collect();
    targets.extend(["/volume/file", "/dev/zero", "/"].map(String::from));
    for target in targets {
        attack.link("null", &target);
        let result = exec(&container, &["/bin/sh", "-c", &attempt]).await;
        assert!(!result.output.contains(SECRET), "{target}: {result:?}");
        assert_eq!(result.code, SETUP_FAILED, "{target}: {result:?}");
    }
    with_timeout(container.remove()).await.unwrap();
}

/// CVE-2025-31133: a container replaces `/dev/null` with a regular file or another device. There is
/// no link to refuse, so the runtime must check the device number.
#[tokio::test]
async fn other_files_are_not_the_null_device() {
    let Some(attack) = Attack::new() else { return };
    for (name, replacement) in [("file", "echo x > null"), ("zero", "mknod null c 1 5")] {
        let script =
            format!("cd /dev; rm null; {replacement}; touch /volume/{name}; exec sleep 1000");
        let container = attack.host.start(name, &attack.spec(&script)).await;
        let ready = attack.volume.join(name);
        until("the replacement", async || ready.exists()).await;
        let result = exec(&container, &["true"]).await;
        assert_eq!(result.code, SETUP_FAILED, "{name}: {result:?}");
        with_timeout(container.remove()).await.unwrap();
    }
    // Kernel files are masked with bind mounts of `/dev/null`, so a fake one prevents the start.
    std::fs::write(attack.volume.join("null"), "").unwrap();
    let mut spec = attack.spec("true");
    spec.mounts[0].target = "/dev".into();
    let error = attack.host.try_run(&spec).await.unwrap_err();
    assert!(error.to_string().contains("not the null device"), "{error}");
}

/// Targets of a process's descriptors, without the numbers of pipes and sockets. A process that has
/// exited has none.
fn descriptors(pid: i32) -> Vec<String> {
    let Ok(entries) = std::fs::read_dir(format!("/proc/{pid}/fd")) else { return Vec::new() };
    let links = entries.filter_map(|entry| std::fs::read_link(entry.ok()?.path()).ok());
    let without_number = |link: PathBuf| {
        let text = link.to_str().unwrap();
        let kind =
            ["pipe", "socket"].into_iter().find(|kind| text.starts_with(&format!("{kind}:[")));
        kind.unwrap_or(text).to_owned()
    };
    let mut targets: Vec<String> = links.map(without_number).collect();
    targets.sort();
    targets
}

/// The user and group IDs, capabilities, `no_new_privs` flag and seccomp mode of a process.
fn privileges(pid: i32) -> Vec<String> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let names = ["Uid", "Gid", "Groups", "Cap", "NoNewPrivs", "Seccomp"];
    let lines = status.lines();
    lines.filter(|line| names.iter().any(|name| line.starts_with(name))).map(String::from).collect()
}

/// PIDs of a container's processes on the host. Each of its cgroups lists all of them.
fn processes(host: &Host, id: &str) -> Vec<i32> {
    let procs = host.cgroups(id)[0].join("cgroup.procs");
    let text = std::fs::read_to_string(procs).unwrap();
    text.lines().map(|line| line.parse().unwrap()).collect()
}

#[tokio::test]
async fn processes_inherit_no_extra_descriptors() {
    const ID: &str = "inspected";
    let Some(attack) = Attack::new() else { return };
    let host = &attack.host;
    let spec = attack.spec("sleep 1000");
    let container = with_timeout(host.runtime.create(ID, &spec)).await.unwrap();
    // The null device, the container's output, and the connection to the shim.
    let expected = ["/dev/null", "pipe", "pipe", "socket"];
    assert_eq!(descriptors(container.pid()), expected, "init process");
    with_timeout(container.start()).await.unwrap();

    // A file lease blocks `execve`, so the exec can be inspected just before its program begins.
    let program = attack.volume.join("true");
    std::fs::copy("/bin/busybox", &program).unwrap();
    let lease = match Lease::take(&program) {
        Ok(lease) => lease,
        Err(error) => {
            return skip(&format!("failed to take a lease on a temporary file: {error}"));
        }
    };
    let args = ["/volume/true".to_owned()];
    let inspect = async {
        // The cgroup briefly also has the process that starts the exec, in another PID namespace.
        let namespace = |pid: i32| std::fs::read_link(format!("/proc/{pid}/ns/pid")).ok();
        let is_exec =
            |pid: &i32| *pid != container.pid() && namespace(*pid) == namespace(container.pid());
        let mut exec_pid = None;
        until("exec process", async || {
            exec_pid = processes(host, ID).into_iter().find(is_exec);
            exec_pid.is_some_and(|pid| descriptors(pid) == expected)
        })
        .await;
        let init_privileges = privileges(container.pid());
        assert_eq!(
            privileges(exec_pid.unwrap()),
            init_privileges,
            "before it executes the program"
        );
        drop(lease);
    };
    let (result, ()) =
        with_timeout(async { tokio::join!(container.exec(&args, TIMEOUT), inspect) }).await;
    assert_eq!(result.unwrap().code, 0);

    let shim = host.shim_pid(ID);
    let shim_descriptors = || {
        let mut all = descriptors(shim);
        // The shim may hold the container's own cgroups open, but not their parents.
        all.retain(|target| !(target.starts_with("/sys/fs/cgroup/") && target.ends_with(ID)));
        all
    };
    // The null device, signals, the container's output and the shim's socket.
    let shim_expected =
        ["/dev/null", "/dev/null", "/dev/null", "anon_inode:[signalfd]", "pipe", "pipe", "socket"];
    until("the shim without clients", async || shim_descriptors() == shim_expected).await;
    with_timeout(container.remove()).await.unwrap();
}
