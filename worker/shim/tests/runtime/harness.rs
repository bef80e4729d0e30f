//! An environment for containers: state directory, cgroups and image, removed at the end.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

use runtime::log::{LineEnd, Reader, Start, Stream};
use runtime::spec::{
    CapabilityChanges, MountSource, Propagation, Relabel, RuntimeMount, RuntimeSpec,
};
use runtime::state::{ContainerProcesses, STATE_FILE};
use runtime::user_namespace::IdRange;
use runtime::{
    Container, Error, ExecResult, ExitStatus, ProgramSource, Runtime, RuntimeOptions, Step,
};
use test_machine::{TIMEOUT, busybox, cgroup, has_containers, leftovers, skip, with_timeout};

/// The environment variable that is set while the tests run again with user namespaces.
pub(crate) const WITH_USER_NAMESPACES: &str = "SWARM_TEST_USER_NAMESPACES";

fn userns_remap_from_env() -> Option<IdRange> {
    std::env::var_os(WITH_USER_NAMESPACES).map(|_| IdRange::default())
}

/// The shim in `SWARM_BIN_DIR`, or the one that cargo has built with this test.
fn shim() -> PathBuf {
    let built = || env!("CARGO_BIN_EXE_swarm-shim").into();
    std::env::var_os("SWARM_BIN_DIR").map_or_else(built, |dir| Path::new(&dir).join("swarm-shim"))
}

/// Whether the host uses cgroup version 1.
pub(crate) fn has_cgroup_v1() -> bool {
    cgroup::version() == cgroup::Version::V1
}

/// A writable, recursive bind mount of a path of the host, through which no later mounts propagate.
pub(crate) fn bind_mount(source: &Path, target: &str) -> RuntimeMount {
    let source = MountSource::Bind {
        path: source.to_owned(),
        propagation: Propagation::Private,
        recursive: true,
        writable_below: false,
        relabel: Relabel::default(),
    };
    RuntimeMount { target: target.into(), source, readonly: false }
}

pub(crate) fn tmpfs_mount(target: &str) -> RuntimeMount {
    let source = MountSource::Tmpfs { size_bytes: None, mode: None };
    RuntimeMount { target: target.into(), source, readonly: false }
}

pub(crate) fn add_capability(name: &str) -> CapabilityChanges {
    CapabilityChanges { add: vec![name.into()], drop: vec![] }
}

/// Runs a shell script in a running container, and waits for its end.
pub(crate) async fn exec_script(container: &Container, script: &str) -> ExecResult {
    let args = ["sh", "-c", script].map(String::from);
    with_timeout(container.exec(&args, TIMEOUT)).await.unwrap()
}

/// Makes the names of cgroups and containers unique in this process.
static NEXT_NUMBER: AtomicU32 = AtomicU32::new(0);

/// A runtime with its own directory and cgroups. Dropping it removes all its containers.
pub(crate) struct Host {
    pub(crate) runtime: Runtime,
    pub(crate) options: RuntimeOptions,
    pub(crate) dir: tempfile::TempDir,
    /// The root file system of a BusyBox image, with the users `root` and `web` (1000).
    pub(crate) image: PathBuf,
}

/// The result of a container, from creation to removal.
#[derive(Debug)]
pub(crate) struct Run {
    pub(crate) status: ExitStatus,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

impl Host {
    /// Returns `None`, and reports the test as skipped, if this machine cannot run containers.
    pub(crate) fn new() -> Option<Self> {
        Self::below(&std::env::temp_dir(), userns_remap_from_env())
    }

    /// Like [`Self::new`], with a user namespace for each container.
    pub(crate) fn with_user_namespaces() -> Option<Self> {
        Self::below(&std::env::temp_dir(), Some(IdRange::default()))
    }

    /// Like [`Self::new`] on a tmpfs, for tests that create many files.
    pub(crate) fn in_memory() -> Option<Self> {
        Self::on_file_system_of(Path::new("/dev/shm"))
    }

    pub(crate) fn on_file_system_of(directory: &Path) -> Option<Self> {
        Self::below(directory, userns_remap_from_env())
    }

    fn below(parent: &Path, userns_remap: Option<IdRange>) -> Option<Self> {
        if !has_containers() {
            return None;
        }
        let dir = tempfile::tempdir_in(parent).expect("a temporary directory");
        let image = dir.path().join("image");
        busybox::unpack(&image).expect("an image");
        let number = NEXT_NUMBER.fetch_add(1, Ordering::Relaxed);
        let options = RuntimeOptions {
            shim: ProgramSource::Path(shim()),
            state_dir: dir.path().join("state"),
            cgroup_parent: format!("swarm-test-{}-{number}", std::process::id()),
            userns_remap,
            selinux_enabled: false,
        };
        let runtime = Runtime::new(options.clone()).expect("a runtime");
        Some(Self { runtime, options, dir, image })
    }

    /// Creates a directory for the test, outside the image and the state directory.
    pub(crate) fn create_dir(&self, name: &str) -> PathBuf {
        let path = self.dir.path().join(name);
        std::fs::create_dir(&path).unwrap();
        path
    }

    /// Makes the containers' root the owner of a file. Changes nothing without user namespaces.
    pub(crate) fn chown_to_root(&self, path: &Path) {
        let root = self.options.userns_remap.map(IdRange::root);
        std::os::unix::fs::chown(path, root, root).expect("chown");
    }

    /// A spec that runs a shell script in the image.
    pub(crate) fn sh(&self, script: &str) -> RuntimeSpec {
        self.command(&["sh", "-c", script])
    }

    /// A spec that runs a program in the image.
    pub(crate) fn command(&self, args: &[&str]) -> RuntimeSpec {
        RuntimeSpec {
            layers: vec![self.image.clone()],
            args: args.iter().map(|arg| String::from(*arg)).collect(),
            ..RuntimeSpec::default()
        }
    }

    /// Creates and starts a container, waits for its end, and removes it.
    pub(crate) async fn run(&self, spec: &RuntimeSpec) -> Run {
        self.try_run(spec).await.expect("the container runs")
    }

    /// Like [`Self::run`], but returns errors of creating and starting.
    pub(crate) async fn try_run(&self, spec: &RuntimeSpec) -> Result<Run, Error> {
        let id = format!("run-{}", NEXT_NUMBER.fetch_add(1, Ordering::Relaxed));
        let container = with_timeout(self.runtime.create(&id, spec)).await?;
        let started = with_timeout(container.start()).await;
        let status = with_timeout(container.wait()).await?;
        let log = |stream| read_log(&container.log_dir(), stream);
        let run = Run { status, stdout: log(Stream::Stdout), stderr: log(Stream::Stderr) };
        with_timeout(container.remove()).await?;
        started.map(|()| run)
    }

    /// The step of the setup at which a container fails.
    pub(crate) async fn failed_step(&self, spec: &RuntimeSpec) -> Step {
        let error = self.try_run(spec).await.unwrap_err();
        error.fault().unwrap_or_else(|| panic!("no step has failed: {error}")).step
    }

    /// Creates and starts a container.
    pub(crate) async fn start(&self, id: &str, spec: &RuntimeSpec) -> Container {
        let container = with_timeout(self.runtime.create(id, spec)).await.expect("it is created");
        with_timeout(container.start()).await.expect("it starts");
        container
    }

    /// The PID of the shim, which is the parent process of the container `id`.
    pub(crate) fn shim_pid(&self, id: &str) -> i32 {
        let dir = self.options.state_dir.join(id);
        runtime::state::read::<ContainerProcesses>(&dir, STATE_FILE).unwrap().unwrap().shim.pid
    }

    /// The existing cgroups of the container `id`, in all hierarchies.
    pub(crate) fn cgroups(&self, id: &str) -> Vec<PathBuf> {
        leftovers::cgroups(Path::new(&self.options.cgroup_parent).join(id))
    }

    /// The cgroups that contain all containers, one per hierarchy.
    pub(crate) fn parent_cgroups(&self) -> Vec<PathBuf> {
        leftovers::cgroups(Path::new(&self.options.cgroup_parent))
    }

    /// Whether a mount below the environment's directory exists.
    pub(crate) fn has_mounts(&self) -> bool {
        leftovers::has_mounts(self.dir.path())
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        let runtime = self.runtime.clone();
        // `block_on` panics on the thread of an async test, so another thread removes containers.
        let cleanup = std::thread::spawn(move || {
            let mut builder = tokio::runtime::Builder::new_current_thread();
            builder.enable_all().build().expect("an async runtime").block_on(async {
                for id in runtime.list().expect("containers") {
                    let container = runtime.attach(&id).await.expect("attached");
                    container.expect("it is listed").remove().await.expect("removed");
                }
            });
            runtime.remove_cgroup_parent()
        })
        .join();
        if !std::thread::panicking() {
            cleanup.expect("the cleanup does not panic").expect("the parent cgroup can be removed");
            assert_eq!(self.parent_cgroups(), Vec::<PathBuf>::new(), "no cgroups are left");
            assert!(!self.has_mounts(), "no mounts are left");
        }
    }
}

/// The environment variable with the test name in the child process of [`rerun_with_mounts`].
const RERUN_TEST: &str = "SWARM_TEST_RERUN";
/// The exit code with which that process reports that its mounts failed, which skips the test.
const MOUNTS_FAILED: i32 = 77;

/// Whether this is the child process of [`rerun_with_mounts`].
pub(crate) fn is_rerun() -> bool {
    std::env::var_os(RERUN_TEST).is_some()
}

/// Runs `test` again in a child process, in a mount namespace that the shell commands `mounts` have
/// changed, and checks that it passes. Returns `true` only in the child, which runs the test body.
pub(crate) fn rerun_with_mounts(test: &str, mounts: &str) -> bool {
    if std::env::var(RERUN_TEST).as_deref() == Ok(test) {
        return true;
    }
    if !has_containers() {
        return false;
    }
    let executable = std::env::current_exe().expect("this test's program");
    let script = format!(
        "set -e; mount --make-rprivate /; {{ {mounts}; }} || exit {MOUNTS_FAILED}
         exec \"$0\" --exact \"$1\" --nocapture"
    );
    let output = Command::new("unshare")
        .args(["-m", "sh", "-c", &script])
        .arg(executable)
        .arg(test)
        .env(RERUN_TEST, test)
        .output()
        .expect("unshare runs");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if output.status.code() == Some(MOUNTS_FAILED) {
        skip(&format!("the mounts are not possible here: {}", text(&output.stderr).trim()));
        return false;
    }
    assert!(output.status.success(), "{}{}", text(&output.stdout), text(&output.stderr));
    false
}

/// Logged lines of a stream, each with a newline.
pub(crate) fn read_log(dir: &Path, stream: Stream) -> String {
    let since_epoch_ns = 0;
    let mut reader = Reader::open(dir, Start::Oldest, since_epoch_ns).expect("a log");
    let mut text = Vec::new();
    while let Some(record) = reader.next().expect("a readable log") {
        if record.stream == stream {
            text.extend_from_slice(&record.text);
            if record.end != LineEnd::Continued {
                text.push(b'\n');
            }
        }
    }
    String::from_utf8(text).expect("text")
}

/// A script that creates a socket with `socketcall`, like old 32-bit programs. Its exit code is the
/// error number.
#[cfg(target_arch = "x86_64")]
pub(crate) fn socketcall_script(family: libc::c_int) -> String {
    // An ELF header, a program header, and code for `exit(-min(socket(argc, SOCK_STREAM, 0), 0))`.
    // The number of arguments, which includes the name of the program, thus selects the family.
    const PROGRAM: &str = "\
        7f454c4601010100000000000000000002000300010000005480040834000000000000000000000034002000\
        01000000000000000100000000000000008004080080040871000000710000000500000000100000\
        586a006a015089e16a015b6a6658cd8031dbf7d8780289c331c040cd80";
    let pairs = PROGRAM.as_bytes().chunks(2);
    let escaped: String =
        pairs.map(|pair| format!("\\x{}", String::from_utf8_lossy(pair))).collect();
    let argument_count = family - 1;
    format!("printf '{escaped}' > /p; chmod +x /p; /p $(seq {argument_count})")
}
