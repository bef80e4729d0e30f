//! Programs in a container that are connected to this process.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;

use rustix::io::Errno;
use rustix::termios::isatty;
use tokio::io::unix::AsyncFd;

use super::connection::{Connection, is_gone};
use crate::control::{Reply, Request};
use crate::spec::{ExecSpec, TerminalSize};
use crate::syscall;

/// Maximum size in bytes of one chunk of output.
const OUTPUT_BYTES_MAX: usize = 32 << 10;
/// Maximum output that is read after the program has exited: the content of two pipes of 1 MiB.
/// Without a limit, its background processes could keep the stream going forever.
const AFTER_EXIT_BYTES_MAX: usize = 2 << 20;
/// Maximum output that an attached client has not read yet, in bytes for each stream.
const ATTACHED_BYTES_MAX: usize = 1 << 20;
/// Exit code of a program that was killed with its container: 128 + SIGKILL.
const KILLED_EXIT_CODE: i32 = 137;

/// A program in a container whose streams are connected to this process: a spawned program, which
/// receives SIGHUP if this is dropped, or the container's own program after an attach.
#[derive(Debug)]
pub struct ExecProcess {
    /// PID on the host of a spawned program. `None` after an attach.
    pub pid: Option<i32>,
    connection: Connection,
    input: Input,
    output: Option<Stream>,
    errors: Option<Stream>,
    /// The master side of the program's terminal, if it has one.
    terminal: Option<OwnedFd>,
    /// When this process attached to the container's own program; `None` for a spawned program.
    attached_at_ns: Option<u64>,
    /// The final event, once the shim has announced it. Remaining output is returned before it.
    final_event: Option<ExecEvent>,
    /// Output that may still be read after the exit, in bytes.
    after_exit_bytes: usize,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ExecEvent {
    /// Standard output, or the output of the terminal.
    Output(Vec<u8>),
    /// Standard error.
    Errors(Vec<u8>),
    /// All input was written.
    InputWritten,
    /// The program has exited with this code, or 128 + signal number. There is no further output.
    Exited(i32),
    /// The program continues without this process, which has read its output too slowly.
    Disconnected,
}

/// This process's ends of a program's streams, until [`Self::connect`] makes an [`ExecProcess`].
pub(super) enum NewStreams {
    /// The socket on which the master side of the terminal arrives.
    Terminal(UnixStream),
    Pipes {
        input: Option<OwnedFd>,
        output: OwnedFd,
        errors: OwnedFd,
    },
    /// The streams of the container's own program. Its terminal or input arrives on `socket`.
    Attached {
        socket: UnixStream,
        has_input: bool,
        output: OwnedFd,
        errors: OwnedFd,
    },
    /// The output is discarded.
    None,
}

impl NewStreams {
    /// Creates streams. Also returns the ends for the program, as [`Request::Spawn`] expects them.
    pub(super) fn new(program: &ExecSpec) -> io::Result<(Self, Vec<OwnedFd>)> {
        if program.terminal.is_some() {
            let (ours, theirs) = UnixStream::pair()?;
            return Ok((Self::Terminal(ours), vec![theirs.into()]));
        }
        let (output, their_output) = io::pipe()?;
        let (errors, their_errors) = io::pipe()?;
        let mut theirs = vec![their_output.into(), their_errors.into()];
        let input = if program.has_input {
            let (their_input, input) = io::pipe()?;
            theirs.push(their_input.into());
            Some(input.into())
        } else {
            None
        };
        let ours = Self::Pipes { input, output: output.into(), errors: errors.into() };
        Ok((ours, theirs))
    }

    /// Creates streams for the container's own program. Also returns the ends for
    /// [`Request::Attach`].
    pub(super) fn attached(has_input: bool) -> io::Result<(Self, [OwnedFd; 3])> {
        let (output, their_output) = io::pipe()?;
        let (errors, their_errors) = io::pipe()?;
        for pipe in [&output, &errors] {
            // This fails if the user has too many pipes. The default size also works, but a slow
            // client is disconnected sooner.
            let _ = rustix::pipe::fcntl_setpipe_size(pipe, ATTACHED_BYTES_MAX);
        }
        let (socket, their_socket) = UnixStream::pair()?;
        let theirs = [their_output.into(), their_errors.into(), their_socket.into()];
        let ours =
            Self::Attached { socket, has_input, output: output.into(), errors: errors.into() };
        Ok((ours, theirs))
    }

    /// Connects this process to the program. `attached_at_ns` is `None` for a spawned program.
    pub(super) fn connect(
        self,
        connection: Connection,
        attached_at_ns: Option<u64>,
    ) -> io::Result<ExecProcess> {
        let mut input_socket = None;
        let mut terminal = None;
        let (input, output, errors) = match self {
            Self::Terminal(socket) => {
                let master = receive_end(&socket)?.ok_or(io::ErrorKind::UnexpectedEof)?;
                let input = master.try_clone()?;
                let output = master.try_clone()?;
                terminal = Some(master);
                (Some(input), Some(output), None)
            }
            Self::Pipes { input, output, errors } => (input, Some(output), Some(errors)),
            Self::Attached { socket, has_input, output, errors } => {
                // The shim sends the master side of the terminal, the input pipe, or nothing.
                let input = match receive_end(&socket)? {
                    Some(master) if isatty(&master) => {
                        let duplicate = has_input.then(|| master.try_clone()).transpose()?;
                        terminal = Some(master);
                        duplicate
                    }
                    pipe => pipe,
                };
                input_socket = Some(socket);
                (input, Some(output), Some(errors))
            }
            Self::None => (None, None, None),
        };
        let stream = |end: Option<OwnedFd>| end.map(Stream::new).transpose();
        Ok(ExecProcess {
            pid: None,
            connection,
            input: Input { stream: stream(input)?, socket: input_socket, ..Input::default() },
            output: stream(output)?,
            errors: stream(errors)?,
            terminal,
            attached_at_ns,
            final_event: None,
            after_exit_bytes: AFTER_EXIT_BYTES_MAX,
        })
    }
}

/// Receives the descriptor of a terminal or input, if one was sent. It need not wait, because the
/// descriptor is sent before the reply of the shim.
fn receive_end(socket: &UnixStream) -> io::Result<Option<OwnedFd>> {
    socket.set_nonblocking(true)?;
    let mut received = Vec::new();
    let mut carrier_byte = [0];
    match fd_socket::receive(socket, &mut carrier_byte, &mut received) {
        Err(error) if error.kind() != io::ErrorKind::WouldBlock => Err(error),
        Ok(_) | Err(_) => Ok(received.pop()),
    }
}

impl ExecProcess {
    /// Waits for the next event, and writes the input meanwhile. Cancel safe.
    pub async fn next(&mut self) -> io::Result<ExecEvent> {
        loop {
            if self.may_finish()
                && let Some(final_event) = self.final_event.clone()
            {
                return Ok(self.take_output_after_exit().unwrap_or(final_event));
            }
            tokio::select! {
                bytes = read(&mut self.output) => if let Some(bytes) = bytes {
                    return Ok(ExecEvent::Output(bytes));
                },
                bytes = read(&mut self.errors) => if let Some(bytes) = bytes {
                    return Ok(ExecEvent::Errors(bytes));
                },
                () = self.input.write() => return Ok(ExecEvent::InputWritten),
                reply = self.connection.next_reply(), if self.final_event.is_none() => {
                    self.final_event = self.final_event_of(reply)?;
                }
            }
        }
    }

    /// Whether this is the container's own program, as opposed to a spawned one.
    fn is_attached(&self) -> bool {
        self.attached_at_ns.is_some()
    }

    /// Whether the final event may be returned. Attached streams are read to their end first. The
    /// streams of a spawned program are not, because its background processes can keep them open.
    fn may_finish(&self) -> bool {
        let is_at_eof =
            |stream: &Option<Stream>| stream.as_ref().is_none_or(|stream| stream.is_at_eof);
        !self.is_attached() || (is_at_eof(&self.output) && is_at_eof(&self.errors))
    }

    /// The final event, if this reply of the shim announces it.
    fn final_event_of(&self, reply: io::Result<Reply>) -> io::Result<Option<ExecEvent>> {
        let event = match reply {
            Ok(Reply::Executed { code, .. }) => ExecEvent::Exited(code),
            Ok(Reply::Exited { status }) if self.is_attached() => ExecEvent::Exited(status.code),
            // The container has exited, which kills a spawned program.
            Ok(Reply::Exited { .. }) => ExecEvent::Exited(KILLED_EXIT_CODE),
            Ok(Reply::Disconnected) => ExecEvent::Disconnected,
            // These answer `signal`. A failure is ignored, because the program may be exiting.
            Ok(Reply::Done { .. } | Reply::Failed { .. }) => return Ok(None),
            // These answer no request of this connection.
            Ok(Reply::State { .. } | Reply::Attached { .. }) => return Ok(None),
            // The shim has died, and the container with it.
            Err(error) if is_gone(&error) => ExecEvent::Exited(KILLED_EXIT_CODE),
            Err(error) => return Err(error),
        };
        Ok(Some(event))
    }

    /// For the container's own program, the time in nanoseconds since the epoch since which this
    /// process receives its output. The log has the earlier lines.
    pub fn attached_at_ns(&self) -> Option<u64> {
        self.attached_at_ns
    }

    /// Adds input for the program, which [`Self::next`] writes. Callers limit it with
    /// [`Self::pending_input`].
    pub fn write(&mut self, bytes: &[u8]) {
        if self.input.stream.is_some() {
            self.input.pending.extend_from_slice(bytes);
        }
    }

    /// Size in bytes of the input that was not written yet.
    pub fn pending_input(&self) -> usize {
        self.input.pending.len()
    }

    /// Closes standard input after everything was written. A terminal stays open.
    pub fn close_input(&mut self) {
        self.input.is_closing = true;
        if self.input.pending.is_empty() {
            self.input.close();
        }
    }

    /// Resizes the terminal, if there is one.
    pub fn resize(&self, size: TerminalSize) -> io::Result<()> {
        let Some(terminal) = &self.terminal else { return Ok(()) };
        Ok(size.apply_to(terminal)?)
    }

    /// Sends a signal to a spawned program's process group, or to the container's own program.
    pub async fn signal(&mut self, signal: i32) -> io::Result<()> {
        let request = match self.attached_at_ns {
            None => Request::SignalSpawned { signal },
            Some(_) => Request::Signal { signal },
        };
        ignore_shim_exit(self.connection.send(&[request]).await)
    }

    /// Lets the program continue without this process.
    pub async fn detach(mut self) -> io::Result<()> {
        if self.is_attached() {
            // The container's own program does not depend on the connection.
            return Ok(());
        }
        let terminal: Vec<BorrowedFd<'_>> = self.terminal.iter().map(AsFd::as_fd).collect();
        let detached = self.connection.send_with_descriptors(&Request::Detach, &terminal);
        ignore_shim_exit(detached.await)
    }

    /// Output that the program left in its pipes.
    fn take_output_after_exit(&mut self) -> Option<ExecEvent> {
        let mut take = |stream: &Option<Stream>| {
            if self.after_exit_bytes == 0 {
                return None;
            }
            let bytes = stream.as_ref()?.try_read().ok().filter(|bytes| !bytes.is_empty())?;
            self.after_exit_bytes = self.after_exit_bytes.saturating_sub(bytes.len());
            Some(bytes)
        };
        let output = take(&self.output).map(ExecEvent::Output);
        output.or_else(|| take(&self.errors).map(ExecEvent::Errors))
    }
}

/// Ignores that the shim has exited: [`ExecProcess::next`] reports that as an event.
fn ignore_shim_exit(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if is_gone(&error) => Ok(()),
        result => result,
    }
}

#[derive(Debug, Default)]
struct Input {
    stream: Option<Stream>,
    /// Closing this socket notifies the shim that an attached client has closed its input.
    socket: Option<UnixStream>,
    pending: Vec<u8>,
    /// Whether the input is closed as soon as `pending` is written.
    is_closing: bool,
}

impl Input {
    /// Writes the pending input. Never returns if there is none. Cancel safe.
    async fn write(&mut self) {
        if self.pending.is_empty() {
            return std::future::pending().await;
        }
        while let Some(stream) = &self.stream
            && !self.pending.is_empty()
        {
            match stream.write(&self.pending).await {
                Ok(count) => drop(self.pending.drain(..count)),
                // The program has closed its input.
                Err(_) => self.stream = None,
            }
        }
        self.pending = Vec::new();
        if self.is_closing {
            self.close();
        }
    }

    fn close(&mut self) {
        self.stream = None;
        self.socket = None;
    }
}

/// Waits for output; `None` at its end. Never returns after that. Cancel safe.
async fn read(stream: &mut Option<Stream>) -> Option<Vec<u8>> {
    let Some(open) = stream else { return std::future::pending().await };
    // A terminal returns an error after the last process has closed it.
    let bytes = open.read().await.ok().filter(|bytes| !bytes.is_empty());
    open.is_at_eof = bytes.is_none();
    bytes
}

/// This process's end of a pipe or terminal.
#[derive(Debug)]
struct Stream {
    end: AsyncFd<OwnedFd>,
    /// Whether there is no further output. The descriptor is kept even then, because closing a
    /// terminal would send SIGHUP to its program.
    is_at_eof: bool,
}

impl Stream {
    fn new(end: OwnedFd) -> io::Result<Self> {
        syscall::set_nonblocking(&end)?;
        let end = syscall::register_async(end)?;
        Ok(Self { end, is_at_eof: false })
    }

    async fn read(&self) -> io::Result<Vec<u8>> {
        if self.is_at_eof {
            return std::future::pending().await;
        }
        loop {
            let mut ready = self.end.readable().await?;
            match self.try_read() {
                Err(Errno::AGAIN) => ready.clear_ready(),
                result => return Ok(result?),
            }
        }
    }

    /// Reads available output.
    fn try_read(&self) -> rustix::io::Result<Vec<u8>> {
        let mut bytes = Vec::with_capacity(OUTPUT_BYTES_MAX);
        rustix::io::read(self, rustix::buffer::spare_capacity(&mut bytes))?;
        bytes.shrink_to_fit();
        Ok(bytes)
    }

    async fn write(&self, bytes: &[u8]) -> io::Result<usize> {
        loop {
            let mut ready = self.end.writable().await?;
            match rustix::io::write(self, bytes) {
                Err(Errno::AGAIN) => ready.clear_ready(),
                result => return Ok(result?),
            }
        }
    }
}

impl AsFd for Stream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.end.get_ref().as_fd()
    }
}
