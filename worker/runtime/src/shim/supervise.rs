//! Supervises a container from its creation to its exit.
//!
//! One thread polls all descriptors, and after any event advances every part without blocking. The
//! *init process*, the container's first one, waits in [`Phase::Created`] until a client requests
//! the start, and then executes the program. Its exit ends the loop.

use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};

use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;
use rustix::process::{WaitOptions, WaitStatus, wait};
use types::container_spec::Signal;

use super::SIGNALS;
use super::attach::{AttachedClient, AttachedClients};
use super::clients::{ClientRequest, Clients};
use super::exec::{Execs, RunningContainer};
use super::hold::HoldWatch;
use super::launch::{InitProcess, Launched, read_message};
use super::output::{Buffers, Output};
use crate::cgroup::{Cgroup, FreezerState};
use crate::control::{PROTOCOL, Phase, Reply, Request, UNKNOWN_REQUEST};
use crate::error::{ErrorContext, Result, RuntimeError, Step};
use crate::init::{Message, START};
use crate::log::{OutputLog, Stream};
use crate::spec::Namespace;
use crate::state::{self, EXIT_FILE, ExitStatus, LOG_DIR, SOCKET_FILE, ShimConfig};
use crate::syscall;

/// Delay after a start or output until unused memory is returned to the system.
const RELEASE_AFTER_MS: u64 = 1000;
/// Longest wait of a container with a lease. Timeouts stand still while the machine is suspended.
const LEASE_CHECK_MS: u64 = 1000;

const DONE: Reply = Reply::Done { pid: None };

struct Supervisor {
    config: ShimConfig,
    /// PID of the init process.
    pid: i32,
    cgroup: Cgroup,
    phase: Phase,
    /// Socket to the init process, until its program runs.
    init_channel: Option<OwnedFd>,
    /// IDs of the connections that wait for the start.
    start_waiters: Vec<u64>,
    /// Becomes readable when a signal arrives, for example after a child has exited.
    signals: OwnedFd,
    listener: UnixListener,
    clients: Clients,
    execs: Execs,
    attached: AttachedClients,
    /// Writing end of the program's standard input, if the spec keeps that open.
    stdin: Option<OwnedFd>,
    /// Standard output, or the terminal if there is one, and standard error.
    outputs: [Output; 2],
    buffers: Buffers,
    log: OutputLog,
    exec_error: Option<RuntimeError>,
    /// Time at which the grace period of a stop ends.
    kill_at_ms: Option<u64>,
    /// Time at which unused memory is returned to the system.
    release_at_ms: Option<u64>,
    /// Ends a temporary pause (a *hold*) if the daemon that has paused the container dies.
    hold: HoldWatch,
    /// The time since the boot at which the container is killed, see [`Request::Lease`].
    lease_end_ms: Option<u64>,
    /// A pidfd of the spec's `network_owner`, which becomes readable when that exits.
    network_owner: Option<OwnedFd>,
}

/// Supervises a created container. Returns after it has exited and only its directory is left.
pub(super) fn supervise(launched: Launched, config: ShimConfig) -> Result<()> {
    let Launched { cgroup, init } = launched;
    let InitProcess { pid, channel, stdin, stdout, stderr, listener } = init;
    let log = OutputLog::open(PathBuf::from(LOG_DIR), &config.spec.log, pid)
        .during(Step::Shim, "logs")?;
    let output = |pipe, stream| Output::new(pipe, stream).during(Step::Stdio, "pipes");
    let network_owner = config.spec.network_owner.and_then(|owner| owner.open());
    let is_orphaned = config.spec.network_owner.is_some() && network_owner.is_none();
    let mut supervisor = Supervisor {
        config,
        pid,
        cgroup,
        phase: Phase::Created,
        init_channel: Some(channel),
        start_waiters: Vec::new(),
        signals: syscall::signal_descriptor(&SIGNALS).during(Step::Shim, "signals")?,
        listener,
        clients: Clients::default(),
        execs: Execs::default(),
        attached: AttachedClients::default(),
        stdin,
        outputs: [output(stdout, Stream::Stdout)?, output(stderr, Stream::Stderr)?],
        buffers: Buffers::default(),
        log,
        exec_error: None,
        kill_at_ms: None,
        release_at_ms: None,
        hold: HoldWatch::default(),
        lease_end_ms: None,
        network_owner,
    };
    if is_orphaned {
        supervisor.end_without_network();
    }
    loop {
        if let Some(status) = supervisor.run_once()? {
            return supervisor.finish(status);
        }
    }
}

impl Supervisor {
    /// Waits for an event and handles it. Returns the status of the init process if it has exited.
    fn run_once(&mut self) -> Result<Option<WaitStatus>> {
        self.wait_for_events()?;
        if self.network_owner.take_if(|owner| syscall::is_readable(owner)).is_some() {
            self.end_without_network();
        }
        let now_ms = syscall::monotonic_ms();
        if is_due(self.kill_at_ms, now_ms) {
            self.kill_at_ms = None;
            // The init process may have exited.
            let _ = syscall::kill(self.pid, libc::SIGKILL);
        }
        if is_due(self.release_at_ms, now_ms) {
            self.release_at_ms = None;
            self.buffers = Buffers::default();
            self.log.shrink();
            syscall::release_unused_memory();
        }
        self.enforce_lease();
        self.hold.advance(&self.cgroup, now_ms);
        self.copy_output(now_ms);
        self.log.advance(now_ms);
        self.execs.advance(now_ms, &mut self.clients);
        self.read_from_init();
        self.clients.accept(&self.listener);
        for request in self.clients.read() {
            self.serve(request);
        }
        self.execs.hang_up(&self.clients, now_ms);
        let has_input_ended = self.attached.advance(&mut self.clients);
        if has_input_ended {
            // Closing the pipe gives the program the end of its input.
            self.stdin = None;
        }
        drain_signals(&self.signals);
        Ok(self.reap())
    }

    fn enforce_lease(&mut self) {
        if self.lease_end_ms.take_if(|end_ms| *end_ms <= syscall::boot_time_ms()).is_some() {
            let reason = "no manager has renewed its lease, so another node may take over";
            self.abort(RuntimeError::refuse(Step::Exec, "the program", reason));
        }
    }

    /// Without its owner, the namespace may have lost a tunnel, so there is no grace period.
    fn end_without_network(&mut self) {
        self.abort(RuntimeError::refuse(
            Step::NetworkOwnerDied,
            "namespace",
            "its owner has exited",
        ));
    }

    fn abort(&mut self, error: RuntimeError) {
        self.exec_error = Some(error);
        // The container may have ended. A paused one only dies when it is thawed.
        let _ = syscall::kill(self.pid, libc::SIGKILL);
        let _ = self.cgroup.set_freezer_state(FreezerState::Thawed);
    }

    fn copy_output(&mut self, now_ms: u64) {
        let Self { outputs, buffers, log, attached, .. } = self;
        for output in outputs {
            if may_read_output(log, attached) && output.copy_once(buffers, log, attached) > 0 {
                self.release_at_ms = Some(now_ms + RELEASE_AFTER_MS);
            }
        }
    }

    fn wait_for_events(&self) -> Result<()> {
        let mut readable = vec![self.signals.as_fd()];
        if self.clients.has_room() {
            readable.push(self.listener.as_fd());
        }
        if may_read_output(&self.log, &self.attached) {
            readable.extend(self.outputs.iter().filter_map(Output::pipe));
        }
        readable.extend(self.execs.descriptors());
        readable.extend(self.init_channel.iter().map(|channel| channel.as_fd()));
        readable.extend(self.network_owner.iter().map(|owner| owner.as_fd()));
        readable.extend(self.clients.sockets());
        let mut watched: Vec<_> =
            readable.into_iter().map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN)).collect();
        watched.extend(self.log.poll_fd());
        watched.extend(self.attached.events());
        let deadlines_ms = [
            self.kill_at_ms,
            self.release_at_ms,
            self.hold.deadline_ms(),
            self.lease_end_ms.map(|_| syscall::monotonic_ms() + LEASE_CHECK_MS),
            self.execs.deadline_ms(),
            self.log.deadline_ms(),
        ];
        let timeout = deadlines_ms.into_iter().flatten().min().map(|deadline_ms| {
            syscall::timespec_of_ms(deadline_ms.saturating_sub(syscall::monotonic_ms()))
        });
        match poll(&mut watched, timeout.as_ref()) {
            Ok(_) | Err(Errno::INTR) => Ok(()),
            Err(errno) => Err(RuntimeError::errno(Step::Shim, "wait for events", errno)),
        }
    }

    /// Reads the init process's channel, which reports a failed execution or closes on success.
    fn read_from_init(&mut self) {
        let readable = self.init_channel.as_ref().filter(|channel| syscall::is_readable(channel));
        let Some(channel) = readable else { return };
        match read_message(channel) {
            Ok(Some(Message::Failed(error))) => self.exec_error = Some(error),
            // These messages only occur during the creation, or in another channel.
            Ok(Some(Message::Ready | Message::Terminal | Message::Program { .. })) => {}
            Ok(None) | Err(_) => {
                self.init_channel = None;
                // After an error the process exits, which answers the waiting clients.
                if self.exec_error.is_none() && self.phase == Phase::Running {
                    for client in std::mem::take(&mut self.start_waiters) {
                        self.clients.send_reply(client, &DONE);
                    }
                }
            }
        }
    }

    fn serve(&mut self, ClientRequest { client_id, request, descriptors }: ClientRequest) {
        match self.reply_to(client_id, request, descriptors) {
            Ok(Some(reply)) => self.clients.send_reply(client_id, &reply),
            Ok(None) => {}
            Err(fault) => self.clients.send_reply(client_id, &Reply::Failed { fault }),
        }
    }

    /// Handles a request. Returns `None` if it is answered later, when a program starts or exits.
    fn reply_to(
        &mut self,
        client: u64,
        request: Request,
        descriptors: Vec<OwnedFd>,
    ) -> Result<Option<Reply>> {
        let done = |()| Some(DONE);
        let later = |()| None;
        match request {
            Request::Start => {
                self.start()?;
                self.start_waiters.push(client);
                Ok(None)
            }
            Request::Signal { signal } => self.signal_init(signal).map(done),
            Request::Stop { signal, grace_ms } => self.stop(signal, grace_ms).map(done),
            Request::Exec { args, timeout_ms } => self
                .exec(|execs, container| execs.start_timed(client, container, args, timeout_ms))
                .map(later),
            Request::Spawn { program } => {
                // A long-lived connection, a *session*, does not count towards the limit.
                self.clients.mark_as_session(client);
                self.exec(|execs, container| {
                    execs.start_session(client, container, &program, descriptors)
                })
                .map(later)
            }
            Request::SignalSpawned { signal } => self.execs.signal(client, signal).map(done),
            Request::Detach => self.execs.detach(client, descriptors.into_iter().next()).map(done),
            Request::Attach { has_input } => {
                self.attach(client, has_input, descriptors)?;
                Ok(Some(Reply::Attached { at_ns: syscall::now_ns() }))
            }
            Request::State => {
                // The daemon also sends this request to make the shim notice a new hold.
                self.hold.start_watching(syscall::monotonic_ms());
                Ok(Some(Reply::State { phase: self.phase, pid: self.pid }))
            }
            Request::Lease { until_ms, may_extend } => {
                let earlier_ms = self.lease_end_ms.filter(|_| !may_extend);
                self.lease_end_ms = earlier_ms.into_iter().chain(until_ms).min();
                Ok(Some(DONE))
            }
            Request::Wait => {
                self.clients.add_exit_wait(client);
                Ok(None)
            }
            Request::Unknown => {
                let reason = format!(
                    "this container was started by an earlier version (protocol {PROTOCOL})"
                );
                Err(RuntimeError::refuse(Step::Shim, UNKNOWN_REQUEST, reason))
            }
        }
    }

    fn start(&mut self) -> Result<()> {
        let (Phase::Created, Some(channel)) = (self.phase, &self.init_channel) else {
            let reason = "it has already been started";
            return Err(RuntimeError::refuse(Step::Exec, "the program", reason));
        };
        rustix::io::write(channel, &[START]).during(Step::Exec, "the program")?;
        self.phase = Phase::Running;
        self.release_at_ms = Some(syscall::monotonic_ms() + RELEASE_AFTER_MS);
        Ok(())
    }

    /// Starts a program in the running container.
    fn exec(
        &mut self,
        start: impl FnOnce(&mut Execs, &RunningContainer<'_>) -> Result<()>,
    ) -> Result<()> {
        if self.phase != Phase::Running {
            let reason = "the container is not running";
            return Err(RuntimeError::refuse(Step::Exec, "exec process", reason));
        }
        self.release_at_ms = Some(syscall::monotonic_ms() + RELEASE_AFTER_MS);
        let container =
            RunningContainer { config: &self.config, init_pid: self.pid, cgroup: &self.cgroup };
        start(&mut self.execs, &container)
    }

    /// Connects a client to the container's own program.
    fn attach(&mut self, client: u64, has_input: bool, descriptors: Vec<OwnedFd>) -> Result<()> {
        let spec = &self.config.spec;
        let stdin = if has_input { self.stdin.as_ref() } else { None };
        // A terminal has one descriptor for input and output.
        let [stdout, _] = &self.outputs;
        let program_input = if spec.tty { stdout.pipe() } else { stdin.map(AsFd::as_fd) };
        let mut attached = AttachedClient::new(client, descriptors, program_input)?;
        // A client that attaches before the start runs the program like a command in its shell: the
        // program waits for it to read, and by default its input ends with that of the client.
        let is_before_start = self.phase == Phase::Created;
        attached.blocks_program = is_before_start;
        attached.ends_input = spec.stdin_once.unwrap_or(is_before_start) && stdin.is_some();
        for output in &self.outputs {
            output.send_incomplete_line(&mut attached);
        }
        self.attached.add(attached)?;
        self.clients.mark_as_session(client);
        self.clients.add_exit_wait(client);
        Ok(())
    }

    fn signal_init(&self, signal: i32) -> Result<()> {
        if !(1..=Signal::MAX).contains(&signal) {
            return Err(RuntimeError::refuse(Step::Signal, signal, "unknown signal"));
        }
        syscall::kill(self.pid, signal).during(Step::Signal, signal)
    }

    fn stop(&mut self, signal: i32, grace_ms: u64) -> Result<()> {
        // Before its program runs, the init process would not receive the signal: the kernel drops
        // signals without a handler.
        if self.phase == Phase::Created || grace_ms == 0 {
            return self.signal_init(libc::SIGKILL);
        }
        let kill_at_ms = syscall::monotonic_ms().saturating_add(grace_ms);
        // A later stop can only shorten the remaining time.
        self.kill_at_ms = Some(kill_at_ms.min(self.kill_at_ms.unwrap_or(u64::MAX)));
        self.signal_init(signal)
    }

    /// Reaps the init process, executed programs and orphans. `wait` only fails without children.
    fn reap(&mut self) -> Option<WaitStatus> {
        loop {
            match wait(WaitOptions::NOHANG) {
                Ok(Some((pid, status))) if pid.as_raw_pid() == self.pid => return Some(status),
                Ok(Some((pid, status))) => {
                    self.execs.on_process_exit(pid.as_raw_pid(), status, &mut self.clients);
                }
                Ok(None) | Err(_) => return None,
            }
        }
    }

    /// Records and reports the exit status, and cleans up.
    fn finish(mut self, wait_status: WaitStatus) -> Result<()> {
        if self.config.spec.pid != Namespace::Own {
            // Without its own PID namespace, other processes survive. `remove` reports a failure.
            let _ = self.cgroup.kill();
        }
        for output in &mut self.outputs {
            output.drain(&mut self.buffers, &mut self.log, &mut self.attached);
        }
        self.attached.finish();
        self.log.finish();
        // An error may have arrived right before the exit. The exit has closed the channel.
        while self.exec_error.is_none() && self.init_channel.is_some() {
            self.read_from_init();
        }
        let status = self.exit_status(wait_status);
        // On a full disk the status cannot be recorded in the container's directory, but it is
        // still reported to connected clients. A status that the daemon has written stays.
        let written = state::write_first(Path::new("."), EXIT_FILE, &status);
        for client in std::mem::take(&mut self.start_waiters) {
            let reply = match &status.error {
                Some(fault) => Reply::Failed { fault: fault.clone() },
                // The program ran, even if only briefly.
                None => DONE,
            };
            self.clients.send_reply(client, &reply);
        }
        let exited = Reply::Exited { status };
        self.execs.report_exit(&mut self.clients, &exited);
        self.clients.report_exit(&exited);
        // New clients read the directory from now on. Those of a leftover socket are refused too.
        let _ = std::fs::remove_file(SOCKET_FILE);
        self.cgroup.remove()?;
        written.map(drop)
    }

    fn exit_status(&self, status: WaitStatus) -> ExitStatus {
        let code_of_error = self.exec_error.as_ref().map(RuntimeError::exit_code);
        ExitStatus {
            code: code_of_error.unwrap_or_else(|| syscall::exit_code(status)),
            signal: status.terminating_signal(),
            oom_killed: self.cgroup.oom_kills() > 0,
            finished_at_ns: syscall::now_ns(),
            error: self.exec_error.clone(),
        }
    }
}

/// Whether output may be read. If not, a slow log server or attached client holds it back.
fn may_read_output(log: &OutputLog, attached: &AttachedClients) -> bool {
    log.has_room() && attached.may_read_output()
}

fn is_due(at_ms: Option<u64>, now_ms: u64) -> bool {
    at_ms.is_some_and(|at_ms| at_ms <= now_ms)
}

/// Discards pending signals. They only wake the loop, which reaps children in every turn.
fn drain_signals(signals: &OwnedFd) {
    let mut buffer = [0; 1024];
    while rustix::io::read(signals, &mut buffer).is_ok_and(|count| count > 0) {}
}
