//! Calls that observe a container on any node: `docker inspect`, `logs`, `top`, `stats` and `wait`.

use std::future::ready;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{FutureExt as _, Stream, StreamExt as _, TryStreamExt as _};
use http::{HeaderValue, StatusCode, header};
use proto::containers::{
    ListProcessesRequest, ReadLogsRequest, WaitCondition, WaitRequest, WatchStatisticsRequest,
};
use proto::logs::LogStream;
use serde::Serialize;
use serde_json::{Map, Value, json};
use tonic::Code;
use types::logs::{LogLine, LogOptions};
use types::{LogDriver, Timestamp};
use worker_api::containers::{WaitCondition as LocalCondition, container_id};

use super::lookup::Target;
use crate::logs::{self, Format};
use crate::request::Request;
use crate::response::{self, Answer, Response, ok};
use crate::version::Version;
use crate::wire::statistics::Statistics;
use crate::{Error, frames};

/// From this API version on, network aliases no longer include the short ID and the hostname.
const SEPARATE_ALIASES_SINCE: Version = Version(45);
const JSON: &str = "application/json";
/// Time between two measurements, as in Docker.
const STATISTICS_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) async fn inspect(request: Request) -> Answer {
    let target = Target::of(&request).await?;
    let mut document = target.document(request.query.flag("size")).await?;
    // Exec instances only exist in this front end, so the node's document lacks their IDs. It is
    // only parsed if it must change, and is passed on as it is if that fails.
    let execs = &request.api.containers.execs;
    let exec_ids = execs.unfinished_ids(&container_id(target.id));
    if !exec_ids.is_empty()
        && let Ok(mut fields) = serde_json::from_str::<Map<String, Value>>(&document)
    {
        fields.insert("ExecIDs".to_owned(), json!(exec_ids));
        document = Value::Object(fields).to_string();
    }
    if request.version < SEPARATE_ALIASES_SINCE
        && let Ok(mut fields) = serde_json::from_str::<Value>(&document)
    {
        if let Some(Value::Object(networks)) = fields.pointer_mut("/NetworkSettings/Networks") {
            networks.values_mut().for_each(add_implicit_aliases);
        }
        document = fields.to_string();
    }
    let mut response = response::with_body(StatusCode::OK, document + "\n");
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(JSON));
    Ok(response)
}

/// Adds the short ID and the hostname to the aliases on a network. They are taken from `DNSNames`,
/// whose first entry is the container's name and is skipped.
fn add_implicit_aliases(network: &mut Value) {
    if let Some([_, dns_names @ ..]) = network["DNSNames"].as_array().map(Vec::as_slice) {
        let mut aliases = network["Aliases"].as_array().cloned().unwrap_or_default();
        let missing: Vec<Value> =
            dns_names.iter().filter(|name| !aliases.contains(name)).cloned().collect();
        aliases.extend(missing);
        network["Aliases"] = aliases.into();
    }
}

pub(crate) async fn logs(mut request: Request) -> Answer {
    // For containers, Docker treats every `tail` that is not a number as `all`.
    if request.query.get("tail").parse::<u64>().is_err() {
        request.query.remove("tail");
    }
    // Invalid parameters have the status 400 here, whereas it is 500 for services.
    let options = logs::options(&request.query).map_err(|error| Error::invalid(error.message))?;
    let target = Target::of(&request).await?;
    // Inspecting costs more than reading a short log, so a local container's spec is used instead.
    let (driver, has_terminal) = match &target.local {
        Some(local) => (target.containers().log_driver(local)?, local.spec.task.container.tty),
        None => {
            let container = target.describe().await?;
            (container.log_driver(), container.config.tty)
        }
    };
    check_readable(&driver)?;
    let format = Format::new(&request.query, has_terminal);
    let chunks = log_chunks(&target, options, format).await;
    if chunks.is_err() && target.local.is_some() {
        // If the container is being removed, this fails with "not found", the better error.
        target.describe().await?;
    }
    Ok(response::stream(format.content_type(request.version), chunks?.map(Ok)))
}

fn check_readable(driver: &LogDriver) -> Result<(), Error> {
    // A parse error is ignored: the container's node may know options that this node does not.
    let keeps_no_files = driver.parse().is_ok_and(|settings| settings.files.is_none());
    if driver.name == "none" || keeps_no_files {
        let problem = "configured logging driver does not support reading";
        return Err(Error::unsupported(problem));
    }
    Ok(())
}

/// The logs of a container as chunks of the response. An error is the last chunk.
pub(super) async fn log_chunks(
    target: &Target,
    options: LogOptions,
    format: Format,
) -> Result<BoxStream<'static, Bytes>, Error> {
    let error_frame =
        move |text: &str| frames::frame(frames::Stream::Error, text.as_bytes(), format.framed);
    // The logs of a container without a service are read directly, because gRPC would encode and
    // decode each line. Followed logs still use gRPC, which ends them when the daemon stops.
    if target.local.is_some() && !options.follow {
        let write =
            Box::new(move |chunk: &mut Vec<u8>, line: &LogLine| format.write_stored(chunk, line));
        let formatted = target.containers().formatted_logs(target.id.as_str(), options, write);
        let chunks = formatted.await?.map(move |chunk| match chunk {
            Ok(chunk) => chunk.into(),
            Err(error) => error_frame(&error.to_string()),
        });
        return Ok(chunks.boxed());
    }
    let request = ReadLogsRequest { options: Some(options.into()) };
    let batches = target.client().read_logs(request).await?;
    let chunks = batches.map(move |batch| {
        let lines = match batch {
            Ok(batch) => batch.lines,
            Err(status) => return error_frame(status.message()),
        };
        let mut chunk = Vec::new();
        for line in lines {
            let stream = match line.stream() {
                LogStream::Stdout => frames::Stream::Stdout,
                LogStream::Stderr => frames::Stream::Stderr,
            };
            let at = Timestamp(line.timestamp);
            let lazy_details = || line.details;
            format.write(&mut chunk, stream, at, lazy_details, &line.line, line.is_partial);
        }
        Bytes::from(chunk)
    });
    // Some clients take an empty chunk for the end.
    Ok(chunks.filter(|chunk| ready(!chunk.is_empty())).boxed())
}

pub(crate) async fn top(request: Request) -> Answer {
    let target = Target::of(&request).await?;
    let ps_args = request.query.get("ps_args").split_whitespace().map(str::to_owned).collect();
    let list = target.client().list_processes(ListProcessesRequest { ps_args }).await?;
    target.report_event("top", &[]).await;
    let processes: Vec<_> = list.processes.into_iter().map(|process| process.values).collect();
    ok(&json!({"Titles": list.titles, "Processes": processes}))
}

pub(crate) async fn statistics(request: Request) -> Answer {
    let query = &request.query;
    let is_followed = query.get("stream").is_empty() || query.flag("stream"); // Default: true.
    let is_immediate = query.flag("one-shot");
    if is_followed && is_immediate {
        return Err(Error::invalid("cannot have stream=true and one-shot=true"));
    }
    let target = Target::of(&request).await?;
    let container = target.describe().await?;
    let stopped = Statistics::of_stopped(container.id, container.name, request.version);
    let interval = u64::try_from(STATISTICS_INTERVAL.as_nanos()).unwrap_or(u64::MAX);
    // The list of containers stays empty, because the client's channel selects the target.
    let watch_request = WatchStatisticsRequest { containers: vec![], interval };
    let responses = match target.client().watch_statistics(watch_request).await {
        Ok(responses) => responses,
        // The container does not run.
        Err(status) if [Code::NotFound, Code::FailedPrecondition].contains(&status.code()) => {
            return ok(&stopped);
        }
        Err(status) => return Err(status.into()),
    };
    let mut previous = stopped.clone();
    // The stream ends at the first response without the container, which has then stopped.
    let measurements = responses
        .map_ok(|mut response| response.containers.pop())
        .try_take_while(|measurement| ready(Ok(measurement.is_some())));
    let samples = measurements.map_ok(move |measurement| {
        previous = previous.next(&measurement.expect("the stream ends before a `None`"));
        previous.clone()
    });
    if is_followed {
        return Ok(json_lines(samples.map_err(io::Error::other)));
    }
    // CPU usage is the difference between two samples, so only `one-shot` returns the first.
    let count = if is_immediate { 1 } else { 2 };
    let mut first_samples: Vec<_> = samples.take(count).try_collect().await?;
    ok(&first_samples.pop().unwrap_or(stopped))
}

pub(crate) async fn wait(request: Request) -> Answer {
    let (local_condition, remote_condition) = match request.query.get("condition") {
        "" | "not-running" => (LocalCondition::NotRunning, WaitCondition::NotRunning),
        "next-exit" => (LocalCondition::NextExit, WaitCondition::NextExit),
        "removed" => (LocalCondition::Removed, WaitCondition::Removed),
        other => {
            let problem =
                format!("invalid condition: {other:?}: use not-running, next-exit or removed");
            return Err(Error::invalid(problem));
        }
    };
    let target = Target::of(&request).await?;
    let mut ended = async move {
        if target.local.is_some() {
            let exit = target.containers().wait_local(target.id.as_str(), local_condition).await?;
            return Ok::<_, Error>(exit.code);
        }
        let wait_request = WaitRequest { condition: remote_condition.into() };
        Ok(target.client().wait(wait_request).await?.exit_code)
    }
    .boxed();
    // `docker run` starts the container when the response headers arrive. Polling once begins the
    // wait before that, so an early exit is not missed.
    if let Some(code) = (&mut ended).now_or_never() {
        return ok(&json!({"StatusCode": code?}));
    }
    Ok(json_lines(stream::once(ended).map(|code| {
        Ok(match code {
            Ok(code) => json!({"StatusCode": code}),
            // The headers are already sent, so the body has the error, and -1 for no exit code.
            Err(error) => json!({"StatusCode": -1, "Error": {"Message": error.message}}),
        })
    })))
}

fn json_lines<T: Serialize>(items: impl Stream<Item = io::Result<T>> + Send + 'static) -> Response {
    let lines = items.map(|item| {
        let mut line = serde_json::to_vec(&item?)?;
        line.push(b'\n');
        Ok(line.into())
    });
    response::stream(Some(JSON), lines)
}
