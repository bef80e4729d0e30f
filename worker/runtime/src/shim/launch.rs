//! Creates a container up to the execution of its program.

use std::io::ErrorKind;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::os::unix::net::UnixListener;
use std::path::Path;

use rustix::fs::{FlockOperation, Mode, OFlags, open};
use rustix::io::Errno;
use rustix::pipe::{PipeFlags, pipe_with};
use rustix::process::umask;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::cgroup::{Cgroup, Hierarchies};
use crate::control::PROTOCOL;
use crate::error::{ErrorContext, Result, RuntimeError, Step};
use crate::files::lock_files;
use crate::init::{self, Init, MESSAGE_BYTES_MAX, Message};
use crate::quota;
use crate::rootfs;
use crate::secrets::ContainerSecrets;
use crate::selinux;
use crate::spec::{Namespace, RuntimeSpec};
use crate::state::{
    self, ContainerProcesses, ETC_DIR, EXIT_FILE, LOG_DIR, Process, ROOTFS_DIR, SOCKET_FILE,
    STATE_FILE, STORED_FILES_FILE, ShimConfig, StoredFiles, UPPER_DIR, WORK_DIR,
};
use crate::syscall::{self, Forked};
use crate::user_namespace::{OwnNetwork, UserNamespace, host_id};

/// A created container with the resources for supervising it.
pub(super) struct Launched {
    pub(super) cgroup: Cgroup,
    pub(super) init: InitProcess,
}

/// The init process of a created container, with the shim's descriptors for it.
pub(super) struct InitProcess {
    pub(super) pid: i32,
    /// Socket to the init process, until its program runs.
    pub(super) channel: OwnedFd,
    /// Writing end of the program's standard input, if the spec keeps that open.
    pub(super) stdin: Option<OwnedFd>,
    pub(super) stdout: OwnedFd,
    pub(super) stderr: OwnedFd,
    /// The control socket.
    pub(super) listener: UnixListener,
}

/// Creates the container whose directory is the working directory. On errors only that directory
/// remains.
pub(super) fn launch(config: &ShimConfig, secrets: &ContainerSecrets) -> Result<Launched> {
    umask(init::UMASK);
    make_dirs(config)?;
    // Writers such as `docker cp` wait for this lock, and then find the running container.
    let _files_lock = lock_files(Path::new("."), FlockOperation::NonBlockingLockExclusive)?;
    rootfs::write_etc(config, &init::hostname(config))?;
    let hierarchies = Hierarchies::detect()?;
    let cgroup =
        Cgroup::create(&hierarchies, &config.cgroup_parent, &config.id, &config.spec.resources)?;
    match launch_in_cgroup(config, secrets, &hierarchies, &cgroup) {
        Ok(init) => Ok(Launched { cgroup, init }),
        Err(error) => {
            // The first error is the relevant one; the daemon cleans up the rest.
            let _ = cgroup.kill();
            let _ = cgroup.remove();
            Err(error)
        }
    }
}

fn launch_in_cgroup(
    config: &ShimConfig,
    secrets: &ContainerSecrets,
    hierarchies: &Hierarchies,
    cgroup: &Cgroup,
) -> Result<InitProcess> {
    let pipe = || pipe_with(PipeFlags::CLOEXEC).during(Step::Stdio, "pipe");
    let (stdout, child_stdout) = pipe()?;
    let (stderr, child_stderr) = pipe()?;
    let file_systems = rootfs::mount_file_systems(&config.spec.volumes)?;
    // A terminal is also the input of its program.
    let keeps_input = config.spec.open_stdin && !config.spec.tty;
    let input_pipe = if keeps_input { Some(pipe()?) } else { None };
    let (child_stdin, stdin) = input_pipe.unzip();
    let (channel, child_channel) = syscall::message_channel().during(Step::Shim, "channel")?;
    let own_network =
        if config.spec.network == Namespace::Own { OwnNetwork::Yes } else { OwnNetwork::No };
    let user_namespace =
        config.ids.map(|ids| UserNamespace::create(ids, own_network)).transpose()?;
    let flags = new_namespaces(&config.spec, user_namespace.is_some());
    let clone = || syscall::clone3(flags, cgroup.clone_target());
    let forked = clone_in_pid_ns(&config.spec.pid, clone).during(Step::Clone, "init process")?;
    let pid = match forked {
        Forked::Child => Init {
            config,
            secrets,
            cgroup,
            hierarchies,
            file_systems: &file_systems,
            user_namespace: user_namespace.as_ref(),
            channel: child_channel,
            stdin: child_stdin,
            stdout: child_stdout,
            stderr: child_stderr,
        }
        .run(),
        Forked::Parent(pid) => pid,
    };
    drop((child_channel, child_stdin, child_stdout, child_stderr, user_namespace));
    let terminal = wait_ready(&channel, pid).inspect_err(|_| kill_and_reap(pid))?;
    let listener = publish(pid).inspect_err(|_| kill_and_reap(pid))?;
    // The terminal receives all output.
    Ok(InitProcess { pid, channel, stdin, stdout: terminal.unwrap_or(stdout), stderr, listener })
}

fn kill_and_reap(pid: i32) {
    // The process may have exited.
    let _ = syscall::kill(pid, libc::SIGKILL);
    syscall::reap(pid);
}

/// Clone flags for the new namespaces of the init process. With a user namespace, the network
/// namespace already exists, because both are created together.
fn new_namespaces(spec: &RuntimeSpec, has_user_namespace: bool) -> i32 {
    let needs_network = spec.network == Namespace::Own && !has_user_namespace;
    let flag_if = |condition: bool, flag: i32| if condition { flag } else { 0 };
    libc::CLONE_NEWNS
        | flag_if(needs_network, libc::CLONE_NEWNET)
        | flag_if(spec.pid == Namespace::Own, libc::CLONE_NEWPID)
        | flag_if(spec.ipc == Namespace::Own, libc::CLONE_NEWIPC)
        | flag_if(!spec.shares_hostname, libc::CLONE_NEWUTS)
}

/// Calls `clone` in the PID namespace of another container, if one is shared. The shim then returns
/// to its own namespace: otherwise its later children would end with the other container.
fn clone_in_pid_ns(
    namespace: &Namespace,
    clone: impl FnOnce() -> rustix::io::Result<Forked>,
) -> rustix::io::Result<Forked> {
    let Namespace::Join(path) = namespace else { return clone() };
    let enter = |path: &Path| {
        let descriptor = open(path, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())?;
        move_into_link_name_space(descriptor.as_fd(), Some(LinkNameSpaceType::ProcessID))
    };
    enter(path)?;
    let forked = clone()?;
    if matches!(forked, Forked::Parent(_)) {
        enter(Path::new("/proc/self/ns/pid"))?;
    }
    Ok(forked)
}

/// Waits until the init process is ready. Returns the terminal, if the container has one.
fn wait_ready(channel: &OwnedFd, pid: i32) -> Result<Option<OwnedFd>> {
    let mut descriptors = Vec::new();
    loop {
        let message = receive_message(channel, &mut descriptors);
        match message.during(Step::Shim, "read from the init process")? {
            // `Terminal` only carries its descriptor, and an init process never sends `Program`.
            Some(Message::Terminal | Message::Program { .. }) => {}
            Some(Message::Ready) => return Ok(descriptors.pop()),
            Some(Message::Failed(error)) => return Err(error),
            None => {
                let reason = "it exited during setup, possibly because it ran out of memory";
                return Err(RuntimeError::refuse(Step::InitDied, pid, reason));
            }
        }
    }
}

/// Returns the next message of a process that is about to execute a program; `None` after it has
/// closed the socket.
pub(super) fn read_message(channel: &OwnedFd) -> rustix::io::Result<Option<Message>> {
    receive_message(channel, &mut Vec::new())
}

fn receive_message(
    channel: &OwnedFd,
    descriptors: &mut Vec<OwnedFd>,
) -> rustix::io::Result<Option<Message>> {
    let mut bytes = vec![0; MESSAGE_BYTES_MAX];
    let mut was_reset = false;
    loop {
        let errno = match fd_socket::receive(channel, &mut bytes, descriptors) {
            Ok(0) => return Ok(None),
            Ok(count) => {
                return serde_json::from_slice(&bytes[..count]).map(Some).or(Err(Errno::PROTO));
            }
            Err(error) => syscall::errno_of(&error),
        };
        match errno {
            // The process has exited without reading all messages. The kernel reports this once,
            // before it delivers the messages that the process has sent.
            Errno::CONNRESET if !was_reset => was_reset = true,
            Errno::INTR => {}
            errno => return Err(errno),
        }
    }
}

/// Makes the container visible to daemons. The control socket is created last, so that a client
/// that can connect also finds the state file.
fn publish(pid: i32) -> Result<UnixListener> {
    let container_dir = Path::new(".");
    let shim_pid = rustix::process::getpid().as_raw_pid();
    let process = |pid: i32| Process::of_pid(pid).during(Step::Shim, format!("process {pid}"));
    let state =
        ContainerProcesses { protocol: PROTOCOL, shim: process(shim_pid)?, init: process(pid)? };
    state::write(container_dir, STATE_FILE, &state)?;
    // The socket gets the mode 0600.
    let previous_umask = umask(Mode::from_raw_mode(0o177));
    let bound = UnixListener::bind(SOCKET_FILE);
    umask(previous_umask);
    let listener = bound.during(Step::Shim, SOCKET_FILE)?;
    listener.set_nonblocking(true).during(Step::Shim, SOCKET_FILE)?;
    // A daemon that considered this shim dead has already recorded an exit status.
    if container_dir.join(EXIT_FILE).exists() {
        let reason = "the container was removed in the meantime";
        return Err(RuntimeError::refuse(Step::Shim, EXIT_FILE, reason));
    }
    Ok(listener)
}

/// Creates the directories that do not exist from an earlier run.
fn make_dirs(config: &ShimConfig) -> Result<()> {
    if !config.spec.docker_id.is_empty() && !Path::new(ETC_DIR).exists() {
        // A power loss can leave the link without its target.
        let _ = std::fs::remove_file(ETC_DIR);
        // Programs find their container's ID in `/proc/self/mountinfo`, in the source paths of the
        // `/etc` files. So `etc` is a link to `containers/ID`, a path like Docker's.
        let dir_with_id = Path::new("containers").join(&config.spec.docker_id);
        std::fs::create_dir_all(&dir_with_id)
            .and_then(|()| std::os::unix::fs::symlink(&dir_with_id, ETC_DIR))
            .during(Step::Shim, ETC_DIR)?;
    }
    for (name, mode) in [(WORK_DIR, 0o700), (ROOTFS_DIR, 0o700), (ETC_DIR, 0o755), (LOG_DIR, 0o700)]
    {
        match std::fs::DirBuilder::new().mode(mode).create(name) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            made => made.during(Step::Shim, name)?,
        }
    }
    prepare_files(Path::new("."), config)?;
    if config.spec.storage_bytes.is_some() {
        // Overlayfs creates new files in the work directory first, so it needs the same quota.
        quota::share(Path::new(WORK_DIR), Path::new(UPPER_DIR))?;
    }
    Ok(())
}

/// Writes the [`StoredFiles`] to a container's directory, and creates a missing writable layer.
pub(crate) fn prepare_files(dir: &Path, config: &ShimConfig) -> Result<()> {
    state::write(dir, STORED_FILES_FILE, &StoredFiles::new(config))?;
    let upper = dir.join(UPPER_DIR);
    if upper.exists() {
        return Ok(());
    }
    // It is prepared under another name, so that an existing layer is always complete.
    let new_upper = upper.with_extension("new");
    std::fs::create_dir_all(&new_upper).during(Step::Overlay, UPPER_DIR)?;
    if let Some(bytes) = config.spec.storage_bytes {
        quota::limit(&new_upper, bytes)?;
    }
    // New files in the writable layer get the label of its directory.
    let opened = std::fs::File::open(&new_upper).during(Step::Overlay, UPPER_DIR)?;
    selinux::set_label(opened, config.file_label()).during(Step::Overlay, UPPER_DIR)?;
    // The root directory is in the writable layer, and needs the attributes of the topmost layer.
    if let Some(layer) = config.spec.layers.first() {
        let metadata = std::fs::metadata(layer).during(Step::Overlay, layer.display())?;
        let uid = host_id(config.ids, metadata.uid())?;
        let gid = host_id(config.ids, metadata.gid())?;
        let mode = std::fs::Permissions::from_mode(metadata.mode() & 0o7777);
        std::os::unix::fs::chown(&new_upper, Some(uid), Some(gid))
            .and_then(|()| std::fs::set_permissions(&new_upper, mode))
            .during(Step::Overlay, layer.display())?;
    }
    std::fs::rename(&new_upper, &upper).during(Step::Overlay, UPPER_DIR)
}
