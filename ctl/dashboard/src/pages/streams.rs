//! The live views of container logs and of events.

use std::collections::HashMap;

use maud::{Markup, html};
use types::id::short_id;
use types::{EventKind, TaskId, Timestamp};

use super::states;
use crate::feeds::LINES_MAX;
use crate::parts::{clock, table};
use crate::view::View;

const SHOWN_EVENTS_MAX: usize = 200;
const CONTAINER_ID_LEN: usize = 64;

pub(super) fn filter(view: &View<'_>) -> Markup {
    html! {
        input #filter type="search" data-filter value=(view.feeds.filter) placeholder="Filter"
            aria-label="Filter";
    }
}

pub(super) fn logs(view: &View<'_>) -> Markup {
    let tasks: HashMap<_, _> = view.tasks().into_iter().map(|task| (task.id, task)).collect();
    let empty_note =
        if view.feeds.filter.is_empty() { "No lines yet." } else { "No recent line matches." };
    html! {
        .line {
            (filter(view))
            span.note { "The last " (LINES_MAX) " lines that match. Scroll up to pause." }
        }
        #log tabindex="0" aria-label="Log" {
            @for (number, line) in &view.feeds.lines {
                p #{ "line" (number) } {
                    (clock(Timestamp(line.timestamp)))
                    @let task_id = line.task_id.parse::<TaskId>().ok();
                    @if let Some(task) = task_id.and_then(|id| tasks.get(&id)) {
                        @let hostname = view.swarm.node_of(task).map(|host| host.node.hostname());
                        b { (states::task_name(task)) @if let Some(name) = hostname { "@" (name) } }
                    }
                    (without_colors(&String::from_utf8_lossy(&line.line)))
                }
            }
            @if view.feeds.lines.is_empty() { p.note { (empty_note) } }
        }
    }
}

/// The page of a route; `None` if the host has none.
pub(super) fn requests(view: &View<'_>, host: &str) -> Option<Markup> {
    view.swarm.routes.iter().find(|route| route.status.route.host == host)?;
    Some(html! {
        header { h1 { (host) } }
        @if view.swarm.is_reader {
            p.note { "The access log needs the role operator." }
        } @else {
            (logs(view))
        }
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
pub(super) fn events(view: &View<'_>) -> Option<Markup> {
    // A page has either only entries of the audit log, or none.
    let is_audit = view.feeds.events.front()?.kind == EventKind::Audit;
    let columns = ["Time", if is_audit { "User" } else { "Type" }, "Action", "Object", "Details"];
    table(&columns, view.feeds.events.iter().take(SHOWN_EVENTS_MAX), |event| {
        // Name and user have their own columns, and Docker's labels are internal.
        let is_detail =
            |key: &str| !matches!(key, "name" | "user") && !key.starts_with("com.docker.");
        let object = event.attributes.get("name").unwrap_or(&event.id);
        html! { tr #(event.index) {
            td { (clock(event.time)) }
            td { @if is_audit { (event.attribute("user")) } @else { (event.kind) } }
            td { b.clipped { (event.action) } }
            td { span.clipped title=(event.id) { (abbreviate(object)) } }
            td.wide.list {
                @for (key, value) in event.attributes.iter().filter(|(key, _)| is_detail(key)) {
                    span { span.note { (key) " " } (abbreviate(value)) }
                }
            }
        } }
    })
}

/// Turns a full container ID into its short ID, and drops the digest of an image reference.
fn abbreviate(value: &str) -> &str {
    if value.len() == CONTAINER_ID_LEN && value.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        short_id(value)
    } else {
        value.split("@sha256:").next().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn colors_are_dropped_and_other_sequences_shown() {
        assert_eq!(super::without_colors("m\x1b[31mred\x1b[0m\x1b[2J\r"), r"mred\u001b[2J");
    }
}
