//! Build errors and lint warnings with their Dockerfile lines, from which clients print excerpts.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dockerfile::{Lines, Warning};
use prost::Message as _;
use serde_json::{Value, json};
use tonic::{Code, Status};

use super::job::{Failure, Outcome};
use super::messages::{Any, Attributes, RpcStatus};

/// The gRPC error of a failed build, with the Dockerfile and the failing lines as details.
pub(super) fn failure_status(outcome: &Outcome, failure: &Failure) -> Status {
    let source_detail = failure.lines.map(|lines| {
        let source = json!({"info": dockerfile_source(outcome), "ranges": line_ranges(lines)});
        // BuildKit's clients recognize the detail by this type name.
        let kind = "github.com/moby/buildkit/errdefs.Source+json".to_owned();
        Any { kind, value: source.to_string().into_bytes() }
    });
    Status::from(RpcStatus {
        code: Code::Unknown.into(),
        message: failure.message.clone(),
        details: source_detail.into_iter().collect(),
    })
}

impl From<RpcStatus> for Status {
    fn from(status: RpcStatus) -> Self {
        // gRPC carries details as a whole encoded status, in the trailer `grpc-status-details-bin`.
        let details = status.encode_to_vec().into();
        Self::with_details(status.code.into(), status.message, details)
    }
}

/// The result of `docker build --check`.
pub(super) fn lint_result(outcome: &Outcome, warnings: &[Warning]) -> Attributes {
    let failure = outcome.result.as_ref().err();
    let exit_code = if failure.is_some() || !warnings.is_empty() { "1" } else { "0" };
    let json_warnings = warnings.iter().map(|warning| {
        json!({
            "ruleName": warning.rule.name(),
            "url": warning.rule.url(),
            "detail": warning.message,
            "location": {"ranges": line_ranges(warning.lines)},
        })
    });
    let error = failure.map(|failure| {
        let ranges = failure.lines.map(line_ranges);
        json!({"message": failure.message, "location": {"ranges": ranges}})
    });
    let result = json!({
        "warnings": json_warnings.collect::<Value>(),
        "sources": [dockerfile_source(outcome)],
        "buildError": error,
    });
    let fields = [
        ("version", "1.0.0".to_owned()), // The version of BuildKit's lint subrequest.
        ("result.json", result.to_string()),
        ("result.statuscode", exit_code.to_owned()),
    ];
    fields.map(|(key, value)| (key.to_owned(), value)).into()
}

fn dockerfile_source(outcome: &Outcome) -> Value {
    let data = STANDARD.encode(&outcome.dockerfile);
    json!({"filename": outcome.dockerfile_name, "language": "Dockerfile", "data": data})
}

fn line_ranges(lines: Lines) -> Value {
    json!([{"start": {"line": lines.first}, "end": {"line": lines.last}}])
}
