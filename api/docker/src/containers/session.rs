//! Connects a client to a program in a container.

use std::io;
use std::time::Duration;

use futures::StreamExt as _;
use proto::containers::exec_request::Request as ExecCommand;
use proto::containers::exec_response::Response as Reply;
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

/// Maximum number of requests, such as input or a resize, that wait for the node.
const REQUESTS_MAX: usize = 4;
/// Time between two checks whether a client still exists.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum time for which a client that detaches waits for the node.
const DETACH_MAX: Duration = Duration::from_secs(2);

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

pub(super) enum End {
    Exited(ExecResult),
    /// The connection to the container has failed.
    Failed(Status),
    /// The client has typed its detach keys.
    Detached,
    /// A write to the client has failed.
    Disconnected,
}

pub(super) struct Session {
    pub(super) requests: mpsc::Sender<ExecRequest>,
    pub(super) responses: Streaming<ExecResponse>,
}

/// Creates the request channel of a session, with `first` already queued.
pub(super) fn request_channel(
    first: ExecCommand,
) -> (mpsc::Sender<ExecRequest>, ReceiverStream<ExecRequest>) {
    let (sender, receiver) = mpsc::channel(REQUESTS_MAX);
    sender.try_send(exec_request(first)).expect("a new channel has room");
    (sender, ReceiverStream::new(receiver))
}

fn exec_request(command: ExecCommand) -> ExecRequest {
    ExecRequest { request: Some(command) }
}

/// Parses a key sequence; an empty one is Docker's default.
pub(super) fn detach_keys(text: &str) -> Result<DetachKeys, Error> {
    let sequence = if text.is_empty() { "ctrl-p,ctrl-q" } else { text };
    sequence.parse().map_err(|problem| {
        Error::invalid(format!("Invalid detach keys ({text}) provided: {problem}"))
    })
}

/// The size in a request to resize a terminal.
pub(super) fn terminal_size(query: &Query) -> Result<TerminalSize, Error> {
    let number = |parameter: &str, side: &str| {
        let text = query.get(parameter);
        let invalid = |_| Error::invalid(format!("invalid resize {side} {text:?}: use 0 to 65535"));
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
        let send = |command| async { drop(requests.send(exec_request(command)).await) };
        let until_detached = async {
            let mut keys = streams.detach_keys.clone();
            while let Some(Ok(bytes)) = client.input.next().await {
                if !streams.stdin {
                    continue;
                }
                let (bytes, is_detached) = match &mut keys {
                    Some(keys) => keys.filter(&bytes),
                    None => (bytes.into(), false),
                };
                send(ExecCommand::Input(bytes)).await;
                if is_detached {
                    return;
                }
            }
            send(ExecCommand::CloseInput(CloseInput {})).await;
            std::future::pending().await // The end of the input does not end the session.
        };
        let forward_resizes = async {
            while size.changed().await.is_ok() {
                let new_size = *size.borrow_and_update();
                if let Some(new_size) = new_size {
                    send(ExecCommand::Resize(new_size)).await;
                }
            }
            std::future::pending().await
        };
        let output = forward_output(&mut self.responses, &mut client.output, streams);
        tokio::select! {
            end = output => end.unwrap_or(End::Disconnected),
            () = until_detached => End::Detached,
            never = forward_resizes => never,
        }
    }

    /// Notifies the node that the client has detached on purpose, so that it records an event.
    pub(super) async fn detach(self) {
        let detaching = async move {
            drop(self.requests.send(exec_request(ExecCommand::Detach(DetachExec {}))).await);
            self.finish().await
        };
        // The request queues behind unread input, so it may never arrive.
        drop(tokio::time::timeout(DETACH_MAX, detaching).await);
    }

    /// Waits for the end of a program without a client, and discards its output.
    pub(super) async fn finish(mut self) -> Result<ExecResult, Status> {
        drop(self.requests);
        loop {
            if let Reply::Result(result) = next_reply(&mut self.responses).await? {
                return Ok(result);
            }
        }
    }
}

async fn next_reply(responses: &mut Streaming<ExecResponse>) -> Result<Reply, Status> {
    loop {
        let removed = || Status::aborted("the container was removed");
        let response = responses.message().await?.ok_or_else(removed)?;
        // A response without a known reply comes from a newer node, and is skipped.
        if let Some(reply) = response.response {
            return Ok(reply);
        }
    }
}

/// Copies the program's output to the client. An error means that a write to the client failed.
async fn forward_output(
    responses: &mut Streaming<ExecResponse>,
    client: &mut (impl AsyncWrite + Unpin),
    streams: &Streams,
) -> io::Result<End> {
    loop {
        let Ok(reply) = tokio::time::timeout(PROBE_INTERVAL, next_reply(responses)).await else {
            // An empty write detects a closed connection, which a read confuses with a half-close.
            client.write(&[]).await.map(drop)?;
            continue;
        };
        let (stream, bytes) = match reply {
            Ok(Reply::Output(bytes)) if streams.stdout => (Stream::Stdout, bytes),
            Ok(Reply::Errors(bytes)) if streams.stderr => (Stream::Stderr, bytes),
            Ok(Reply::Output(_) | Reply::Errors(_) | Reply::InputWritten(_)) => {
                continue;
            }
            Ok(Reply::Result(result)) => return Ok(End::Exited(result)),
            Err(status) => return Ok(End::Failed(status)),
        };
        client.write_all(&frames::frame(stream, &bytes, streams.is_framed)).await?;
        client.flush().await?;
    }
}

/// Shows an error of the daemon like output of the program.
pub(super) async fn show_error(client: &mut Connection, streams: &Streams, text: &str) {
    let stream = if streams.stderr { Stream::Stderr } else { Stream::Stdout };
    let frame = frames::frame(stream, format!("{text}\r\n").as_bytes(), streams.is_framed);
    // The client may have disconnected.
    drop(client.output.write_all(&frame).await);
}
