//! Tables of the objects that the page and the user's filter text select. A table without rows is
//! `None`. `view.feeds.matches` applies the filter to texts, and `view.shows` also to labels.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use maud::{Markup, html};
use syntax::human;
use types::route::{RouteStatus, Tls};
use types::secret::{Content, ContentId};
use types::{Labels, Node, Timestamp};

use super::states;
use crate::action::Verb;
use crate::parts::{
    Tone, ago, badge, button, copy_exec_button, image, labels, link, node_link, table,
};
use crate::snapshot::{NodeView, ServiceView};
use crate::view::View;

fn selected_services<'a>(view: &View<'a>) -> impl Iterator<Item = &'a ServiceView> {
    view.services().into_iter().filter(|ServiceView { service, .. }| {
        let image = service.spec.task.container.image.to_string();
        view.shows(&[&service.spec.name, &service.id.to_string(), &image], &service.spec.labels)
    })
}

pub(super) fn stacks(view: &View<'_>) -> Option<Markup> {
    let mut stacks = BTreeMap::<_, Vec<_>>::new();
    for service in &view.swarm.services {
        if let Some(name) = service.stack().filter(|stack| view.feeds.matches([*stack])) {
            stacks.entry(name).or_default().push(service);
        }
    }
    table(&["Name", "Tasks", "Services", "Changed"], stacks, |(name, services)| {
        let non_jobs = || services.iter().filter(|service| service.job.is_none());
        // Surplus tasks of one service must not hide those that another one lacks.
        let tasks = states::replicas(
            non_jobs().map(|service| service.running.min(service.desired)).sum(),
            non_jobs().map(|service| service.desired).sum(),
        );
        let update = services.iter().find_map(|service| states::update(service));
        let changed_at = services.iter().map(|service| service.service.meta.updated_at).max();
        html! { tr {
            td { (link("stacks", name)) }
            td { (tasks) " " (update.unwrap_or_default()) }
            td.wide.list { @for service in &services { (link("services", service.name())) } }
            td { (ago(view.now, changed_at.unwrap_or_default())) }
        } }
    })
}

/// The routes and published ports at which clients reach the service, as one text.
pub(super) fn endpoints(ServiceView { service, .. }: &ServiceView) -> String {
    let mut texts: Vec<_> = service.spec.routes().iter().map(|route| route.name()).collect();
    for port in &service.endpoint.ports {
        texts.push(format!("{} → {}/{}", port.published_port, port.target_port, port.protocol));
    }
    texts.join(", ")
}

pub(super) fn services(view: &View<'_>) -> Option<Markup> {
    let services = selected_services(view).filter(|service| service.job.is_none());
    table(&["Name", "Tasks", "Image", "Reached at", "Changed"], services, |entry| {
        html! { tr #(entry.service.id) {
            td { (link("services", entry.name())) }
            td { (states::service(entry)) " " (states::update(entry).unwrap_or_default()) }
            td { (image(&entry.service.spec.task.container.image.to_string())) }
            td.wide { (endpoints(entry)) }
            td { (ago(view.now, entry.service.meta.updated_at)) }
        } }
    })
}

pub(super) fn jobs(view: &View<'_>) -> Option<Markup> {
    let jobs = selected_services(view).filter_map(|service| Some((service, service.job.as_ref()?)));
    table(&["Name", "Status", "Schedule", "Last run", "Next run", ""], jobs, |(entry, job)| {
        let last_run = entry.service.job_status.filter(|_| !entry.service.awaits_first_run());
        let time_left = job.runs.next_run.map(|at| human::duration(Timestamp(at).since(view.now)));
        html! { tr #(entry.service.id) {
            td { (link("services", entry.name())) }
            td { (states::service(entry)) }
            td { code { (job.schedule) } }
            td { @if let Some(last_run) = last_run { (ago(view.now, last_run.last_execution)) } }
            td { @if let Some(time_left) = time_left { "in " (time_left.to_lowercase()) } }
            td.end { (button(view.swarm, Verb::RunJob, entry.name())) }
        } }
    })
}

pub(super) fn tasks(view: &View<'_>) -> Option<Markup> {
    let swarm = view.swarm;
    let mut tasks = view.tasks();
    tasks.retain(|task| {
        let (_, state) = states::task(swarm, task);
        let image = task.spec.container.image.to_string();
        view.feeds.matches([&*task.container_name(), &task.status.err, &image, &state])
    });
    table(&["Name", "State", "Node", "Image", "Since", ""], tasks, |task| {
        let (tone, state) = states::task(swarm, task);
        html! { tr #(task.id) {
            td {
                @let name = states::task_name(task);
                a href={ "services/" (task.service_name) } title=(task.id) { (name) }
                @if states::is_candidate(swarm, task) { " " span.label { "candidate" } }
            }
            td.wide { (badge(tone, &state)) p.error { (task.status.err) } }
            td { (node_link(swarm.node_of(task))) }
            td { (image(&task.spec.container.image.to_string())) }
            td { (ago(view.now, task.status.timestamp)) }
            td.end {
                @if swarm.is_running(task) { (copy_exec_button(swarm, &task.id.to_string())) }
            }
        } }
    })
}

pub(super) fn nodes(view: &View<'_>) -> Option<Markup> {
    let mut tasks_per_node = HashMap::<_, usize>::new();
    for task in view.swarm.tasks.iter().filter(|task| view.swarm.is_running(task)) {
        *tasks_per_node.entry(task.node_id).or_default() += 1;
    }
    let address_of = |node: &Node| node.status.addr.map(|ip| ip.to_string()).unwrap_or_default();
    let nodes = view.swarm.nodes_by_name().into_iter().filter(|NodeView { node, .. }| {
        view.shows(&[&node.hostname(), &node.id.to_string(), &address_of(node)], &node.spec.labels)
    });
    let leader = view.swarm.nodes_by_name().into_iter().find(|entry| entry.is_leader);
    let is_current = |version: &str| {
        leader.is_none_or(|leader| ["", leader.node.engine_version()].contains(&version))
    };
    let node_table = table(
        &["Name", "State", "Role", "Tasks", "Address", "Version", "Labels"],
        nodes,
        |entry| {
            html! { tr #(entry.node.id) {
                td { (node_link(Some(entry))) }
                td { (states::node(entry)) }
                td { (states::role(entry)) }
                td { (tasks_per_node.get(&Some(entry.node.id)).unwrap_or(&0)) }
                td { (address_of(&entry.node)) }
                td {
                    @let version = entry.node.engine_version();
                    @if is_current(version) { (version) } @else { (badge(Tone::Warning, version)) }
                }
                td.wide { (labels(&entry.node.spec.labels)) }
            } }
        },
    )?;
    Some(html! {
        (node_table)
        p.note { "Add a machine with " code { "swarmctl node add ssh://USER@HOST" } }
    })
}

fn certificate_tone(status: &RouteStatus, now: Timestamp) -> Tone {
    if status.route.tls == Tls::Off {
        return Tone::Quiet;
    }
    let has_problem = !status.certificate_problem.is_empty();
    if status.not_after > now {
        let is_renewal_overdue = status.late_at() <= now;
        return if has_problem || is_renewal_overdue { Tone::Warning } else { Tone::Good };
    }
    let was_issued = status.not_after.is_set();
    if has_problem || was_issued { Tone::Bad } else { Tone::Busy }
}

pub(super) fn routes(view: &View<'_>) -> Option<Markup> {
    let routes = view.swarm.routes.iter().filter(|route| {
        view.shows(&[&route.status.route.name(), &route.status.service], &Labels::new())
    });
    let route_table = table(&["Route", "Service", "Tasks", "Certificate"], routes, |route| {
        let status = &route.status;
        html! { tr {
            td { a href=(crate::address::object_url("routes", &status.route.host)) { b { (status.route.name()) } } }
            td { (link("services", &status.service)) ":" (status.route.port) }
            td { (states::replicas(status.running_tasks, status.desired_tasks)) }
            td.wide { (badge(certificate_tone(status, view.now), &route.certificate)) }
        } }
    })?;
    Some(html! { (route_table) p.note { "Addresses for DNS: " (view.swarm.proxies) } })
}

/// The last backups of the services of the page.
pub(super) fn backups(view: &View<'_>) -> Option<Markup> {
    let services = view.services();
    let is_shown = |name: &str| services.iter().any(|service| service.name() == name);
    let backups = view.swarm.backups.iter().filter(|backup| is_shown(&backup.service));
    table(&["Task", "Node", "Last backup", "State", ""], backups, |backup| {
        let record = &backup.record;
        let tone = match record.state() {
            "ok" => Tone::Good,
            "late" | "failed" => Tone::Bad,
            "waiting" => Tone::Busy,
            _ => Tone::Quiet,
        };
        html! { tr {
            td { b { (record.name) } }
            td { (backup.node) }
            td { @if record.has_snapshot() { (ago(view.now, record.result.saved_at)) } @else { "never" } }
            td.wide { (badge(tone, record.state())) " " (record.result.error) }
            td { @if backup.is_running { (button(view.swarm, Verb::BackUp, &backup.service)) } }
        } }
    })
}

pub(super) fn networks(view: &View<'_>) -> Option<Markup> {
    let networks = view.swarm.networks.iter().filter(|network| {
        view.shows(&[&network.spec.name, &network.id.to_string()], &network.spec.labels)
    });
    table(&["Name", "Used by", "Labels"], networks, |network| {
        let tasks = view.swarm.tasks.iter().filter(|task| {
            task.attachments.iter().any(|attachment| attachment.network == network.id)
        });
        let users: BTreeSet<_> = tasks.map(|task| &task.service_name).collect();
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

/// The table of secrets or of configs. `verb` is the action of the button that updates one.
fn contents<Id: Copy + ToString + Into<ContentId>>(
    view: &View<'_>,
    all: &[Content<Id>],
    verb: Verb,
) -> Option<Markup> {
    let shown = all.iter().filter(|content| {
        view.shows(&[&content.spec.name, &content.id.to_string()], &content.spec.labels)
    });
    table(&["Name", "Version", "Used by", "Changed", ""], shown, |content| {
        let users = view.swarm.services.iter().filter(|service| {
            service.service.spec.task.container.contents().any(|used| used.id == content.id.into())
        });
        // A route uses the secret that contains its certificate, and names it in lower case.
        let tls = Tls::Secret(content.spec.name.to_lowercase());
        let is_secret = verb == Verb::UpdateSecret;
        let routes =
            view.swarm.routes.iter().filter(|route| is_secret && route.status.route.tls == tls);
        let driver = content.spec.driver.as_ref();
        let newest_version = content.newest();
        html! { tr #(content.id.to_string()) {
            td { b { (content.spec.name) } }
            td { @if let Some(driver) = driver { (driver.name) } @else { (newest_version) } }
            td.wide.list {
                @for user in users { (link("services", user.name())) }
                @for route in routes { a href="routes" { (route.status.route.name()) } }
            }
            td { (ago(view.now, content.meta.updated_at)) }
            td.end { @if driver.is_none() { (button(view.swarm, verb, &content.spec.name)) } }
        } }
    })
}
