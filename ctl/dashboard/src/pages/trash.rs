//! The trash of all nodes, below the table of volumes and the results of a search.

use maud::{Html, html};
use syntax::human;

use crate::action::Verb;
use crate::backend::TrashedVolume;
use crate::parts::{self, ago, button, button_with_number, node_link, table};
use crate::view::View;

/// The entries that match the filter; `None` if there are none.
pub(super) fn entries(view: &View<'_>) -> Option<Html> {
    let all = view.feeds.trash.entries.iter();
    let shown =
        all.filter(|trashed| view.feeds.matches([&*trashed.entry.volume, &*trashed.entry.id]));
    let node = if view.swarm.is_swarm() { "Node" } else { "" };
    let columns = ["Volume", "ID", node, "Size", "Since", "Reason", ""];
    table(&columns, shown, |trashed| row(view, trashed))
}

pub(super) fn section(view: &View<'_>) -> Html {
    let trash = &view.feeds.trash;
    html! {
        (parts::section("Trash", entries(view)))
        @if !trash.unlisted.is_empty() {
            p.note { "The trash of these nodes is not shown: " (trash.unlisted.join(", ")) "." }
        }
    }
}

fn row(view: &View<'_>, trashed: &TrashedVolume) -> Html {
    let swarm = view.swarm;
    let entry = &trashed.entry;
    // A copy of a stack that still exists returns together with its program and its other volumes.
    let stack = entry
        .stack
        .as_deref()
        .filter(|name| swarm.services.iter().any(|service| service.stack() == Some(*name)));
    let restore = if trashed.has_successor { Verb::ReplaceVolume } else { Verb::RestoreVolume };
    html! { tr {
        td { b { (entry.volume) } }
        td { code { (entry.id) } }
        td { (node_link(trashed.node.and_then(|id| swarm.nodes.get(&id)))) }
        td { (human::size(entry.size_bytes)) }
        td { (ago(view.now, entry.created_at)) }
        td.wide { (entry.describe_reason()) }
        td {
            @match stack.zip(entry.saved.as_ref()) {
                Some((stack, saved)) => (button_with_number(swarm, Verb::RollBackData, stack, Some(saved.deployment))),
                None => (button(swarm, restore, &entry.id)),
            }
        }
    } }
}
