//! Tables of the objects of a swarm that the page and its filter select. Each is `None` without any.

use std::collections::{BTreeMap, HashMap};

use maud::{Markup, html};
use syntax::human;
use types::route::Tls;
use types::secret::{Content, ContentId};
use types::{Labels, Timestamp};

use super::states;
use crate::action::Verb;
use crate::parts::{Tone, ago, badge, button, image, labels, link, node_link, shell, table};
use crate::snapshot::ServiceView;
use crate::view::View;

fn selected<'a>(view: &View<'a>) -> impl Iterator<Item = &'a ServiceView> {
    view.services().into_iter().filter(|it| {
        let spec = &it.service.spec;
        view.shows(
            &[&spec.name, &it.service.id.to_string(), &spec.task.container.image.to_string()],
            &spec.labels,
        )
    })
}

pub(super) fn stacks(view: &View<'_>) -> Option<Markup> {
    let mut stacks = BTreeMap::<_, Vec<_>>::new();
    for service in &view.swarm.services {
        if let Some(name) = service.stack().filter(|it| view.feeds.matches([*it])) {
            stacks.entry(name).or_default().push(service);
        }
    }
    table(&["Name", "Tasks", "Services", "Changed"], stacks, |(name, all)| {
        let lasting = || all.iter().filter(|it| it.job.is_none());
        let tasks = states::replicas(
            lasting().map(|it| it.running.min(it.desired)).sum(),
            lasting().map(|it| it.desired).sum(),
        );
        html! { tr {
            td { (link("stacks", name)) }
            td { (tasks) " " (all.iter().find_map(|it| states::update(it)).unwrap_or_default()) }
            td.wide.list { @for service in &all { (link("services", service.name())) } }
            td { (ago(view.now, all.iter().map(|it| it.service.meta.updated_at).max().unwrap_or_default())) }
        } }
    })
}

/// Its routes and published ports.
pub(super) fn endpoints(view: &ServiceView) -> String {
    let ports = view
        .service
        .endpoint
        .ports
        .iter()
        .map(|it| format!("{} → {}/{}", it.published_port, it.target_port, it.protocol));
    view.service
        .spec
        .routes()
        .iter()
        .map(|it| it.name())
        .chain(ports)
        .collect::<Vec<_>>()
        .join(", ")
}

pub(super) fn services(view: &View<'_>) -> Option<Markup> {
    table(
        &["Name", "Tasks", "Image", "Reached at", "Changed"],
        selected(view).filter(|it| it.job.is_none()),
        |it| {
            html! { tr #(it.service.id) {
                td { (link("services", it.name())) }
                td { (states::service(it)) " " (states::update(it).unwrap_or_default()) }
                td { (image(&it.service.spec.task.container.image.to_string())) }
                td.wide { (endpoints(it)) }
                td { (ago(view.now, it.service.meta.updated_at)) }
            } }
        },
    )
}

pub(super) fn jobs(view: &View<'_>) -> Option<Markup> {
    let jobs = selected(view).filter_map(|it| Some((it, it.job.as_ref()?)));
    table(&["Name", "Status", "Schedule", "Last run", "Next run", ""], jobs, |(it, job)| {
        let last = it.service.job_status.filter(|_| !it.service.awaits_first_run());
        let next = job.runs.next_run.map(|at| human::duration(Timestamp(at).since(view.now)));
        html! { tr #(it.service.id) {
            td { (link("services", it.name())) }
            td { (states::service(it)) }
            td { code { (job.schedule) } }
            td { @if let Some(last) = last { (ago(view.now, last.last_execution)) } }
            td { @if let Some(next) = next { "in " (next.to_lowercase()) } }
            td.end { (button(view.swarm, Verb::RunJob, it.name(), None)) }
        } }
    })
}

pub(super) fn tasks(view: &View<'_>) -> Option<Markup> {
    let swarm = view.swarm;
    let mut tasks = view.tasks();
    tasks.retain(|it| {
        view.feeds.matches([
            &*it.container_name(),
            &it.status.err,
            &it.spec.container.image.to_string(),
            &states::task(swarm, it).1,
        ])
    });
    table(&["Name", "State", "Node", "Image", "Since", ""], tasks, |task| {
        let (tone, state) = states::task(swarm, task);
        html! { tr #(task.id) {
            td {
                a href={ "services/" (task.service_name) } title=(task.id) { (states::task_name(task)) }
                @if states::is_candidate(swarm, task) { " " span.label { "candidate" } }
            }
            td.wide { (badge(tone, &state)) p.error { (task.status.err) } }
            td { (node_link(swarm.node_of(task))) }
            td { (image(&task.spec.container.image.to_string())) }
            td { (ago(view.now, task.status.timestamp)) }
            td.end { @if swarm.runs(task) { (shell(swarm, &task.id.to_string())) } }
        } }
    })
}

pub(super) fn nodes(view: &View<'_>) -> Option<Markup> {
    let mut counts = HashMap::<_, usize>::new();
    for task in view.swarm.tasks.iter().filter(|it| view.swarm.runs(it)) {
        *counts.entry(task.node_id).or_default() += 1;
    }
    let nodes = view
        .swarm
        .nodes_by_name()
        .into_iter()
        .map(|it| (it, it.node.status.addr.map(|it| it.to_string()).unwrap_or_default()));
    let nodes = nodes.filter(|(it, address)| {
        view.shows(&[&it.node.hostname(), &it.node.id.to_string(), address], &it.node.spec.labels)
    });
    table(
        &["Name", "State", "Role", "Tasks", "Address", "Version", "Labels"],
        nodes,
        |(it, address)| {
            html! { tr #(it.node.id) {
                td { (node_link(Some(it))) }
                td { (states::node(it)) }
                td { (states::role(it)) }
                td { (counts.get(&Some(it.node.id)).unwrap_or(&0)) }
                td { (address) }
                td { @if let Some(it) = &it.node.description { (it.engine_version) } }
                td.wide { (labels(&it.node.spec.labels)) }
            } }
        },
    )
}

pub(super) fn routes(view: &View<'_>) -> Option<Markup> {
    let routes =
        view.swarm.routes.iter().filter(|it| {
            view.shows(&[&it.status.route.name(), &it.status.service], &Labels::new())
        });
    let table = table(&["Route", "Service", "Tasks", "Certificate"], routes, |it| {
        let status = &it.status;
        let tone = match (status.not_after > view.now, status.certificate_problem.is_empty()) {
            _ if status.route.tls == Tls::Off => Tone::Quiet,
            (true, true) if status.late_at() > view.now => Tone::Good,
            (true, _) => Tone::Warning,
            (false, true) if !status.not_after.is_set() => Tone::Busy,
            (false, _) => Tone::Bad,
        };
        html! { tr {
            td { b { (status.route.name()) } }
            td { (link("services", &status.service)) ":" (status.route.port) }
            td { (states::replicas(status.running_tasks, status.desired_tasks)) }
            td.wide { (badge(tone, &it.certificate)) }
        } }
    })?;
    Some(html! { (table) p.note { "Addresses for DNS: " (view.swarm.proxies) } })
}

pub(super) fn networks(view: &View<'_>) -> Option<Markup> {
    let networks = view
        .swarm
        .networks
        .iter()
        .filter(|it| view.shows(&[&it.spec.name, &it.id.to_string()], &it.spec.labels));
    table(&["Name", "Used by", "Labels"], networks, |network| {
        let tasks = view
            .swarm
            .tasks
            .iter()
            .filter(|it| it.attachments.iter().any(|it| it.network == network.id));
        let users: std::collections::BTreeSet<_> = tasks.map(|it| &it.service_name).collect();
        html! { tr {
            td { b { (network.spec.name) } }
            td.wide.list { @for name in users { (link("services", name)) } }
            td.wide { (labels(&network.spec.labels)) }
        } }
    })
}

pub(super) fn secrets(view: &View<'_>) -> Option<Markup> {
    contents(view, &view.swarm.secrets, Verb::UpdateSecret)
}

pub(super) fn configs(view: &View<'_>) -> Option<Markup> {
    contents(view, &view.swarm.configs, Verb::UpdateConfig)
}

fn contents<Id: Copy + ToString + Into<ContentId>>(
    view: &View<'_>,
    all: &[Content<Id>],
    verb: Verb,
) -> Option<Markup> {
    let contents =
        all.iter().filter(|it| view.shows(&[&it.spec.name, &it.id.to_string()], &it.spec.labels));
    table(&["Name", "Version", "Used by", "Changed", ""], contents, |content| {
        let users = view.swarm.services.iter().filter(|it| {
            it.service.spec.task.container.contents().any(|it| it.id == content.id.into())
        });
        let tls = Tls::Secret(content.spec.name.to_lowercase());
        let routes = view
            .swarm
            .routes
            .iter()
            .filter(|it| verb == Verb::UpdateSecret && it.status.route.tls == tls);
        html! { tr #(content.id.to_string()) {
            td { b { (content.spec.name) } }
            td { @if let Some(driver) = &content.spec.driver { (driver.name) } @else { (content.newest()) } }
            td.wide.list {
                @for user in users { (link("services", user.name())) }
                @for route in routes { a href="routes" { (route.status.route.name()) } }
            }
            td { (ago(view.now, content.meta.updated_at)) }
            td.end { @if content.spec.driver.is_none() { (button(view.swarm, verb, &content.spec.name, None)) } }
        } }
    })
}
