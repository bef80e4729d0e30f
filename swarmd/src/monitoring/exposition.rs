//! The metrics as text, in the two formats that monitoring programs read.

use std::collections::BTreeSet;

use bytes::Bytes;
use http::header::ACCEPT;
use http::{HeaderMap, StatusCode};

use super::GROUPS;
use super::family::Kind;
use super::server::Page;

/// The format that Prometheus prefers.
const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
/// The format that all programs know.
const TEXT: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The same metrics in both formats.
#[derive(Clone, Debug)]
pub(super) struct Exposition {
    open_metrics: Bytes,
    text: Bytes,
}

impl Exposition {
    pub(super) fn new(open_metrics: String) -> Self {
        let text = to_text(&open_metrics).into();
        Self { open_metrics: open_metrics.into(), text }
    }

    /// The response to a request with these headers.
    pub(super) fn page(self, headers: &HeaderMap) -> Page {
        let mut accepted = headers.get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok());
        let (media_type, body) =
            if accepted.any(|value| value.contains("application/openmetrics-text")) {
                (OPEN_METRICS, self.open_metrics)
            } else {
                (TEXT, self.text)
            };
        Page::text(StatusCode::OK, body).with_media_type(media_type)
    }
}

/// Converts OpenMetrics to the text format, which has no `# EOF`, and in which the `# HELP` and
/// `# TYPE` lines name a counter with its suffix `_total`.
fn to_text(open_metrics: &str) -> String {
    let metrics = GROUPS.iter().flat_map(|group| group.families);
    let counters: BTreeSet<&str> =
        metrics.filter(|metric| metric.kind == Kind::Counter).map(|metric| metric.name).collect();
    let mut text = String::with_capacity(open_metrics.len());
    for line in open_metrics.lines().filter(|line| *line != "# EOF") {
        // `# HELP NAME …` or `# TYPE NAME …`
        let name = line.strip_prefix("# ").and_then(|rest| rest.split(' ').nth(1));
        match name.filter(|name| counters.contains(name)) {
            Some(counter) => text.push_str(&line.replacen(counter, &format!("{counter}_total"), 1)),
            None => text.push_str(line),
        }
        text.push('\n');
    }
    text
}
