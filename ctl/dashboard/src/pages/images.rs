//! The images of all nodes: their table, and the page of one.

use std::collections::{BTreeMap, BTreeSet};

use maud::{Html, html};
use proto::daemon::ImageSummary;
use syntax::human;
use types::id::short_id;
use types::{NodeId, Timestamp};

use crate::parts::{ago, facts, labels, link, node_link, section, table};
use crate::view::View;

/// The copies and users of an image name. Two nodes can have different images with that name.
#[derive(Default)]
struct Named<'a> {
    /// Outside a swarm, the only key is `None`.
    copies: BTreeMap<Option<NodeId>, &'a ImageSummary>,
    services: BTreeSet<&'a str>,
}

fn id(copy: &ImageSummary) -> &str {
    short_id(copy.id.trim_start_matches("sha256:"))
}

fn by_name<'a>(view: &View<'a>) -> BTreeMap<&'a str, Named<'a>> {
    let mut images = BTreeMap::<&str, Named<'_>>::new();
    for (node, copies) in &view.feeds.images {
        for copy in copies {
            let tags = copy.names.iter().map(|name| report::without_digest(name));
            for name in tags.chain(copy.names.is_empty().then_some(id(copy))) {
                images.entry(name).or_default().copies.insert(node.or(view.swarm.own_node), copy);
            }
        }
    }
    for task in view.swarm.tasks.iter().filter(|task| task.is_runnable()) {
        let name = report::without_digest(&task.spec.container.image);
        images.entry(name).or_default().services.insert(&task.service_name);
    }
    images
}

pub(super) fn list(view: &View<'_>) -> Option<Html> {
    let shown = by_name(view).into_iter().filter(|(name, _)| view.feeds.matches([*name]));
    table(&["Name", "Size", "Created", "Nodes", "Used by"], shown, |(name, image)| {
        let first = image.copies.values().next();
        html! { tr {
            td { (link("images", name)) }
            td { @if let Some(copy) = first { (human::size(copy.size_bytes)) } }
            td { @if let Some(copy) = first { (ago(view.now, Timestamp(copy.created))) } }
            td.wide.list { @for id in image.copies.keys().flatten() { (node_link(view.swarm.nodes.get(id))) } }
            td.wide.list { @for service in image.services { (link("services", service)) } }
        } }
    })
}

pub(super) fn page(view: &View<'_>, name: &str) -> Option<Html> {
    let Some(image) = by_name(view).remove(name) else {
        // Until the feed has delivered the images, only the heading is shown.
        return view.feeds.images.is_empty().then(|| html! { header { h1 { (name) } } });
    };
    let first = image.copies.values().next();
    let details = facts(&[
        ("Used by", html! { @for service in &image.services { (link("services", service)) " " } }),
        ("Names", html! { @if let Some(copy) = first { (copy.names.join(", ")) } }),
        ("Labels", first.map(|copy| labels(&copy.labels)).unwrap_or_default()),
    ]);
    let columns =
        ["ID", if view.swarm.is_swarm() { "Node" } else { "" }, "Size", "Created", "In use"];
    let copies = table(&columns, image.copies, |(node, copy)| {
        html! { tr {
            td { code { (id(copy)) } }
            td { (node_link(node.and_then(|id| view.swarm.nodes.get(&id)))) }
            td { (human::size(copy.size_bytes)) }
            td { (ago(view.now, Timestamp(copy.created))) }
            td.wide { @if copy.in_use { "yes" } @else { "no" } }
        } }
    });
    Some(html! { header { h1 { (name) } } (details) (section("Copies", copies)) })
}
