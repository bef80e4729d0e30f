//! Setup of a container in its init process, before the program is executed.
//!
//! The process is a single-threaded copy of the shim in new namespaces. It configures the
//! container, reports that it is ready, waits for the start request, and executes the program. Its
//! socket closes on execution: if no error arrives before that, the start succeeded.

pub(crate) mod enter_container;
mod environment;
mod exec;
mod pid1;
mod privilege;
mod procfs;

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;

use rustix::fs::{CWD, Mode, OFlags, fchown, openat, stat};
use rustix::io::Errno;
use rustix::process::{DumpableBehavior, Gid, Uid, set_dumpable_behavior, setsid, umask};
use rustix::stdio::{dup2_stderr, dup2_stdin, dup2_stdout, stderr, stdin, stdout};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use serde::{Deserialize, Serialize};
use types::container_spec::Sysctl;

use crate::apparmor;
use crate::cgroup::{Cgroup, Hierarchies};
use crate::container_root::{ContainerRoot, Leaf};
use crate::error::{ErrorContext, Result, RuntimeError, Step};
use crate::rootfs;
use crate::secrets::ContainerSecrets;
use crate::selinux;
use crate::spec::{Namespace, RuntimeSpec};
use crate::state::ShimConfig;
use crate::syscall;
use crate::user::{self, User};
use crate::user_namespace::{UserNamespace, host_id};
use procfs::Procfs;

pub(crate) use environment::hostname;

/// Messages to the shim from a process that is about to execute a program in the container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Message {
    /// The container has a terminal, whose descriptor comes with this message.
    Terminal,
    /// Everything is ready for executing the program.
    Ready,
    /// PID of the program's process, sent by a process that has entered a running container.
    Program { pid: i32 },
    /// The program was not executed, and the process exits.
    Failed(RuntimeError),
}

/// Sent by the shim to a process that enters a running container, after it has added the process to
/// the cgroups.
pub(crate) const ADMITTED: u8 = b'a';
/// Sent by the shim to a process that is ready, to start the program.
pub(crate) const START: u8 = b'g';

/// The umask of every process in a container, as in Docker.
pub(crate) const UMASK: Mode = Mode::from_raw_mode(0o022);
/// The value of `net.ipv4.ping_group_range` that permits all groups.
const ALL_PING_GROUPS: &str = "0 2147483647";

/// Longest message in bytes; an error contains at most a path or two.
pub(crate) const MESSAGE_BYTES_MAX: usize = 32 << 10;

/// The data and descriptors that the init process receives from the shim.
pub(crate) struct Init<'a> {
    pub(crate) config: &'a ShimConfig,
    pub(crate) secrets: &'a ContainerSecrets,
    pub(crate) hierarchies: &'a Hierarchies,
    pub(crate) cgroup: &'a Cgroup,
    /// File systems of volumes, mounted by the shim.
    pub(crate) file_systems: &'a [OwnedFd],
    /// The user namespace, if the container has its own.
    pub(crate) user_namespace: Option<&'a UserNamespace>,
    /// Socket to the shim, with message boundaries; closes on execution.
    pub(crate) channel: OwnedFd,
    /// Standard input, if it stays open.
    pub(crate) stdin: Option<OwnedFd>,
    pub(crate) stdout: OwnedFd,
    pub(crate) stderr: OwnedFd,
}

/// Standard input of a program.
enum Input<'a> {
    Null,
    /// The pipe or terminal that is already connected.
    Connected,
    /// A terminal, which is also its output.
    Terminal(&'a OwnedFd),
}

/// The owner of the network namespace that a container uses.
#[derive(Clone, Copy, PartialEq, Eq)]
enum NetworkOwner {
    Host,
    Container,
}

impl Init<'_> {
    /// Executes the program, or reports the error and exits.
    pub(crate) fn run(self) -> ! {
        let Err(error) = self.become_program();
        // The shim derives the container's exit code from the reported error.
        report(&self.channel, error);
        syscall::exit_now(127)
    }

    /// Leaves everything of the shim behind, before any path of the image is resolved.
    fn isolate(&self) -> Result<()> {
        forbid_tracing()?;
        self.cgroup.enter()?;
        if let Some(namespace) = self.user_namespace {
            namespace.create_files_as_root()?;
        }
        syscall::die_with_parent().during(Step::Clone, "parent death signal")?;
        let secret_mounts = self.secrets.mounts.iter().map(|secret| &secret.mount);
        let namespaces = self.user_namespace.into_iter().flat_map(UserNamespace::descriptors);
        let for_setup = secret_mounts.chain(self.file_systems).chain(namespaces);
        let outputs = [&self.stdout, &self.stderr];
        close_inherited(&self.channel, self.stdin.as_ref(), outputs, for_setup)?;
        setsid().during(Step::Clone, "session")?;
        apparmor::confine_next_program(&self.config.spec)?;
        selinux::confine_next_program(self.config.selinux.as_ref())
    }

    fn become_program(&self) -> Result<std::convert::Infallible> {
        let spec = &self.config.spec;
        self.isolate()?;
        let network = self.enter_namespaces()?;
        let procfs = Procfs::private()?;
        umask(UMASK);
        let mut rootfs = rootfs::enter(
            self.config,
            self.hierarchies,
            self.secrets,
            self.file_systems,
            self.user_namespace,
        )?;
        if let Some(terminal) = &rootfs.terminal {
            send(&self.channel, &Message::Terminal, &[terminal.master.as_fd()])?;
        }
        let hostname = self.set_hostname()?;
        write_sysctls(&procfs, spec, network)?;
        procfs.set_oom_score(spec.oom_score_adj)?;
        let user = user::find(&rootfs.root, spec, &procfs.into_descriptors()?)?;
        rootfs.root.ensure(Step::Cwd, working_directory(spec), Leaf::Directory)?;
        let program = exec::Program::new(
            spec,
            environment::with_defaults(spec, &self.secrets.env, &hostname, &user.home),
        )?;
        if !spec.shares_cgroups {
            privilege::unshare_cgroups()?;
        }
        rootfs::mount_cgroups(&mut rootfs, self.config)?;
        // All writes to the file system must precede this, because it can make the root read-only.
        rootfs::protect_paths(&rootfs, self.config)?;
        let terminal = rootfs.terminal.take();
        let input = match (&terminal, &self.stdin) {
            (Some(terminal), _) => Input::Terminal(&terminal.device),
            (None, Some(_)) => Input::Connected,
            (None, None) => Input::Null,
        };
        // The descriptors for the setup are closed before the process drops its privileges.
        drop(rootfs);
        finish_privileged_setup(&user, self.config)?;
        if let Some(namespace) = self.user_namespace {
            namespace.enter()?;
        }
        become_user(&user, spec, &input)?;
        // The standard streams have their own descriptors of the terminal now.
        drop(terminal);
        // Set again, because the kernel resets it when the user changes.
        syscall::die_with_parent().during(Step::Clone, "parent death signal")?;
        let keep = [stdin(), stdout(), stderr(), self.channel.as_fd()];
        syscall::close_all_but(&keep).during(Step::Exec, "descriptors")?;
        send(&self.channel, &Message::Ready, &[])?;
        wait_for(&self.channel, START)?;
        if spec.init {
            return pid1::run_as_child(&self.channel, &program);
        }
        Err(program.execute())
    }

    fn enter_namespaces(&self) -> Result<NetworkOwner> {
        if let Namespace::Join(path) = &self.config.spec.ipc {
            let entered = join(path, LinkNameSpaceType::InterProcessCommunication);
            entered.during(Step::Clone, path.display())?;
        }
        match &self.config.spec.network {
            Namespace::Own => {
                // Without a user namespace, `clone3` has already created the network namespace.
                if let Some(namespace) = self.user_namespace {
                    namespace.enter_network().during(Step::Network, "bring up lo")?;
                }
                syscall::loopback_up().during(Step::Network, "bring up lo")?;
                Ok(NetworkOwner::Container)
            }
            Namespace::Host => Ok(NetworkOwner::Host),
            Namespace::Join(path) => join_network(path).during(Step::Network, path.display()),
        }
    }

    /// Sets the hostname, unless the container keeps that of the host. Returns it in both cases.
    fn set_hostname(&self) -> Result<String> {
        let name = hostname(self.config);
        let spec = &self.config.spec;
        let inherits_from_host = spec.hostname.is_empty() && spec.network == Namespace::Host;
        if !inherits_from_host && !spec.shares_hostname {
            rustix::system::sethostname(name.as_bytes()).during(Step::Hostname, &name)?;
        }
        Ok(name)
    }
}

/// Enters a namespace of another container.
fn join(path: &Path, kind: LinkNameSpaceType) -> rustix::io::Result<()> {
    let namespace = openat(CWD, path, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())?;
    move_into_link_name_space(namespace.as_fd(), Some(kind))
}

/// Enters the network of another container, which can itself use that of the host.
fn join_network(path: &Path) -> rustix::io::Result<NetworkOwner> {
    let current = || stat("/proc/self/ns/net").map(|namespace| namespace.st_ino);
    let of_host = current()?;
    join(path, LinkNameSpaceType::Network)?;
    Ok(if current()? == of_host { NetworkOwner::Host } else { NetworkOwner::Container })
}

/// Keeps processes without `CAP_SYS_PTRACE` from tracing this copy of the shim, and from opening
/// its memory and descriptors in `/proc` (CVE-2016-9962). Executing a program ends that.
fn forbid_tracing() -> Result<()> {
    set_dumpable_behavior(DumpableBehavior::NotDumpable).during(Step::Privileges, "tracing")
}

fn send(channel: &OwnedFd, message: &Message, descriptors: &[BorrowedFd<'_>]) -> Result<()> {
    let bytes = serde_json::to_vec(message).expect("these types are always valid JSON");
    fd_socket::send(channel, &bytes, descriptors).during(Step::Shim, "report to the shim").map(drop)
}

/// Reports why the program was not executed. Returns the corresponding exit code.
fn report(channel: &OwnedFd, error: RuntimeError) -> i32 {
    let code = error.exit_code();
    // The shim may have exited.
    let _ = send(channel, &Message::Failed(error), &[]);
    code
}

/// Connects the standard streams, and closes all other descriptors inherited from the shim, except
/// the channel and the mounts and namespaces in `kept`. Must precede any lookup of a path that the
/// container controls, which could lead through a descriptor of the host (CVE-2024-21626).
fn close_inherited<'a>(
    channel: &'a OwnedFd,
    input: Option<&OwnedFd>,
    [output, errors]: [&OwnedFd; 2],
    kept: impl Iterator<Item = &'a OwnedFd>,
) -> Result<()> {
    let close = || -> rustix::io::Result<()> {
        // Without input, the output pipe stands in until the container's null device is opened.
        dup2_stdin(input.unwrap_or(output))?;
        dup2_stdout(output)?;
        dup2_stderr(errors)?;
        let mut open = vec![stdin(), stdout(), stderr(), channel.as_fd()];
        open.extend(kept.map(AsFd::as_fd));
        syscall::close_all_but(&open)
    };
    close().during(Step::Stdio, "inherited descriptors")
}

/// The last steps that need privileges on the host, for every process in a container: sets the
/// owner of the pipes, a new session keyring and the resource limits, and resets the signals.
fn finish_privileged_setup(user: &User, config: &ShimConfig) -> Result<()> {
    let uid = Uid::from_raw(host_id(config.ids, user.uid)?);
    let gid = Gid::from_raw(host_id(config.ids, user.gid)?);
    for group in &user.groups {
        // Rejects a group outside the container's ID range; the kernel would only report `EINVAL`.
        host_id(config.ids, *group)?;
    }
    // Standard input is included, because it is a pipe until the null device replaces it.
    for pipe in [stdin(), stdout(), stderr()] {
        // Allows the user to reopen it, for example as `/dev/stdout`.
        fchown(pipe, Some(uid), Some(gid)).during(Step::Stdio, "pipes")?;
    }
    syscall::new_session_keyring().during(Step::Privileges, "session keyring")?;
    privilege::set_rlimits(&config.spec.rlimits)?;
    syscall::reset_signals().during(Step::Exec, "signals")
}

/// Connects standard input, enters the working directory and switches to the user.
fn become_user(user: &User, spec: &RuntimeSpec, input: &Input<'_>) -> Result<()> {
    let root = ContainerRoot::of_current_process().during(Step::Cwd, "open /")?;
    match input {
        Input::Null => {
            let null = root.open_null(Step::Stdio)?;
            dup2_stdin(&null).during(Step::Stdio, "/dev/null")?;
        }
        Input::Connected => {}
        Input::Terminal(device) => {
            // A descriptor that was opened by path lets the program find its terminal's name.
            let device = rootfs::reopen_terminal(&root, device)?;
            let connect = || -> rustix::io::Result<()> {
                let uid = Uid::from_raw(user.uid);
                let gid = Gid::from_raw(user.gid);
                fchown(&device, Some(uid), Some(gid))?;
                rustix::process::ioctl_tiocsctty(&device)?;
                dup2_stdin(&device)?;
                dup2_stdout(&device)?;
                dup2_stderr(&device)
            };
            connect().during(Step::Stdio, "terminal")?;
        }
    }
    // The directory is entered as root, who may enter more than the user. On a network file system
    // the reverse can be true, so a denied attempt is repeated as the user.
    let entered = root.enter(working_directory(spec));
    privilege::drop_privileges(user, spec)?;
    // A change of the user resets this protection to the node's `fs.suid_dumpable`.
    forbid_tracing()?;
    match entered {
        Err(error) if error.errno == Some(libc::EACCES) => root.enter(working_directory(spec)),
        entered => entered,
    }
}

fn working_directory(spec: &RuntimeSpec) -> &str {
    if spec.cwd.is_empty() { "/" } else { &spec.cwd }
}

/// Waits for the byte `expected` from the shim: [`ADMITTED`] or [`START`].
fn wait_for(channel: &OwnedFd, expected: u8) -> Result<()> {
    let mut byte = [0];
    loop {
        match rustix::io::read(channel, &mut byte) {
            Ok(1) if byte[0] == expected => return Ok(()),
            Ok(_) => {
                return Err(RuntimeError::refuse(Step::Shim, "wait", "the shim has exited"));
            }
            Err(Errno::INTR) => {}
            Err(errno) => return Err(RuntimeError::errno(Step::Shim, "wait", errno)),
        }
    }
}

fn write_sysctls(procfs: &Procfs, spec: &RuntimeSpec, network: NetworkOwner) -> Result<()> {
    for (name, value) in &spec.sysctls {
        let refuse = |reason: &str| Err(RuntimeError::refuse(Step::Sysctl, name, reason));
        let invalid = |error| RuntimeError::refuse(Step::Sysctl, name, error);
        match name.parse::<Sysctl>().map_err(invalid)? {
            Sysctl::Network if network == NetworkOwner::Host => {
                return refuse("it belongs to the network of the host");
            }
            // These parameters belong to the IPC or the UTS namespace.
            Sysctl::Own if spec.ipc != Namespace::Own || spec.shares_hostname => {
                return refuse("it belongs to the host or to another container");
            }
            Sysctl::Network | Sysctl::Own => {}
        }
        let path = format!("sys/{}", name.replace('.', "/"));
        let is_all_groups = name == "net.ipv4.ping_group_range" && value == ALL_PING_GROUPS;
        let text = match this_process::last_id() {
            // If the node runs in a user namespace, the kernel rejects groups above its last ID.
            Some(last_group) if is_all_groups => format!("0 {last_group}"),
            Some(_) | None => value.clone(),
        };
        procfs.write(&path, &text).during(Step::Sysctl, name)?;
    }
    Ok(())
}
