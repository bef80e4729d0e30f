//! Charts of the load since the page was opened.

use maud::{Markup, html};
use syntax::human;

use crate::meter::Load;
use crate::parts::clock;
use crate::view::View;

// Each scale reaches at least this value, so that an idle service shows a flat line.
const CPUS_SCALE_MIN: f64 = 0.05;
const BYTES_SCALE_MIN: f64 = 1e6;
const RATE_SCALE_MIN: f64 = 1.0;

// The geometry of a chart, in SVG units. `y` grows downwards.
const WIDTH: f64 = 300.0;
const HEIGHT: f64 = 60.0;
const ZERO_Y: f64 = 59.0;
const SCALE_HEIGHT: f64 = 52.0;

pub(super) fn resources(view: &View<'_>) -> Markup {
    html! { .charts { (processor_and_memory(view)) } }
}

pub(super) fn resources_and_requests(view: &View<'_>) -> Markup {
    let rate_chart = |title: &str, value: fn(&Load) -> f64| {
        chart(view, title, value, RATE_SCALE_MIN, |rate| format!("{rate:.1}/s"))
    };
    let requests = rate_chart("Requests", |load| load.requests_per_second);
    let errors = rate_chart("Errors (5xx)", |load| load.errors_per_second);
    html! { .charts { (processor_and_memory(view)) (requests) (errors) } }
}

fn processor_and_memory(view: &View<'_>) -> Markup {
    let format_cpus = |cpus: f64| format!("{cpus:.2} CPUs");
    let format_bytes = |bytes: f64| human::memory(bytes as u64);
    html! {
        (chart(view, "Processor", |load| load.cpus, CPUS_SCALE_MIN, format_cpus))
        (chart(view, "Memory", |load| load.memory_bytes, BYTES_SCALE_MIN, format_bytes))
    }
}

fn chart(
    view: &View<'_>,
    title: &str,
    value: fn(&Load) -> f64,
    scale_min: f64,
    format_value: fn(f64) -> String,
) -> Markup {
    let meter = &view.feeds.meter;
    let peak = meter.history.iter().map(|(_, load)| value(load)).fold(0.0, f64::max);
    let latest = meter.latest.map_or("–".to_owned(), |load| format_value(value(&load)));
    let start = meter.history.first().map(|(at, _)| *at).unwrap_or_default();
    let end = meter.history.last().map(|(at, _)| *at).unwrap_or_default();
    let points = meter.history.iter().map(|(at, load)| {
        let x = WIDTH * at.since(start).div_duration_f64(end.since(start));
        let y = ZERO_Y - SCALE_HEIGHT * value(load) / peak.max(scale_min);
        format!("{x:.1},{y:.1} ")
    });
    let line = (start < end).then(|| points.collect::<String>());
    html! {
        figure.card {
            figcaption { span.note { (title) } b { (latest) } }
            svg viewBox=(format!("0 0 {WIDTH} {HEIGHT}")) preserveAspectRatio="none"
                aria-hidden="true" {
                @if let Some(line) = &line {
                    polygon points=(format!("{line}{WIDTH},{HEIGHT} 0,{HEIGHT}")) {}
                    polyline points=(line) {}
                }
            }
            p.note {
                @if start.is_set() { "Peak " (format_value(peak)) " since " (clock(start)) }
                @else { "No measurement yet" }
            }
        }
    }
}
