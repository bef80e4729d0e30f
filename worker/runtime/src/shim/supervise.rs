//! Supervises a container from its creation to its exit.

use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::process::{WaitOptions, WaitStatus, wait};
use types::container_spec::Signal;

use super::SIGNALS;
use super::attach::{AttachedClient, AttachedClients};
use super::clients::{ClientRequest, Clients};
use super::exec::{Execs, RunningContainer};
use super::hold::HoldWatch;
use super::launch::{Launched, read_available_message};
use super::output::{Buffers, Output};
use crate::cgroup::Cgroup;
use crate::control::{PROTOCOL, Phase, Reply, Request};
use crate::error::{ErrorContext, Result, RuntimeError, Step};
use crate::init::{GO, Message};
use crate::log::{OutputLog, Stream};
use crate::spec::Namespace;
use crate::state::{self, EXIT_FILE, ExitStatus, LOG_DIR, SOCKET_FILE, ShimConfig};
use crate::syscall;

/// Delay after a start or output until unused memory is returned to the system.
const TRIM_AFTER_MS: u64 = 1000;

struct Supervisor {
    /// Configuration, for executing further programs.
    config: ShimConfig,
    /// PID of the init process.
    pid: i32,
    cgroup: Cgroup,
    phase: Phase,
    /// Socket to the init process, until its program runs.
    channel: Option<OwnedFd>,
    /// Clients that wait for the start.
    start_waiters: Vec<u64>,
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
    /// Error of executing the program.
    fault: Option<RuntimeError>,
    /// Time at which the grace period of a stop ends.
    kill_at_ms: Option<u64>,
    /// Time at which unused memory is returned to the system.
    trim_at_ms: Option<u64>,
    /// Ends a temporary pause (a *hold*) if the daemon that has paused the container dies.
    hold: HoldWatch,
}

/// Supervises a created container. Returns after it has exited and only its directory is left.
pub(super) fn supervise(launched: Launched, config: ShimConfig) -> Result<()> {
    let Launched { pid, cgroup, channel, stdin, stdout, stderr, listener } = launched;
    let log = OutputLog::open(PathBuf::from(LOG_DIR), &config.spec.log, pid);
    let output = |pipe, stream| Output::new(pipe, stream).during(Step::Stdio, "pipes");
    let mut supervisor = Supervisor {
        config,
        pid,
        cgroup,
        phase: Phase::Created,
        channel: Some(channel),
        start_waiters: Vec::new(),
        signals: syscall::signal_descriptor(&SIGNALS).during(Step::Shim, "signals")?,
        listener,
        clients: Clients::default(),
        execs: Execs::default(),
        attached: AttachedClients::default(),
        stdin,
        outputs: [output(stdout, Stream::Stdout)?, output(stderr, Stream::Stderr)?],
        buffers: Buffers::default(),
        log: log.during(Step::Shim, "logs")?,
        fault: None,
        kill_at_ms: None,
        trim_at_ms: None,
        hold: HoldWatch::default(),
    };
    loop {
        if let Some(status) = supervisor.turn()? {
            return supervisor.finish(status);
        }
    }
}

impl Supervisor {
    /// Waits for an event and handles it. Returns the status of the init process if it has exited.
    fn turn(&mut self) -> Result<Option<WaitStatus>> {
        self.wait_for_events()?;
        let now_ms = syscall::monotonic_ms();
        if is_due(self.kill_at_ms, now_ms) {
            self.kill_at_ms = None;
            // The init process may have exited.
            let _ = syscall::kill(self.pid, libc::SIGKILL);
        }
        if is_due(self.trim_at_ms, now_ms) {
            self.trim_at_ms = None;
            self.buffers = Buffers::default();
            self.log.shrink();
            syscall::release_unused_memory();
        }
        self.hold.advance(&self.cgroup, now_ms);
        self.pump_output(now_ms);
        self.log.advance(now_ms);
        self.execs.pump(now_ms, &mut self.clients);
        self.listen_to_init();
        self.clients.accept(&self.listener);
        for request in self.clients.read() {
            self.serve(request);
        }
        self.execs.hang_up(&self.clients, now_ms);
        let has_input_ended = self.attached.advance(&mut self.clients);
        if has_input_ended {
            self.stdin = None;
        }
        drain_signals(&self.signals);
        Ok(self.reap())
    }

    /// Copies output, unless a log server or a client has to read first.
    fn pump_output(&mut self, now_ms: u64) {
        for output in &mut self.outputs {
            let has_room = self.log.has_room() && self.attached.has_room();
            let buffers = &mut self.buffers;
            let log = &mut self.log;
            if has_room && output.pump(buffers, log, &mut self.attached) > 0 {
                self.trim_at_ms = Some(now_ms + TRIM_AFTER_MS);
            }
        }
    }

    fn wait_for_events(&self) -> Result<()> {
        let mut watched = vec![self.signals.as_fd()];
        if self.clients.has_room() {
            watched.push(self.listener.as_fd());
        }
        if self.log.has_room() && self.attached.has_room() {
            watched.extend(self.outputs.iter().filter_map(Output::pipe));
        }
        watched.extend(self.execs.descriptors());
        // The channel to the init process is `None` once the program has been executed.
        watched.extend(self.channel.iter().map(|channel| channel.as_fd()));
        watched.extend(self.clients.sockets());
        let mut watched: Vec<_> =
            watched.into_iter().map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN)).collect();
        watched.extend(self.log.event());
        watched.extend(self.attached.events());
        let deadlines_ms = [
            self.kill_at_ms,
            self.trim_at_ms,
            self.hold.deadline_ms(),
            self.execs.deadline_ms(),
            self.log.deadline_ms(),
        ];
        let deadline_ms = deadlines_ms.into_iter().flatten().min();
        let timeout = deadline_ms.map(|deadline_ms| {
            let left_ms = deadline_ms.saturating_sub(syscall::monotonic_ms());
            Timespec {
                tv_sec: i64::try_from(left_ms / 1000).unwrap_or(i64::MAX),
                tv_nsec: i64::try_from(left_ms % 1000 * 1_000_000).unwrap_or(0),
            }
        });
        match poll(&mut watched, timeout.as_ref()) {
            Ok(_) | Err(Errno::INTR) => Ok(()),
            Err(errno) => Err(RuntimeError::errno(Step::Shim, "wait for events", errno)),
        }
    }

    /// Reads the init process's channel, which reports a failed execution or closes on success.
    fn listen_to_init(&mut self) {
        let channel = self.channel.as_ref();
        let Some(message) = channel.and_then(read_available_message) else { return };
        match message {
            Ok(Some(Message::Failed(fault))) => self.fault = Some(fault),
            Ok(Some(Message::Ready | Message::Terminal | Message::Program { .. })) => {}
            Ok(None) | Err(_) => {
                self.channel = None;
                // After an error the process exits, which answers the waiting clients.
                if self.fault.is_none() && self.phase == Phase::Running {
                    for client in std::mem::take(&mut self.start_waiters) {
                        self.clients.send_reply(client, &Reply::Done { pid: None });
                    }
                }
            }
        }
    }

    /// Handles a request. The arms that return early are answered later, by a start or an exit.
    fn serve(&mut self, request: ClientRequest) {
        let ClientRequest { client, request, descriptors } = request;
        let reply = match request {
            Request::Start => match self.start() {
                Ok(()) => return self.start_waiters.push(client),
                Err(fault) => Reply::Failed { fault },
            },
            Request::Signal { signal } => self.signal_init(signal),
            Request::Stop { signal, grace_ms } => self.stop(signal, grace_ms),
            Request::Exec { args, timeout_ms } => {
                let started = self.exec(|execs, container| {
                    execs.start_timed(client, container, args, timeout_ms)
                });
                match started {
                    Ok(()) => return,
                    Err(fault) => Reply::Failed { fault },
                }
            }
            Request::Spawn { program } => {
                self.clients.mark_as_session(client);
                let started = self.exec(|execs, container| {
                    execs.start_session(client, container, &program, descriptors)
                });
                match started {
                    Ok(()) => return,
                    Err(fault) => Reply::Failed { fault },
                }
            }
            Request::SignalSpawned { signal } => to_reply(self.execs.signal(client, signal)),
            Request::Detach => to_reply(self.execs.detach(client, descriptors.into_iter().next())),
            Request::Attach { has_input } => match self.attach(client, has_input, descriptors) {
                Ok(()) => Reply::Attached { at_ns: syscall::now_ns() },
                Err(fault) => Reply::Failed { fault },
            },
            Request::State => {
                // The daemon also sends this request when it begins a hold, so the shim notices it.
                self.hold.start_watching(syscall::monotonic_ms());
                Reply::State { phase: self.phase, pid: self.pid }
            }
            Request::Wait => return self.clients.add_exit_waiter(client),
            Request::Unknown => Reply::Failed {
                fault: RuntimeError::refuse(
                    Step::Shim,
                    "request",
                    format!(
                        "this container was started by an earlier version (protocol {PROTOCOL})"
                    ),
                ),
            },
        };
        self.clients.send_reply(client, &reply);
    }

    fn start(&mut self) -> Result<()> {
        let (Phase::Created, Some(channel)) = (self.phase, &self.channel) else {
            return Err(RuntimeError::refuse(
                Step::Exec,
                "the program",
                "it has already been started",
            ));
        };
        rustix::io::write(channel, &[GO]).during(Step::Exec, "the program")?;
        self.phase = Phase::Running;
        self.trim_at_ms = Some(syscall::monotonic_ms() + TRIM_AFTER_MS);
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
        self.trim_at_ms = Some(syscall::monotonic_ms() + TRIM_AFTER_MS);
        let container =
            RunningContainer { config: &self.config, init: self.pid, cgroup: &self.cgroup };
        start(&mut self.execs, &container)
    }

    /// Connects a client to the container's own program.
    fn attach(&mut self, client: u64, has_input: bool, descriptors: Vec<OwnedFd>) -> Result<()> {
        let spec = &self.config.spec;
        let stdin = if has_input { self.stdin.as_ref() } else { None };
        // A terminal has one descriptor for input and output.
        let program_input = if spec.tty { self.outputs[0].pipe() } else { stdin.map(AsFd::as_fd) };
        let mut attached = AttachedClient::new(client, descriptors, program_input)?;
        // A client that attaches before the start runs the program like a command in its shell: the
        // program waits for it to read and, unless `stdin_once` says otherwise, shares its EOF.
        let is_before_start = self.phase == Phase::Created;
        attached.blocks_program = is_before_start;
        attached.ends_input = spec.stdin_once.unwrap_or(is_before_start) && stdin.is_some();
        for output in &self.outputs {
            output.send_incomplete_line(&mut attached);
        }
        self.attached.add(attached)?;
        self.clients.mark_as_session(client);
        self.clients.add_exit_waiter(client);
        Ok(())
    }

    fn signal_init(&self, signal: i32) -> Reply {
        if !(1..=Signal::MAX).contains(&signal) {
            let fault = RuntimeError::refuse(Step::Signal, signal, "unknown signal");
            return Reply::Failed { fault };
        }
        to_reply(syscall::kill(self.pid, signal).during(Step::Signal, signal))
    }

    fn stop(&mut self, signal: i32, grace_ms: u64) -> Reply {
        // Before its program runs, the init process would not receive the signal: the kernel drops
        // signals without a handler.
        if self.phase == Phase::Created || grace_ms == 0 {
            return self.signal_init(libc::SIGKILL);
        }
        let kill_at_ms = syscall::monotonic_ms().saturating_add(grace_ms);
        self.kill_at_ms = Some(self.kill_at_ms.map_or(kill_at_ms, |at| at.min(kill_at_ms)));
        self.signal_init(signal)
    }

    /// Reaps exited processes: the init process, executed programs, and orphans of processes that
    /// entered the container.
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
    fn finish(mut self, status: WaitStatus) -> Result<()> {
        if self.config.spec.pid != Namespace::Own {
            // The kernel only kills the other processes if the container has its own PID namespace.
            let _ = self.cgroup.kill();
        }
        for output in &mut self.outputs {
            output.drain(&mut self.buffers, &mut self.log, &mut self.attached);
        }
        self.attached.finish();
        self.log.finish();
        // An error may have arrived right before the exit.
        while self.fault.is_none() && self.channel.is_some() {
            self.listen_to_init();
        }
        let status = self.exit_status(status);
        // On a full disk the status cannot be recorded, but it is still reported to connected
        // clients.
        let written = state::write_first(Path::new("."), EXIT_FILE, &status);
        for client in std::mem::take(&mut self.start_waiters) {
            let reply = match &status.error {
                Some(fault) => Reply::Failed { fault: fault.clone() },
                // The program ran, even if only briefly.
                None => Reply::Done { pid: None },
            };
            self.clients.send_reply(client, &reply);
        }
        let exited = Reply::Exited { status };
        self.execs.report_exit(&mut self.clients, &exited);
        self.clients.report_exit(&exited);
        // New clients are rejected from now on, and read the directory instead.
        let _ = std::fs::remove_file(SOCKET_FILE);
        self.cgroup.remove().and(written.map(drop))
    }

    fn exit_status(&self, status: WaitStatus) -> ExitStatus {
        let signal = status.terminating_signal();
        let code = match (&self.fault, signal) {
            (Some(fault), _) => fault.exit_code(),
            (None, Some(signal)) => 128 + signal,
            (None, None) => status.exit_status().unwrap_or(255),
        };
        ExitStatus {
            code,
            signal,
            oom_killed: self.cgroup.oom_kills() > 0,
            finished_at_ns: syscall::now_ns(),
            error: self.fault.clone(),
        }
    }
}

fn to_reply(result: Result<()>) -> Reply {
    match result {
        Ok(()) => Reply::Done { pid: None },
        Err(fault) => Reply::Failed { fault },
    }
}

fn is_due(at_ms: Option<u64>, now_ms: u64) -> bool {
    at_ms.is_some_and(|at_ms| at_ms <= now_ms)
}

/// Discards pending signals. They only wake the loop, which reaps children in every turn.
fn drain_signals(signals: &OwnedFd) {
    let mut buffer = [0; 1024];
    while rustix::io::read(signals, &mut buffer).is_ok_and(|count| count > 0) {}
}
