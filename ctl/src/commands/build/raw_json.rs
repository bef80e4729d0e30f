//! Progress in the JSON of `docker buildx build --progress rawjson`, for programs. Its names and
//! times differ from those of the protobuf messages that BuildKit sends to its clients.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use oci::Digest;
use proto::builds as wire;
use proto::builds::step_state::State;
use serde_json::{Value, json};
use types::Timestamp;

/// BuildKit identifies the streams of a step by their file descriptors.
const STDOUT: u8 = 1;
const STDERR: u8 = 2;
const WARNING_LEVEL: u8 = 1;

/// BuildKit calls a step a vertex and identifies it by a digest, so one is made from its number.
fn digest(step_number: usize) -> String {
    Digest::of(step_number.to_string().as_bytes()).to_string()
}

pub(super) fn step(step_number: usize, started: Timestamp, step: &wire::StepState) -> Value {
    let mut vertex =
        json!({"digest": digest(step_number), "name": step.title, "started": started.to_string()});
    if step.state() != State::Started {
        vertex["completed"] = Timestamp::now().to_string().into();
    }
    match step.state() {
        State::Cached => vertex["cached"] = true.into(),
        State::Failed => vertex["error"] = step.error.clone().into(),
        State::Started | State::Completed => {}
    }
    json!({"vertexes": [vertex]})
}

pub(super) fn output(step_number: usize, output: &wire::Output) -> Value {
    json!({"logs": [{
        "vertex": digest(step_number),
        "stream": if output.is_error { STDERR } else { STDOUT },
        "data": BASE64_STANDARD.encode(&output.data),
        "timestamp": Timestamp::now().to_string(),
    }]})
}

pub(super) fn warning(warning: &wire::Warning) -> Value {
    let short = format!("{}: {} (line {})", warning.rule, warning.message, warning.first_line);
    json!({"warnings": [{
        "level": WARNING_LEVEL,
        "short": BASE64_STANDARD.encode(short),
        "url": warning.url,
        "range": [{"start": {"line": warning.first_line}, "end": {"line": warning.last_line}}],
    }]})
}
