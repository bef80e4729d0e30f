//! The live views of container logs and of events.

use std::collections::HashMap;

use maud::{Html, html};
use proto::logs::LogLine;
use report::events::Weight;
use types::{TaskId, Timestamp};

use super::states;
use crate::address::object_url;
use crate::feeds::LINES_MAX;
use crate::parts::{ago, clock, node_link, prose, site_link, table};
use crate::view::View;

const SHOWN_EVENTS_MAX: usize = 200;
const LAST_LINES: usize = 10;

pub(super) fn filter(view: &View<'_>) -> Html {
    html! {
        input #filter type="search" data-filter value=(view.feeds.filter) placeholder="Filter"
            aria-label="Filter";
    }
}

pub(super) fn logs(view: &View<'_>) -> Html {
    let tasks: HashMap<_, _> = view.tasks().into_iter().map(|task| (task.id, task)).collect();
    let empty_note =
        if view.feeds.filter.is_empty() { "No lines yet." } else { "No line matches yet." };
    html! {
        .line {
            (filter(view))
            span.note { "The last " (LINES_MAX) " lines that match. Scroll up to pause." }
        }
        #log role="region" tabindex="0" aria-label="Log" {
            @for (number, line) in &view.feeds.lines {
                p #{ "line" (number) } {
                    (clock(Timestamp(line.timestamp)))
                    @let task_id = line.task_id.parse::<TaskId>().ok();
                    @if let Some(task) = task_id.and_then(|id| tasks.get(&id)) {
                        @let hostname = view.swarm.node_of(task).map(|host| host.node.hostname());
                        b { (states::task_name(view.swarm, task)) @if let Some(name) = hostname { "@" (name) } }
                    } @else if let Some(origin) = removed_origin(view, line) { b { (origin) } }
                    (without_colors(&String::from_utf8_lossy(&line.line)))
                }
            }
            @if view.feeds.lines.is_empty() { p.note { (empty_note) } }
        }
    }
}

/// The task and the node of a line, if the task is removed.
fn removed_origin(view: &View<'_>, line: &LogLine) -> Option<String> {
    let mut services = view.swarm.services.iter();
    let service = services.find(|entry| entry.service.id.as_str() == line.service_id)?;
    let task = report::tasks::name_of_removed(service.name(), line)?;
    let node = line.node_id.parse().ok().and_then(|id| view.swarm.nodes.get(&id));
    Some(node.map_or_else(|| task.clone(), |entry| format!("{task}@{}", entry.node.hostname())))
}

/// The page of a route; `None` if the host has none.
pub(super) fn requests(view: &View<'_>, host: &str) -> Option<Html> {
    let route = view.swarm.routes.iter().find(|route| route.status.route.host == host)?;
    Some(html! {
        header { h1 { "Requests to " (host) } (site_link(view.swarm, &route.status.route)) }
        (logs(view))
    })
}

/// Drops the colors (`ESC [ … m`), and shows all other terminal sequences in escaped form.
fn without_colors(line: &str) -> String {
    let only_colors = types::escape::colored_line(line);
    let mut parts = only_colors.split('\x1b');
    let before_first_color = parts.next();
    let colored = parts.filter_map(|part| part.split_once('m')).map(|(_color, text)| text);
    before_first_color.into_iter().chain(colored).collect()
}

/// The table of events; `None` if there are none.
pub(super) fn events(view: &View<'_>) -> Option<Html> {
    let incidents = view.feeds.events.iter().take(SHOWN_EVENTS_MAX);
    let rows = table(&["Time", "Event", "Node"], incidents, |incident| {
        let event = &incident.last;
        let node = event.node.and_then(|id| view.swarm.nodes.get(&id));
        html! { tr #(event.index) {
            td { (clock(event.time)) }
            td.wide.main {
                span.error[incident.weight == Weight::Failure] { (prose(&incident.sentence)) }
                @if incident.count > 1 {
                    " " span.note { (incident.count) " times since " (clock(incident.first_time)) }
                }
            }
            td { @if node.is_some() { (node_link(node)) } @else { (event.attribute("origin")) } }
        } }
    })?;
    Some(html! { (rows) p.note { "Routine steps only appear if the filter matches them." } })
}

/// The end and the last output of the task that explains why a service does not work.
pub(super) fn last_output(view: &View<'_>) -> Option<Html> {
    let task = view.failed_task()?;
    // Until the lines of a new task arrive, those of its predecessor stay.
    let lines = &view.feeds.lines;
    let newest = lines.back().map(|(_, line)| &line.task_id);
    let own =
        lines.iter().rev().take(LAST_LINES).take_while(|(_, line)| Some(&line.task_id) == newest);
    let has_printed = newest.is_some_and(|id| id == task.id.as_str());
    let texts: Vec<_> =
        own.map(|(_, line)| without_colors(&String::from_utf8_lossy(&line.line))).collect();
    Some(html! {
        .card #last-output {
            .line {
                b { (states::task_name(view.swarm, task)) " " (report::tasks::problem(task)) }
                span.note { (ago(view.now, task.status.timestamp)) }
                a href={ (object_url("services", &task.service_name)) "/logs" } { "All logs" }
            }
            @if !has_printed { p.note {
                @if view.feeds.read_task == Some(task.id) { "It has printed nothing." }
                @else { "The logs of node " (node_link(view.swarm.node_of(task))) " are not available yet." }
                @if !texts.is_empty() { " An earlier task has printed:" }
            } }
            @if !texts.is_empty() { pre { @for text in texts.iter().rev() { (text) "\n" } } }
        }
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn colors_are_dropped_and_other_sequences_shown() {
        assert_eq!(super::without_colors("m\x1b[31mred\x1b[0m\x1b[2J\r"), r"mred\u001b[2J");
    }
}
