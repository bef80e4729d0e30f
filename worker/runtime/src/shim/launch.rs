//! Creates a container up to the execution of its program.

use std::io::ErrorKind;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::os::unix::net::UnixListener;
use std::path::Path;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{FlockOperation, Mode, OFlags, open};
use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketFlags, SocketType, socketpair};
use rustix::pipe::{PipeFlags, pipe_with};
use rustix::process::{Pid, WaitOptions, umask, waitpid};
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
    self, ContainerProcesses, ETC_DIR, EXIT_FILE, FILES_FILE, LOG_DIR, Process, ROOTFS_DIR,
    SOCKET_FILE, STATE_FILE, ShimConfig, StoredFiles, UPPER_DIR, WORK_DIR,
};
use crate::syscall::{self, Forked};
use crate::user_namespace::{OwnNetwork, UserNamespace, host_id};

/// A created container with the resources for supervising it.
pub(super) struct Launched {
    /// PID of the init process.
    pub(super) pid: i32,
    pub(super) cgroup: Cgroup,
    /// Socket to the init process, until its program runs.
    pub(super) channel: OwnedFd,
    /// Writing end of the program's standard input, if the spec keeps that open.
    pub(super) stdin: Option<OwnedFd>,
    pub(super) stdout: OwnedFd,
    pub(super) stderr: OwnedFd,
    pub(super) listener: UnixListener,
}

/// Creates the container whose directory is the working directory. On errors only that directory
/// remains.
pub(super) fn launch(config: &ShimConfig, secrets: &ContainerSecrets) -> Result<Launched> {
    umask(Mode::from_raw_mode(0o022));
    make_dirs(config)?;
    // Keeps `docker cp` from writing to the writable layer until it sees that the container runs.
    let _files_lock = lock_files(Path::new("."), FlockOperation::NonBlockingLockExclusive)?;
    rootfs::write_etc(config, &init::hostname(config))?;
    let hierarchies = Hierarchies::detect()?;
    let parent = &config.cgroup_parent;
    let id = &config.id;
    let cgroup = Cgroup::create(&hierarchies, parent, id, &config.spec.resources)?;
    match launch_in_cgroup(config, secrets, &hierarchies, &cgroup) {
        Ok(Parts { pid, channel, stdin, stdout, stderr, listener }) => {
            Ok(Launched { pid, cgroup, channel, stdin, stdout, stderr, listener })
        }
        Err(fault) => {
            // The first error is the relevant one; the daemon cleans up the rest.
            let _ = cgroup.kill();
            let _ = cgroup.remove();
            Err(fault)
        }
    }
}

/// The fields of [`Launched`] without the cgroup, which the caller owns.
struct Parts {
    pid: i32,
    channel: OwnedFd,
    stdin: Option<OwnedFd>,
    stdout: OwnedFd,
    stderr: OwnedFd,
    listener: UnixListener,
}

fn launch_in_cgroup(
    config: &ShimConfig,
    secrets: &ContainerSecrets,
    hierarchies: &Hierarchies,
    cgroup: &Cgroup,
) -> Result<Parts> {
    let pipe = || pipe_with(PipeFlags::CLOEXEC).during(Step::Stdio, "pipe");
    let (stdout, child_stdout) = pipe()?;
    let (stderr, child_stderr) = pipe()?;
    let file_systems = rootfs::mount_file_systems(&config.spec.volumes)?;
    let keeps_input = config.spec.open_stdin && !config.spec.tty;
    let input_pipe = if keeps_input { Some(pipe()?) } else { None };
    let (child_stdin, stdin) = input_pipe.unzip();
    let (channel, child_channel) =
        socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)
            .during(Step::Shim, "channel")?;
    let network =
        if config.spec.network == Namespace::Own { OwnNetwork::Yes } else { OwnNetwork::No };
    let user_namespace = config.ids.map(|ids| UserNamespace::create(ids, network)).transpose()?;
    let flags = new_namespaces(&config.spec, user_namespace.is_some());
    let clone = || syscall::clone3(flags, cgroup.initial_cgroup());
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
    let published = wait_ready(&channel, pid).and_then(|terminal| Ok((terminal, publish(pid)?)));
    match published {
        Ok((terminal, listener)) => Ok(Parts {
            pid,
            channel,
            stdin,
            // The terminal receives all output.
            stdout: terminal.unwrap_or(stdout),
            stderr,
            listener,
        }),
        Err(fault) => {
            // The init process may have exited; in either case it is reaped.
            let _ = syscall::kill(pid, libc::SIGKILL);
            if let Some(pid) = Pid::from_raw(pid) {
                let _ = waitpid(Some(pid), WaitOptions::empty());
            }
            Err(fault)
        }
    }
}

/// Clone flags for the new namespaces of the init process. With a user namespace, the network
/// namespace already exists, because both are created together.
fn new_namespaces(spec: &RuntimeSpec, has_user_namespace: bool) -> i32 {
    let needs_network = spec.network == Namespace::Own && !has_user_namespace;
    let flags = [
        (true, libc::CLONE_NEWNS),
        (needs_network, libc::CLONE_NEWNET),
        (spec.pid == Namespace::Own, libc::CLONE_NEWPID),
        (spec.ipc == Namespace::Own, libc::CLONE_NEWIPC),
        (!spec.shares_hostname, libc::CLONE_NEWUTS),
    ];
    let own = flags.into_iter().filter(|(is_own, _)| *is_own);
    own.fold(0, |flags, (_, flag)| flags | flag)
}

/// Calls `clone` in the PID namespace of another container, if one is shared. The shim then returns
/// to its own namespace: otherwise its later children would end with the other container.
fn clone_in_pid_ns(
    namespace: &Namespace,
    clone: impl FnOnce() -> rustix::io::Result<Forked>,
) -> rustix::io::Result<Forked> {
    let Namespace::Join(path) = namespace else { return clone() };
    let enter = |path: &Path| {
        let namespace = open(path, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())?;
        move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::ProcessID))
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
            Some(Message::Terminal | Message::Program { .. }) => {}
            Some(Message::Ready) => return Ok(descriptors.pop()),
            Some(Message::Failed(fault)) => return Err(fault),
            None => {
                return Err(RuntimeError::refuse(
                    Step::InitDied,
                    pid,
                    "it exited during setup, possibly because it ran out of memory",
                ));
            }
        }
    }
}

/// Like [`read_message`], but returns `None` if it would have to wait.
pub(super) fn read_available_message(
    channel: &OwnedFd,
) -> Option<rustix::io::Result<Option<Message>>> {
    let no_wait = Timespec { tv_sec: 0, tv_nsec: 0 };
    let mut ready = [PollFd::new(channel, PollFlags::IN)];
    let is_ready = poll(&mut ready, Some(&no_wait)).is_ok_and(|count| count > 0);
    is_ready.then(|| read_message(channel))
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
            Err(error) => Errno::from_io_error(&error).unwrap_or(Errno::IO),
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
    let listener = UnixListener::bind(SOCKET_FILE).during(Step::Shim, SOCKET_FILE);
    umask(previous_umask);
    let listener = listener?;
    listener.set_nonblocking(true).during(Step::Shim, SOCKET_FILE)?;
    // A daemon that considered this shim dead has already recorded an exit status.
    if container_dir.join(EXIT_FILE).exists() {
        return Err(RuntimeError::refuse(
            Step::Shim,
            EXIT_FILE,
            "the container was removed in the meantime",
        ));
    }
    Ok(listener)
}

/// Creates the directories that do not exist from an earlier run.
fn make_dirs(config: &ShimConfig) -> Result<()> {
    if !config.spec.docker_id.is_empty() && !Path::new(ETC_DIR).exists() {
        // A power loss can leave the link without its target.
        drop(std::fs::remove_file(ETC_DIR));
        // Programs find their container's ID in `/proc/self/mountinfo`, in the source paths of the
        // `/etc` files. So `etc` is a link to `containers/ID`, a path like Docker's.
        let dir_with_id = Path::new("containers").join(&config.spec.docker_id);
        std::fs::create_dir_all(&dir_with_id)
            .and_then(|()| std::os::unix::fs::symlink(&dir_with_id, ETC_DIR))
            .during(Step::Shim, ETC_DIR)?;
    }
    for (name, mode) in [(WORK_DIR, 0o700), (ROOTFS_DIR, 0o700), (ETC_DIR, 0o755), (LOG_DIR, 0o700)]
    {
        let made = std::fs::DirBuilder::new().mode(mode).create(name);
        match made {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            made => made.during(Step::Shim, name)?,
        }
    }
    make_upper(Path::new("."), config)?;
    if config.spec.storage_bytes.is_some() {
        // Overlayfs creates new files in the work directory first, so it needs the same quota.
        quota::share(Path::new(WORK_DIR), Path::new(UPPER_DIR))?;
    }
    Ok(())
}

/// Writes the [`StoredFiles`] to a container's directory, and creates a missing writable layer.
pub(crate) fn make_upper(dir: &Path, config: &ShimConfig) -> Result<()> {
    state::write(dir, FILES_FILE, &StoredFiles::new(config))?;
    let upper = dir.join(UPPER_DIR);
    // It is prepared under another name, so that an existing layer is always complete.
    let new_upper = dir.join("upper.new");
    if upper.exists() {
        return Ok(());
    }
    std::fs::create_dir_all(&new_upper).during(Step::Overlay, UPPER_DIR)?;
    if let Some(bytes) = config.spec.storage_bytes {
        quota::limit(&new_upper, bytes)?;
    }
    // New files in the writable layer get the label of its directory.
    std::fs::File::open(&new_upper)
        .and_then(|upper| Ok(selinux::set_label(&upper, config.file_label())?))
        .during(Step::Overlay, UPPER_DIR)?;
    // The root directory belongs to the writable layer, and must have the same attributes as that
    // of the image.
    if let Some(layer) = config.spec.layers.first() {
        let image = std::fs::metadata(layer).during(Step::Overlay, layer.display())?;
        let uid = host_id(config.ids, image.uid())?;
        let gid = host_id(config.ids, image.gid())?;
        let mode = std::fs::Permissions::from_mode(image.mode() & 0o7777);
        std::os::unix::fs::chown(&new_upper, Some(uid), Some(gid))
            .and_then(|()| std::fs::set_permissions(&new_upper, mode))
            .during(Step::Overlay, layer.display())?;
    }
    std::fs::rename(&new_upper, &upper).during(Step::Overlay, UPPER_DIR)
}
