//! Draws a history as an SVG picture. Each bar has its details as a tooltip.

use std::collections::BTreeMap;

use super::escape;
use crate::check::Violation;
use crate::history::{History, Outcome, Role, Span, Time, node_name};

// All sizes are in pixels.
const LABELS_WIDTH: f64 = 110.0;
const RIGHT_MARGIN: f64 = 40.0;
const WIDTH_MIN: f64 = 900.0;
/// A long run gets a wider picture, so that each second remains visible.
const SECOND_WIDTH_MIN: f64 = 6.0;
const BAR_WIDTH_MIN: f64 = 2.0;
const CHARACTER_WIDTH: f64 = 6.0;
const TEXT_INDENT: f64 = 2.0;
const GAP: f64 = 4.0;
const ROW_HEIGHT: f64 = 14.0;
const CHART_HEIGHT: f64 = 48.0;
const TICK_SECONDS: usize = 10;
/// The powers of ten that a chart of latencies spans, from 1 ms.
const DECADES: f64 = 4.0;
const DECADES_MIN: f64 = 0.1;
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
pub fn timeline_svg(history: &History, violations: &[Violation]) -> String {
    let seconds = history.finished.as_secs_f64().max(1.0);
    let mut canvas = Canvas {
        elements: Vec::new(),
        second_width: (WIDTH_MIN / seconds).max(SECOND_WIDTH_MIN),
        top: ROW_HEIGHT + GAP,
    };
    canvas.draw_lane("leader", leaders(history));
    let work = history.work.iter().map(|work| Bar {
        span: work.span,
        color: color(&work.outcome),
        label: format!("{:?}", work.kind),
        details: work.to_string(),
    });
    canvas.draw_lane("operator", work.collect());
    for node in 0..history.schedule.nodes {
        canvas.draw_lane(&format!("{} faults", node_name(node)), faults(history, node));
        canvas.draw_lane("containers", containers(history, node));
    }
    let calls = history.operations.iter().map(|operation| {
        let name = format!("{:?} through {}", operation.call, node_name(operation.manager));
        (operation.span, &operation.outcome, name)
    });
    canvas.draw_chart("store latency", calls.collect());
    let requests = history.requests.iter().map(|request| {
        let name = format!("{:?} through {}", request.kind, node_name(request.node));
        (request.span, &request.outcome, name)
    });
    canvas.draw_chart("request latency", requests.collect());
    for second in (0..=history.finished.as_secs()).step_by(TICK_SECONDS) {
        let at = Time::from_secs(second);
        canvas.draw_text(canvas.x(at) + TEXT_INDENT, 0.0, &format!("{second} s"));
        canvas.draw_line(at, "stroke=\"#0002\"", "");
    }
    for violation in violations {
        let details = format!("{}: {}", violation.checker, violation.message);
        canvas.draw_line(violation.at, "stroke=\"#f0f\" stroke-width=\"3\"", &details);
    }
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{:.0}\" height=\"{:.0}\" \
         font-family=\"sans-serif\" font-size=\"10\">\n\
         <rect width=\"100%\" height=\"100%\" fill=\"#fff\"/>\n{}\n</svg>\n",
        canvas.x(history.finished) + RIGHT_MARGIN,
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
    let periods = history.leaders.chunk_by(|sample, next| sample.leader == next.leader);
    let bars = periods.filter_map(|period| {
        let label = node_name(period.first()?.leader?); // A period without a leader has no bar.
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
            Role::Candidate
            | Role::Member
            | Role::Reader
            | Role::Worker
            | Role::Job
            | Role::Local => GRAY,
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

    fn draw_text(&mut self, x: f64, top: f64, text: &str) {
        let y = top + ROW_HEIGHT - GAP;
        let text = escape(text);
        self.elements
            .push(format!("<text x=\"{x:.1}\" y=\"{y:.1}\" pointer-events=\"none\">{text}</text>"));
    }

    /// Draws a vertical line through all rows.
    fn draw_line(&mut self, at: Time, style: &str, details: &str) {
        let x = self.x(at);
        let bottom = self.top;
        let details = escape(details);
        self.elements.push(format!(
            "<path d=\"M{x:.1} 0V{bottom:.1}\" {style}><title>{details}</title></path>"
        ));
    }

    fn draw_bar(&mut self, bar: &Bar, top: f64, height: f64) {
        let x = self.x(bar.span.start);
        let width = (self.x(bar.span.end) - x).max(BAR_WIDTH_MIN);
        self.elements.push(format!(
            "<rect x=\"{x:.1}\" y=\"{top:.1}\" width=\"{width:.1}\" height=\"{height:.1}\" \
             fill=\"{}\" opacity=\".7\"><title>{}: {}</title></rect>",
            bar.color,
            bar.span,
            escape(&bar.details)
        ));
        if !bar.label.is_empty() && width > CHARACTER_WIDTH * bar.label.len() as f64 {
            self.draw_text(x + TEXT_INDENT, top, &bar.label);
        }
    }

    /// Draws bars that are sorted by their start. Those that overlap get different rows.
    fn draw_lane(&mut self, name: &str, bars: Vec<Bar>) {
        self.draw_text(GAP, self.top, name);
        let mut row_ends = vec![Time::ZERO];
        for bar in bars {
            let row = row_ends.iter().position(|end| *end <= bar.span.start).unwrap_or_else(|| {
                row_ends.push(Time::ZERO);
                row_ends.len() - 1
            });
            row_ends[row] = bar.span.end;
            self.draw_bar(&bar, self.top + ROW_HEIGHT * row as f64, ROW_HEIGHT - 1.0);
        }
        self.top += ROW_HEIGHT * row_ends.len() as f64 + GAP;
    }

    /// Draws the slowest success of each second on a logarithmic scale, and every failure below it.
    fn draw_chart(&mut self, name: &str, calls: Vec<(Span, &Outcome, String)>) {
        self.draw_text(GAP, self.top + CHART_HEIGHT - ROW_HEIGHT, name);
        self.draw_text(GAP, self.top + CHART_HEIGHT, "failures");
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
            self.draw_bar(&bar, self.top + CHART_HEIGHT + 1.0, ROW_HEIGHT - 2.0);
        }
        for (second, latency) in slowest {
            let decades = (latency.as_secs_f64() * 1000.0).log10().clamp(DECADES_MIN, DECADES);
            let height = CHART_HEIGHT * decades / DECADES;
            let bar = Bar {
                span: Span::new(Time::from_secs(second), Time::from_secs(second + 1)),
                color: BLUE,
                label: String::new(),
                details: format!("at most {latency:.1?}"),
            };
            self.draw_bar(&bar, self.top + CHART_HEIGHT - height, height);
        }
        self.top += CHART_HEIGHT + ROW_HEIGHT + GAP;
    }
}
