//! Charts of the load since the page was opened.

use maud::{Markup, html};
use syntax::human;

use crate::meter::Load;
use crate::parts::clock;
use crate::view::View;

/// The lowest top of each scale, so that noise stays small.
const CPUS_SCALE_MIN: f64 = 0.05;
const BYTES_SCALE_MIN: f64 = 1e6;
const RATE_SCALE_MIN: f64 = 1.0;

pub(super) fn without_requests(view: &View<'_>) -> Markup {
    let has_requests = false;
    all(view, has_requests)
}

pub(super) fn all(view: &View<'_>, has_requests: bool) -> Markup {
    html! {
        .charts {
            (chart(view, "Processor", |load| load.cpus, CPUS_SCALE_MIN, |cpus| format!("{cpus:.2} CPUs")))
            (chart(view, "Memory", |load| load.bytes, BYTES_SCALE_MIN, |bytes| human::memory(bytes as u64)))
            @if has_requests {
                (chart(view, "Requests", |load| load.requests, RATE_SCALE_MIN, |rate| format!("{rate:.1}/s")))
                (chart(view, "Errors (5xx)", |load| load.errors, RATE_SCALE_MIN, |rate| format!("{rate:.1}/s")))
            }
        }
    }
}

/// An SVG chart of 300 by 60 units, with zero at y = 59 and the top of the scale 52 units higher.
fn chart(
    view: &View<'_>,
    title: &str,
    value: fn(&Load) -> f64,
    scale_min: f64,
    format_value: fn(f64) -> String,
) -> Markup {
    let meter = &view.feeds.meter;
    let peak = meter.history.iter().map(|(_, load)| value(load)).fold(0.0, f64::max);
    let [start, end] = [meter.history.first(), meter.history.last()]
        .map(|sample| sample.map(|(at, _)| *at).unwrap_or_default());
    let points: String = meter
        .history
        .iter()
        .map(|(at, load)| {
            format!(
                "{:.1},{:.1} ",
                300.0 * at.since(start).div_duration_f64(end.since(start)),
                59.0 - 52.0 * value(load) / peak.max(scale_min)
            )
        })
        .collect();
    html! {
        figure.card {
            figcaption { span.note { (title) } b { (meter.latest.map_or("–".to_owned(), |load| format_value(value(&load)))) } }
            svg viewBox="0 0 300 60" preserveAspectRatio="none" aria-hidden="true" {
                @if start < end { polygon points={ (points) "300,60 0,60" } {} polyline points=(points) {} }
            }
            p.note {
                @if start.is_set() { "Peak " (format_value(peak)) " since " (clock(start)) } @else { "No measurement yet" }
            }
        }
    }
}
