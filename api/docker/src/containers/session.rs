//! Connects a client to a program in a container.

use std::io;
use std::time::Duration;

use futures::StreamExt as _;
use proto::containers::exec_request::Request as Command;
use proto::containers::exec_response::Response as Event;
use proto::containers::{
    CloseInput, DetachExec, ExecRequest, ExecResponse, ExecResult, TerminalSize,
};
use proto::rpc::Streaming;
use syntax::detach_keys::DetachKeys;
use tokio::io::{AsyncWrite, AsyncWriteExt as _};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::Error;
use crate::frames::{self, Stream};
use crate::hijack::Connection;
use crate::request::Query;

/// Maximum number of parts of the input that wait for the program.
const REQUESTS_MAX: usize = 4;
/// Time between two checks whether a client still exists.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum time for which a client that detaches waits for the node.
const DETACH_MAX: Duration = Duration::from_secs(2);

/// The streams that a client has requested.
#[derive(Clone, Debug)]
pub(super) struct Streams {
    pub(super) stdin: bool,
    pub(super) stdout: bool,
    pub(super) stderr: bool,
    /// Whether each part of the output has a header that names its stream.
    pub(super) is_framed: bool,
    /// `None` without a terminal.
    pub(super) detach_keys: Option<DetachKeys>,
}

/// The reason for the end of a session.
pub(super) enum End {
    Exited(ExecResult),
    /// The connection to the container has failed.
    Failed(Status),
    /// The client has typed its detach keys.
    Detached,
    Disconnected,
}

/// A connection to a program.
pub(super) struct Session {
    pub(super) requests: mpsc::Sender<ExecRequest>,
    pub(super) responses: Streaming<ExecResponse>,
}

/// Creates the request channel of a session, with `first` already queued.
pub(super) fn requests(first: Command) -> (mpsc::Sender<ExecRequest>, ReceiverStream<ExecRequest>) {
    let (sender, receiver) = mpsc::channel(REQUESTS_MAX);
    sender.try_send(message(first)).expect("a new channel has room");
    (sender, ReceiverStream::new(receiver))
}

fn message(command: Command) -> ExecRequest {
    ExecRequest { request: Some(command) }
}

/// Parses a key sequence; an empty one is Docker's default.
pub(super) fn detach_keys(text: &str) -> Result<DetachKeys, Error> {
    let keys = if text.is_empty() { "ctrl-p,ctrl-q" } else { text };
    let keys = keys.parse();
    keys.map_err(|problem| {
        Error::invalid(format!("Invalid detach keys ({text}) provided: {problem}"))
    })
}

/// The size in a request to resize a terminal.
pub(super) fn terminal_size(query: &Query) -> Result<TerminalSize, Error> {
    let number = |name: &str, what: &str| {
        let text = query.get(name);
        let invalid = |_| Error::invalid(format!("invalid resize {what} {text:?}: use 0 to 65535"));
        text.parse::<u16>().map(u32::from).map_err(invalid)
    };
    Ok(TerminalSize { rows: number("h", "height")?, columns: number("w", "width")? })
}

/// The size in the field `ConsoleSize`, unless it is zero.
pub(super) fn console_size(size: Option<[u16; 2]>) -> Option<TerminalSize> {
    let [rows, columns] = size.filter(|size| *size != [0, 0])?.map(u32::from);
    Some(TerminalSize { rows, columns })
}

impl Session {
    /// Transfers input, output and the terminal's size. Output continues after the input has ended.
    pub(super) async fn connect(
        &mut self,
        client: &mut Connection,
        streams: &Streams,
        mut size: watch::Receiver<Option<TerminalSize>>,
    ) -> End {
        let requests = &self.requests;
        // Errors of the connection to the program arrive as its last response.
        let send = |command| async { drop(requests.send(message(command)).await) };
        let input = async {
            let mut keys = streams.detach_keys.clone();
            while let Some(Ok(bytes)) = client.input.next().await {
                let (bytes, is_detached) = match &mut keys {
                    _ if !streams.stdin => continue,
                    Some(keys) => keys.filter(&bytes),
                    None => (bytes.into(), false),
                };
                send(Command::Input(bytes)).await;
                if is_detached {
                    return;
                }
            }
            send(Command::CloseInput(CloseInput {})).await;
            std::future::pending().await
        };
        let resized = async {
            while size.changed().await.is_ok() {
                let new = *size.borrow_and_update();
                if let Some(new) = new {
                    send(Command::Resize(new)).await;
                }
            }
            std::future::pending().await
        };
        let output = forward_output(&mut self.responses, &mut client.output, streams);
        tokio::select! {
            end = output => end.unwrap_or(End::Disconnected),
            () = input => End::Detached,
            never = resized => never,
        }
    }

    /// Notifies the node that the client has detached on purpose, so that it records an event.
    pub(super) async fn detach(self) {
        let detached = async move {
            drop(self.requests.send(message(Command::Detach(DetachExec {}))).await);
            self.finish().await
        };
        // The request queues behind unread input, so it may never arrive.
        drop(tokio::time::timeout(DETACH_MAX, detached).await);
    }

    /// Waits for the end of a program without a client, and discards its output.
    pub(super) async fn finish(mut self) -> Result<ExecResult, Status> {
        drop(self.requests);
        loop {
            if let Event::Result(result) = next_event(&mut self.responses).await? {
                return Ok(result);
            }
        }
    }
}

async fn next_event(responses: &mut Streaming<ExecResponse>) -> Result<Event, Status> {
    loop {
        let response = responses
            .message()
            .await?
            .ok_or_else(|| Status::aborted("the container was removed"))?;
        // A response without a known event comes from a newer node, and is skipped.
        if let Some(event) = response.response {
            return Ok(event);
        }
    }
}

async fn forward_output(
    responses: &mut Streaming<ExecResponse>,
    client: &mut (impl AsyncWrite + Unpin),
    streams: &Streams,
) -> io::Result<End> {
    loop {
        let Ok(event) = tokio::time::timeout(PROBE_INTERVAL, next_event(responses)).await else {
            // An empty write detects a closed connection, which a read confuses with a half-close.
            client.write(&[]).await.map(drop)?;
            continue;
        };
        let (stream, bytes) = match event {
            Ok(Event::Output(bytes)) if streams.stdout => (Stream::Stdout, bytes),
            Ok(Event::Errors(bytes)) if streams.stderr => (Stream::Stderr, bytes),
            Ok(Event::Output(_) | Event::Errors(_) | Event::InputWritten(_)) => continue,
            Ok(Event::Result(result)) => return Ok(End::Exited(result)),
            Err(status) => return Ok(End::Failed(status)),
        };
        client.write_all(&frames::frame(stream, &bytes, streams.is_framed)).await?;
        client.flush().await?;
    }
}

/// Shows an error of the daemon like output of the program.
pub(super) async fn show(client: &mut Connection, streams: &Streams, text: &str) {
    let stream = if streams.stderr { Stream::Stderr } else { Stream::Stdout };
    let frame = frames::frame(stream, format!("{text}\r\n").as_bytes(), streams.is_framed);
    // The client may have disconnected.
    drop(client.output.write_all(&frame).await);
}
