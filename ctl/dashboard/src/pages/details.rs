//! The pages of one stack, service or node.

use maud::{Html, html};
use report::{NodeView, ServiceView, Subject};
use syntax::human;
use types::deployment::Outcome;
use types::node::Availability;
use types::usage::MachineUsage;

use super::overview::findings;
use super::{charts, lists, machine, releases, settings, states, streams};
use crate::action::{Action, Verb};
use crate::address::{Tab, object_url};
use crate::parts::{
    Tone, Variables, action_button, ago, badge, button, button_with_number, clock, differences,
    facts, labels, link, section,
};
use crate::view::View;

pub(super) fn stack(view: &View<'_>, name: &str, tab: Tab) -> Option<Html> {
    // A stack without services does not exist.
    if view.services().is_empty() {
        return None;
    }
    let service_lists =
        html! { (section("Services", lists::services(view))) (section("Jobs", lists::jobs(view))) };
    Some(html! {
        header {
            h1 { (name) }
            (button(view.swarm, Verb::RollBackStack, name))
            (button(view.swarm, Verb::RollBackData, name))
        }
        (tabs(view, "stacks", name, Verb::RollBackStack, tab, &service_lists))
    })
}

pub(super) fn service(view: &View<'_>, service_view: &ServiceView, tab: Tab) -> Html {
    let service = &service_view.service;
    let spec = &service.spec;
    let name = service_view.name();
    let is_updating = states::update(service_view).is_some();
    let last_update = if is_updating { None } else { service.update_status.as_ref() };
    let constraints = &spec.task.placement.constraints;
    let image = report::without_digest(&spec.task.container.image).to_owned();
    let image_change = Action {
        verb: Verb::ChangeImage,
        name: name.to_owned(),
        number: None,
        values: vec![image],
    };
    let details = facts(&[
        ("Image", html! { (report::services::image(service)) }),
        ("Mode", html! { (spec.mode.as_str()) }),
        ("Stack", service_view.stack().map(|stack| link("stacks", stack)).unwrap_or_default()),
        ("Reached at", lists::endpoints(view.swarm, service_view)),
        ("Constraints", html! { @for constraint in constraints { code { (constraint) } " " } }),
        ("Schedule", html! { @if let Some(job) = &service_view.job { (job.schedule) } }),
        ("Autoscaling", html! { @if let Some(scaling) = &service.scaling { (scaling.reason) } }),
        ("Last update", html! { @if let Some(update) = last_update { (update.message) } }),
    ]);
    html! {
        header {
            h1 { (name) (states::service(view.swarm, service_view)) }
            (action_button(view.swarm, &image_change, Verb::ChangeImage.label()))
            @if service_view.job.is_some() {
                (button(view.swarm, Verb::RunJob, name))
            } @else {
                @if let Some(replicas) = spec.mode.replicas() {
                    (button_with_number(view.swarm, Verb::Scale, name, Some(replicas)))
                }
                (button(view.swarm, Verb::Restart, name))
            }
            // During an update, its card has this button.
            @if service.previous_spec.is_some() && !is_updating { (releases::rollback_button(view, spec)) }
        }
        (details)
        (tabs(view, "services", name, Verb::RollBack, tab, &Html::default()))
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
    above_tasks: &Html,
) -> Html {
    let services = view.services();
    let has_routes = services.iter().any(|service| service.service.spec.has_routes());
    let links = [
        (Tab::Tasks, "", "Tasks"),
        (Tab::Logs, "/logs", "Logs"),
        (Tab::Settings, "/settings", "Settings"),
        (Tab::History, "/history", "History"),
        (Tab::Events, "/events", "Events"),
    ];
    let absent = if kind == "services" { Tab::Events } else { Tab::Settings };
    html! {
        (findings(view, |subject| services.iter().any(|service| subject.is_service(service.name()))))
        div { (streams::last_output(view).unwrap_or_default()) }
        div { (releases::cards(view).unwrap_or_default()) }
        nav.tabs aria-label="Views" {
            @for (link_tab, path, title) in links.into_iter().filter(|(tab, ..)| *tab != absent) {
                @let current = (link_tab == tab).then_some("page");
                a href={ (object_url(kind, name)) (path) } aria-current=[current] { (title) }
            }
        }
        @match tab {
            Tab::Logs | Tab::Events => (streams::logs(view)),
            Tab::Settings => @for service in &services { (settings::page(view, service)) },
            Tab::History => (history(view, name, rollback)),
            Tab::Tasks => {
                @if has_routes { (charts::resources_and_requests(view)) }
                @else { (charts::resources(view)) }
                (above_tasks)
                (section("Backups", lists::backups(view)))
                (section("Tasks", lists::tasks(view)))
            }
        }
    }
}

fn history(view: &View<'_>, name: &str, rollback: Verb) -> Html {
    let newest_first = view.feeds.history.iter().flatten().rev();
    html! {
        @for (newer_count, record) in newest_first.enumerate() {
            details.card #{ "deployment" (record.number) } open[newer_count == 0] {
                summary.line {
                    b { "#" (record.number) }
                    @match record.outcome {
                        Outcome::Succeeded => (badge(Tone::Good, "succeeded")),
                        Outcome::Failed if record.is_rejected => (badge(Tone::Bad, "rolled back")),
                        Outcome::Failed => (badge(Tone::Bad, "failed")),
                        Outcome::Unfinished if newer_count == 0 => (badge(Tone::Busy, "in progress")),
                        Outcome::Unfinished => (badge(Tone::Quiet, "replaced")),
                    }
                    span { (report::changes::summary(record, rollback == Verb::RollBack)) }
                    @if !record.trial.is_empty() { span { "(" (record.trial) ")" } }
                    @if let Some(commit) = &record.commit { code { (commit.to_string()) } }
                    span.note { (report::events::user_name(&record.user)) }
                    (ago(view.now, record.created_at))
                }
                @for warning in &record.changes.warnings { p.note { (warning) } }
                (differences(&record.changes.objects, Variables::Masked))
                @if newer_count > 0 {
                    (button_with_number(view.swarm, rollback, name, Some(record.number)))
                }
            }
        }
    }
}

pub(super) fn node(view: &View<'_>, node_view: &NodeView) -> Html {
    let node = &node_view.node;
    let is_own = view.swarm.own_node == Some(node.id);
    let description = node.description.clone().unwrap_or_default();
    let node_button = |verb| button(view.swarm, verb, &node.id.to_string());
    let serves_routes = node_view.has_proxy && !view.swarm.routes.is_empty();
    let details = facts(&[
        (
            "Down since",
            html! { @if let Some(time) = view.swarm.down_since(node) {
                (clock(time)) ", " (human::ago(view.now, time).to_lowercase())
            } },
        ),
        ("Role", html! { (node_view.role()) }),
        ("Address", html! { @if let Some(address) = node.status.addr { (address) } }),
        ("CPUs", html! { (types::cpus::decimal(description.resources.nano_cpus)) }),
        ("Memory", html! { (human::memory(description.resources.memory_bytes)) }),
        (
            "Free disk space",
            html! { @if let Some(MachineUsage { disk, .. }) = view.meter.machine(Some(node.id)) {
                (human::memory(disk.total_bytes.saturating_sub(disk.used_bytes)))
            } },
        ),
        ("Version", html! { (description.engine_version) }),
        ("ID", html! { (node.id) }),
        ("Labels", labels(&node.spec.labels)),
    ]);
    html! {
        header {
            h1 { (node_view.name) (states::node(node_view)) }
            @if node.spec.availability != Availability::Active { (node_button(Verb::Activate)) }
            @if node.spec.availability != Availability::Drain { (node_button(Verb::Drain)) }
        }
        (details)
        (findings(view, |subject| *subject == Subject::of_node(node) || (is_own && *subject == Subject::Daemon)))
        @if serves_routes { (charts::resources_and_requests(view)) }
        @else { (charts::resources(view)) }
        (section("Tasks", lists::tasks(view)))
        (section("Containers without a service", machine::containers(view)))
    }
}
