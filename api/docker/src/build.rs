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
use crate::buildkit::messages::{Attributes, Typed};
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
    let id = request.query.get("buildid").to_owned();
    let response = progress::answer(|progress| async move {
        let (sender, mut events) = mpsc::channel(EVENTS_MAX);
        let printing = async {
            while let Some(event) = events.recv().await {
                printer.event(event, &progress).await;
            }
        };
        let building = async {
            let (outcome, ()) = tokio::join!(job.run(&api, sender), printing);
            outcome.result.map(|delivered| delivered.image)
        };
        let result = tokio::select! {
            result = building => result,
            () = wait_for_cancel(&api, &id) => Err("build canceled".to_owned().into()),
        };
        printer.end(result, &progress).await
    });
    response.await
}

/// `POST /build/cancel`
pub(crate) async fn cancel(request: Request) -> Answer {
    match request.query.get("id") {
        "" => return Err(Error::invalid("build ID not provided")),
        // As in Docker, an unknown ID is no error.
        id => drop(request.api.builds.canceled.send(id.to_owned())),
    }
    Ok(empty(StatusCode::OK))
}

async fn wait_for_cancel(api: &Parts, id: &str) {
    let mut ids = api.builds.canceled.subscribe();
    while !matches!(ids.recv().await.as_deref(), Ok(canceled) if canceled == id) {}
}

fn prepare(request: &Request) -> Result<(Job, Printer), Error> {
    parameters::check(request)?;
    let query = &request.query;
    if !matches!(query.get("isolation"), "" | "default") {
        return Err(Error::field("isolation", "only \"default\" exists on Linux"));
    }
    let mut options = Options::parse(&attributes(query)?).map_err(Error::invalid)?;
    match query.get("remote") {
        "" => options = options.with_archive(),
        SESSION_CONTEXT if query.get("session").is_empty() => {
            return Err(Error::field("session", "it is required for this context"));
        }
        _ => {}
    }
    let names = options::names(query.all("t")).map_err(Error::invalid)?;
    options.request.names.clone_from(&names);
    options.request.squashes = query.flag("squash");
    options.request.ulimits = json_parameter::<Vec<Ulimit>>(query, "ulimits")?;
    options.request.hosts =
        query.all("extrahosts").filter(|host| !host.is_empty()).map(str::to_owned).collect();
    options.request.credentials = credentials::by_registry(&request.headers);
    let mut outputs = match query.get("outputs") {
        "" => vec![],
        text => options::typed_list(text).map_err(|problem| Error::field("outputs", problem))?,
    };
    // The output `moby` is the node's image store, and `cacheonly` means no output.
    if outputs.is_empty() {
        outputs.push(Typed { kind: "moby".to_owned(), ..Typed::default() });
    }
    outputs.retain(|output| output.kind != "cacheonly");
    // Version 1 is Docker's classic builder, and version 2 is BuildKit.
    let format = match query.get("version") {
        "" | "1" | "2" if query.flag("q") => Format::Quiet,
        "" | "1" => Format::Text(BTreeSet::new()),
        "2" => Format::Trace(Steps::new(query.get("buildid"))),
        other => return Err(Error::invalid(format!("invalid version {other:?}"))),
    };
    let job = Job { options, session: query.get("session").to_owned(), archive: None, outputs };
    let image_names = names.iter().map(ToString::to_string).collect();
    Ok((job, Printer { format, image_names }))
}

/// The parameters as options of BuildKit.
fn attributes(query: &Query) -> Result<Attributes, Error> {
    let mut attributes = Attributes::new();
    let mut set = |key: &str, value: &str| attributes.insert(key.to_owned(), value.to_owned());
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
        set("no-cache", "");
    }
    if query.flag("pull") {
        set("image-resolve-mode", "pull");
    }
    match query.get("remote") {
        SESSION_CONTEXT => {}
        "upload-request" => {
            return Err(Error::field("remote", "not supported: send the archive as the body"));
        }
        url => drop(set("context", url)),
    }
    Ok(attributes)
}

fn json_parameter<T: Default + DeserializeOwned>(query: &Query, name: &str) -> Result<T, Error> {
    if query.get(name).is_empty() {
        return Ok(T::default());
    }
    let value = serde_json::from_str(query.get(name)).map_err(|error| Error::field(name, error))?;
    crate::json::convert(value).map_err(|error| Error::field(name, error))
}

/// Writes the progress and the result.
struct Printer {
    format: Format,
    image_names: Vec<String>,
}

enum Format {
    Quiet,
    /// The lines of Docker's classic builder. Contains the steps whose titles were written.
    Text(BTreeSet<u32>),
    /// BuildKit's messages.
    Trace(Steps),
}

impl Printer {
    async fn event(&mut self, event: Event, progress: &Progress) {
        let message = match &mut self.format {
            Format::Quiet => None,
            Format::Text(shown) => {
                let text = classic_lines(event, shown);
                if text.is_empty() { None } else { Some(stream_message(text)) }
            }
            Format::Trace(steps) => {
                let status = steps.status(event, Timestamp::now()).encode_to_vec();
                Some(json!({"id": "moby.buildkit.trace", "aux": STANDARD.encode(status)}))
            }
        };
        if let Some(message) = message {
            progress.send(message).await;
        }
    }

    async fn end(
        self,
        result: Result<Option<ImageId>, Failure>,
        progress: &Progress,
    ) -> Result<(), Error> {
        let messages = match (result, self.format) {
            (Ok(None), _) => vec![],
            (Ok(Some(id)), Format::Quiet) => vec![stream_message(format!("{id}\n"))],
            (Ok(Some(id)), Format::Trace(_)) => {
                vec![json!({"id": "moby.image.id", "aux": {"ID": id}})]
            }
            (Ok(Some(id)), Format::Text(_)) => {
                let built = stream_message(format!("Successfully built {}\n", id.0.short()));
                let tagged = self
                    .image_names
                    .iter()
                    .map(|name| stream_message(format!("Successfully tagged {name}\n")));
                [json!({"aux": {"ID": id}}), built].into_iter().chain(tagged).collect()
            }
            (Err(failure), _) => match failure.exit_code.and_then(|code| u8::try_from(code).ok()) {
                Some(code) => vec![progress::failure(&failure.message, Some(code))],
                None => return Err(Error::invalid(failure.message)),
            },
        };
        for message in messages {
            progress.send(message).await;
        }
        Ok(())
    }
}

fn stream_message(text: String) -> Value {
    Value::Object([("stream".to_owned(), text.into())].into_iter().collect())
}

/// The lines of Docker's classic builder for an event.
fn classic_lines(event: Event, shown: &mut BTreeSet<u32>) -> String {
    match event {
        Event::Step { number, title, state } => {
            // Internal steps are not shown.
            let Some(position) = title.position else { return String::new() };
            let title = shown
                .insert(number)
                .then(|| format!("Step {}/{} : {}\n", position.number, position.total, title.text));
            let cached = if state == StepState::Cached { " ---> Using cache\n" } else { "" };
            title.unwrap_or_default() + cached
        }
        Event::Output { step, bytes, .. } if shown.contains(&step) => {
            String::from_utf8_lossy(&bytes).into_owned()
        }
        Event::Output { .. } => String::new(),
        Event::Warnings(warnings) => {
            let lines = warnings.iter().map(|warning| {
                format!("[Warning] {} (line {})\n", warning.message, warning.lines.first)
            });
            lines.collect::<Vec<_>>().concat()
        }
    }
}
