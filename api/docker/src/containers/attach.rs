//! Connections to the program of a container, and the size of its terminal.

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
use super::observe::log_parts;
use super::session::{self, End, Session, Streams};
use crate::Error;
use crate::hijack::hijack;
use crate::logs::Format;
use crate::request::{Query, Request};
use crate::response::{Answer, empty};

pub(crate) async fn attach(mut request: Request) -> Answer {
    let target = Target::of(&mut request).await?;
    let described = target.describe().await?;
    described.check_awake()?;
    let query = &request.query;
    let config = described.config;
    let keys = session::detach_keys(query.get("detachKeys"))?;
    let streams = Streams {
        stdin: query.flag("stdin") && config.open_stdin,
        stdout: query.flag("stdout"),
        stderr: query.flag("stderr"),
        is_framed: !config.tty,
        detach_keys: config.tty.then_some(keys),
    };
    let with_logs = query.flag("logs");
    let is_followed = query.flag("stream");
    // A container can exit before the client attaches. Its logs are then all of its output.
    if !is_followed || with_logs && described.state.status == "exited" {
        return earlier_output(request, &target, &streams, with_logs).await;
    }
    let api = Arc::clone(&request.api);
    let permit = api.containers.reserve()?;
    let size_sender = if config.tty {
        api.containers.terminals.of(target.id, &api.machine.containers)
    } else {
        watch::Sender::default()
    };
    let sizes = size_sender.subscribe();
    let terminal = *size_sender.borrow();
    let start = StartAttach { has_input: streams.stdin, terminal, with_logs };
    // The session opens before the response, after which the client starts the container. So no
    // output is lost.
    let mut session = open(&target, start).await?;
    Ok(hijack(permit, request, streams.is_framed, |mut client| async move {
        let end = session.connect(&mut client, &streams, sizes).await;
        // `Aborted` means that the container failed to start or was removed. Clients get that error
        // from their start or wait request, so it is not shown twice.
        if let End::Failed(status) = &end
            && status.code() != Code::Aborted
        {
            session::show(&mut client, &streams, status.message()).await;
        }
        if matches!(end, End::Detached) {
            session.detach().await;
        } else {
            drop(session);
        }
        // Until here, this sender has kept the terminal's entry in `terminals` from being pruned.
        drop(size_sender);
        client.close().await;
    }))
}

async fn open(target: &Target, start: StartAttach) -> Result<Session, Error> {
    let (requests, stream) = session::requests(exec_request::Request::Attach(start));
    let responses = target.client().attach(stream).await?;
    Ok(Session { requests, responses })
}

/// Answers a client that does not follow the output.
async fn earlier_output(
    request: Request,
    target: &Target,
    streams: &Streams,
    with_logs: bool,
) -> Answer {
    let permit = target.api.containers.reserve()?;
    let options = LogOptions {
        stdout: with_logs && streams.stdout,
        stderr: with_logs && streams.stderr,
        ..LogOptions::default()
    };
    let has_terminal = !streams.is_framed;
    let format = Format::new(&Query::default(), has_terminal);
    let mut parts = log_parts(target, options, format).await?;
    Ok(hijack(permit, request, streams.is_framed, |mut client| async move {
        while let Some(part) = parts.next().await {
            if client.output.write_all(&part).await.is_err() {
                return;
            }
        }
        client.close().await;
    }))
}

pub(crate) async fn resize(mut request: Request) -> Answer {
    let target = Target::of(&mut request).await?;
    let new_size = session::terminal_size(&request.query)?;
    let described = target.describe().await?;
    described.check_running()?;
    let api = &request.api;
    let size_sender = api.containers.terminals.of(target.id, &api.machine.containers);
    size_sender.send_replace(Some(new_size));
    // An attached session forwards the new size itself. Without one, it is applied here.
    if described.config.tty && size_sender.receiver_count() == 0 {
        if let Ok(containers) = containers_if_here(&target).await {
            let key = target.id.as_str();
            containers.resize(key, new_size.rows, new_size.columns).await?;
        } else {
            // A terminal on another node can only be resized by attaching to it briefly.
            let start = StartAttach { terminal: Some(new_size), ..StartAttach::default() };
            open(&target, start).await?;
        }
    }
    let attributes =
        [("height", new_size.rows.to_string()), ("width", new_size.columns.to_string())];
    target.report("resize", &attributes).await;
    Ok(empty(StatusCode::OK))
}
