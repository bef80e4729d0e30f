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
/// The level of all warnings about a Dockerfile, as in BuildKit.
const WARNING_LEVEL: u8 = 1;

/// BuildKit calls a step a vertex and identifies it by a digest, so one is made from its number.
fn vertex_digest(step_number: usize) -> String {
    Digest::of(step_number.to_string().as_bytes()).to_string()
}

pub(super) fn vertex(step_number: usize, started_at: Timestamp, step: &wire::StepState) -> Value {
    let digest = vertex_digest(step_number);
    let mut fields =
        json!({"digest": digest, "name": step.title, "started": started_at.to_string()});
    if step.state() != State::Started {
        fields["completed"] = Timestamp::now().to_string().into();
    }
    match step.state() {
        State::Cached => fields["cached"] = true.into(),
        State::Failed => fields["error"] = step.error.clone().into(),
        State::Started | State::Completed => {}
    }
    json!({"vertexes": [fields]})
}

pub(super) fn log(step_number: usize, output: &wire::Output) -> Value {
    json!({"logs": [{
        "vertex": vertex_digest(step_number),
        "stream": if output.is_error { STDERR } else { STDOUT },
        "data": BASE64_STANDARD.encode(&output.data),
        "timestamp": Timestamp::now().to_string(),
    }]})
}

pub(super) fn lint_warning(warning: &wire::Warning) -> Value {
    let short = format!("{}: {} (line {})", warning.rule, warning.message, warning.first_line);
    json!({"warnings": [{
        "level": WARNING_LEVEL,
        "short": BASE64_STANDARD.encode(short),
        "url": warning.url,
        "range": [{"start": {"line": warning.first_line}, "end": {"line": warning.last_line}}],
    }]})
}
