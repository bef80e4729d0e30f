//! `POST /containers/{id}/attach` and `/resize`: connections to a container, and its terminal size.

use std::sync::Arc;

use futures::StreamExt as _;
use http::StatusCode;
use proto::containers::{StartAttach, exec_request};
use tokio::io::AsyncWriteExt as _;
use tokio::sync::watch;
use tonic::Code;
use types::logs::LogOptions;

use super::change::containers_if_here;
use super::lookup::Target;
use super::observe::log_chunks;
use super::session::{self, End, Session, Streams};
use crate::Error;
use crate::hijack::hijack;
use crate::logs::Format;
use crate::request::{Query, Request};
use crate::response::{Answer, empty};

pub(crate) async fn attach(request: Request) -> Answer {
    let target = Target::of(&request).await?;
    let container = target.describe().await?;
    container.check_responsive()?;
    let query = &request.query;
    let config = container.config;
    let keys = session::detach_keys(query.get("detachKeys"))?;
    let streams = Streams {
        stdin: query.flag("stdin") && config.open_stdin,
        stdout: query.flag("stdout"),
        stderr: query.flag("stderr"),
        is_framed: !config.tty, // Without a terminal, Docker multiplexes stdout and stderr.
        detach_keys: config.tty.then_some(keys),
    };
    let with_logs = query.flag("logs");
    let is_followed = query.flag("stream");
    // A container can exit before the client attaches. Its logs are then all of its output.
    let has_exited = container.state.status == "exited";
    if !is_followed || (with_logs && has_exited) {
        return earlier_output(request, &target, &streams, with_logs).await;
    }
    let api = Arc::clone(&request.api);
    let permit = api.containers.reserve_session()?;
    // Requests to resize the terminal reach this session through the channel.
    let size_sender = if config.tty {
        api.containers.terminals.size_channel(target.id, &api.machine.containers)
    } else {
        watch::Sender::default()
    };
    let sizes = size_sender.subscribe();
    let initial_size = *size_sender.borrow();
    let start = StartAttach { has_input: streams.stdin, terminal: initial_size, with_logs };
    // The response makes clients start the container, so the session opens first to miss no output.
    let mut session = open(&target, start).await?;
    Ok(hijack(permit, request, streams.is_framed, |mut client| async move {
        let end = session.connect(&mut client, &streams, sizes).await;
        // `Aborted` means that the container failed to start or was removed. Clients get that error
        // from their start or wait request, so it is not shown twice.
        if let End::Failed(status) = &end
            && status.code() != Code::Aborted
        {
            session::show_error(&mut client, &streams, status.message()).await;
        }
        if matches!(end, End::Detached) {
            session.detach().await;
        } else {
            drop(session); // Unlike `detach`, this records no event.
        }
        // Until here, this sender has kept the terminal's entry in `terminals` from being pruned.
        drop(size_sender);
        client.close().await;
    }))
}

async fn open(target: &Target, start: StartAttach) -> Result<Session, Error> {
    let (requests, stream) = session::request_channel(exec_request::Request::Attach(start));
    let responses = target.client().attach(stream).await?;
    Ok(Session { requests, responses })
}

/// Sends the logs so far, without timestamps or details. Unless `with_logs`, the answer is empty.
async fn earlier_output(
    request: Request,
    target: &Target,
    streams: &Streams,
    with_logs: bool,
) -> Answer {
    let permit = target.api.containers.reserve_session()?;
    let options = LogOptions {
        stdout: with_logs && streams.stdout,
        stderr: with_logs && streams.stderr,
        ..LogOptions::default()
    };
    let has_terminal = !streams.is_framed;
    let format = Format::new(&Query::default(), has_terminal);
    let mut parts = log_chunks(target, options, format).await?;
    Ok(hijack(permit, request, streams.is_framed, |mut client| async move {
        while let Some(part) = parts.next().await {
            if client.output.write_all(&part).await.is_err() {
                return;
            }
        }
        client.close().await;
    }))
}

pub(crate) async fn resize(request: Request) -> Answer {
    let target = Target::of(&request).await?;
    let new_size = session::terminal_size(&request.query)?;
    let container = target.describe().await?;
    container.check_running()?;
    let api = &request.api;
    let size_sender = api.containers.terminals.size_channel(target.id, &api.machine.containers);
    size_sender.send_replace(Some(new_size));
    // An attached session forwards the new size itself. Without one, it is applied here.
    if container.config.tty && size_sender.receiver_count() == 0 {
        if let Ok(containers) = containers_if_here(&target).await {
            let key = target.id.as_str();
            containers.resize(key, new_size.rows, new_size.columns).await?;
        } else {
            // If the container was not found here, attaching briefly resizes it on its node.
            let start = StartAttach { terminal: Some(new_size), ..StartAttach::default() };
            drop(open(&target, start).await?);
        }
    }
    let attributes =
        [("height", new_size.rows.to_string()), ("width", new_size.columns.to_string())];
    target.report_event("resize", &attributes).await;
    Ok(empty(StatusCode::OK))
}
