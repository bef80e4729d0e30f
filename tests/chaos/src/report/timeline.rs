//! Draws a history as an SVG picture. Each bar has its details as a tooltip.

use std::collections::BTreeMap;

use super::escape;
use crate::check::Violation;
use crate::history::{History, Outcome, Role, Span, Time};

/// Sizes in pixels. A longer run is wider, so that a second remains visible.
const LABELS_WIDTH: f64 = 110.0;
const WIDTH_MIN: f64 = 900.0;
const SECOND_WIDTH_MIN: f64 = 6.0;
const ROW_HEIGHT: f64 = 14.0;
const CHART_HEIGHT: f64 = 48.0;

const RED: &str = "#c0392b";
const ORANGE: &str = "#e69f00";
const GREEN: &str = "#5aa469";
const BLUE: &str = "#4a7fb5";
const GRAY: &str = "#999";

struct Bar {
    span: Span,
    color: &'static str,
    label: String,
    details: String,
}

struct Canvas {
    elements: Vec<String>,
    second_width: f64,
    /// The upper edge of the next row.
    top: f64,
}

/// The timeline of nodes, faults, work, latencies and violations, as a complete SVG document.
pub fn svg(history: &History, violations: &[Violation]) -> String {
    let seconds = history.finished.as_secs_f64().max(1.0);
    let mut canvas = Canvas {
        elements: Vec::new(),
        second_width: (WIDTH_MIN / seconds).max(SECOND_WIDTH_MIN),
        top: ROW_HEIGHT + 4.0,
    };
    canvas.lane("leader", leaders(history));
    let work = history.work.iter().map(|work| Bar {
        span: work.span,
        color: color(&work.outcome),
        label: format!("{:?}", work.kind),
        details: work.to_string(),
    });
    canvas.lane("operator", work.collect());
    for node in 0..history.schedule.nodes {
        canvas.lane(&format!("n{} faults", node + 1), faults(history, node));
        canvas.lane("containers", containers(history, node));
    }
    let calls = history.operations.iter().map(|operation| {
        let name = format!("{:?} through n{}", operation.call, operation.manager + 1);
        (operation.span, &operation.outcome, name)
    });
    canvas.chart("store latency", calls);
    let requests = history.requests.iter().map(|request| {
        let name = format!("{:?} through n{}", request.kind, request.node + 1);
        (request.span, &request.outcome, name)
    });
    canvas.chart("request latency", requests);
    for second in (0..=history.finished.as_secs()).step_by(10) {
        let at = Time::from_secs(second);
        canvas.text(canvas.x(at) + 2.0, 0.0, &format!("{second} s"));
        canvas.line(at, "stroke=\"#0002\"", "");
    }
    for violation in violations {
        let details = format!("{}: {}", violation.checker, violation.message);
        let style = "stroke=\"#f0f\" stroke-width=\"3\"";
        canvas.line(violation.at, style, &details);
    }
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{:.0}\" height=\"{:.0}\" \
         font-family=\"sans-serif\" font-size=\"10\">\n\
         <rect width=\"100%\" height=\"100%\" fill=\"#fff\"/>\n{}\n</svg>\n",
        canvas.x(history.finished) + 40.0,
        canvas.top,
        canvas.elements.join("\n")
    )
}

fn color(outcome: &Outcome) -> &'static str {
    match outcome {
        Outcome::Done => GREEN,
        Outcome::Failed(_) => RED,
        Outcome::Unknown(_) => ORANGE,
    }
}

fn leaders(history: &History) -> Vec<Bar> {
    let samples = &history.leaders;
    let periods = samples.chunk_by(|sample, next| sample.leader == next.leader);
    let bars = periods.filter_map(|period| {
        let label = format!("n{}", period.first()?.leader? + 1);
        Some(Bar {
            span: Span::new(period.first()?.at, period.last()?.at),
            color: BLUE,
            details: format!("{label} leads"),
            label,
        })
    });
    bars.collect()
}

fn faults(history: &History, node: usize) -> Vec<Bar> {
    let faults = history.faults.iter().filter(|fault| fault.nodes.contains(&node));
    let bars = faults.map(|fault| Bar {
        span: fault.span,
        color: RED,
        label: format!("{:?}", fault.kind),
        details: fault.to_string(),
    });
    bars.collect()
}

fn containers(history: &History, node: usize) -> Vec<Bar> {
    let containers = history.containers.iter().filter(|container| container.node == node);
    let bars = containers.map(|container| Bar {
        span: Span::new(container.start, container.end.unwrap_or(history.finished)),
        color: match container.role {
            Role::Web => GREEN,
            Role::Database => BLUE,
            Role::Candidate | Role::Worker | Role::Job | Role::Local => GRAY,
        },
        label: format!("{:?}", container.role),
        details: container.to_string(),
    });
    bars.collect()
}

impl Canvas {
    fn x(&self, at: Time) -> f64 {
        LABELS_WIDTH + at.as_secs_f64() * self.second_width
    }

    fn text(&mut self, x: f64, top: f64, text: &str) {
        let y = top + ROW_HEIGHT - 4.0;
        let text = escape(text);
        self.elements
            .push(format!("<text x=\"{x:.1}\" y=\"{y:.1}\" pointer-events=\"none\">{text}</text>"));
    }

    /// Draws a vertical line through all rows.
    fn line(&mut self, at: Time, style: &str, details: &str) {
        let x = self.x(at);
        let bottom = self.top;
        let details = escape(details);
        self.elements.push(format!(
            "<path d=\"M{x:.1} 0V{bottom:.1}\" {style}><title>{details}</title></path>"
        ));
    }

    fn bar(&mut self, bar: &Bar, top: f64, height: f64) {
        let x = self.x(bar.span.start);
        let width = (self.x(bar.span.end) - x).max(2.0);
        self.elements.push(format!(
            "<rect x=\"{x:.1}\" y=\"{top:.1}\" width=\"{width:.1}\" height=\"{height:.1}\" \
             fill=\"{}\" opacity=\".7\"><title>{}: {}</title></rect>",
            bar.color,
            bar.span,
            escape(&bar.details)
        ));
        // The label is drawn only if it fits, at about 6 pixels per character.
        if !bar.label.is_empty() && width > 6.0 * bar.label.len() as f64 {
            self.text(x + 2.0, top, &bar.label);
        }
    }

    /// Draws bars that are sorted by their start. Those that overlap get different rows.
    fn lane(&mut self, name: &str, bars: Vec<Bar>) {
        self.text(4.0, self.top, name);
        let mut row_ends = vec![Time::ZERO];
        for bar in bars {
            let free = row_ends.iter().position(|end| *end <= bar.span.start);
            let row = free.unwrap_or(row_ends.len());
            row_ends.resize(row_ends.len().max(row + 1), Time::ZERO);
            row_ends[row] = bar.span.end;
            self.bar(&bar, self.top + ROW_HEIGHT * row as f64, ROW_HEIGHT - 1.0);
        }
        self.top += ROW_HEIGHT * row_ends.len() as f64 + 4.0;
    }

    /// Draws the slowest success of each second, on a logarithmic scale from 1 ms to 10 s, and below it
    /// every failure.
    fn chart<'a>(&mut self, name: &str, calls: impl Iterator<Item = (Span, &'a Outcome, String)>) {
        self.text(4.0, self.top + CHART_HEIGHT - ROW_HEIGHT, name);
        self.text(4.0, self.top + CHART_HEIGHT, "failures");
        let mut slowest: BTreeMap<u64, Time> = BTreeMap::new();
        for (span, outcome, call_name) in calls {
            if *outcome == Outcome::Done {
                let latency = slowest.entry(span.start.as_secs()).or_default();
                *latency = span.length().max(*latency);
                continue;
            }
            let bar = Bar {
                span,
                color: color(outcome),
                label: String::new(),
                details: format!("{call_name}: {outcome}"),
            };
            self.bar(&bar, self.top + CHART_HEIGHT + 1.0, ROW_HEIGHT - 2.0);
        }
        for (second, latency) in slowest {
            let decades = (latency.as_secs_f64() * 1000.0).log10().clamp(0.1, 4.0);
            let height = CHART_HEIGHT * decades / 4.0;
            let bar = Bar {
                span: Span::new(Time::from_secs(second), Time::from_secs(second + 1)),
                color: BLUE,
                label: String::new(),
                details: format!("at most {latency:.1?}"),
            };
            self.bar(&bar, self.top + CHART_HEIGHT - height, height);
        }
        self.top += CHART_HEIGHT + ROW_HEIGHT + 4.0;
    }
}
