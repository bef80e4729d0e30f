//! Executes a program in a running container by entering its namespaces.
//!
//! The entering process drops all privileges before any process of the container can see it: it
//! stays outside of the container's PID namespace, and only its child, which executes the program,
//! is inside. A container that can trace processes therefore gains nothing (CVE-2016-9962).
//!
//! ```text
//! shim                       entering process                 program's process
//! creates the entering
//! process in the cgroups
//! sends ADMITTED             enters the namespaces, drops
//!                            privileges, sends Ready
//! sends START                forks with CLONE_PARENT,
//!                            sends Program { pid }, exits     executes the program, which
//!                                                             closes the socket
//! ```

use std::os::fd::{AsFd, OwnedFd};

use archive::Descriptors;
use rustix::process::{Pid, PidfdFlags, pidfd_open, setsid, umask};
use rustix::stdio::{dup2_stderr, dup2_stdin, dup2_stdout, stdin, stdout};
use rustix::thread::{ThreadNameSpaceType, move_into_thread_name_spaces};

use super::procfs::Procfs;
use super::{
    ADMITTED, Input, Message, START, UMASK, become_user, close_inherited, environment, exec,
    finish_privileged_setup, forbid_tracing, hostname, report, send, wait_for,
};
use crate::apparmor;
use crate::container_root::ContainerRoot;
use crate::error::{ErrorContext, Result, RuntimeError, Step};
use crate::rootfs::Terminal;
use crate::selinux;
use crate::spec::{ExecSpec, TerminalSize};
use crate::state::ShimConfig;
use crate::syscall::{self, Forked};
use crate::user;
use crate::user_namespace;

/// State of the entering process, a fork of the shim outside of the container.
pub(crate) struct EnterContainer<'a> {
    pub(crate) config: &'a ShimConfig,
    pub(crate) exec_spec: &'a ExecSpec,
    pub(crate) init_pid: i32,
    /// Socket to the shim, for the messages in the diagram above. `ADMITTED` confirms that this
    /// process is in the container's cgroups.
    pub(crate) channel: OwnedFd,
    pub(crate) streams: Streams,
}

/// Standard streams of a program.
pub(crate) struct Streams {
    /// `None` for the null device, and with a terminal.
    pub(crate) input: Option<OwnedFd>,
    /// With a terminal, a socket to which its master side is sent.
    pub(crate) output: OwnedFd,
    /// `None` if errors are part of the output.
    pub(crate) errors: Option<OwnedFd>,
}

impl EnterContainer<'_> {
    /// Starts the program as a child of the shim, and exits.
    pub(crate) fn run(self) -> ! {
        let code = match self.enter() {
            Ok(()) => 0,
            Err(error) => report(&self.channel, error),
        };
        syscall::exit_now(code)
    }

    fn enter(&self) -> Result<()> {
        forbid_tracing()?;
        let Streams { input, output, errors } = &self.streams;
        let outputs = [output, errors.as_ref().unwrap_or(output)];
        // This also connects the standard streams. No further descriptors are kept.
        close_inherited(&self.channel, input.as_ref(), outputs, std::iter::empty())?;
        apparmor::confine_next_program(&self.config.spec)?;
        selinux::confine_next_program(self.config.selinux.as_ref())?;
        let procfs = Procfs::of_node()?;
        procfs.set_oom_score(self.config.spec.oom_score_adj)?;
        let descriptors = procfs.into_descriptors()?;
        // The container can put any device at `/dev/null`. Only its cgroups keep this process from
        // opening that.
        wait_for(&self.channel, ADMITTED)?;
        let init_pidfd =
            enter_namespaces(self.init_pid).during(Step::Exec, "enter the container")?;
        let program = self.prepare_program(&init_pidfd, descriptors)?;
        // The program must not have a descriptor of the init process.
        drop(init_pidfd);
        send(&self.channel, &Message::Ready, &[])?;
        wait_for(&self.channel, START)?;
        // A sibling is a child of the shim, so the shim receives the program's exit status.
        match syscall::fork_sibling().during(Step::Clone, "exec process")? {
            Forked::Parent(pid) => send(&self.channel, &Message::Program { pid }, &[]),
            Forked::Child => {
                let error = self.execute(&program);
                syscall::exit_now(report(&self.channel, error))
            }
        }
    }

    /// Prepares the program and its streams, and switches to its user.
    fn prepare_program(
        &self,
        init_pidfd: &OwnedFd,
        descriptors: Descriptors,
    ) -> Result<exec::Program> {
        let spec = self.exec_spec.apply_to(&self.config.spec);
        umask(UMASK);
        let root = ContainerRoot::of_current_process().during(Step::Exec, "open /")?;
        let user = user::find(&root, &spec, &descriptors)?;
        // This directory belongs to the node, so it is closed before the privileges are dropped.
        drop(descriptors);
        // Secret variables are not stored, so only the container's main process has them.
        let no_secrets = &[];
        let env = environment::with_defaults(&spec, no_secrets, &hostname(self.config), &user.home);
        let program = exec::Program::new(&spec, env)?;
        let input = match self.exec_spec.terminal {
            Some(size) => {
                connect_terminal(&root, size)?;
                Input::Connected
            }
            None if self.streams.input.is_some() => Input::Connected,
            None => Input::Null,
        };
        // The root is no longer needed. The next step needs the privileges of the host, which this
        // process loses by joining the user namespace.
        drop(root);
        finish_privileged_setup(&user, self.config)?;
        if self.config.ids.is_some() {
            user_namespace::join(init_pidfd)?;
        }
        become_user(&user, &spec, &input)?;
        Ok(program)
    }

    /// Executes the program. Returns only on errors.
    fn execute(&self, program: &exec::Program) -> RuntimeError {
        let prepare = || -> rustix::io::Result<()> {
            // A separate session and process group, which can be killed as a whole.
            setsid()?;
            if self.exec_spec.terminal.is_some() {
                rustix::process::ioctl_tiocsctty(stdin())?;
            }
            syscall::die_with_parent()
        };
        match prepare() {
            Ok(()) => program.execute(),
            Err(errno) => RuntimeError::errno(Step::Clone, "session", errno),
        }
    }
}

/// Enters the namespaces of a process, except its user namespace. The PID namespace only applies to
/// children. Returns a pidfd of the process.
fn enter_namespaces(pid: i32) -> rustix::io::Result<OwnedFd> {
    let pid = Pid::from_raw(pid).ok_or(rustix::io::Errno::SRCH)?;
    let pidfd = pidfd_open(pid, PidfdFlags::empty())?;
    let namespaces = ThreadNameSpaceType::MOUNT
        | ThreadNameSpaceType::PROCESS_ID
        | ThreadNameSpaceType::INTER_PROCESS_COMMUNICATION
        | ThreadNameSpaceType::HOST_NAME_AND_NIS_DOMAIN_NAME
        | ThreadNameSpaceType::CONTROL_GROUP
        | ThreadNameSpaceType::NETWORK;
    move_into_thread_name_spaces(pidfd.as_fd(), namespaces)?;
    Ok(pidfd)
}

/// Creates a pseudoterminal in the container, sends its master side through the socket that is the
/// standard output so far, and connects the standard streams to the other side.
fn connect_terminal(root: &ContainerRoot, size: TerminalSize) -> Result<()> {
    let terminals = root.open_terminals(Step::Stdio)?;
    let connect = || -> std::io::Result<()> {
        let Terminal { master, device } = Terminal::create(&terminals)?;
        size.apply_to(&device)?;
        // A descriptor can only be sent along with data, here an arbitrary byte.
        fd_socket::send(stdout(), &[0], &[master.as_fd()])?;
        dup2_stdin(&device)?;
        dup2_stdout(&device)?;
        dup2_stderr(&device)?;
        Ok(())
    };
    connect().during(Step::Stdio, "terminal")
}
