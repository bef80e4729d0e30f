//! The pages of one stack, service or node.

use maud::{Markup, html};
use syntax::human;
use types::deployment::Outcome;
use types::node::Availability;

use super::overview::findings;
use super::{charts, lists, machine, states, streams};
use crate::action::Verb;
use crate::address::{self, Tab};
use crate::parts::{
    Tone, ago, badge, button, differences, facts, image, labels, link, prose, section,
};
use crate::snapshot::{NodeView, ServiceView};
use crate::view::{NODES_MAX, View};

pub(super) fn stack(view: &View<'_>, name: &str, tab: Tab) -> Option<Markup> {
    let services =
        html! { (section("Services", lists::services(view))) (section("Jobs", lists::jobs(view))) };
    // A stack without services does not exist.
    if view.services().is_empty() {
        return None;
    }
    Some(html! {
        header { h1 { (name) } (button(view.swarm, Verb::RollBackStack, name, None)) }
        (tabs(view, "stacks", name, Verb::RollBackStack, tab, &services))
    })
}

pub(super) fn service(view: &View<'_>, service_view: &ServiceView, tab: Tab) -> Markup {
    let service = &service_view.service;
    let spec = &service_view.service.spec;
    // `number` is the initial replica count in the dialog for scaling.
    let button = |verb, number| button(view.swarm, verb, service_view.name(), number);
    let is_updating = states::update(service_view).is_some();
    let finished = if is_updating { None } else { service.update_status.as_ref() };
    let details = facts(&[
        ("Image", image(&spec.task.container.image.to_string())),
        ("Mode", html! { (spec.mode.as_str()) }),
        ("Stack", service_view.stack().map(|stack| link("stacks", stack)).unwrap_or_default()),
        ("Reached at", html! { (lists::endpoints(service_view)) }),
        (
            "Constraints",
            html! { @for constraint in &spec.task.placement.constraints { code { (constraint) } " " } },
        ),
        ("Schedule", html! { @if let Some(job) = &service_view.job { (job.schedule) } }),
        ("Autoscaling", html! { @if let Some(scaling) = &service.scaling { (scaling.reason) } }),
        ("Last update", html! { @if let Some(finished) = finished { (finished.message) } }),
    ]);
    html! {
        header {
            h1 { (service_view.name()) (states::service(service_view)) }
            @if service_view.job.is_some() {
                (button(Verb::RunJob, None))
            } @else {
                @if spec.mode.replicas().is_some() { (button(Verb::Scale, spec.mode.replicas())) }
                (button(Verb::Restart, None))
            }
            @if service.previous_spec.is_some() { (button(Verb::RollBack, None)) }
        }
        (details)
        (tabs(view, "services", service_view.name(), Verb::RollBack, tab, &Markup::default()))
        (section("Labels", (tab == Tab::Tasks && !spec.labels.is_empty()).then(|| labels(&spec.labels))))
    }
}

/// The tabs of a stack or service. `kind` is the first segment of its URL, `rollback` the verb for
/// the buttons in its history, and `above_tasks` extra content for the first tab.
fn tabs(
    view: &View<'_>,
    kind: &str,
    name: &str,
    rollback: Verb,
    tab: Tab,
    above_tasks: &Markup,
) -> Markup {
    let services = view.services();
    let node_count = view.measured_nodes().len();
    let tabs = [
        (Tab::Tasks, "", "Tasks"),
        (Tab::Logs, "/logs", "Logs"),
        (Tab::History, "/history", "History"),
    ];
    html! {
        (findings(view, |name| services.iter().any(|service| service.name() == name)))
        div { @for service in &services { (progress(view, service).unwrap_or_default()) } }
        nav.tabs aria-label="Views" {
            @for (link_tab, path, title) in tabs {
                a href={ (address::of(kind, name)) (path) } aria-current=[(link_tab == tab).then_some("page")] { (title) }
            }
        }
        @match tab {
            Tab::Logs => (streams::logs(view)),
            Tab::History => (history(view, name, rollback)),
            Tab::Tasks => {
                (charts::all(view, services.iter().any(|service| service.service.spec.has_routes())))
                p.note { @if node_count > NODES_MAX { "The charts cover " (NODES_MAX) " of " (node_count) " nodes." } }
                (above_tasks)
                (section("Tasks", lists::tasks(view)))
            }
        }
    }
}

/// A card with the progress of a running update; `None` if there is none. In a trial, which is a
/// canary or blue-green update, the new tasks (candidates) share the traffic with the stable ones.
fn progress(view: &View<'_>, service_view: &ServiceView) -> Option<Markup> {
    let state = states::update(service_view)?;
    let service = &service_view.service;
    let status = service.update_status.as_ref()?;
    Some(html! {
        .card.progress {
            .line {
                (link("services", service_view.name())) (state) span.note { (prose(&status.message)) }
                @if service.open_trial().is_some() { (button(view.swarm, Verb::Promote, service_view.name(), None)) }
            }
            @if let Some(trial) = service.open_trial() {
                label {
                    "Traffic: " b { (trial.share) " % candidates" } ", " (100_u8.saturating_sub(trial.share)) " % stable"
                    progress max="100" value=(trial.share) {}
                }
                p.list {
                    @for (index, step) in service.spec.update_steps().iter().enumerate() {
                        @let tone = match index.cmp(&trial.passed_steps.into()) {
                            std::cmp::Ordering::Less => Tone::Good,
                            std::cmp::Ordering::Equal => Tone::Busy,
                            std::cmp::Ordering::Greater => Tone::Quiet,
                        };
                        span.badge.(tone) {
                            @if step.shadow > 0 { "shadow " } (step.share.max(step.shadow)) " %"
                            @if let Some(time) = step.duration { " for " (human::duration(time).to_lowercase()) }
                        }
                    }
                }
            } @else {
                label { (service_view.updated) " of " (service_view.desired) " tasks are updated" progress max=(service_view.desired) value=(service_view.updated) {} }
            }
        }
    })
}

fn history(view: &View<'_>, name: &str, rollback: Verb) -> Markup {
    html! {
        @for (newer_count, deployment) in view.feeds.history.iter().flatten().rev().enumerate() {
            @let record = &deployment.view;
            details.card #{ "deployment" (record.number) } open[newer_count == 0] {
                summary.line {
                    b { "#" (record.number) }
                    @match record.outcome {
                        Outcome::Succeeded => (badge(Tone::Good, "succeeded")),
                        Outcome::Failed if record.is_rejected => (badge(Tone::Bad, "rolled back")),
                        Outcome::Failed => (badge(Tone::Bad, "failed")),
                        Outcome::Unfinished if newer_count == 0 => (badge(Tone::Busy, "in progress")),
                        Outcome::Unfinished => (badge(Tone::Quiet, "unfinished")),
                    }
                    span { (deployment.summary) } span.note { (record.user) } (ago(view.now, record.created_at))
                }
                @for warning in &record.changes.warnings { p.note { (warning) } }
                (differences(&record.changes.objects))
                @if newer_count > 0 { (button(view.swarm, rollback, name, Some(record.number))) }
            }
        }
    }
}

pub(super) fn node(view: &View<'_>, node_view: &NodeView) -> Markup {
    let node = &node_view.node;
    let name = node_view.node.hostname();
    let description = node.description.clone().unwrap_or_default();
    let button = |verb| button(view.swarm, verb, &node.id.to_string(), None);
    let details = facts(&[
        ("Role", html! { (states::role(node_view)) }),
        ("Address", html! { @if let Some(address) = node.status.addr { (address) } }),
        ("CPUs", html! { (types::cpus::decimal(description.resources.nano_cpus)) }),
        ("Memory", html! { (human::memory(description.resources.memory_bytes)) }),
        ("Version", html! { (description.engine_version) }),
        ("ID", html! { (node.id) }),
        ("Labels", labels(&node.spec.labels)),
    ]);
    html! {
        header {
            h1 { (name) (states::node(node_view)) }
            @if node.spec.availability != Availability::Active { (button(Verb::Activate)) }
            @if node.spec.availability != Availability::Drain { (button(Verb::Drain)) }
        }
        (details)
        (findings(view, |subject| subject == name))
        (charts::all(view, node_view.has_proxy && !view.swarm.routes.is_empty()))
        (section("Tasks", lists::tasks(view)))
        (section("Containers without a service", machine::containers(view)))
    }
}
