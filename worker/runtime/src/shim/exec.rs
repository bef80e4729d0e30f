//! Programs executed in the container at a client's request.
//!
//! The shim forks an *entering process*, which waits for `ADMITTED` on a channel, joins the
//! container and sends `Ready`. After the shim's `START`, it forks the program's process as a child
//! of the shim, and sends `Program` with its PID. The channel closes at `execve`, or carries
//! `Failed` after an error.

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::io::Errno;
use rustix::pipe::{PipeFlags, pipe_with};
use rustix::process::{Pid, WaitId, WaitIdOptions, WaitStatus, waitid};

use super::clients::Clients;
use super::launch::read_message;
use crate::cgroup::Cgroup;
use crate::control::{EXEC_OUTPUT_BYTES_MAX, EXECS_MAX, Reply, SPAWNED_MAX};
use crate::error::{ErrorContext, Result, RuntimeError, Step};
use crate::init::enter_container::{EnterContainer, Streams};
use crate::init::{ADMITTED, Message, START};
use crate::spec::ExecSpec;
use crate::state::ShimConfig;
use crate::syscall::{self, Forked, NO_FLAGS};

const READ_BYTES: usize = 4 << 10;
/// Maximum number of reads per program in one turn of the shim's main loop.
const TURN_READS_MAX: usize = 64;
/// Time between SIGHUP and SIGKILL for a program whose client has disconnected.
const HANGUP_GRACE_MS: u64 = 10_000;

/// The container that programs enter.
pub(super) struct RunningContainer<'a> {
    pub(super) config: &'a ShimConfig,
    pub(super) init_pid: i32,
    pub(super) cgroup: &'a Cgroup,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// Has a time limit, and the shim collects its output, as for a health check.
    Timed,
    /// Uses the streams of its client and ends with the connection, as for `docker exec`.
    Session,
}

struct Exec {
    /// ID of the connection; `None` after the client has detached or disconnected.
    client: Option<u64>,
    kind: Kind,
    /// PID of the entering process, or of the program once `has_program_pid` is set.
    pid: i32,
    has_program_pid: bool,
    /// Socket to the entering process and the program's process. It closes when `execve` succeeds.
    channel: Option<OwnedFd>,
    /// The reason why the program could not be executed.
    error: Option<RuntimeError>,
    /// `None` if the client reads the output.
    output_pipe: Option<OwnedFd>,
    /// Whether all processes have closed the output.
    is_output_closed: bool,
    /// The first [`EXEC_OUTPUT_BYTES_MAX`] bytes of the output.
    output: Vec<u8>,
    /// Monotonic time of SIGKILL: the end of the time limit, or of the grace period after SIGHUP.
    kill_at_ms: Option<u64>,
    /// Whether SIGKILL was sent at `kill_at_ms`.
    was_killed: bool,
}

/// The programs that were executed in the container and have not exited.
#[derive(Default)]
pub(super) struct Execs(Vec<Exec>);

impl Execs {
    /// Starts a program with a time limit. The client receives a response when it exits.
    pub(super) fn start_timed(
        &mut self,
        client: u64,
        container: &RunningContainer<'_>,
        args: Vec<String>,
        timeout_ms: u64,
    ) -> Result<()> {
        let running = self.0.iter().filter(|exec| exec.kind == Kind::Timed).count();
        check_exec_limit(running, EXECS_MAX)?;
        let program = ExecSpec { args, ..ExecSpec::default() };
        let (pipe, streams) = piped_streams()?;
        let mut exec = container.enter(client, Kind::Timed, &program, streams)?;
        exec.output_pipe = Some(pipe);
        exec.kill_at_ms = Some(syscall::monotonic_ms().saturating_add(timeout_ms));
        self.0.push(exec);
        Ok(())
    }

    /// Starts a program with the streams of the client, or without any. The client receives a
    /// response when it was executed, and another one when it exits.
    pub(super) fn start_session(
        &mut self,
        client: u64,
        container: &RunningContainer<'_>,
        program: &ExecSpec,
        descriptors: Vec<OwnedFd>,
    ) -> Result<()> {
        let running = self.0.iter().filter(|exec| exec.kind == Kind::Session).count();
        check_exec_limit(running, SPAWNED_MAX)?;
        let (pipe, streams) = match client_streams(program, descriptors)? {
            Some(streams) => (None, streams),
            None => {
                let (pipe, streams) = piped_streams()?;
                (Some(pipe), streams)
            }
        };
        let exec = container.enter(client, Kind::Session, program, streams)?;
        self.0.push(Exec { output_pipe: pipe, ..exec });
        Ok(())
    }

    /// The running program of a client's session.
    fn session_of(&mut self, client: u64) -> Result<&mut Exec> {
        let mut sessions = self.0.iter_mut().filter(|exec| exec.kind == Kind::Session);
        let found = sessions.find(|exec| exec.client == Some(client));
        found.ok_or_else(|| {
            let reason = "this connection has none that is running";
            RuntimeError::refuse(Step::Exec, "exec process", reason)
        })
    }

    /// Sends a signal to the program of a client.
    pub(super) fn signal(&mut self, client: u64, signal: i32) -> Result<()> {
        self.session_of(client)?.signal(signal).during(Step::Signal, signal)
    }

    /// Lets a program continue without its client. The shim then drains its terminal, if any.
    pub(super) fn detach(&mut self, client: u64, terminal: Option<OwnedFd>) -> Result<()> {
        let exec = self.session_of(client)?;
        if let Some(terminal) = terminal {
            syscall::set_nonblocking(&terminal).during(Step::Stdio, "terminal")?;
            exec.output_pipe = Some(terminal);
        }
        exec.client = None;
        Ok(())
    }

    /// Ends the programs whose clients have disconnected.
    pub(super) fn hang_up(&mut self, clients: &Clients, now_ms: u64) {
        for exec in self.0.iter_mut().filter(|exec| exec.kind == Kind::Session) {
            if exec.client.is_some_and(|id| !clients.is_connected(id)) {
                exec.client = None;
                exec.kill_at_ms = Some(now_ms + HANGUP_GRACE_MS);
                // The program may have exited.
                let _ = exec.signal(libc::SIGHUP);
            }
        }
    }

    /// The descriptors to poll before the next [`Self::advance`].
    pub(super) fn descriptors(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        let channels = self.0.iter().filter_map(|exec| exec.channel.as_ref());
        let open = self.0.iter().filter(|exec| !exec.is_output_closed);
        let pipes = open.filter_map(|exec| exec.output_pipe.as_ref());
        pipes.chain(channels).map(AsFd::as_fd)
    }

    /// Time of the next timeout.
    pub(super) fn deadline_ms(&self) -> Option<u64> {
        let waiting = self.0.iter().filter(|exec| !exec.was_killed);
        waiting.filter_map(|exec| exec.kill_at_ms).min()
    }

    /// Reads output, continues the start of programs, and kills those whose time is up.
    pub(super) fn advance(&mut self, now_ms: u64, clients: &mut Clients) {
        for exec in &mut self.0 {
            exec.read();
            exec.advance_start(clients);
            if !exec.was_killed && exec.kill_at_ms.is_some_and(|at_ms| at_ms <= now_ms) {
                exec.was_killed = true;
                // The program may have exited.
                let _ = exec.signal(libc::SIGKILL);
            }
        }
    }

    /// Answers the client that waits for this process.
    pub(super) fn on_process_exit(&mut self, pid: i32, status: WaitStatus, clients: &mut Clients) {
        let Some(index) = self.0.iter().position(|exec| exec.pid == pid) else { return };
        let mut exec = self.0.swap_remove(index);
        exec.read();
        // An error may have arrived right before the exit.
        exec.advance_start(clients);
        exec.finish_start(clients);
        let Some(client) = exec.client else { return };
        clients.send_reply(client, &exec.into_final_reply(status));
    }

    /// Answers all clients after the container has exited.
    pub(super) fn report_exit(self, clients: &mut Clients, reply: &Reply) {
        for client in self.0.into_iter().filter_map(|exec| exec.client) {
            clients.send_reply(client, reply);
        }
    }
}

impl RunningContainer<'_> {
    /// Creates a process in the container's cgroup. A version 2 cgroup that passes controllers to
    /// nested cgroups admits no processes, so the process then joins the cgroup of the init
    /// process.
    fn fork(&self) -> rustix::io::Result<Forked> {
        match syscall::clone3(NO_FLAGS, self.cgroup.clone_target()) {
            Err(Errno::BUSY) => {
                let nested = self.cgroup.containing(self.init_pid).ok_or(Errno::BUSY)?;
                syscall::clone3(NO_FLAGS, Some(nested.as_fd()))
            }
            forked => forked,
        }
    }

    /// Starts a process that enters the container and executes the program.
    fn enter(&self, client: u64, kind: Kind, program: &ExecSpec, streams: Streams) -> Result<Exec> {
        let (channel, child_channel) = syscall::message_channel().during(Step::Shim, "channel")?;
        let entering = EnterContainer {
            config: self.config,
            exec_spec: program,
            init_pid: self.init_pid,
            channel: child_channel,
            streams,
        };
        let entering_pid = match self.fork() {
            Ok(Forked::Child) => entering.run(),
            Ok(Forked::Parent(pid)) => pid,
            Err(errno) => return Err(errno).during(Step::Clone, "exec process"),
        };
        // This closes the shim's copies of the child's descriptors.
        drop(entering);
        if let Err(error) = self.cgroup.admit(entering_pid) {
            // The shim's main loop reaps the killed process.
            let _ = syscall::kill(entering_pid, libc::SIGKILL);
            return Err(error);
        }
        // If the write fails, the entering process has exited, which the shim notices by itself.
        let _ = rustix::io::write(&channel, &[ADMITTED]);
        Ok(Exec {
            client: Some(client),
            kind,
            pid: entering_pid,
            has_program_pid: false,
            channel: Some(channel),
            error: None,
            output_pipe: None,
            is_output_closed: false,
            output: Vec::new(),
            kill_at_ms: None,
            was_killed: false,
        })
    }
}

/// Refuses another program if `running` programs of its kind have reached their limit.
fn check_exec_limit(running: usize, max: usize) -> Result<()> {
    if running < max {
        return Ok(());
    }
    let reason = format!("the limit of {max} exec processes is reached");
    Err(RuntimeError::refuse(Step::Exec, "exec process", reason))
}

/// Creates a pipe: its reading end for the shim, and the program's streams, which write to it.
fn piped_streams() -> Result<(OwnedFd, Streams)> {
    let (pipe, output) = pipe_with(PipeFlags::CLOEXEC).during(Step::Stdio, "pipe")?;
    syscall::set_nonblocking(&pipe).during(Step::Stdio, "pipe")?;
    let streams = Streams { input: None, output, errors: None };
    Ok((pipe, streams))
}

/// Returns the streams that came with a request, if there are any.
fn client_streams(program: &ExecSpec, descriptors: Vec<OwnedFd>) -> Result<Option<Streams>> {
    let count = descriptors.len();
    let mut descriptors = descriptors.into_iter();
    let output = descriptors.next();
    let errors = descriptors.next();
    let input = descriptors.next();
    // A terminal needs one socket. Otherwise there are stdout, stderr and possibly stdin.
    let expected = match program.terminal {
        Some(_) => 1,
        None => 2 + usize::from(program.has_input),
    };
    match output {
        None if program.terminal.is_none() => Ok(None),
        Some(output) if count == expected => Ok(Some(Streams { input, output, errors })),
        Some(_) | None => {
            let reason = format!("{count} descriptors instead of {expected}");
            Err(RuntimeError::refuse(Step::Stdio, "exec process", reason))
        }
    }
}

impl Exec {
    fn into_final_reply(self, status: WaitStatus) -> Reply {
        let is_session = self.kind == Kind::Session;
        let output = match self.error {
            Some(fault) if is_session => return Reply::Failed { fault },
            // For a timed program, the error takes the place of the output.
            Some(error) => error.to_string(),
            None if is_session && !self.has_program_pid => {
                let reason = "it exited before it was ready, possibly because it ran out of memory";
                let fault = RuntimeError::refuse(Step::Clone, "exec process", reason);
                return Reply::Failed { fault };
            }
            None => String::from_utf8_lossy(&self.output).into_owned(),
        };
        Reply::Executed { code: syscall::exit_code(status), output, timed_out: self.was_killed }
    }

    /// Reads available output, also beyond the limit, so that the program does not block. Programs
    /// can write faster than the shim reads, so it continues in the next turn.
    fn read(&mut self) {
        let Some(pipe) = &self.output_pipe else { return };
        if self.is_output_closed {
            return;
        }
        let mut buffer = [0; READ_BYTES];
        for _ in 0..TURN_READS_MAX {
            match rustix::io::read(pipe, &mut buffer) {
                Ok(count @ 1..) => {
                    let room = EXEC_OUTPUT_BYTES_MAX - self.output.len();
                    self.output.extend_from_slice(&buffer[..count.min(room)]);
                }
                Err(Errno::AGAIN | Errno::INTR) => return,
                Ok(0) | Err(_) => {
                    // The descriptor is kept: closing a terminal would send SIGHUP to its program.
                    self.is_output_closed = true;
                    return;
                }
            }
        }
    }

    /// Starts the program when the entering process is ready, and notes when it is executed. Does
    /// not wait: entering can take long, because it resolves files of the container.
    fn advance_start(&mut self, clients: &mut Clients) {
        let readable = self.channel.as_ref().filter(|channel| syscall::is_readable(channel));
        let Some(channel) = readable else { return };
        match read_message(channel) {
            Ok(Some(Message::Ready)) if !self.has_program_pid => {
                let (pid, error) = start_program(channel);
                // Without a program, the exit of the entering process is the result.
                self.pid = pid.unwrap_or(self.pid);
                self.has_program_pid = pid.is_some();
                self.error = error;
            }
            Ok(Some(Message::Failed(error))) => self.error = Some(error),
            // These messages belong to the init process, or were handled in `start_program`.
            Ok(Some(Message::Terminal | Message::Ready | Message::Program { .. })) => {}
            // The channel has closed.
            Ok(None) | Err(_) => self.finish_start(clients),
        }
    }

    /// Reports that the program was executed, if it was and the client expects it.
    fn finish_start(&mut self, clients: &mut Clients) {
        let was_starting = self.channel.take().is_some();
        if was_starting
            && self.kind == Kind::Session
            && self.has_program_pid
            && self.error.is_none()
            && let Some(client) = self.client
        {
            let pid = Some(self.pid);
            clients.send_reply(client, &Reply::Done { pid });
        }
    }

    /// Signals the program's process group, or only the process if it does not lead a group yet.
    fn signal(&self, signal: i32) -> rustix::io::Result<()> {
        syscall::kill(-self.pid, signal).or_else(|_| syscall::kill(self.pid, signal))
    }
}

/// Lets the entering process start the program. Returns the PID of the program's process, if one
/// was created as a child of the shim, and the error, if executing the program has already failed.
fn start_program(channel: &OwnedFd) -> (Option<i32>, Option<RuntimeError>) {
    // If the write fails, the entering process has exited, which the shim notices by itself.
    if rustix::io::write(channel, &[START]).is_err() {
        return (None, None);
    }
    // The program's process can report its error before the entering process reports the PID.
    let (received, error) = match read_message(channel) {
        Ok(Some(Message::Failed(error))) => (read_message(channel), Some(error)),
        received => (received, None),
    };
    let pid = match received {
        Ok(Some(Message::Program { pid })) => Pid::from_raw(pid),
        Ok(_) | Err(_) => None,
    };
    // The container could have sent any PID. `waitid` only succeeds for a child of the shim.
    let flags = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    let child = pid.filter(|pid| waitid(WaitId::Pid(*pid), flags).is_ok());
    (child.map(Pid::as_raw_pid), error)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A health check of a hostile image can write faster than the shim reads.
    #[test]
    fn endless_output_does_not_block() {
        let mut exec = exec_with_output(std::fs::File::open("/dev/zero").unwrap().into());
        exec.read();
        assert_eq!(exec.output.len(), EXEC_OUTPUT_BYTES_MAX);
    }

    /// Polling a closed pipe would use a whole processor until the program exits.
    #[test]
    fn closed_output_is_no_longer_polled() {
        let (pipe, streams) = piped_streams().unwrap();
        let mut execs = Execs(vec![exec_with_output(pipe)]);
        assert_eq!(execs.descriptors().count(), 1);
        drop(streams);
        execs.0[0].read();
        assert_eq!(execs.descriptors().count(), 0);
    }

    /// If the PID were lost, the result would be the exit code 0 of the entering process, and a
    /// health check whose program does not exist would pass.
    #[test]
    fn error_can_arrive_before_the_pid() {
        let (channel, theirs) = syscall::message_channel().unwrap();
        let mut program = std::process::Command::new("true").spawn().unwrap();
        let pid = i32::try_from(program.id()).unwrap();
        let error = RuntimeError::errno(Step::Exec, "/missing", Errno::NOENT);
        for message in [Message::Failed(error), Message::Program { pid }] {
            rustix::io::write(&theirs, &serde_json::to_vec(&message).unwrap()).unwrap();
        }
        let (started, error) = start_program(&channel);
        program.wait().unwrap();
        assert_eq!(started, Some(pid));
        assert!(error.unwrap().to_string().contains("/missing"));
    }

    fn exec_with_output(pipe: OwnedFd) -> Exec {
        Exec {
            client: None,
            kind: Kind::Timed,
            pid: 0,
            has_program_pid: false,
            channel: None,
            error: None,
            output_pipe: Some(pipe),
            is_output_closed: false,
            output: Vec::new(),
            kill_at_ms: None,
            was_killed: false,
        }
    }
}
