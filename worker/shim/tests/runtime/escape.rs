//! Escapes through file descriptors of the process that enters a container (class of CVE-2024-21626
//! and CVE-2019-5736).

use std::os::unix::fs::symlink;
use std::path::PathBuf;

use runtime::spec::{MountSource, Propagation, RuntimeMount};
use runtime::{Container, ExecResult, RuntimeSpec};
use test_machine::{TIMEOUT, skip, until, with_timeout};

use crate::harness::Host;
use crate::lease::Lease;

/// Descriptors that the attacks try. The runtime never has more.
const DESCRIPTORS: std::ops::Range<u32> = 0..24;
const SECRET: &str = "only the host may read this";

/// A host with a secret file, and a volume with links that the container controls.
struct Attack {
    host: Host,
    volume: PathBuf,
    /// Relative path from any host directory to the directory with the secret.
    way_out: String,
}

impl Attack {
    fn new() -> Option<Self> {
        let host = Host::new()?;
        let volume = host.dir.path().join("volume");
        std::fs::create_dir(&volume).unwrap();
        host.give(&volume);
        std::fs::write(host.dir.path().join("secret"), SECRET).unwrap();
        std::fs::copy("/bin/busybox", host.dir.path().join("tool")).unwrap();
        let passwd = "web:x:4321:4321:Web:/:/bin/sh\n";
        std::fs::write(host.dir.path().join("passwd"), passwd).unwrap();
        let way_out = format!("{}{}", "../".repeat(12), host.dir.path().display());
        Some(Self { host, volume, way_out })
    }

    fn spec(&self, script: &str) -> RuntimeSpec {
        let source = MountSource::Bind {
            path: self.volume.clone(),
            propagation: Propagation::Private,
            recursive: true,
            writable_below: false,
            relabel: Default::default(),
        };
        RuntimeSpec {
            mounts: vec![RuntimeMount { target: "/volume".into(), source, readonly: false }],
            ..self.host.sh(script)
        }
    }

    /// Replaces `name` in the volume by a link.
    fn link(&self, name: &str, target: &str) {
        let path = self.volume.join(name);
        let _ = std::fs::remove_file(&path);
        symlink(target, path).unwrap();
    }
}

async fn exec(container: &Container, args: &[&str]) -> ExecResult {
    let args: Vec<_> = args.iter().map(|arg| String::from(*arg)).collect();
    with_timeout(container.exec(&args, TIMEOUT)).await.unwrap()
}

/// Links `name` in the volume to each descriptor of the entering process.
fn each_way(attack: &Attack, name: &str, end: &str) -> impl Iterator<Item = String> {
    DESCRIPTORS.map(move |number| {
        let target = format!("/proc/self/fd/{number}/{}/{end}", attack.way_out);
        attack.link(name, &target);
        target
    })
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
        let script = format!("pwd; cat {}/secret", attack.way_out);
        let ended = exec(&container, &["/bin/sh", "-c", &script]).await;
        assert!(!ended.output.contains(SECRET), "{target}: {ended:?}");
        assert_eq!(ended.code, 125, "{target}: {ended:?}");
    }
    with_timeout(container.remove()).await.unwrap();
}

#[tokio::test]
async fn program_cannot_use_a_descriptor() {
    let Some(attack) = Attack::new() else { return };
    let container = attack.host.start("program", &attack.spec("sleep 1000")).await;
    // The host's busybox, under the name of an applet that succeeds.
    for target in each_way(&attack, "true", "tool") {
        let ended = exec(&container, &["/volume/true"]).await;
        assert!(matches!(ended.code, 126 | 127), "{target}: {ended:?}");
        let spec = RuntimeSpec { args: vec!["/volume/true".into()], ..attack.spec("") };
        let first = attack.host.try_run(&spec).await;
        assert!(first.is_err(), "{target}: {first:?}");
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
    assert_eq!(exec(&container, &["id", "-u"]).await.output, "1000\n");
    for target in each_way(&attack, "passwd", "passwd") {
        let ended = exec(&container, &["id", "-u"]).await;
        assert_ne!(ended.output, "4321\n", "{target}");
        assert_eq!(ended.code, 125, "{target}: {ended:?}");
        assert!(attack.host.try_run(&spec).await.is_err(), "{target}");
    }
    with_timeout(container.remove()).await.unwrap();
}

#[tokio::test]
async fn standard_input_is_always_the_null_device() {
    let Some(attack) = Attack::new() else { return };
    std::fs::write(attack.volume.join("file"), "not null").unwrap();
    let script = "rm /dev/null; ln -s /volume/null /dev/null; touch /volume/ready; sleep 1000";
    let container = attack.host.start("null", &attack.spec(script)).await;
    let ready = attack.volume.join("ready");
    until("the link", async || ready.exists()).await;
    let script = format!("cat /proc/self/fd/0/{}/secret; cat", attack.way_out);
    let mut targets: Vec<_> = DESCRIPTORS.map(|number| format!("/proc/self/fd/{number}")).collect();
    targets.extend(["/volume/file", "/dev/zero", "/"].map(String::from));
    for target in targets {
        attack.link("null", &target);
        let ended = exec(&container, &["/bin/sh", "-c", &script]).await;
        assert!(!ended.output.contains(SECRET), "{target}: {ended:?}");
        assert_eq!(ended.code, 125, "{target}: {ended:?}");
    }
    with_timeout(container.remove()).await.unwrap();
}

/// CVE-2025-31133: without a link, only the number of the device tells that it is another file.
#[tokio::test]
async fn other_files_are_not_the_null_device() {
    let Some(attack) = Attack::new() else { return };
    for (name, replacement) in [("file", "echo x > null"), ("device", "mknod null c 1 5")] {
        let script =
            format!("cd /dev; rm null; {replacement}; touch /volume/{name}; exec sleep 1000");
        let container = attack.host.start(name, &attack.spec(&script)).await;
        let ready = attack.volume.join(name);
        until("the replacement", async || ready.exists()).await;
        let ended = exec(&container, &["true"]).await;
        assert_eq!(ended.code, 125, "{name}: {ended:?}");
        with_timeout(container.remove()).await.unwrap();
    }
    // Masks of kernel files are made of the null device.
    std::fs::write(attack.volume.join("null"), "").unwrap();
    let mut spec = attack.spec("true");
    spec.mounts[0].target = "/dev".into();
    let error = attack.host.try_run(&spec).await.unwrap_err();
    assert!(error.to_string().contains("not the null device"), "{error}");
}

/// Targets of a process's descriptors, without the numbers of pipes and sockets. A process that has
/// exited has none.
fn descriptors(pid: i32) -> Vec<String> {
    let entries = std::fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    let links = entries.filter_map(|entry| std::fs::read_link(entry.path()).ok());
    let kind = |link: PathBuf| {
        let text = link.to_str().unwrap();
        let kind =
            ["pipe", "socket"].into_iter().find(|kind| text.starts_with(&format!("{kind}:[")));
        kind.unwrap_or(text).to_owned()
    };
    let mut targets: Vec<String> = links.map(kind).collect();
    targets.sort();
    targets
}

/// Capabilities, seccomp mode and user IDs of a process.
fn privileges(pid: i32) -> Vec<String> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let names = ["Uid", "Gid", "Groups", "Cap", "NoNewPrivs", "Seccomp"];
    let lines = status.lines();
    lines.filter(|line| names.iter().any(|name| line.starts_with(name))).map(String::from).collect()
}

/// PIDs of a container's processes on the host.
fn processes(host: &Host, id: &str) -> Vec<i32> {
    let procs = host.cgroups(id)[0].join("cgroup.procs");
    let text = std::fs::read_to_string(procs).unwrap();
    text.lines().map(|line| line.parse().unwrap()).collect()
}

#[tokio::test]
async fn processes_inherit_no_extra_descriptors() {
    let Some(attack) = Attack::new() else { return };
    let host = &attack.host;
    let spec = attack.spec("sleep 1000");
    let container = with_timeout(host.runtime.create("open", &spec)).await.unwrap();
    // The null device, the container's output, and the connection to the shim.
    let expected = ["/dev/null", "pipe", "pipe", "socket"];
    assert_eq!(descriptors(container.pid()), expected, "init process");
    with_timeout(container.start()).await.unwrap();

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
        // The process that enters the container soon exits. It is not in the PID namespace.
        let namespace = |pid: i32| std::fs::read_link(format!("/proc/{pid}/ns/pid")).ok();
        let is_further =
            |pid: &i32| *pid != container.pid() && namespace(*pid) == namespace(container.pid());
        let mut further = None;
        until("exec process", async || {
            further = processes(host, "open").into_iter().find(is_further);
            further.is_some_and(|pid| descriptors(pid) == expected)
        })
        .await;
        let own = privileges(container.pid());
        assert_eq!(privileges(further.unwrap()), own, "before it executes the program");
        drop(lease);
    };
    let (ended, ()) =
        with_timeout(async { tokio::join!(container.exec(&args, TIMEOUT), inspect) }).await;
    assert_eq!(ended.unwrap().code, 0);

    let state = host.options.state_dir.join("open/state.json");
    let state: runtime::state::ContainerProcesses =
        serde_json::from_slice(&std::fs::read(state).unwrap()).unwrap();
    let of_shim = || {
        let mut all = descriptors(state.shim.pid);
        // The container's own cgroups, but not those around them.
        all.retain(|target| !(target.starts_with("/sys/fs/cgroup/") && target.ends_with("/open")));
        all
    };
    // The null device, signals, the container's output and the shim's socket.
    let expected =
        ["/dev/null", "/dev/null", "/dev/null", "anon_inode:[signalfd]", "pipe", "pipe", "socket"];
    until("the shim without clients", async || of_shim() == expected).await;
    with_timeout(container.remove()).await.unwrap();
}
