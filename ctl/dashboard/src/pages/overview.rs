//! The problems of the swarm, and its nodes with their tasks. Without a swarm: this machine.

use std::collections::HashMap;

use maud::{Html, html};
use report::{NodeView, Problem, Subject};
use syntax::human;
use types::Task;
use types::finding::{Check, Finding};
use types::usage::MachineUsage;

use super::{charts, machine, releases, states};
use crate::address::{Page, object_url};
use crate::parts::{Tone, badge, command, link, node_link, prose_with, section};
use crate::source::Examination;
use crate::view::View;

// Limits on what is shown: problems, cards (one for each node) and tiles (one for each task).
const FINDINGS_MAX: usize = 20;
const CARDS_MAX: usize = 300;
const TILES_MAX: usize = 100;

/// The subcommands of `swarmctl` that concern the swarm rather than one machine.
const SWARM_OBJECTS: [&str; 7] = ["service", "node", "stack", "job", "route", "secret", "config"];

/// On a node with more tasks than this, the tiles have no names.
const NAMED_TILES_MAX: usize = 24;

const NANO_CPUS_PER_CPU: f64 = 1e9;

pub(super) fn page(view: &View<'_>) -> Html {
    let swarm = view.swarm;
    if !swarm.is_swarm() {
        return html! {
            header { h1 { "This machine" } }
            (findings(view, |_any_subject| true))
            (charts::resources(view))
            (section("Containers", machine::containers(view)))
            .empty {
                @if swarm.own_node.is_some() {
                    p { "This machine is a worker. Only a manager shows services and nodes." }
                } @else {
                    p { "Only a manager shows services and nodes. Connect to one, or create a \
                         swarm:" }
                    (command(swarm, "init"))
                }
            }
        };
    }
    let mut tasks_by_node = HashMap::<_, Vec<_>>::new();
    for task in swarm.tasks.iter().filter(|task| !task.status.state.is_terminal()) {
        tasks_by_node.entry(task.node_id).or_default().push(task);
    }
    let mut nodes = swarm.nodes_by_name();
    // A swarm with many nodes may not show all cards, so the nodes that are not ready come first.
    if view.has_many_nodes() {
        nodes.sort_by_key(|node| node.is_ready());
    }
    html! {
        header { h1 { "Overview" } p.note #totals { (swarm.totals()) } }
        (findings(view, |_any_subject| true))
        (check_status(view))
        (section("Releases", releases::cards(view)))
        (section("Waiting for a node", tasks_by_node.get(&None).map(|tasks| tiles(view, tasks))))
        h2 { "Nodes" }
        .nodes.large[view.has_many_nodes()] {
            @for node in nodes.iter().take(CARDS_MAX) {
                @let tasks = tasks_by_node.get(&Some(node.node.id));
                (card(view, node, tasks.map_or(&[], Vec::as_slice)))
            }
        }
        @if nodes.len() > CARDS_MAX {
            p.note { (nodes.len() - CARDS_MAX) " more are not shown. The search finds them." }
        }
    }
}

/// The problems in the snapshot and from the last check of all machines, with the objects' names.
fn all_findings<'a>(view: &View<'a>) -> impl Iterator<Item = &'a (Subject, Finding)> {
    let examined = view.examination.and_then(|last| last.findings.as_ref().ok());
    view.swarm.findings.iter().chain(examined.into_iter().flatten())
}

/// The problems of the objects with the selected names, with one card for each cause.
pub(super) fn findings(view: &View<'_>, is_selected: impl Fn(&Subject) -> bool) -> Html {
    let found = all_findings(view).filter(|(name, _)| is_selected(name));
    let problems = report::problems(found.collect());
    html! {
        section aria-label="Problems" {
            @for problem in problems.iter().take(FINDINGS_MAX) { (problem_card(view, problem)) }
            @if problems.len() > FINDINGS_MAX {
                p.note { code { (view.swarm.program) " doctor" } " lists all problems." }
            }
        }
    }
}

fn problem_card(
    view: &View<'_>,
    Problem { subjects, finding, consequences }: &Problem<'_>,
) -> Html {
    html! {
        .card.finding {
            @if finding.is_error { (badge(Tone::Bad, "error")) }
            @else { (badge(Tone::Warning, "warning")) }
            div {
                p {
                    @for (index, name) in subjects.iter().enumerate() {
                        @if index > 0 { ", " } (subject(view, name))
                    }
                    ": " (prose_with(&finding.problem, str::to_owned))
                }
                @match (&finding.check, &subjects[..]) {
                    // The page of the service has its tasks and their last output.
                    // The card of the update has buttons for both remedies.
                    (Check::Update, [Subject::Service(name)]) if view.swarm.service(name).is_some_and(|entry| entry.service.is_paused()) => {}
                    (Check::Tasks, _) if matches!(view.page, Page::Service(..)) => {}
                    (Check::Tasks, [Subject::Service(name)]) => p { a href=(object_url("services", name)) { "See its tasks and last output" } },
                    _ => p.note.sentence { (remedy(view, finding)) },
                }
                @if !consequences.is_empty() { ul {
                    @for (name, effect) in consequences.iter().take(FINDINGS_MAX) { li {
                        (subject(view, name)) ": " (effect.problem)
                        @if effect.check != Check::Tasks { p.note.sentence { (remedy(view, effect)) } }
                    } }
                } }
            }
        }
    }
}

/// Renders the remedy of a problem. Commands for objects of the swarm get the flag that selects
/// this daemon. Other commands stay unchanged, because they can be meant for another machine.
fn remedy(view: &View<'_>, finding: &Finding) -> Html {
    prose_with(&finding.remedy, |line| {
        match line.strip_prefix("swarmctl ").and_then(|arguments| arguments.split_once(' ')) {
            Some((object, rest)) if SWARM_OBJECTS.contains(&object) => {
                format!("{} {object} {rest}", view.swarm.program)
            }
            _ => line.to_owned(),
        }
    })
}

/// The name of the object that has a problem, as a link if it is a node or service.
fn subject(view: &View<'_>, subject: &Subject) -> Html {
    let linked = match subject {
        Subject::Node(name) => {
            let node = view.swarm.nodes.values().find(|node| node.node.hostname() == *name);
            node.map(|node| node_link(Some(node)))
        }
        Subject::Service(name) => Some(link("services", name)),
        _ => None,
    };
    linked.unwrap_or_else(|| html! { b { (subject.name()) } })
}

/// Shows whether all is well, and when the expensive checks of the machines last ran.
fn check_status(view: &View<'_>) -> Html {
    let is_fine = all_findings(view).next().is_none() && view.banner.is_none();
    html! {
        .line.card[is_fine] {
            span { @if is_fine { (badge(Tone::Good, "No problems found")) } }
            span.note {
                "Machines, ports and DNS: "
                @match view.examination {
                    None if view.swarm.is_reader || view.has_many_nodes() => "not checked",
                    None => "checking…",
                    Some(Examination { at, findings: Ok(_) }) => {
                        "checked " (human::ago(view.now, *at).to_lowercase())
                    }
                    Some(Examination { findings: Err(error), .. }) => (error),
                }
            }
            @if !view.swarm.is_reader { button.small data-examine { "Check now" } }
        }
    }
}

fn card(view: &View<'_>, node: &NodeView, tasks: &[&Task]) -> Html {
    let description = node.node.description.as_ref();
    let total = description.map(|machine| machine.resources.clone()).unwrap_or_default();
    let reservations = || tasks.iter().map(|task| &task.spec.resources.reservations);
    // A swarm with many nodes is not measured, so reservations are shown.
    let label_suffix = if view.has_many_nodes() { " reserved" } else { "" };
    let load = if !node.is_ready() {
        None
    } else if view.has_many_nodes() {
        let nano_cpus: f64 = reservations().map(|reserved| reserved.nano_cpus as f64).sum();
        let bytes: f64 = reservations().map(|reserved| reserved.memory_bytes as f64).sum();
        // An empty sum of floats is -0.0, which would be printed with its sign.
        Some((nano_cpus.abs(), bytes))
    } else {
        let history = view.meter.histories.get(&Page::Node(node.node.id));
        let usage = history.and_then(|history| history.latest(view.now));
        usage.map(|usage| (usage.cpus * NANO_CPUS_PER_CPU, usage.memory_bytes))
    };
    let (nano_cpus, bytes) = load.unwrap_or_default();
    // The totals of a node without a description are 0.
    let machine = view.meter.machine(Some(node.node.id)).filter(|_| !view.has_many_nodes());
    let total_nano_cpus = machine
        .map_or(total.nano_cpus, |machine| machine.total_milli_cpus.saturating_mul(1_000_000));
    let total_bytes = machine.map_or(total.memory_bytes, |machine| machine.memory.total_bytes);
    let cpu = 100.0 * nano_cpus / total_nano_cpus.max(1) as f64;
    let memory = 100.0 * bytes / total_bytes.max(1) as f64;
    let disk = machine.map(|MachineUsage { disk, .. }| {
        let share = disk.used_bytes as f64 / disk.total_bytes.max(1) as f64;
        ("Disk", 100.0 * share, human::percent(share))
    });
    let meters = [
        ("CPU", cpu, human::percent(cpu / 100.0)),
        ("Memory", memory, human::memory(bytes as u64)),
    ];
    html! {
        article.card.down[!node.is_ready()] #(node.node.id) {
            @let role = node.role();
            header { h3 { (node_link(Some(node))) } span.note { (role) } (states::node(node)) }
            @for (name, percent, text) in meters.into_iter().chain(disk) {
                label.load {
                    span { (name) (label_suffix) }
                    progress max="100" value=(percent.ceil()) {}
                    span { @if load.is_some() { (text) } @else { "–" } }
                }
            }
            (tiles(view, tasks))
        }
    }
}

/// One tile for each task. The tab key skips them, because the page of the node lists the same
/// tasks.
fn tiles(view: &View<'_>, tasks: &[&Task]) -> Html {
    let has_names = !view.has_many_nodes() && tasks.len() <= NAMED_TILES_MAX;
    html! {
        .tiles {
            @for task in tasks.iter().take(TILES_MAX) {
                @let (tone, state) = states::tile(view.swarm, task);
                @let name = states::task_name(view.swarm, task);
                a.(tone) href={ "services/" (task.service_name) } title={ (name) ": " (state) }
                    tabindex="-1" {
                    @if has_names { (name) @if tone != Tone::Good { " " (state) } }
                }
            }
            @if tasks.len() > TILES_MAX { span.note { "+" (tasks.len() - TILES_MAX) } }
            @if tasks.is_empty() { span.note { "No tasks" } }
        }
    }
}
