//! Executes a program in a running container by entering its namespaces.
//!
//! The entering process drops all privileges before any process of the container can see it: it
//! stays outside of the container's PID namespace, and only its child, which executes the program,
//! is inside. A container that can trace processes therefore gains nothing (CVE-2016-9962).
//!
//! ```text
//! shim                       entering process                 program's process
//! clones, adds to cgroups    enters the namespaces, drops
//!                            privileges, sends Ready
//! sends ADMITTED             forks a child of the shim
//!                            sends Program { pid }, exits     executes the program, which
//!                                                             closes the socket
//! ```

use std::os::fd::{AsFd, OwnedFd};

use rustix::process::{
    DumpableBehavior, Pid, PidfdFlags, pidfd_open, set_dumpable_behavior, setsid, umask,
};
use rustix::stdio::{dup2_stderr, dup2_stdin, dup2_stdout, stdin, stdout};
use rustix::thread::{ThreadNameSpaceType, move_into_thread_name_spaces};

use super::{
    ADMITTED, Input, Message, become_user, close_inherited, environment, exec, hostname,
    prepare_process, report, send, wait_for,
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

/// State of the entering process, a copy of the shim outside of the container.
pub(crate) struct EnterContainer<'a> {
    pub(crate) config: &'a ShimConfig,
    pub(crate) program: &'a ExecSpec,
    /// PID of the container's init process.
    pub(crate) init: i32,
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
            Err(fault) => report(&self.channel, fault),
        };
        syscall::exit_now(code)
    }

    fn enter(&self) -> Result<()> {
        let Streams { input, output, errors } = &self.streams;
        let outputs = [output, errors.as_ref().unwrap_or(output)];
        close_inherited(&self.channel, input.as_ref(), outputs, std::iter::empty())?;
        apparmor::confine_next_program(&self.config.spec)?;
        selinux::confine_next_program(self.config.selinux.as_ref())?;
        let init_pidfd = enter_namespaces(self.init).during(Step::Exec, "enter the container")?;
        let program = self.prepare_program(&init_pidfd)?;
        // The program must not have a descriptor of the init process.
        drop(init_pidfd);
        // Other processes of the same user cannot trace this one, or open its files in `/proc`.
        set_dumpable_behavior(DumpableBehavior::NotDumpable).during(Step::Exec, "protection")?;
        send(&self.channel, &Message::Ready, &[])?;
        wait_for(&self.channel, ADMITTED)?;
        // A sibling is a child of the shim, so the shim receives the program's exit status.
        match syscall::fork_sibling().during(Step::Clone, "exec process")? {
            Forked::Parent(pid) => send(&self.channel, &Message::Program { pid }, &[]),
            Forked::Child => {
                let fault = execute(&program, self.program.terminal.is_some());
                syscall::exit_now(report(&self.channel, fault))
            }
        }
    }

    /// Prepares the program and its streams, and switches to its user.
    fn prepare_program(&self, init_pidfd: &OwnedFd) -> Result<exec::Program> {
        let spec = self.program.apply_to(&self.config.spec);
        umask(rustix::fs::Mode::from_raw_mode(0o022));
        let root = ContainerRoot::of_current_process().during(Step::Exec, "open /")?;
        let user = user::find(&root, &spec)?;
        // Secret variables are not stored, so only the container's own program has them.
        let env = environment::with_defaults(&spec, &[], &hostname(self.config), &user.home);
        let program = exec::Program::new(&spec, env)?;
        let input = match self.program.terminal {
            Some(size) => {
                connect_terminal(&root, size)?;
                Input::Connected
            }
            None if self.streams.input.is_some() => Input::Connected,
            None => Input::Null,
        };
        drop(root);
        prepare_process(&user, self.config)?;
        let has_user_namespace = self.config.ids.is_some();
        if has_user_namespace {
            user_namespace::join(init_pidfd)?;
        }
        become_user(&user, &spec, &input)?;
        Ok(program)
    }
}

/// Enters the namespaces of a process, except its user namespace. The PID namespace only applies to
/// children. Returns a pidfd of the process.
fn enter_namespaces(pid: i32) -> rustix::io::Result<OwnedFd> {
    let pid = Pid::from_raw(pid).ok_or(rustix::io::Errno::SRCH)?;
    let pidfd = pidfd_open(pid, PidfdFlags::empty())?;
    let all = ThreadNameSpaceType::MOUNT
        | ThreadNameSpaceType::PROCESS_ID
        | ThreadNameSpaceType::INTER_PROCESS_COMMUNICATION
        | ThreadNameSpaceType::HOST_NAME_AND_NIS_DOMAIN_NAME
        | ThreadNameSpaceType::CONTROL_GROUP
        | ThreadNameSpaceType::NETWORK;
    move_into_thread_name_spaces(pidfd.as_fd(), all)?;
    Ok(pidfd)
}

/// Creates a pseudoterminal in the container, sends its master side through the socket that is the
/// standard output so far, and connects the standard streams to the other side.
fn connect_terminal(root: &ContainerRoot, size: TerminalSize) -> Result<()> {
    let terminals = root.open_terminals(Step::Stdio)?;
    let connect = || -> std::io::Result<()> {
        let Terminal { controller: master, device } = Terminal::open(&terminals)?;
        size.set(&device)?;
        fd_socket::send(stdout(), &[0], &[master.as_fd()])?;
        dup2_stdin(&device)?;
        dup2_stdout(&device)?;
        dup2_stderr(&device)?;
        Ok(())
    };
    connect().during(Step::Stdio, "terminal")
}

/// Executes the program. Returns only on errors.
fn execute(program: &exec::Program, has_terminal: bool) -> RuntimeError {
    let prepare = || -> rustix::io::Result<()> {
        // A separate process group, which can be killed as a whole.
        setsid()?;
        if has_terminal {
            syscall::take_terminal(stdin())?;
        }
        syscall::die_with_parent()
    };
    match prepare() {
        Ok(()) => program.execute(),
        Err(errno) => RuntimeError::errno(Step::Clone, "session", errno),
    }
}
