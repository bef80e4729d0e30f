//! The frame of all pages, and the selection of their content.

mod charts;
mod details;
mod images;
mod lists;
mod machine;
mod networks;
mod overview;
mod releases;
mod settings;
mod states;
mod streams;
mod trash;

use maud::{DOCTYPE, Html, html};
use report::Snapshot;

use crate::action::Verb;
use crate::address::{Page, object_url};
use crate::parts::{button, command, prose, section};
use crate::view::View;

/// Address and page of each entry of the menu.
const MENU: [(&str, Page); 13] = [
    (".", Page::Overview),
    ("stacks", Page::Stacks),
    ("services", Page::Services),
    ("jobs", Page::Jobs),
    ("routes", Page::Routes),
    ("nodes", Page::Nodes),
    ("containers", Page::Containers),
    ("images", Page::Images),
    ("networks", Page::Networks),
    ("volumes", Page::Volumes),
    ("secrets", Page::Contents),
    ("events", Page::Events),
    ("audit", Page::Audit),
];

/// The complete HTML of a page. `base` is the path at which its relative links start. `script.js`
/// fills the empty elements, and filters the page as the user types into a `data-filter` input.
pub(crate) fn document(view: &View<'_>, base: &str) -> Html {
    let search_text = (*view.page == Page::Search).then_some(&view.feeds.filter);
    html! {
        (DOCTYPE)
        html lang="en" {
            head { (head(&title(view), base, "script.js")) }
            body {
                a #skip href="#main" { "Skip to the content" }
                header #top {
                    a.brand href="." { img src="icon.svg" alt="" width="24" height="24"; "swarm" }
                    form action="search" role="search" {
                        input #search type="search" name="q" value=[search_text]
                            data-filter[search_text.is_some()] placeholder="Search (press /)"
                            aria-label="Search" autocomplete="off";
                    }
                    span.context { (view.swarm.name) @if view.swarm.is_reader { " · read-only" } }
                }
                p.banner #offline role="alert" {}
                #live { (live_part(view)) }
                dialog aria-labelledby="action" {}
                p #toast role="status" {}
            }
        }
    }
}

fn head(title: &str, base: &str, script: &str) -> Html {
    html! {
        meta name="viewport" content="width=device-width, initial-scale=1";
        title { (title) " · swarm" }
        base href=(base);
        link rel="icon" href="icon.svg";
        link rel="stylesheet" href="style.css";
        @if !script.is_empty() { script type="module" src=(script) {} }
    }
}

/// The page of a terminal. `container` is the ID of a task, or the name of a container.
pub(crate) fn terminal(swarm: &Snapshot, container: &str, base: &str) -> Html {
    let task = swarm.tasks.iter().find(|task| task.id.as_str() == container);
    let (name, key, back) = match task {
        Some(task) => (
            states::task_name(swarm, task),
            container.to_owned(),
            object_url("services", &task.service_name),
        ),
        // The slash selects the container, even if a service has its name.
        None => {
            (container.to_owned(), format!("/{container}"), object_url("containers", container))
        }
    };
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                (head(&name, base, if swarm.is_reader { "" } else { "terminal.js" }))
                link rel="stylesheet" href="xterm.css";
            }
            body {
                main.terminal {
                    header {
                        h1 { "Terminal in " (name) }
                        @if !swarm.is_reader {
                            form.line #shell {
                                input type="hidden" name="container" value=(key);
                                input name="command" value="sh" aria-label="Command" required autocapitalize="off";
                                button { "Run" }
                            }
                        }
                        a.button href=(back) { "Close" }
                    }
                    @if swarm.is_reader { p.empty { "A terminal needs the role operator." } }
                    @else { #terminal {} p.note { "Ctrl+Shift+V pastes, and Ctrl+Shift+F moves the focus out. Closing this page ends the program." } }
                }
            }
        }
    }
}

/// The part of a page that is replaced while the page is open.
pub(crate) fn live_part(view: &View<'_>) -> Html {
    let feed_problem = view.feeds.problems.first().filter(|_| view.banner.is_none());
    html! {
        nav #menu aria-label="Pages" {
            @for (address, page) in MENU.iter().filter(|(_, page)| is_offered(view, page)) {
                @let current = (menu_title(page) == menu_title(view.page)).then_some("page");
                a href=(address) aria-current=[current] { (menu_title(page)) }
            }
        }
        // The script merges elements by position, so those for problems exist even while empty.
        main #main tabindex="-1" {
            p.banner role="alert" { @if let Some(banner) = &view.banner { (prose(banner)) } }
            div {
                @if let Some((_, problem)) = feed_problem {
                    p.note { "This page is incomplete: " (prose(problem)) }
                }
            }
            (main_part(view).unwrap_or_else(|| not_found_page(view)))
        }
    }
}

fn is_offered(view: &View<'_>, menu_entry: &Page) -> bool {
    match menu_entry {
        Page::Containers | Page::Images | Page::Networks | Page::Volumes | Page::Contents
            if view.swarm.is_confined =>
        {
            false
        }
        Page::Overview | Page::Containers | Page::Volumes | Page::Events => true,
        Page::Images => view.swarm.is_swarm() || !view.swarm.is_reader,
        Page::Audit => !view.swarm.is_reader,
        _ => view.swarm.is_swarm(),
    }
}

fn menu_title(page: &Page) -> &'static str {
    match page {
        Page::Overview => "Overview",
        Page::Stacks | Page::Stack(..) => "Stacks",
        Page::Services | Page::Service(..) => "Services",
        Page::Jobs => "Jobs",
        Page::Nodes | Page::Node(_) => "Nodes",
        Page::Containers | Page::Container(_) => "Containers",
        Page::Routes | Page::Route(_) => "Routes",
        Page::Networks | Page::Network(_) => "Networks",
        Page::Images | Page::Image(_) => "Images",
        Page::Volumes => "Volumes",
        Page::Contents => "Secrets and configs",
        Page::Events => "Events",
        Page::Audit => "Audit",
        Page::Search => "Search",
        Page::NotFound => "Not found",
    }
}

fn title(view: &View<'_>) -> String {
    match view.page {
        Page::Stack(name, _)
        | Page::Service(name, _)
        | Page::Container(name)
        | Page::Network(name)
        | Page::Image(name)
        | Page::Route(name) => name.clone(),
        Page::Node(id) => {
            view.swarm.nodes.get(id).map_or_else(|| id.to_string(), |node| node.name.clone())
        }
        page => menu_title(page).to_owned(),
    }
}

fn not_found_page(view: &View<'_>) -> Html {
    html! {
        header { h1 { (title(view)) } }
        .empty {
            p {
                "There is nothing at this address. It may have been removed"
                @if !view.swarm.is_swarm() { ", or be known only to managers" } "."
            }
            a href="." { "Overview" }
        }
    }
}

/// The main part of a page; `None` if its object does not exist.
fn main_part(view: &View<'_>) -> Option<Html> {
    match view.page {
        Page::Overview => Some(overview::page(view)),
        Page::Stack(name, tab) => details::stack(view, name, *tab),
        Page::Service(name, tab) => Some(details::service(view, view.swarm.service(name)?, *tab)),
        Page::Node(id) => Some(details::node(view, view.swarm.nodes.get(id)?)),
        Page::Container(name) => machine::container(view, name),
        Page::Network(name) => networks::page(view, name),
        Page::Image(name) => images::page(view, name),
        Page::Route(host) => streams::requests(view, host),
        _ => list(view),
    }
}

/// A page with a list. Without rows, it shows a hint, and an example command unless that is empty.
fn list(view: &View<'_>) -> Option<Html> {
    let (table, hint, example) = match view.page {
        Page::Networks => (
            networks::list(view),
            "The services on a network reach each other by name.",
            "network create --driver overlay backend",
        ),
        Page::Images => (images::list(view), "The images of all nodes appear here.", "pull nginx"),
        Page::Stacks => {
            (lists::stacks(view), "A stack is an application from a compose file.", "deploy")
        }
        Page::Services => (
            lists::services(view),
            "A service keeps its containers running.",
            "service create --name web --replicas 3 nginx",
        ),
        Page::Jobs => (
            lists::jobs(view),
            "A job runs to its end, once or on a schedule.",
            "service create --mode replicated-job --schedule '0 3 * * *' IMAGE",
        ),
        Page::Routes => (
            lists::routes(view),
            "A route gives a service a host name and HTTPS.",
            "service update --route-add shop.example.com web",
        ),
        Page::Nodes => (lists::nodes(view), "Only managers know the nodes of a swarm.", "init"),
        Page::Containers => (
            container_tables(view),
            "Containers of all nodes appear here.",
            "run -d --name web nginx",
        ),
        Page::Volumes => (
            machine::volumes(view),
            "A volume keeps data beyond its container.",
            "volume create data",
        ),
        Page::Contents => (
            sections([("Secrets", lists::secrets(view)), ("Configs", lists::configs(view))]),
            "Secrets and configs are files for the tasks of a service.",
            "secret create password FILE",
        ),
        Page::Audit if view.swarm.is_reader => (None, "The audit log needs the role operator.", ""),
        Page::Events | Page::Audit => {
            (streams::events(view), "Entries of the last day appear here.", "")
        }
        Page::Search => (search_results(view), "Search for a name, ID, image, host or label.", ""),
        _ => return None,
    };
    Some(list_page(view, table, hint, example))
}

fn list_page(view: &View<'_>, table: Option<Html>, hint: &str, example: &str) -> Html {
    html! {
        header {
            h1 { (menu_title(view.page)) }
            @if *view.page != Page::Search { (streams::filter(view)) }
            @if *view.page == Page::Contents {
                // The new object has no name yet.
                @for verb in [Verb::CreateSecret, Verb::CreateConfig] {
                    (button(view.swarm, verb, ""))
                }
            }
        }
        @if *view.page == Page::Nodes && view.swarm.is_swarm() && !view.swarm.is_reader { (add_node(view.swarm)) }
        @if let Some(table) = table {
            (table)
        } @else if view.feeds.filter.is_empty() {
            .empty {
                h2 { "Nothing here yet" } p { (hint) }
                @if !example.is_empty() { (command(view.swarm, example)) }
            }
        } @else if trash::entries(view).is_none() {
            .empty { p { "Nothing matches “" (view.feeds.filter) "”." } }
        }
        @if *view.page == Page::Volumes || (*view.page == Page::Search && !view.feeds.filter.is_empty()) { (trash::section(view)) }
        @if matches!(view.page, Page::Containers | Page::Search) && view.has_many_nodes() {
            p.note { "In a swarm of this size, containers without a service are on the pages of \
                      their nodes." }
        }
        @if *view.page == Page::Images && view.has_many_nodes() {
            p.note { "In a swarm of this size, only the images of services and of this node appear." }
        }
    }
}

/// Adding a node needs the user's SSH keys and may ask questions, so it runs in a terminal.
fn add_node(swarm: &Snapshot) -> Html {
    html! {
        details.card {
            summary.line { b { "Add node" } }
            p { "If you reach the new machine by SSH, this command installs it and lets it join:" }
            (command(swarm, "node add ssh://USER@HOST"))
            p { "If it already runs swarmd, this command prints the one to run there:" }
            (command(swarm, "join-token worker"))
        }
    }
}

fn container_tables(view: &View<'_>) -> Option<Html> {
    let local_title = if view.swarm.is_swarm() { "Without a service" } else { "On this machine" };
    sections([("Tasks", lists::tasks(view)), (local_title, machine::containers(view))])
}

/// The tables below their titles; `None` if all of them are empty.
fn sections<const N: usize>(tables: [(&str, Option<Html>); N]) -> Option<Html> {
    let has_rows = tables.iter().any(|(_, table)| table.is_some());
    has_rows.then(|| html! { @for (title, table) in tables { (section(title, table)) } })
}

fn search_results(view: &View<'_>) -> Option<Html> {
    if view.feeds.filter.is_empty() {
        return None;
    }
    sections([
        ("Stacks", lists::stacks(view)),
        ("Services", lists::services(view)),
        ("Jobs", lists::jobs(view)),
        ("Nodes", lists::nodes(view)),
        ("Routes", lists::routes(view)),
        ("Networks", networks::list(view)),
        ("Volumes", machine::volumes(view)),
        ("Secrets", lists::secrets(view)),
        ("Configs", lists::configs(view)),
        ("Containers", machine::containers(view)),
        ("Tasks", lists::tasks(view)),
    ])
}
