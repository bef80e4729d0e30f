//! `attach`: connects clients to the input and output of the main programs of containers.

use std::io;

use background::blocking;
use futures::future::Either;
use proto::containers::exec_request::Request as RequestPart;
use proto::containers::exec_response::Response as Event;
use proto::containers::{ExecRequest, ExecResponse, StartAttach};
use proto::rpc::{Responses, Streaming};
use runtime::log::{LineEnd, Reader, Start, Stream};
use runtime::{Container, ExecProcess};
use tokio::sync::mpsc;
use tonic::{Request, Status};
use worker_api::containers::AttachTarget;

use super::exec::{connect, response, terminal_size};
use super::{ExitCode, Streams, selected_key};
use crate::service::Reply;
use crate::status;

/// Size at which a batch of logged output ends. Its last record can exceed the limit.
const LOG_BATCH_BYTES_MAX: usize = 32 << 10;

/// Connects a client to the program of a container, whose end is recorded in [`ExitCode`].
/// When this returns, the client receives all further output.
pub(crate) async fn attach(
    streams: &Streams,
    request: Request<Streaming<ExecRequest>>,
) -> Reply<Responses<ExecResponse>> {
    let key = selected_key(&request)?;
    let exit_code_slot = ExitCode::of(&request);
    let mut requests = request.into_inner();
    let first = requests.message().await?.and_then(|message| message.request);
    let Some(RequestPart::Attach(options)) = first else {
        return Err(Status::invalid_argument("the first message must attach to the program"));
    };
    // A running container is attached now (`Left`), a stopped one at its next start (`Right`).
    let target = match streams.api.for_attach(&key).await.map_err(status::of)? {
        AttachTarget::Running(container) => {
            let process = attach_to(&container, &options).await?;
            Either::Left((container, process))
        }
        AttachTarget::OneOff(container, task) => {
            let process = attach_to(&container, &options).await?;
            streams.api.note_attached(task).map_err(status::of)?;
            Either::Left((container, process))
        }
        AttachTarget::Next(next_run) => Either::Right(next_run),
    };
    Ok(streams.responder.respond(|responses| async move {
        let (container, process) = match target {
            Either::Left(running) => running,
            Either::Right(next_run) => {
                let run =
                    next_run.await.map_err(|_| Status::aborted("the container was removed"))?;
                let process = attach_to(&run.container, &options).await?;
                // The program starts when `run` is dropped, after the client is attached.
                (run.container.clone(), process)
            }
        };
        if let Some(at_ns) = process.attached_at_ns()
            && options.with_logs
        {
            send_logs(&container, at_ns, &responses).await?;
        }
        let mut result = connect(process, requests, &responses, &exit_code_slot).await?;
        // The exit status, if it has one yet, has the reason why a program was not executed.
        let error = container.exit_status().ok().flatten().and_then(|exit| exit.error);
        result.error = error.map_or_else(String::new, |error| error.to_string());
        Ok(Some(response(Event::Result(result))))
    }))
}

async fn attach_to(container: &Container, options: &StartAttach) -> Result<ExecProcess, Status> {
    let process = container.attach(options.has_input).await.map_err(status::of)?;
    if let Some(terminal) = options.terminal {
        // An error is ignored, because a container that has just exited has no terminal.
        drop(process.resize(terminal_size(terminal)));
    }
    Ok(process)
}

/// Sends the logged output from before `until_ns`, without timestamps or other additions.
async fn send_logs(
    container: &Container,
    until_ns: u64,
    responses: &mpsc::Sender<Result<ExecResponse, Status>>,
) -> Result<(), Status> {
    let failed = |error| Status::internal(format!("failed to read the logs: {error}"));
    let dir = container.log_dir();
    let since_epoch_ns = 0;
    let opened = blocking(move || Reader::open(&dir, Start::Oldest, since_epoch_ns)).await;
    let mut reader = opened.map_err(failed)?.until(until_ns);
    loop {
        let (returned_reader, events) = blocking(move || {
            let events = read_batch(&mut reader);
            (reader, events)
        })
        .await;
        reader = returned_reader;
        let events = events.map_err(failed)?;
        if events.is_empty() {
            return Ok(());
        }
        for event in events {
            // If the client has disconnected, the responder ends this task.
            drop(responses.send(Ok(response(event))).await);
        }
    }
}

/// Reads a batch of the log, and merges consecutive records of a stream. Blocks.
fn read_batch(reader: &mut Reader) -> io::Result<Vec<Event>> {
    let mut events = Vec::new();
    let mut bytes = 0;
    while bytes < LOG_BATCH_BYTES_MAX
        && let Some(record) = reader.next()?
    {
        let mut text = record.text;
        if record.end == LineEnd::Newline {
            text.push(b'\n');
        }
        bytes += text.len();
        match (record.stream, events.last_mut()) {
            (Stream::Stdout, Some(Event::Output(tail))) => tail.append(&mut text),
            (Stream::Stdout, _) => events.push(Event::Output(text)),
            (Stream::Stderr | Stream::Notice, Some(Event::Errors(tail))) => tail.append(&mut text),
            (Stream::Stderr | Stream::Notice, _) => events.push(Event::Errors(text)),
        }
    }
    Ok(events)
}
