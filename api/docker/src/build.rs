//! `POST /build`: a build whose context is the body of the request. It uses the same builder as
//! BuildKit's protocol; only the parameters and the progress messages differ.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::{StreamExt as _, TryStreamExt as _};
use http::StatusCode;
use http_body_util::BodyExt as _;
use prost::Message as _;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use types::container_spec::Ulimit;
use types::{Labels, Timestamp};
use worker_api::builds::{Event, StepState};
use worker_api::images::ImageId;

use crate::api::Parts;
use crate::buildkit::job::{EVENTS_MAX, Failure, Job};
use crate::buildkit::messages::{Attributes, Backend};
use crate::buildkit::options::{self, Options};
use crate::buildkit::status::Steps;
use crate::progress::{self, Progress};
use crate::request::{Query, Request};
use crate::response::{Answer, empty};
use crate::{Error, credentials, parameters, upload};

/// The value of `remote` for a context that the client sends over its BuildKit session.
const SESSION_CONTEXT: &str = "client-session";

/// Pairs of a query parameter and the BuildKit option that takes its value unchanged.
const OPTIONS: [(&str, &str); 12] = [
    ("dockerfile", "filename"),
    ("target", "target"),
    ("platform", "platform"),
    ("networkmode", "force-network-mode"),
    ("shmsize", "shm-size"),
    ("memory", "memory"),
    ("memswap", "memswap"),
    ("cpushares", "cpushares"),
    ("cpuperiod", "cpuperiod"),
    ("cpuquota", "cpuquota"),
    ("cpusetcpus", "cpusetcpus"),
    ("cpusetmems", "cpusetmems"),
];

pub(crate) async fn build(request: Request) -> Answer {
    let (mut job, mut printer) = match prepare(&request) {
        Ok(prepared) => prepared,
        Err(error) => {
            upload::discard(request.body.into_data_stream()).await;
            return Err(error);
        }
    };
    let archive = request.body.into_data_stream();
    job.archive = Some(archive.map_err(|error| error.to_string()).boxed());
    let api = Arc::clone(&request.api);
    let build_id = request.query.get("buildid").to_owned();
    progress::answer(|progress| async move {
        let (sender, mut events) = mpsc::channel(EVENTS_MAX);
        let printing = async {
            while let Some(event) = events.recv().await {
                printer.print_event(event, &progress).await;
            }
        };
        let building = async {
            let (outcome, ()) = tokio::join!(job.run(&api, sender), printing);
            outcome.result.map(|delivered| delivered.image)
        };
        let result = tokio::select! {
            result = building => result,
            () = cancellation(&api, &build_id) => Err(Failure::from("build canceled".to_owned())),
        };
        printer.print_result(result, &progress).await
    })
    .await
}

/// `POST /build/cancel`
pub(crate) async fn cancel(request: Request) -> Answer {
    let build_id = request.query.get("id");
    if build_id.is_empty() {
        return Err(Error::invalid("build ID not provided"));
    }
    // Sending only fails if no build is running. As in Docker, an unknown ID is no error.
    drop(request.api.builds.cancellations.send(build_id.to_owned()));
    Ok(empty(StatusCode::OK))
}

async fn cancellation(api: &Parts, build_id: &str) {
    let mut canceled_ids = api.builds.cancellations.subscribe();
    // Errors are skipped: `api` keeps the channel open, and after a lag the next IDs still arrive.
    while canceled_ids.recv().await.as_deref() != Ok(build_id) {}
}

fn prepare(request: &Request) -> Result<(Job, Printer), Error> {
    parameters::reject_refused(request)?;
    let query = &request.query;
    if !matches!(query.get("isolation"), "" | "default") {
        return Err(Error::field("isolation", "only \"default\" exists on Linux"));
    }
    let mut options = Options::parse(&attributes(query)?).map_err(Error::invalid)?;
    match query.get("remote") {
        "" => options = options.with_archive_in_body(),
        SESSION_CONTEXT if query.get("session").is_empty() => {
            return Err(Error::field("session", "it is required for this context"));
        }
        _ => {} // `attributes` has handled the other values.
    }
    let names = options::parse_names(query.all("t")).map_err(Error::invalid)?;
    options.request.names.clone_from(&names);
    options.request.squashes = query.flag("squash");
    options.request.ulimits = json_parameter::<Vec<Ulimit>>(query, "ulimits")?;
    options.request.hosts =
        query.all("extrahosts").filter(|host| !host.is_empty()).map(str::to_owned).collect();
    options.request.credentials = credentials::by_registry(&request.headers);
    let mut outputs = match query.get("outputs") {
        "" => vec![],
        text => options::parse_backends(text).map_err(|error| Error::field("outputs", error))?,
    };
    // The default output is `moby`, the node's image store. `cacheonly` stands for no output.
    if outputs.is_empty() {
        outputs.push(Backend { kind: "moby".to_owned(), ..Backend::default() });
    }
    outputs.retain(|output| output.kind != "cacheonly");
    // Version 1 is Docker's classic builder, and version 2 is BuildKit.
    let format = match query.get("version") {
        "" | "1" | "2" if query.flag("q") => Format::Quiet,
        "" | "1" => Format::Text(BTreeSet::new()), // No step was shown yet.
        "2" => Format::Trace(Steps::new(query.get("buildid"))),
        other => return Err(Error::invalid(format!("invalid version {other:?}"))),
    };
    let job = Job { options, session: query.get("session").to_owned(), archive: None, outputs };
    let image_names = names.iter().map(ToString::to_string).collect();
    Ok((job, Printer { format, image_names }))
}

/// The parameters as options of BuildKit. Absent ones become empty options, which are ignored.
fn attributes(query: &Query) -> Result<Attributes, Error> {
    let mut attributes = Attributes::new();
    let mut set = |key: &str, value: &str| drop(attributes.insert(key.into(), value.into()));
    for (parameter, option) in OPTIONS {
        // Clients send zero for no limit. Only in a set of CPUs or memory nodes, zero is a value.
        if query.get(parameter) != "0" || parameter.starts_with("cpuset") {
            set(option, query.get(parameter));
        }
    }
    // A build argument whose value is `null` is skipped, so it keeps its default.
    for (name, value) in json_parameter::<BTreeMap<String, Option<String>>>(query, "buildargs")? {
        if let Some(value) = value {
            set(&format!("build-arg:{name}"), &value);
        }
    }
    for (name, value) in json_parameter::<Labels>(query, "labels")? {
        set(&format!("label:{name}"), &value);
    }
    set("cache-from", &json_parameter::<Vec<String>>(query, "cachefrom")?.join(","));
    if query.flag("nocache") {
        set("no-cache", ""); // For this option only, an empty value means all stages.
    }
    if query.flag("pull") {
        set("image-resolve-mode", "pull");
    }
    match query.get("remote") {
        SESSION_CONTEXT => {}
        // Docker's name for a context that arrives in a second request.
        "upload-request" => {
            return Err(Error::field("remote", "not supported: send the archive as the body"));
        }
        url => set("context", url),
    }
    Ok(attributes)
}

/// Parses a parameter as Docker reads JSON: keys in any case, and `null` for every empty value.
fn json_parameter<T: Default + DeserializeOwned>(query: &Query, name: &str) -> Result<T, Error> {
    if query.get(name).is_empty() {
        return Ok(T::default());
    }
    let value = serde_json::from_str(query.get(name)).map_err(|error| Error::field(name, error))?;
    crate::json::convert(value).map_err(|error| Error::field(name, error))
}

struct Printer {
    format: Format,
    image_names: Vec<String>,
}

enum Format {
    Quiet,
    /// The lines of Docker's classic builder, with the steps whose titles were already written.
    Text(BTreeSet<u32>),
    /// BuildKit's messages.
    Trace(Steps),
}

impl Printer {
    async fn print_event(&mut self, event: Event, progress: &Progress) {
        let message = match &mut self.format {
            Format::Quiet => None,
            Format::Text(shown_steps) => {
                let text = classic_lines(event, shown_steps);
                if text.is_empty() { None } else { Some(stream_message(&text)) }
            }
            Format::Trace(steps) => {
                let status = steps.convert(event, Timestamp::now()).encode_to_vec();
                Some(json!({"id": "moby.buildkit.trace", "aux": STANDARD.encode(status)}))
            }
        };
        if let Some(message) = message {
            progress.send(message).await;
        }
    }

    async fn print_result(
        self,
        result: Result<Option<ImageId>, Failure>,
        progress: &Progress,
    ) -> Result<(), Error> {
        let messages = match (result, self.format) {
            (Ok(None), _) => vec![], // The node keeps no image of this build.
            (Ok(Some(id)), Format::Quiet) => vec![stream_message(&format!("{id}\n"))],
            (Ok(Some(id)), Format::Trace(_)) => {
                vec![json!({"id": "moby.image.id", "aux": {"ID": id}})]
            }
            (Ok(Some(id @ ImageId(digest))), Format::Text(_)) => {
                let built = stream_message(&format!("Successfully built {}\n", digest.short()));
                let tag_message = |name| stream_message(&format!("Successfully tagged {name}\n"));
                let tagged = self.image_names.iter().map(tag_message);
                [json!({"aux": {"ID": id}}), built].into_iter().chain(tagged).collect()
            }
            // `Error` cannot carry the exit code of a step, so such a failure is sent as a message.
            (Err(failure), _) => match failure.exit_code.and_then(|code| u8::try_from(code).ok()) {
                Some(code) => vec![progress::failure_message(&failure.message, Some(code))],
                None => return Err(Error::invalid(failure.message)),
            },
        };
        for message in messages {
            progress.send(message).await;
        }
        Ok(())
    }
}

fn stream_message(text: &str) -> Value {
    json!({"stream": text})
}

/// The lines of Docker's classic builder for an event; empty if it prints none.
fn classic_lines(event: Event, shown: &mut BTreeSet<u32>) -> String {
    match event {
        Event::Step { number, title, state } => {
            // Internal steps are not shown.
            let Some(position) = title.position else { return String::new() };
            let title_line = shown
                .insert(number)
                .then(|| format!("Step {}/{} : {}\n", position.number, position.total, title.text));
            let cached = if state == StepState::Cached { " ---> Using cache\n" } else { "" };
            title_line.unwrap_or_default() + cached
        }
        Event::Output { step, bytes, .. } if shown.contains(&step) => {
            String::from_utf8_lossy(&bytes).into_owned()
        }
        Event::Output { .. } => String::new(),
        Event::Warnings(warnings) => {
            let lines = warnings.iter().map(|warning| {
                format!("[Warning] {} (line {})\n", warning.message, warning.lines.first)
            });
            lines.collect()
        }
    }
}
