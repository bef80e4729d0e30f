//! Tables of the objects that the page and its filter select. A table without rows is `None`.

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

fn selected_services<'a>(view: &View<'a>) -> impl Iterator<Item = &'a ServiceView> {
    view.services().into_iter().filter(|service| {
        let spec = &service.service.spec;
        view.shows(
            &[&spec.name, &service.service.id.to_string(), &spec.task.container.image.to_string()],
            &spec.labels,
        )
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
        let tasks = states::replicas(
            non_jobs().map(|service| service.running.min(service.desired)).sum(),
            non_jobs().map(|service| service.desired).sum(),
        );
        html! { tr {
            td { (link("stacks", name)) }
            td { (tasks) " " (services.iter().find_map(|service| states::update(service)).unwrap_or_default()) }
            td.wide.list { @for service in &services { (link("services", service.name())) } }
            td { (ago(view.now, services.iter().map(|service| service.service.meta.updated_at).max().unwrap_or_default())) }
        } }
    })
}

pub(super) fn endpoints(service_view: &ServiceView) -> String {
    let ports =
        service_view.service.endpoint.ports.iter().map(|port| {
            format!("{} → {}/{}", port.published_port, port.target_port, port.protocol)
        });
    service_view
        .service
        .spec
        .routes()
        .iter()
        .map(|route| route.name())
        .chain(ports)
        .collect::<Vec<_>>()
        .join(", ")
}

pub(super) fn services(view: &View<'_>) -> Option<Markup> {
    table(
        &["Name", "Tasks", "Image", "Reached at", "Changed"],
        selected_services(view).filter(|service| service.job.is_none()),
        |service| {
            html! { tr #(service.service.id) {
                td { (link("services", service.name())) }
                td { (states::service(service)) " " (states::update(service).unwrap_or_default()) }
                td { (image(&service.service.spec.task.container.image.to_string())) }
                td.wide { (endpoints(service)) }
                td { (ago(view.now, service.service.meta.updated_at)) }
            } }
        },
    )
}

pub(super) fn jobs(view: &View<'_>) -> Option<Markup> {
    let jobs = selected_services(view).filter_map(|service| Some((service, service.job.as_ref()?)));
    table(&["Name", "Status", "Schedule", "Last run", "Next run", ""], jobs, |(service, job)| {
        let last_run =
            if service.service.awaits_first_run() { None } else { service.service.job_status };
        let time_left = job.runs.next_run.map(|at| human::duration(Timestamp(at).since(view.now)));
        html! { tr #(service.service.id) {
            td { (link("services", service.name())) }
            td { (states::service(service)) }
            td { code { (job.schedule) } }
            td { @if let Some(last_run) = last_run { (ago(view.now, last_run.last_execution)) } }
            td { @if let Some(time_left) = time_left { "in " (time_left.to_lowercase()) } }
            td.end { (button(view.swarm, Verb::RunJob, service.name(), None)) }
        } }
    })
}

pub(super) fn tasks(view: &View<'_>) -> Option<Markup> {
    let swarm = view.swarm;
    let mut tasks = view.tasks();
    tasks.retain(|task| {
        let (_, state) = states::task(swarm, task);
        view.feeds.matches([
            &*task.container_name(),
            &task.status.err,
            &task.spec.container.image.to_string(),
            &state,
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
    let mut tasks_per_node = HashMap::<_, usize>::new();
    for task in view.swarm.tasks.iter().filter(|task| view.swarm.runs(task)) {
        *tasks_per_node.entry(task.node_id).or_default() += 1;
    }
    let nodes = view
        .swarm
        .nodes_by_name()
        .into_iter()
        .map(|node| (node, node.node.status.addr.map(|addr| addr.to_string()).unwrap_or_default()))
        .filter(|(node, address)| {
            view.shows(
                &[&node.node.hostname(), &node.node.id.to_string(), address],
                &node.node.spec.labels,
            )
        });
    table(
        &["Name", "State", "Role", "Tasks", "Address", "Version", "Labels"],
        nodes,
        |(node, address)| {
            html! { tr #(node.node.id) {
                td { (node_link(Some(node))) }
                td { (states::node(node)) }
                td { (states::role(node)) }
                td { (tasks_per_node.get(&Some(node.node.id)).unwrap_or(&0)) }
                td { (address) }
                td { @if let Some(machine) = &node.node.description { (machine.engine_version) } }
                td.wide { (labels(&node.node.spec.labels)) }
            } }
        },
    )
}

pub(super) fn routes(view: &View<'_>) -> Option<Markup> {
    let routes = view.swarm.routes.iter().filter(|route| {
        view.shows(&[&route.status.route.name(), &route.status.service], &Labels::new())
    });
    let table = table(&["Route", "Service", "Tasks", "Certificate"], routes, |route| {
        let status = &route.status;
        let is_valid = status.not_after > view.now;
        let has_no_problem = status.certificate_problem.is_empty();
        let tone = match (is_valid, has_no_problem) {
            _ if status.route.tls == Tls::Off => Tone::Quiet,
            (true, true) if status.late_at() > view.now => Tone::Good,
            // The certificate is still valid, but its renewal fails or is overdue.
            (true, _) => Tone::Warning,
            // The first certificate has not been issued yet.
            (false, true) if !status.not_after.is_set() => Tone::Busy,
            (false, _) => Tone::Bad,
        };
        html! { tr {
            td { b { (status.route.name()) } }
            td { (link("services", &status.service)) ":" (status.route.port) }
            td { (states::replicas(status.running_tasks, status.desired_tasks)) }
            td.wide { (badge(tone, &route.certificate)) }
        } }
    })?;
    Some(html! { (table) p.note { "Addresses for DNS: " (view.swarm.proxies) } })
}

pub(super) fn networks(view: &View<'_>) -> Option<Markup> {
    let networks = view.swarm.networks.iter().filter(|network| {
        view.shows(&[&network.spec.name, &network.id.to_string()], &network.spec.labels)
    });
    table(&["Name", "Used by", "Labels"], networks, |network| {
        let tasks = view.swarm.tasks.iter().filter(|task| {
            task.attachments.iter().any(|attachment| attachment.network == network.id)
        });
        let users: std::collections::BTreeSet<_> = tasks.map(|task| &task.service_name).collect();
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
    let contents = all.iter().filter(|content| {
        view.shows(&[&content.spec.name, &content.id.to_string()], &content.spec.labels)
    });
    table(&["Name", "Version", "Used by", "Changed", ""], contents, |content| {
        let users = view.swarm.services.iter().filter(|service| {
            service.service.spec.task.container.contents().any(|used| used.id == content.id.into())
        });
        // A route uses a secret if that has its TLS certificate.
        let tls = Tls::Secret(content.spec.name.to_lowercase());
        let routes = view
            .swarm
            .routes
            .iter()
            .filter(|route| verb == Verb::UpdateSecret && route.status.route.tls == tls);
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
