//! Charts of the load: since the command has started, or in a period that the nodes have recorded.

use maud::{Html, html};
use syntax::human;
use types::Timestamp;
use types::resources::Limits;
use types::usage::MachineUsage;

use crate::address::{Page, object_url};
use crate::meter::Load;
use crate::parts::clock;
use crate::past::{PERIODS, Past};
use crate::sampler::NODES_MAX;
use crate::view::View;

// The size of a chart, in SVG units. `y` grows downwards.
const WIDTH: f64 = 300.0;
const HEIGHT: f64 = 60.0;
/// Maximum number of nodes that a note names.
const NAMES_MAX: usize = 5;

struct Chart {
    title: &'static str,
    value: fn(&Load) -> f64,
    format: fn(f64) -> String,
    /// The scale reaches at least this value, so that an idle service shows a flat line.
    scale_min: f64,
}

const CPU: Chart = Chart {
    title: "CPU",
    value: |load| load.cpus,
    format: |cpus| format!("{cpus:.2} CPUs"),
    scale_min: 0.1,
};
const MEMORY: Chart = Chart {
    title: "Memory",
    value: |load| load.memory_bytes,
    format: |bytes| human::memory(bytes as u64),
    scale_min: 1_048_576.0,
};
const DISK: Chart = Chart { title: "Disk", value: |load| load.disk_bytes, ..MEMORY };
const REQUESTS: Chart = Chart {
    title: "Requests",
    value: |load| load.requests_per_second,
    format: |rate| format!("{rate:.1}/s"),
    scale_min: 1.0,
};
const ERRORS: Chart =
    Chart { title: "Errors (5xx)", value: |load| load.errors_per_second, ..REQUESTS };

pub(super) fn resources(view: &View<'_>) -> Html {
    charts(view, &[])
}

pub(super) fn resources_and_requests(view: &View<'_>) -> Html {
    charts(view, &[REQUESTS, ERRORS])
}

fn charts(view: &View<'_>, others: &[Chart]) -> Html {
    if view.swarm.is_confined {
        return Html::default();
    }
    let machine = machine(view);
    let cpu_limit = match machine {
        Some(machine) => Some(machine.total_milli_cpus as f64 / 1e3),
        None => limit(view, |limits| limits.nano_cpus).map(|nanos| nanos / 1e9),
    };
    let memory_limit = match machine {
        Some(machine) => Some(machine.memory.total_bytes as f64),
        None => limit(view, |limits| limits.memory_bytes),
    };
    html! {
        div { (periods(view).unwrap_or_default()) }
        .charts {
            (CPU.render(view, cpu_limit))
            (MEMORY.render(view, memory_limit))
            @if let Some(machine) = machine { (DISK.render(view, Some(machine.disk.total_bytes as f64))) }
            @for chart in others { (chart.render(view, None)) }
        }
        p.note { @if view.past().is_some() { (note_on_past(view)) } @else { (note_on_present(view)) } }
    }
}

/// The last measurement of the machine, if the page is about one.
fn machine(view: &View<'_>) -> Option<MachineUsage> {
    match view.page {
        Page::Node(id) => view.meter.machine(Some(*id)),
        Page::Overview => view.meter.machine(None),
        _ => None,
    }
}

/// The links that select the period; `None` if nodes record nothing about the object of the page.
fn periods(view: &View<'_>) -> Option<Html> {
    let address = match view.page {
        Page::Service(name, _) => object_url("services", name),
        Page::Stack(name, _) => object_url("stacks", name),
        Page::Node(id) => object_url("nodes", id.as_str()),
        Page::Overview => ".".to_owned(),
        _ => return None,
    };
    let selected = view.past().map(|past| past.period);
    Some(html! {
        nav.periods aria-label="Period of the charts" {
            a href=(address) aria-current=[selected.is_none().then_some("true")] { "Live" }
            @for period in PERIODS {
                @let current = (selected == Some(period)).then_some("true");
                a href={ (address) "?period=" (period.name) } aria-current=[current] { (period.title) }
            }
        }
    })
}

fn note_on_present(view: &View<'_>) -> Html {
    let nodes = view.measured_nodes();
    let problem =
        view.meter.problems.iter().find(|(node, _)| nodes.is_empty() || nodes.contains(node));
    let has_only_containers = matches!(view.page, Page::Node(_) | Page::Overview)
        && view.meter.histories.contains_key(view.page)
        && view.meter.histories[view.page].latest(view.now).is_some()
        && machine(view).is_none();
    html! {
        @if nodes.len() > NODES_MAX { "The charts cover " (NODES_MAX) " of " (nodes.len()) " nodes. " }
        @if has_only_containers { "This node does not report its machine, so only containers count. " }
        @if let Some((_, problem)) = problem { "A node is not measured: " (problem) }
    }
}

fn note_on_past(view: &View<'_>) -> Html {
    let read = view.recording_nodes();
    let concerned = view.swarm.nodes_by_name().into_iter().filter(|entry| match view.page {
        Page::Node(id) => entry.node.id == *id,
        _ => true,
    });
    let missing: Vec<_> = concerned.filter(|entry| !read.contains(&Some(entry.node.id))).collect();
    html! {
        @if matches!(view.page, Page::Service(..) | Page::Stack(..)) && view.has_many_nodes() {
            "The charts cover " (read.len()) " of " (view.swarm.nodes.len()) " nodes."
        } @else {
            @for entry in missing.iter().take(NAMES_MAX) {
                "The charts lack node " (entry.name) ", which is not connected. "
            }
            @if missing.len() > NAMES_MAX { "They also lack " (human::count(missing.len() - NAMES_MAX, "other node")) "." }
        }
    }
}

/// The sum of the limits of the running tasks of a service or stack, if each has one.
fn limit(view: &View<'_>, select: fn(&Limits) -> u64) -> Option<f64> {
    let running = view.tasks().into_iter().filter(|task| view.swarm.is_running(task));
    let limits = running
        .map(|task| Some(select(&task.spec.resources.limits) as f64).filter(|limit| *limit > 0.0));
    let has_tasks = matches!(view.page, Page::Service(..) | Page::Stack(..));
    limits.sum::<Option<f64>>().filter(|sum| has_tasks && *sum > 0.0)
}

/// The unbroken runs of points. A chart of the past has gaps where no node has recorded anything.
fn runs<'a>(
    points: &'a [(Timestamp, Load)],
    past: Option<&Past>,
) -> impl Iterator<Item = &'a [(Timestamp, Load)]> + use<'a> {
    let step = past.map(|past| past.period.step());
    points.chunk_by(move |(left, _), (right, _)| step.is_none_or(|step| right.since(*left) <= step))
}

impl Chart {
    fn render(&self, view: &View<'_>, limit: Option<f64>) -> Html {
        let Self { title, value, format, scale_min } = self;
        let history = view.meter.histories.get(&view.page.subject());
        let latest = history.and_then(|history| history.latest(view.now));
        let past = view.past();
        let points = match past {
            Some(past) => &past.points[..],
            None => history.map_or(&[][..], |history| &history.points),
        };
        let highest =
            points.iter().max_by(|left, right| value(&left.1).total_cmp(&value(&right.1)));
        let peak = highest.map_or(0.0, |(_, load)| value(load));
        // Without a limit, the scale doubles, so that it rarely changes.
        let doubled = scale_min * (peak / scale_min).max(1.0).log2().ceil().exp2();
        let limit = limit.filter(|limit| *limit > 0.0);
        let scale = limit.map_or(doubled, |limit| limit.max(peak));
        let y_of = |number: f64| HEIGHT * (1.0 - number / scale);
        let [start, end] = match past {
            Some(past) => past.period.bounds(view.now),
            None => [points.first(), points.last()]
                .map(|point| point.map(|(at, _)| *at).unwrap_or_default()),
        };
        let x_of = |at: Timestamp| WIDTH * at.since(start).div_duration_f64(end.since(start));
        html! {
            figure.card data-peak=(peak) {
                figcaption {
                    span.note { (title) }
                    span {
                        b { (latest.map_or("–".to_owned(), |load| format(value(&load)))) }
                        @if let Some(limit) = limit { span.note { " of " (format(limit)) } }
                    }
                }
                .plot {
                    .scale { span { (format(scale)) } span { "0" } }
                    svg viewBox=(format!("0 0 {WIDTH} {HEIGHT}")) preserveAspectRatio="none" aria-hidden="true" {
                        @for run in runs(points, past).filter(|_| start < end) {
                            (area(&run.iter().map(|(at, load)| (x_of(*at), y_of(value(load)))).collect::<Vec<_>>()))
                        }
                        @if let Some(y) = limit.map(y_of) { line x1="0" x2=(WIDTH) y1=(y) y2=(y) {} }
                    }
                    .times { @if start.is_set() { (clock(start)) (clock(end)) } @else { "Measuring…" } }
                    @if let Some(past) = past {
                        .times { span {
                            @match highest {
                                Some((at, _)) if peak > 0.0 => { "Peak: " (format(peak)) " at " (clock(*at)) }
                                Some(_) => "Always 0",
                                None if past.is_read() => "Nothing is recorded yet",
                                None => "No node has answered yet",
                            }
                        } }
                    }
                }
            }
        }
    }
}

/// A line through these points, and the area below it.
fn area(points: &[(f64, f64)]) -> Html {
    let (Some(&(left, first_y)), Some(&(last_x, _))) = (points.first(), points.last()) else {
        return Html::default();
    };
    // A single point is widened, because it would be invisible.
    let extension = (points.len() == 1).then_some((left + 1.0, first_y));
    let right = extension.map_or(last_x, |(x, _)| x);
    let line: String =
        points.iter().chain(&extension).map(|(x, y)| format!("{x:.1},{y:.1} ")).collect();
    html! {
        polygon points=(format!("{line}{right:.1},{HEIGHT} {left:.1},{HEIGHT}")) {}
        polyline points=(line) {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn minutes_without_samples_are_gaps_and_not_zeros() {
        let points =
            [0, 1, 2, 9, 10].map(|minute| (Timestamp::from_secs(60 * minute), Load::default()));
        let last_hour = Past::new(PERIODS[0]);
        let lengths = |past| runs(&points, past).map(<[_]>::len).collect::<Vec<_>>();
        assert_eq!(lengths(Some(&last_hour)), [3, 2]);
        assert_eq!(lengths(None), [5]);
    }
}
