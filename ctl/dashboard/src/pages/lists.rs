//! Tables of the objects that the page and the user's filter text select. A table without rows is
//! `None`. `view.feeds.matches` applies the filter to texts, and `view.shows` also to labels.

use std::collections::BTreeMap;

use itertools::Itertools as _;
use maud::{Html, html};
use report::{NodeView, ServiceView, Snapshot};
use syntax::human;
use types::backup::BackupState;
use types::route::{Route, RouteStatus, Tls};
use types::secret::{Content, ContentId};
use types::{Labels, Node, Task, Timestamp};

use super::states;
use crate::action::Verb;
use crate::address::Page;
use crate::parts::{
    Tone, ago, badge, button, image, labels, link, node_link, prose, site_link, table,
    terminal_link,
};
use crate::view::View;

fn selected_services<'a>(view: &View<'a>) -> impl Iterator<Item = &'a ServiceView> {
    view.services().into_iter().filter(|ServiceView { service, .. }| {
        let image = service.spec.task.container.image.to_string();
        view.shows(&[&service.spec.name, &service.id.to_string(), &image], &service.spec.labels)
    })
}

pub(super) fn stacks(view: &View<'_>) -> Option<Html> {
    let mut stacks = BTreeMap::<_, Vec<_>>::new();
    for service in &view.swarm.services {
        if let Some(name) = service.stack().filter(|stack| view.feeds.matches([*stack])) {
            stacks.entry(name).or_default().push(service);
        }
    }
    table(&["Name", "Tasks", "Services", "Reached at", "Changed"], stacks, |(name, services)| {
        let non_jobs = || services.iter().filter(|service| service.job.is_none());
        // Surplus tasks of one service must not hide those that another one lacks.
        let counts = states::replicas(
            view.swarm,
            services.iter().map(|service| service.name()),
            non_jobs().map(|service| service.running.min(service.desired)).sum(),
            non_jobs().map(|service| service.desired).sum(),
        );
        let is_stopped = services.iter().all(|service| service.service.is_turned_off);
        let tasks = if is_stopped { states::stopped() } else { counts };
        let update = services.iter().find_map(|service| states::update(service));
        let changed_at = services.iter().map(|service| service.service.meta.updated_at).max();
        html! { tr {
            td { (link("stacks", name)) }
            td { (tasks) " " (update.unwrap_or_default()) }
            td.wide.list { @for service in &services { (link("services", service.name())) } }
            td.wide.list { @for service in &services { (endpoints(view.swarm, service)) } }
            td { (ago(view.now, changed_at.unwrap_or_default())) }
        } }
    })
}

/// The routes and published ports at which clients reach the service.
pub(super) fn endpoints(swarm: &Snapshot, service: &ServiceView) -> Html {
    html! {
        @for route in service.service.spec.routes().iter() { (site_link(swarm, route)) " " }
        @for port in service.ports() { span { (port) } " " }
    }
}

pub(super) fn services(view: &View<'_>) -> Option<Html> {
    let services = selected_services(view).filter(|service| service.job.is_none());
    table(&["Name", "Tasks", "Image", "Reached at", "Changed"], services, |entry| {
        html! { tr #(entry.service.id) {
            td { (link("services", entry.name())) }
            td.wide { (states::service(view.swarm, entry)) " " (states::update(entry).unwrap_or_default()) }
            td.wide { (report::services::image(&entry.service)) }
            td.wide.list { (endpoints(view.swarm, entry)) }
            td { (ago(view.now, entry.service.meta.updated_at)) }
        } }
    })
}

pub(super) fn jobs(view: &View<'_>) -> Option<Html> {
    let jobs = selected_services(view).filter_map(|service| Some((service, service.job.as_ref()?)));
    table(&["Name", "Status", "Schedule", "Last run", "Next run", ""], jobs, |(entry, job)| {
        let last_run = entry.service.job_status.filter(|_| !entry.service.awaits_first_run());
        let time_left = job.runs.next_run.map(|at| human::duration(Timestamp(at).since(view.now)));
        html! { tr #(entry.service.id) {
            td { (link("services", entry.name())) }
            td { (states::service(view.swarm, entry)) }
            td { code { (job.schedule) } }
            td { @if let Some(last_run) = last_run { (ago(view.now, last_run.last_execution)) } }
            td { @if let Some(time_left) = time_left { "in " (time_left.to_lowercase()) } }
            td.end { (button(view.swarm, Verb::RunJob, entry.name())) }
        } }
    })
}

pub(super) fn tasks(view: &View<'_>) -> Option<Html> {
    let swarm = view.swarm;
    let mut tasks = view.tasks();
    tasks.retain(|task| {
        let (_, state) = states::task(swarm, task);
        let image = task.spec.container.image.to_string();
        view.feeds.matches([&*task.container_name(), &task.status.err, &image, &state])
    });
    // A job's last tasks are its result, so they stay in view.
    let is_current = |task: &&Task| {
        let is_of_last_run = || {
            let service = swarm.service(&task.service_name);
            task.job_iteration.is_some()
                && service.is_some_and(|entry| entry.service.job_iteration() == task.job_iteration)
        };
        task.is_runnable() || swarm.is_running(task) || is_of_last_run()
    };
    let (current, replaced): (Vec<_>, Vec<_>) = tasks.into_iter().partition(is_current);
    let replaced_count = replaced.len();
    let tables = [current, replaced].map(|tasks| task_table(view, tasks));
    tables.iter().any(Option::is_some).then(|| html! {
        div { @if let Some(current) = &tables[0] { (current) } }
        @if let Some(replaced) = &tables[1] {
            details #replaced { summary.line { (human::count(replaced_count, "earlier task")) } (replaced) }
        }
    })
}

fn task_table(view: &View<'_>, tasks: Vec<&Task>) -> Option<Html> {
    let swarm = view.swarm;
    table(&["Name", "State", "Node", "Image", "Since", ""], tasks, |task| {
        let (tone, state) = states::task(swarm, task);
        html! { tr #(task.id) {
            td {
                @let name = states::task_name(swarm, task);
                @if matches!(view.page, Page::Service(..)) { b title=(task.id) { (name) } }
                @else { a href={ "services/" (task.service_name) } title=(task.id) { (name) } }
            }
            td.wide { (badge(tone, &state)) p.error { (prose(&report::tasks::problem(task))) } }
            td { (node_link(swarm.node_of(task))) }
            td { (image(&task.spec.container.image.to_string())) }
            td { (ago(view.now, task.status.timestamp)) }
            td.end {
                @if swarm.is_running(task) { (terminal_link(swarm, task.id.as_str())) }
            }
        } }
    })
}

pub(super) fn nodes(view: &View<'_>) -> Option<Html> {
    let running = view.swarm.tasks.iter().filter(|task| view.swarm.is_running(task));
    let tasks_per_node = running.counts_by(|task| task.node_id);
    let address_of = |node: &Node| node.status.addr.map(|ip| ip.to_string()).unwrap_or_default();
    let nodes = view.swarm.nodes_by_name().into_iter().filter(|NodeView { node, .. }| {
        view.shows(&[&node.hostname(), &node.id.to_string(), &address_of(node)], &node.spec.labels)
    });
    let leader = view.swarm.nodes_by_name().into_iter().find(|entry| entry.is_leader);
    let is_current = |version: &str| {
        leader.is_none_or(|leader| ["", leader.node.engine_version()].contains(&version))
    };
    table(&["Name", "State", "Role", "Tasks", "Address", "Version", "Labels"], nodes, |entry| {
        html! { tr #(entry.node.id) {
            td { (node_link(Some(entry))) }
            td { (states::node(entry)) }
            td { (entry.role()) }
            td { (tasks_per_node.get(&Some(entry.node.id)).unwrap_or(&0)) }
            td { (address_of(&entry.node)) }
            td {
                @let version = entry.node.engine_version();
                @if is_current(version) { (version) } @else { (badge(Tone::Warning, version)) }
            }
            td.wide { (labels(&entry.node.spec.labels)) }
        } }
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

pub(super) fn routes(view: &View<'_>) -> Option<Html> {
    let routes = view.swarm.routes.iter().filter(|route| {
        view.shows(&[&route.status.route.name(), &route.status.service], &Labels::new())
    });
    let columns = ["Route", "Service", "Tasks", "Certificate", "Protection", ""];
    let route_table = table(&columns, routes, |route| {
        let status = &route.status;
        html! { tr {
            td { (site_link(view.swarm, &status.route)) }
            td {
                (link("services", &status.service))
                @if let Some(host) = &status.route.redirect { " redirects to " (host) }
                @else { ":" (status.route.port) }
            }
            td { (states::replicas(view.swarm, [status.service.as_str()], status.running_tasks, status.desired_tasks)) }
            td.wide { (badge(certificate_tone(status, view.now), &route.certificate)) }
            td.wide { (status.route.protection().join(", ")) }
            td.end { @if !view.swarm.is_reader {
                a.button href=(crate::address::object_url("routes", &status.route.host)) { "Requests" }
            } }
        } }
    })?;
    Some(html! { (route_table) p.note { "Addresses for DNS: " (view.swarm.proxies) } })
}

/// The last backups of the services of the page.
pub(super) fn backups(view: &View<'_>) -> Option<Html> {
    let services = view.services();
    let is_shown = |name: &str| services.iter().any(|service| service.name() == name);
    let backups = view.swarm.backups.iter().filter(|backup| is_shown(&backup.service));
    table(&["Task", "Node", "Last backup", "Restore tested", "State", ""], backups, |backup| {
        let record = &backup.record;
        let tone = match record.state() {
            BackupState::Ok => Tone::Good,
            BackupState::Late | BackupState::Failed => Tone::Bad,
            BackupState::Waiting => Tone::Busy,
            BackupState::Stopped => Tone::Quiet,
        };
        html! { tr {
            td { b { (record.name) } }
            td { (backup.node) }
            td { @if record.has_snapshot() { (ago(view.now, record.result.saved_at)) } @else { "never" } }
            td { @if record.test.passed_at.is_set() { (ago(view.now, record.test.passed_at)) } @else { "never" } }
            td.wide { (badge(tone, record.state().as_str())) " " (record.problem().unwrap_or_default())
                @if record.log.is_some() { " Log: " (backup.log_state()) }
            }
            td { @if backup.is_running { (button(view.swarm, Verb::BackUp, &backup.service)) } }
        } }
    })
}

pub(super) fn secrets(view: &View<'_>) -> Option<Html> {
    contents(view, &view.swarm.secrets, Verb::UpdateSecret)
}

pub(super) fn configs(view: &View<'_>) -> Option<Html> {
    contents(view, &view.swarm.configs, Verb::UpdateConfig)
}

/// The table of secrets or of configs. `verb` is the action of the button that updates one.
fn contents<Id: Copy + ToString + Into<ContentId>>(
    view: &View<'_>,
    all: &[Content<Id>],
    verb: Verb,
) -> Option<Html> {
    let shown = all.iter().filter(|content| {
        view.shows(&[&content.spec.name, &content.id.to_string()], &content.spec.labels)
    });
    table(&["Name", "Version", "Used by", "Changed", ""], shown, |content| {
        let users = view.swarm.services.iter().filter(|service| {
            service.service.spec.task.container.contents().any(|used| used.id == content.id.into())
        });
        let uses = if verb == Verb::UpdateSecret { Route::uses_secret } else { Route::uses_config };
        let routes =
            view.swarm.routes.iter().filter(|route| uses(&route.status.route, &content.spec.name));
        let driver = content.spec.driver.as_ref();
        let newest_version = content.newest();
        html! { tr #(content.id.to_string()) {
            td { b { (content.spec.name) } }
            td { @if let Some(driver) = driver { (driver.name) } @else { (newest_version) } }
            td.wide.list {
                @for user in users { (link("services", user.name())) }
                @for route in routes { (site_link(view.swarm, &route.status.route)) }
            }
            td { (ago(view.now, content.meta.updated_at)) }
            td.end { @if driver.is_none() { (button(view.swarm, verb, &content.spec.name)) } }
        } }
    })
}
