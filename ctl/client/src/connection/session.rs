//! Connects the user's terminal and standard streams to a program in a container.
//!
//! A session is one call with a stream in each direction. The daemon reports how much input the
//! program has received. Standard input is only read while less than [`EXEC_INPUT_BYTES_MAX`] is
//! unconfirmed, and signals are sent before pending input. A program that never reads can therefore
//! be interrupted.
//!
//! ```text
//! swarmctl                  daemon
//! Start, or Attach      ->
//! Input("ls\n")         ->
//!                       <-  InputWritten(3)
//!                       <-  Output, Errors, ...
//! CloseInput            ->
//!                       <-  Result(exit code)
//! ```

mod terminal;

use std::collections::VecDeque;
use std::io::IsTerminal as _;

use proto::EXEC_INPUT_BYTES_MAX;
use proto::builds::builds_client::BuildsClient;
use proto::containers::containers_client::ContainersClient;
use proto::containers::exec_request::Request;
use proto::containers::exec_response::Response;
use proto::containers::{
    CloseInput, DetachExec, ExecRequest, ExecResponse, ExecResult, StartAttach, StartExec,
};
use proto::rpc::Streaming;
use tokio::io::AsyncReadExt as _;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::error::Error;
use crate::output::{self, Stream};
pub use syntax::detach_keys::DetachKeys;
pub(crate) use terminal::TerminalMode;
pub use terminal::size;
use terminal::{SignalEvent, SignalListener};

const READ_BYTES: usize = 32 << 10;

/// Number of interrupts, such as Ctrl-C, that are forwarded. The next one ends the session.
const INTERRUPTS_MAX: u32 = 2;

#[derive(Clone, Debug)]
pub struct SessionOptions {
    pub has_input: bool,
    pub has_terminal: bool,
    /// Keys that end the session, but not the program.
    pub detach_keys: DetachKeys,
    /// Whether the program receives the signals of this process.
    pub forwards_signals: bool,
}

impl SessionOptions {
    /// Whether all keys reach the program.
    fn is_raw(&self) -> bool {
        self.has_input && self.has_terminal
    }

    /// Fails if the session needs raw mode, but standard input is not a terminal. `advice` says how
    /// to run the command without a terminal.
    pub fn check(&self, advice: &str) -> Result<(), Error> {
        if self.is_raw() && !std::io::stdin().is_terminal() {
            let problem = format!("standard input is not a terminal: {advice}");
            return Err(Error::Usage(problem));
        }
        Ok(())
    }
}

/// A connection between the user and a program.
pub struct Session {
    options: SessionOptions,
    requests: mpsc::Sender<ExecRequest>,
    /// Requests that wait for room in `requests`. Blocking on that channel would delay the output.
    pending: VecDeque<Request>,
    responses: Streaming<ExecResponse>,
    hidden_streams: Vec<Stream>,
    /// Whether standard input is still read. This ends with the input, or with the detach keys.
    is_input_open: bool,
    /// Size of the input that the program has not received yet.
    unconfirmed_bytes: usize,
    is_detached: bool,
    /// Number of [`SignalEvent::Interrupt`]s so far.
    interrupts: u32,
}

#[derive(Clone, Debug, PartialEq)]
pub enum SessionEnd {
    /// The program has exited, or was not executed.
    Exited(ExecResult),
    /// The program continues without the user.
    Detached,
}

impl Session {
    pub async fn exec(
        containers: &ContainersClient,
        start: StartExec,
        options: SessionOptions,
    ) -> Result<Self, Error> {
        let (requests, request_stream) = request_channel(Request::Start(start));
        let responses = containers.exec(request_stream).await?;
        Ok(Self::new(options, requests, responses))
    }

    /// Connects to the program of a container. The session receives all output from now on, so a
    /// new container can be started afterward.
    pub async fn attach(
        containers: &ContainersClient,
        options: SessionOptions,
    ) -> Result<Self, Error> {
        let (requests, request_stream) = request_channel(Request::Attach(StartAttach {
            has_input: options.has_input,
            terminal: options.has_terminal.then(size),
            with_logs: false,
        }));
        let responses = containers.attach(request_stream).await?;
        Ok(Self::new(options, requests, responses))
    }

    /// Connects to the shell for debugging a failed build, which the node names `shell_key`.
    pub async fn shell(
        builds: &BuildsClient,
        shell_key: &str,
        options: SessionOptions,
    ) -> Result<Self, Error> {
        // The shell already runs, so the first request only sets its size, or has no effect.
        let (requests, request_stream) = request_channel(if options.has_terminal {
            Request::Resize(size())
        } else {
            Request::Input(Vec::new())
        });
        let header_value = shell_key
            .parse()
            .map_err(|_| Error::Failed("the node has sent an invalid key".to_owned()))?;
        let client = builds.clone().with_metadata(proto::SHELL_KEY, header_value);
        let responses = client.shell(request_stream).await?;
        Ok(Self::new(options, requests, responses))
    }

    fn new(
        options: SessionOptions,
        requests: mpsc::Sender<ExecRequest>,
        responses: Streaming<ExecResponse>,
    ) -> Self {
        Self {
            is_input_open: options.has_input,
            options,
            requests,
            pending: VecDeque::new(),
            responses,
            hidden_streams: vec![],
            unconfirmed_bytes: 0,
            is_detached: false,
            interrupts: 0,
        }
    }

    pub fn hide(&mut self, streams: Vec<Stream>) {
        self.hidden_streams = streams;
    }

    /// Makes a full-screen program redraw its screen. Programs only do so when the size changes, so
    /// this adds a row and removes it again.
    pub fn redraw(&mut self) {
        if self.options.has_terminal {
            let current = size();
            let taller = proto::containers::TerminalSize { rows: current.rows + 1, ..current };
            self.pending.extend([taller, current].map(Request::Resize));
        }
    }

    /// Transfers input and output until the program has exited or the user detaches from it.
    pub async fn run(mut self) -> Result<SessionEnd, Error> {
        let failed = |error| Error::Failed(format!("failed to use the terminal: {error}"));
        // The other signals are SIGHUP, SIGUSR1 and SIGUSR2. In raw mode, they are not forwarded,
        // so that closing the terminal ends this process.
        let handles_other_signals = self.options.forwards_signals && !self.options.is_raw();
        let mut signals = SignalListener::new(handles_other_signals).map_err(failed)?;
        // The terminal stays in raw mode until this guard is dropped.
        let _raw_mode =
            self.options.is_raw().then(TerminalMode::raw).transpose().map_err(failed)?;
        let mut stdin = tokio::io::stdin();
        let mut input = vec![0; READ_BYTES];
        // A permit borrows its sender, so this clone leaves `self` free for the other branches.
        let requests = self.requests.clone();
        loop {
            let reads_input = self.is_input_open
                && self.pending.is_empty()
                && self.unconfirmed_bytes < EXEC_INPUT_BYTES_MAX;
            tokio::select! {
                response = self.responses.message() => {
                    match self.receive(response?)? {
                        Some(_) if self.is_detached => return Ok(SessionEnd::Detached),
                        Some(result) => return Ok(SessionEnd::Exited(result)),
                        None => {}
                    }
                }
                Ok(permit) = requests.reserve(), if !self.pending.is_empty() => {
                    if let Some(request) = self.pending.pop_front() {
                        permit.send(message(request));
                    }
                }
                read = stdin.read(&mut input), if reads_input => {
                    match read {
                        Ok(count @ 1..) => self.forward_input(&input[..count]),
                        Ok(0) | Err(_) => {
                            self.is_input_open = false;
                            self.pending.push_back(Request::CloseInput(CloseInput {}));
                        }
                    }
                }
                event = signals.next() => self.forward_signal(event)?,
            }
        }
    }

    /// Handles a response. Returns the result of the program at its end.
    fn receive(&mut self, response: Option<ExecResponse>) -> Result<Option<ExecResult>, Error> {
        let Some(response) = response else {
            let problem = "the daemon has closed the connection to the program";
            return Err(Error::Connect(problem.to_owned()));
        };
        match response.response {
            Some(Response::Output(bytes)) => self.print(Stream::Stdout, &bytes)?,
            Some(Response::Errors(bytes)) => self.print(Stream::Stderr, &bytes)?,
            Some(Response::InputWritten(bytes)) => {
                let written = usize::try_from(bytes).unwrap_or(usize::MAX);
                self.unconfirmed_bytes = self.unconfirmed_bytes.saturating_sub(written);
            }
            Some(Response::Result(result)) => return Ok(Some(result)),
            // A response of a newer daemon.
            None => {}
        }
        Ok(None)
    }

    fn print(&self, stream: Stream, bytes: &[u8]) -> Result<(), Error> {
        if !self.hidden_streams.contains(&stream) {
            output::program(stream, bytes)?;
        }
        Ok(())
    }

    /// Sends input, without the keys that detach from the program.
    fn forward_input(&mut self, input: &[u8]) {
        let (bytes, is_detached) = if self.options.is_raw() {
            self.options.detach_keys.filter(input)
        } else {
            (input.to_owned(), false)
        };
        if !bytes.is_empty() {
            self.unconfirmed_bytes += bytes.len();
            self.pending.push_back(Request::Input(bytes));
        }
        if is_detached {
            self.is_detached = true;
            self.is_input_open = false;
            self.pending.push_back(Request::Detach(DetachExec {}));
        }
    }

    /// Forwards a signal or a new size, ahead of pending input, which the program may never read.
    fn forward_signal(&mut self, event: SignalEvent) -> Result<(), Error> {
        let request = match event {
            SignalEvent::Resized => Request::Resize(size()),
            SignalEvent::Other(signal) => Request::Signal(signal),
            SignalEvent::Interrupt(signal) => {
                self.interrupts += 1;
                if !self.options.forwards_signals || self.interrupts > INTERRUPTS_MAX {
                    let text = "disconnected from the program";
                    return Err(Error::Interrupted(text.to_owned()));
                }
                Request::Signal(signal)
            }
        };
        self.pending.push_front(request);
        Ok(())
    }
}

/// Creates the channel for the requests of a session, with `first` already in it.
fn request_channel(first: Request) -> (mpsc::Sender<ExecRequest>, ReceiverStream<ExecRequest>) {
    let (requests, receiver) = mpsc::channel(1);
    requests.try_send(message(first)).expect("a new channel has room");
    (requests, ReceiverStream::new(receiver))
}

pub fn message(request: Request) -> ExecRequest {
    ExecRequest { request: Some(request) }
}

impl SessionEnd {
    /// Converts the end of the session to the result and exit code of this command.
    pub fn into_exit(self) -> Result<(), Error> {
        match self {
            Self::Detached => {
                output::note("detached: the program continues");
                Ok(())
            }
            Self::Exited(result) if result.exit_code == 0 => Ok(()),
            Self::Exited(result) => Err(Error::Program {
                code: u8::try_from(result.exit_code).unwrap_or(u8::MAX),
                reason: result.error,
            }),
        }
    }
}
