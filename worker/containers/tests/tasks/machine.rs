//! A test node with its own state directory, images and cgroups, removed at the end, and helpers
//! that make and run tasks. The shim is built on first use.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};

use background::TaskGroup;
use executor::{Controller, Executor as _, Outcome, step};
use futures::StreamExt as _;
use image::{ImageId, ImageStore, ImportChanges};
use network_services::{KeyTiming, Networks};
use parking_lot::Mutex;
use runtime::ProgramSource;
use runtime::user_namespace::IdRange;
use swarm_containers::{ContainerExecutor, NodeResources, Options};
use test_machine::{Namespace, busybox, has_containers, leftovers, with_timeout};
use types::container_spec::Mount;
use types::logs::{LogLine, LogOptions};
use types::network::NetworkAttachmentSpec;
use types::{Labels, NodeId, ServiceId, Task, TaskSpec, TaskState, TaskStatus};
use volume::{PluginOptions, VolumeStore};

static NEXT_MACHINE: AtomicU32 = AtomicU32::new(0);

/// A node with an image `busybox`.
pub(crate) struct Machine {
    pub(crate) dir: tempfile::TempDir,
    pub(crate) image: ImageId,
    options: DaemonOptions,
    /// `None` only during a restart.
    daemon: Option<Daemon>,
    /// The node's network namespace, if it has one.
    network: Option<Namespace>,
}

/// The settings and stores with which each daemon of the node starts.
#[derive(Clone)]
struct DaemonOptions {
    state_dir: PathBuf,
    cgroup_parent: String,
    userns_remap: Option<IdRange>,
    images: ImageStore,
    volumes: VolumeStore,
}

/// The part of a daemon that runs tasks.
struct Daemon {
    executor: ContainerExecutor,
    networks: Arc<Networks>,
}

impl DaemonOptions {
    fn start_daemon(self) -> Daemon {
        let network_options = network_services::Options {
            state_dir: self.state_dir.join("network"),
            run_dir: self.state_dir.clone(),
            datapath: None,
            key_timing: KeyTiming::default(),
            wireguard: network_services::Wireguard::UserSpace,
            firewall: network_services::FirewallIntegration::On,
            port_access: network_services::PortAccess::default(),
            bridge_defaults: network_services::BridgeDefaults::default(),
            events: events::Journal::default(),
        };
        let networks = Arc::new(Networks::open(network_options, &TaskGroup::default()).unwrap());
        let options = Options {
            run_dir: self.state_dir.clone(),
            state_dir: self.state_dir,
            shim: ProgramSource::Path(shim().to_owned()),
            cgroup_parent: self.cgroup_parent,
            userns_remap: self.userns_remap,
            selinux_enabled: false,
            networks: networks.clone(),
            images: self.images,
            puller: None,
            image_permissions: image_transfer::ImagePermissions::default(),
            volumes: self.volumes,
            hostname: "m1".to_owned(),
            engine_labels: Labels::new(),
            resources: NodeResources::parse(&["gpu=gpu0".to_owned()]).unwrap(),
            log_driver: types::LogDriver::default(),
            warnings: vec![],
            events: events::Journal::default(),
        };
        let executor = ContainerExecutor::open(options).unwrap();
        Daemon { executor, networks }
    }
}

impl Machine {
    /// Returns `None` with a message if containers are not supported.
    pub(crate) fn new() -> Option<Self> {
        if !has_containers() {
            return None;
        }
        let dir = tempfile::tempdir().unwrap();
        let images =
            ImageStore::open(&dir.path().join("images"), image::Options::default()).unwrap();
        let mut changes = ImportChanges::default();
        changes.config.env = vec!["FROM_IMAGE=1".to_owned()];
        changes.config.cmd = vec!["true".to_owned()];
        let name = Some("busybox".parse().unwrap());
        let archive = busybox::archive(&[]).unwrap();
        let image = images.import(&*archive, name, changes, &mut |_progress| {}).unwrap();
        let number = NEXT_MACHINE.fetch_add(1, Ordering::Relaxed);
        let options = DaemonOptions {
            state_dir: dir.path().join("worker"),
            cgroup_parent: format!("swarm-worker-test-{}-{number}", std::process::id()),
            userns_remap: None,
            images,
            volumes: open_volumes(dir.path()),
        };
        let daemon = Some(options.clone().start_daemon());
        Some(Self { dir, image, options, daemon, network: None })
    }

    pub(crate) fn volumes(&self) -> &VolumeStore {
        &self.options.volumes
    }

    pub(crate) fn executor(&self) -> &ContainerExecutor {
        &self.daemon.as_ref().unwrap().executor
    }

    pub(crate) fn networks(&self) -> &Networks {
        &self.daemon.as_ref().unwrap().networks
    }

    /// Simulates a restart of the daemon.
    pub(crate) fn reopen(&mut self) {
        self.daemon = None;
        self.options.volumes = open_volumes(self.dir.path());
        let options = self.options.clone();
        self.daemon = Some(self.in_network(move || options.start_daemon()));
    }

    /// Restarts the daemon with a user namespace for each new container.
    pub(crate) fn remap_users(&mut self) {
        self.options.userns_remap = Some(IdRange::default());
        self.reopen();
    }

    /// Creates a network namespace for the node, which otherwise uses that of the host.
    pub(crate) fn isolate_network(&mut self) {
        self.network = Some(Namespace::new().unwrap());
        self.reopen();
    }

    /// Runs code in the node's network namespace.
    pub(crate) fn in_network<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        let Some(network) = &self.network else { return work() };
        let runtime = tokio::runtime::Handle::current();
        let inside = || {
            let _runtime = runtime.enter();
            Ok(work())
        };
        network.inside(inside).unwrap()
    }

    pub(crate) fn controller(&self, task: &Task) -> Arc<dyn Controller> {
        self.executor().controller(Arc::new(task.clone()))
    }

    /// Directory of a task's container.
    pub(crate) fn container_dir(&self, task: &Task) -> PathBuf {
        let containers = self.options.state_dir.join("containers");
        containers.join(task.id.to_string())
    }

    /// Names in a directory of the executor.
    pub(crate) fn files(&self, subdirectory: &str) -> Vec<String> {
        let entries = std::fs::read_dir(self.options.state_dir.join(subdirectory)).unwrap();
        let name = |entry: std::fs::DirEntry| entry.file_name().into_string().unwrap();
        entries.map(|entry| name(entry.unwrap())).collect()
    }

    /// Names of all container directories. The trash holds those that are being removed.
    pub(crate) fn containers(&self) -> Vec<String> {
        let mut names = self.files("containers");
        names.retain(|name| name != ".trash");
        names
    }

    /// Starts a volume plugin that mounts every volume at `mountpoint`. Returns a growing list of
    /// the methods that it receives, such as `/VolumeDriver.Mount`.
    pub(crate) fn start_plugin(&self, name: &str, mountpoint: &Path) -> Arc<Mutex<Vec<String>>> {
        let dir = self.dir.path().join("plugins");
        std::fs::create_dir_all(&dir).unwrap();
        let listener = UnixListener::bind(dir.join(format!("{name}.sock"))).unwrap();
        let mountpoint = mountpoint.display().to_string();
        let methods = Arc::new(Mutex::new(vec![]));
        let server_methods = Arc::clone(&methods);
        std::thread::spawn(move || {
            for connection in listener.incoming() {
                let mut stream = connection.unwrap();
                let method = read_method(&stream);
                let body = match method.as_str() {
                    "/Plugin.Activate" => r#"{"Implements":["VolumeDriver"]}"#.to_owned(),
                    "/VolumeDriver.Mount" => format!(r#"{{"Mountpoint":"{mountpoint}"}}"#),
                    _ => r#"{"Err":""}"#.to_owned(),
                };
                server_methods.lock().push(method);
                let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", body.len());
                stream.write_all((head + &body).as_bytes()).unwrap();
            }
        });
        methods
    }
}

/// Reads a request, and returns the path from a line like `POST /Plugin.Activate HTTP/1.1`.
fn read_method(stream: &UnixStream) -> String {
    let mut reader = BufReader::new(stream);
    let mut request_line = String::new();
    reader.read_line(&mut request_line).unwrap();
    let mut header = String::new();
    let mut body_length = 0;
    // The headers end with an empty line.
    while reader.read_line(&mut header).unwrap() > "\r\n".len() {
        if let Some(value) = header.to_lowercase().strip_prefix("content-length:") {
            body_length = value.trim().parse().unwrap();
        }
        header.clear();
    }
    reader.read_exact(&mut vec![0; body_length]).unwrap();
    request_line.split(' ').nth(1).unwrap().to_owned()
}

impl Drop for Machine {
    fn drop(&mut self) {
        let executor = self.executor().clone();
        // Removes all containers, on another thread: `block_on` would panic inside an async test.
        let cleared = std::thread::spawn(move || {
            let runtime =
                tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(executor.retain(&BTreeSet::new()))
        })
        .join();
        if !std::thread::panicking() {
            cleared.expect("no panic").expect("all resources are removed");
            assert!(self.containers().is_empty(), "no containers remain");
            assert!(self.files("records").is_empty(), "no records of containers remain");
            let cgroups = leftovers::cgroups(&self.options.cgroup_parent);
            assert_eq!(cgroups, Vec::<PathBuf>::new(), "no cgroups remain");
            assert!(!leftovers::has_mounts(self.dir.path()), "no mounts remain");
        }
    }
}

/// Opens the volumes. Sockets of plugins are in `plugins`.
fn open_volumes(dir: &Path) -> VolumeStore {
    let plugins = PluginOptions { dir: dir.join("plugins"), ..PluginOptions::default() };
    VolumeStore::open(&dir.join("state/volumes"), plugins).unwrap()
}

/// A task with the ID `number` that runs a shell script, in slot 4 of the service `web` on node 3.
pub(crate) fn sh(number: u128, script: &str) -> Task {
    let mut spec = TaskSpec::default();
    spec.container.image = "busybox".into();
    spec.container.command = ["sh", "-c", script].map(str::to_owned).to_vec();
    // Without the network `none`, the task would create the default bridge on the test host.
    spec.networks =
        vec![NetworkAttachmentSpec { target: "none".into(), ..NetworkAttachmentSpec::default() }];
    Task {
        service_id: ServiceId::from_number(2),
        slot: 4,
        node_id: Some(NodeId::from_number(3)),
        spec: Arc::new(spec),
        status: TaskStatus { state: TaskState::Assigned, ..TaskStatus::default() },
        ..types::testing::task(number)
    }
}

/// A writable bind mount of a path of the node.
pub(crate) fn bind(source: &Path, target: &str) -> Mount {
    Mount { source: source.display().to_string(), target: target.into(), ..Mount::default() }
}

pub(crate) fn with_spec(mut task: Task, change: impl FnOnce(&mut TaskSpec)) -> Task {
    change(Arc::make_mut(&mut task.spec));
    task
}

/// Advances a task like an agent, until it reaches `state` or ends.
pub(crate) async fn advance_to(controller: &dyn Controller, task: &mut Task, state: TaskState) {
    while task.status.state < state && !task.status.state.is_terminal() {
        match with_timeout(step(task, controller)).await {
            Outcome::Rest => panic!("the task remains in state {}", task.status.state),
            Outcome::Moved { state, message, err, cause } => {
                task.status = TaskStatus {
                    state,
                    message: message.to_owned(),
                    err,
                    cause,
                    container_status: controller.status(),
                    ..TaskStatus::default()
                };
            }
            Outcome::Retry { err } => panic!("the task is retried: {err}"),
        }
    }
}

/// Runs a task until it ends, and removes its container.
pub(crate) async fn run(machine: &Machine, mut task: Task) -> (TaskStatus, Vec<LogLine>) {
    let controller = machine.controller(&task);
    advance_to(&*controller, &mut task, TaskState::Complete).await;
    let lines = with_timeout(lines(&*controller, LogOptions::default())).await;
    with_timeout(controller.remove()).await.unwrap();
    assert!(!machine.container_dir(&task).exists());
    (task.status, lines)
}

/// Runs a task that must complete, and returns its output.
pub(crate) async fn output(machine: &Machine, task: Task) -> String {
    let (status, lines) = run(machine, task).await;
    assert_eq!(status.state, TaskState::Complete, "{status:?} {lines:?}");
    texts(&lines).join("\n")
}

pub(crate) async fn lines(controller: &dyn Controller, options: LogOptions) -> Vec<LogLine> {
    let batches: Vec<_> = controller.logs(options).collect().await;
    batches.into_iter().flat_map(Result::unwrap).collect()
}

pub(crate) fn texts(lines: &[LogLine]) -> Vec<String> {
    let text = |line: &LogLine| String::from_utf8_lossy(&line.text).into_owned();
    lines.iter().map(text).collect()
}

/// The shim in `SWARM_BIN_DIR`. Without it, builds the shim from the same source, because cargo
/// only provides programs of the same package to a test.
fn shim() -> &'static Path {
    static SHIM: OnceLock<PathBuf> = OnceLock::new();
    SHIM.get_or_init(|| {
        if let Some(programs) = std::env::var_os("SWARM_BIN_DIR") {
            return Path::new(&programs).join("swarm-shim");
        }
        let test_program = std::env::current_exe().unwrap();
        // The test program is in `target/PROFILE/build/PACKAGE/HASH/out`.
        let profile_dir = test_program.ancestors().nth(5).unwrap();
        let mut build = Command::new(env!("CARGO"));
        build.args(["build", "--quiet", "--package", "swarm-shim"]);
        // With the environment of this test, cargo would rebuild dependencies such as ring.
        for (name, _) in std::env::vars_os() {
            let name = name.to_string_lossy();
            if name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_") {
                build.env_remove(&*name);
            }
        }
        if profile_dir.ends_with("release") {
            build.arg("--release");
        }
        assert!(build.status().unwrap().success(), "the shim builds");
        profile_dir.join("swarm-shim")
    })
}
