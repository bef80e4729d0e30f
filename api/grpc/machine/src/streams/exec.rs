//! Programs that users execute in containers.

use std::io;

use proto::containers::exec_request::Request as Part;
use proto::containers::exec_response::Response as Event;
use proto::containers::{self as wire, ExecRequest, ExecResponse, ExecResult, StartExec};
use proto::rpc::{Responses, Streaming};
use proto::{EXEC_INPUT_BYTES_MAX, PID_KEY};
use runtime::spec::{ExecSpec, TerminalSize};
use runtime::{Container, ExecEvent, ExecProcess};
use tokio::sync::mpsc;
use tonic::{Request, Response, Status};

use super::{ExitCode, Streams, selected_key};
use crate::service::Reply;
use crate::status;

/// Exit code of a shell for a program that exists but cannot be executed.
const NOT_EXECUTABLE: i32 = 126;
/// Exit code of a failure in the runtime, not in the program. Like Docker, `exec` reports 126.
const RUNTIME_FAULT: i32 = 125;

/// Starts a program, connects the client, and records the end in [`ExitCode`] for the audit.
/// Returns a whole `Response`, because its metadata has the PID of the program.
pub(crate) async fn exec(
    streams: &Streams,
    request: Request<Streaming<ExecRequest>>,
) -> Reply<Response<Responses<ExecResponse>>> {
    let key = selected_key(&request)?;
    let exit_code = ExitCode::of(&request);
    let mut requests = request.into_inner();
    let first = requests.message().await?.and_then(|message| message.request);
    let Some(Part::Start(start)) = first else {
        return Err(Status::invalid_argument("the first message must start the program"));
    };
    let container = streams.api.for_exec(&key).await.map_err(status::of)?;
    let is_detached = start.is_detached;
    let spawned = spawn(&container, &exec_spec(start), is_detached).await?;
    let pid = spawned.as_ref().ok().and_then(|process| process.pid);
    let stream = streams.responder.respond(|responses| async move {
        let result = match spawned {
            Ok(process) => connect(process, requests, &responses, &exit_code).await?,
            Err(result) => {
                // A detached program has no error, and its exit code is unknown.
                if !result.error.is_empty() {
                    exit_code.set(result.exit_code);
                }
                result
            }
        };
        Ok(Some(response(Event::Result(result))))
    });
    let mut reply = Response::new(stream);
    if let Some(pid) = pid {
        reply.metadata_mut().insert(PID_KEY, pid.into());
    }
    Ok(reply)
}

fn exec_spec(start: StartExec) -> ExecSpec {
    ExecSpec {
        args: start.args,
        env: start.env,
        cwd: start.cwd,
        user: start.user,
        privileged: start.privileged,
        terminal: start.terminal.map(terminal_size),
        has_input: start.has_input,
    }
}

pub(super) fn terminal_size(size: wire::TerminalSize) -> TerminalSize {
    let limited = |number: u32| u16::try_from(number).unwrap_or(u16::MAX);
    TerminalSize { rows: limited(size.rows), columns: limited(size.columns) }
}

/// Starts a program. The inner `Err` is the final result of a program to which the client cannot
/// connect, because the program is detached or was not executed.
async fn spawn(
    container: &Container,
    program: &ExecSpec,
    is_detached: bool,
) -> Result<Result<ExecProcess, ExecResult>, Status> {
    let spawned = if is_detached {
        container.spawn_detached(program).await.map(|()| Err(ExecResult::default()))
    } else {
        container.spawn(program).await.map(Ok)
    };
    // A fault is a failure that the container's shim or init process has reported.
    spawned.or_else(|error| match error.fault() {
        Some(fault) => Ok(Err(ExecResult {
            exit_code: match fault.exit_code() {
                RUNTIME_FAULT => NOT_EXECUTABLE,
                code => code,
            },
            error: fault.to_string(),
        })),
        None => Err(status::of(error)),
    })
}

/// Connects a program to a client until it exits or is detached.
pub(crate) async fn connect(
    mut process: ExecProcess,
    mut requests: Streaming<ExecRequest>,
    responses: &mpsc::Sender<Result<ExecResponse, Status>>,
    exit_code: &ExitCode,
) -> Result<ExecResult, Status> {
    let failed = |error: io::Error| {
        Status::internal(format!("failed to communicate with the program: {error}"))
    };
    let mut is_request_stream_open = true;
    // Input that `InputWritten` has not confirmed yet. Clients send at most `EXEC_INPUT_BYTES_MAX`.
    let mut unacknowledged_bytes = 0;
    loop {
        // Requests are not read while too much input is pending. The threshold is twice the limit
        // for clients, so a client that observes the limit can always send signals.
        let has_room = process.pending_input() < 2 * EXEC_INPUT_BYTES_MAX;
        let process_event = tokio::select! {
            event = process.next() => event.map_err(failed)?,
            request = requests.message(), if is_request_stream_open && has_room => {
                let Some(message) = request? else {
                    is_request_stream_open = false;
                    process.close_input();
                    continue;
                };
                match message.request {
                    Some(Part::Input(bytes)) => {
                        unacknowledged_bytes += bytes.len();
                        process.write(&bytes);
                    }
                    Some(Part::CloseInput(_)) => process.close_input(),
                    Some(Part::Resize(size)) => {
                        process.resize(terminal_size(size)).map_err(failed)?;
                    }
                    Some(Part::Signal(signal)) => {
                        process.signal(signal).await.map_err(failed)?;
                    }
                    Some(Part::Detach(_)) => {
                        process.detach().await.map_err(failed)?;
                        exit_code.detach();
                        return Ok(ExecResult::default());
                    }
                    // Unexpected parts, and the unknown ones of a newer client, are ignored.
                    Some(Part::Start(_) | Part::Attach(_)) | None => {}
                }
                continue;
            }
        };
        let event = match process_event {
            ExecEvent::Output(bytes) => Event::Output(bytes),
            ExecEvent::Errors(bytes) => Event::Errors(bytes),
            ExecEvent::InputWritten => {
                let written = std::mem::take(&mut unacknowledged_bytes);
                Event::InputWritten(u32::try_from(written).unwrap_or(u32::MAX))
            }
            ExecEvent::Disconnected => {
                let problem = "disconnected, because the program writes faster than its output is \
                               read: it continues";
                return Err(Status::resource_exhausted(problem));
            }
            ExecEvent::Exited(code) => {
                exit_code.set(code);
                return Ok(ExecResult { exit_code: code, error: String::new() });
            }
        };
        // If the client has disconnected, the responder ends this task.
        drop(responses.send(Ok(response(event))).await);
    }
}

pub(crate) fn response(event: Event) -> ExecResponse {
    ExecResponse { response: Some(event) }
}
