//! Converts the progress of a build to BuildKit's messages, which call a step a *vertex*. No I/O.

use std::collections::BTreeMap;

use oci::Digest;
use types::Timestamp;
use worker_api::builds::{Event, StepState};

use super::job::LOAD_STEP;
use super::messages::{Log, StatusResponse, Time, Vertex, Warning};

const STDOUT: i64 = 1;
const STDERR: i64 = 2;
/// The level that BuildKit gives to all lint warnings.
const WARNING_LEVEL: i64 = 1;

pub(crate) struct Steps {
    /// Part of the digest of each step, because clients merge the steps of all builds by digest.
    build_id: String,
    /// The start time of each step, which every later message about the step repeats.
    started: BTreeMap<u32, Time>,
}

impl Steps {
    pub(crate) fn new(build_id: &str) -> Self {
        Self { build_id: build_id.to_owned(), started: BTreeMap::new() }
    }

    /// The ID by which clients know a step.
    fn digest(&self, step: u32) -> String {
        Digest::of(format!("{} {step}", self.build_id).as_bytes()).to_string()
    }

    /// Converts an event, and records the start time of a new step.
    pub(crate) fn convert(&mut self, event: Event, at: Timestamp) -> StatusResponse {
        let since_epoch = at.since(Timestamp::default());
        let now = Time { seconds: since_epoch.as_secs(), nanos: since_epoch.subsec_nanos() };
        let mut status = StatusResponse::default();
        match event {
            Event::Step { number, title, state } => status.vertexes.push(Vertex {
                digest: self.digest(number),
                name: title.to_string(),
                is_cached: state == StepState::Cached,
                started: Some(*self.started.entry(number).or_insert(now)),
                completed: (state != StepState::Started).then_some(now),
                error: match state {
                    StepState::Failed(error) => error,
                    StepState::Started | StepState::Completed | StepState::Cached => String::new(),
                },
            }),
            Event::Output { step, is_error, bytes } => status.logs.push(Log {
                vertex: self.digest(step),
                time: Some(now),
                stream: if is_error { STDERR } else { STDOUT },
                data: bytes,
            }),
            Event::Warnings(warnings) => {
                // Each warning needs a step: these concern the Dockerfile, which `LOAD_STEP` loads.
                let converted = warnings.iter().map(|warning| Warning {
                    vertex: self.digest(LOAD_STEP),
                    level: WARNING_LEVEL,
                    short: warning.to_string(),
                    url: warning.rule.url(),
                });
                status.warnings = converted.collect();
            }
        }
        status
    }
}
