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

pub(crate) async fn inspect(mut request: Request) -> Answer {
    let target = Target::of(&mut request).await?;
    let mut document = target.document(request.query.flag("size")).await?;
    // Exec instances only exist in this front end, so the node's document lacks their IDs.
    let execs = &request.api.containers.execs;
    let ids = execs.of_container(&container_id(target.id));
    if !ids.is_empty()
        && let Ok(mut fields) = serde_json::from_str::<Map<String, Value>>(&document)
    {
        fields.insert("ExecIDs".to_owned(), json!(ids));
        document = Value::Object(fields).to_string();
    }
    if request.version < SEPARATE_ALIASES_SINCE
        && let Ok(mut fields) = serde_json::from_str::<Value>(&document)
    {
        let networks =
            fields.pointer_mut("/NetworkSettings/Networks").and_then(Value::as_object_mut);
        networks.into_iter().flat_map(Map::values_mut).for_each(add_own_names);
        document = fields.to_string();
    }
    let mut response = response::with_body(StatusCode::OK, document + "\n");
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(JSON));
    Ok(response)
}

/// Adds the short ID and the hostname to the aliases on a network. They are taken from `DNSNames`,
/// whose first entry is the container's name and is skipped.
fn add_own_names(network: &mut Value) {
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
    let options = logs::options(&request.query).map_err(|error| Error::invalid(error.message))?;
    let target = Target::of(&mut request).await?;
    // Inspecting costs more than reading a short log, so a local container's spec is used instead.
    let (driver, has_terminal) = match &target.local {
        Some(local) => (target.containers().log_driver(local)?, local.spec.task.container.tty),
        None => {
            let described = target.describe().await?;
            (described.log_driver(), described.config.tty)
        }
    };
    check_readable(&driver)?;
    let format = Format::new(&request.query, has_terminal);
    let parts = log_parts(&target, options, format).await;
    if parts.is_err() && target.local.is_some() {
        // If the container is being removed, this fails with "not found", the better error.
        target.describe().await?;
    }
    Ok(response::stream(format.content_type(request.version), parts?.map(Ok)))
}

/// Refuses a log driver that keeps no logs.
fn check_readable(driver: &LogDriver) -> Result<(), Error> {
    // A parse error is ignored: the container's node may know options that this node does not.
    let parsed = driver.parse();
    if driver.name == "none" || parsed.is_ok_and(|settings| settings.files.is_none()) {
        let problem = "configured logging driver does not support reading";
        return Err(Error::unsupported(problem));
    }
    Ok(())
}

/// The logs of a container as clients read them. An error is the last part.
pub(super) async fn log_parts(
    target: &Target,
    options: LogOptions,
    format: Format,
) -> Result<BoxStream<'static, Bytes>, Error> {
    let error_frame =
        move |text: &str| frames::frame(frames::Stream::Error, text.as_bytes(), format.framed);
    // The logs of a container without a service are read directly, because gRPC would encode and
    // decode each line. Followed logs still use gRPC, which ends them when the daemon stops.
    if target.local.is_some() && !options.follow {
        let write = Box::new(move |chunk: &mut Vec<u8>, line: &LogLine| format.line(chunk, line));
        let chunks = target.containers().formatted_logs(target.id.as_str(), options, write);
        let parts = chunks.await?.map(move |chunk| match chunk {
            Ok(chunk) => chunk.into(),
            Err(error) => error_frame(&error.to_string()),
        });
        return Ok(parts.boxed());
    }
    let request = ReadLogsRequest { options: Some(options.into()) };
    let batches = target.client().read_logs(request).await?;
    let parts = batches.map(move |batch| {
        let lines = match batch {
            Ok(batch) => batch.lines,
            Err(status) => return error_frame(status.message()),
        };
        let mut part = Vec::new();
        for line in lines {
            let stream = match line.stream() {
                LogStream::Stdout => frames::Stream::Stdout,
                LogStream::Stderr => frames::Stream::Stderr,
            };
            format.write(
                &mut part,
                stream,
                Timestamp(line.timestamp),
                || line.details,
                &line.line,
                line.is_partial,
            );
        }
        Bytes::from(part)
    });
    // Some clients take an empty chunk for the end.
    Ok(parts.filter(|part| ready(!part.is_empty())).boxed())
}

pub(crate) async fn top(mut request: Request) -> Answer {
    let target = Target::of(&mut request).await?;
    let ps_args = request.query.get("ps_args").split_whitespace().map(str::to_owned).collect();
    let request = ListProcessesRequest { ps_args };
    let list = target.client().list_processes(request).await?;
    target.report("top", &[]).await;
    let processes: Vec<_> = list.processes.into_iter().map(|process| process.values).collect();
    ok(&json!({"Titles": list.titles, "Processes": processes}))
}

pub(crate) async fn statistics(mut request: Request) -> Answer {
    let query = &request.query;
    let is_followed = query.get("stream").is_empty() || query.flag("stream");
    let is_immediate = query.flag("one-shot");
    if is_followed && is_immediate {
        return Err(Error::invalid("cannot have stream=true and one-shot=true"));
    }
    let target = Target::of(&mut request).await?;
    let described = target.describe().await?;
    let mut previous = Statistics::of_stopped(described.id, described.name);
    let interval = u64::try_from(STATISTICS_INTERVAL.as_nanos()).unwrap_or(u64::MAX);
    let watched = WatchStatisticsRequest { containers: vec![], interval };
    let responses = match target.client().watch_statistics(watched).await {
        Ok(responses) => responses,
        // The container does not run.
        Err(status) if [Code::NotFound, Code::FailedPrecondition].contains(&status.code()) => {
            return ok(&previous);
        }
        Err(status) => return Err(status.into()),
    };
    let stopped = previous.clone();
    // The stream of measurements ends when the container has stopped.
    let measured = responses
        .map_ok(|mut response| response.containers.pop())
        .try_take_while(|container| ready(Ok(container.is_some())));
    let samples = measured.map_ok(move |measured| {
        previous = previous.next(&measured.unwrap_or_default());
        previous.clone()
    });
    if is_followed {
        return Ok(documents(samples.map_err(io::Error::other)));
    }
    // CPU usage is the difference between two samples, so only `one-shot` returns the first.
    let mut taken: Vec<_> = samples.take(if is_immediate { 1 } else { 2 }).try_collect().await?;
    ok(&taken.pop().unwrap_or(stopped))
}

pub(crate) async fn wait(mut request: Request) -> Answer {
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
    let target = Target::of(&mut request).await?;
    let ended = async move {
        if target.local.is_some() {
            let exit = target.containers().wait_local(target.id.as_str(), local_condition).await?;
            return Ok::<_, Error>(exit.code);
        }
        let request = WaitRequest { condition: remote_condition.into() };
        Ok(target.client().wait(request).await?.exit_code)
    };
    let mut ended = ended.boxed();
    // `docker run` starts the container when the response headers arrive. Polling once begins the
    // wait before that, so an early exit is not missed.
    if let Some(code) = (&mut ended).now_or_never() {
        return ok(&json!({"StatusCode": code?}));
    }
    Ok(documents(stream::once(ended).map(|code| {
        Ok(match code {
            Ok(code) => json!({"StatusCode": code}),
            Err(error) => json!({"StatusCode": -1, "Error": {"Message": error.message}}),
        })
    })))
}

/// A response with one JSON document in each line.
fn documents<T: Serialize>(values: impl Stream<Item = io::Result<T>> + Send + 'static) -> Response {
    let lines = values.map(|value| {
        let mut line = serde_json::to_vec(&value?)?;
        line.push(b'\n');
        Ok(line.into())
    });
    response::stream(Some(JSON), lines)
}
