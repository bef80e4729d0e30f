//! Collects the findings for notifications, and decides how urgent each is, and which belong together.

use findings::services::{JobView, needs_tasks};
use findings::{NamedFinding, Objects, Subject};
use notifier::{Observation, Patience, Source};
use proto::convert::{NodeView, ServiceView};
use types::finding::{Check, Finding};
use types::reboot::PendingReboot;
use types::{Service, Task, Timestamp};

use crate::{ControlApi, Error, route_list};

/// The errors of these checks are facts or missed deadlines, which no wait makes more certain.
const URGENT_CHECKS: [Check; 4] = [Check::Backup, Check::Deployment, Check::Job, Check::Requests];

/// The findings that need no check on the nodes.
pub(super) struct Present {
    problems: Vec<NamedFinding>,
    releases: Vec<NamedFinding>,
}

impl ControlApi {
    /// The findings that are expensive: those of machines, their connections, and DNS records.
    pub(super) async fn machine_findings(
        &self,
        nodes: &[NodeView],
    ) -> Result<Vec<NamedFinding>, Error> {
        let with_hosts = true;
        let checks_dns = true;
        let (checks, routes) =
            tokio::join!(self.leader.check_networks(with_hosts), self.list_routes(checks_dns));
        let mut found = findings::routes::findings(&routes, self.system.now());
        found.retain(|(_, finding)| finding.check == Check::Dns);
        found.extend(findings::nodes::of_machines(checks?, nodes));
        Ok(found)
    }

    pub(super) async fn present_findings(
        &self,
        nodes: &[NodeView],
        now: Timestamp,
    ) -> Result<Present, Error> {
        let failing_routes = self.failing_routes().await.unwrap_or_default();
        let state = self.state();
        let views = state.services().map(|service| {
            let view = crate::ServiceView::at(&state, service, now);
            ServiceView {
                service: Service::clone(&view.service),
                running_tasks: view.running_tasks,
                desired_tasks: view.desired_tasks,
                completed_tasks: view.completed_tasks,
                job: view.job.map(|job| JobView {
                    active_runs: job.active_runs,
                    has_failed: job.has_failed,
                    next_run: job.next_run.map(|time| time.0),
                    overdue_since: job.overdue_since.map(|time| time.0),
                }),
                crashes: view.crashes,
                needs_managers: view.needs_managers.clone(),
                awaits_masking: view.awaits_masking,
            }
        });
        let services: Vec<_> = views.collect();
        let examined = services.iter().filter(|view| needs_tasks(view));
        let stored_tasks = examined.flat_map(|view| state.tasks_of_service(view.service.id));
        let tasks = Vec::from_iter(stored_tasks.map(|task| Task::clone(task)));
        let volumes = self.list_volumes();
        let cluster = self.stored_cluster()?;
        let trusted_proxies =
            cluster.spec.routes.iter().flat_map(|settings| &settings.proxy.trusted_proxies);
        let objects = Objects {
            nodes,
            services: &services,
            tasks: &tasks,
            routes: &route_list(&state),
            failing_routes: &failing_routes,
            trusted_proxies: &Vec::from_iter(trusted_proxies.map(ToString::to_string)),
            clients: &Vec::from_iter(cluster.access.clients.values().cloned()),
            backups: &self.list_backups(),
            volumes: Some(&volumes),
            // The receiver cannot be informed that it is unreachable.
            notify_failure: "",
        };
        let mut problems = objects.findings(now);
        // A paused update and an automatic rollback are announced as releases.
        let is_paused =
            |name: &str| state.service_by_name(name).is_some_and(|found| found.is_paused());
        problems.retain(|(subject, finding)| match finding.check {
            Check::Update => !is_paused(subject.name()),
            Check::Deployment => finding.is_error,
            _ => true,
        });
        let releases = services.iter().filter_map(|ServiceView { service, .. }| {
            let news = findings::services::release(service, &tasks, &services)?;
            Some((Subject::of_service(service), news))
        });
        Ok(Present { problems, releases: releases.collect() })
    }
}

impl Present {
    /// All findings, with each cause before its consequences.
    pub(super) fn observations<'a>(
        &'a self,
        of_machines: &'a [NamedFinding],
        nodes: &[NodeView],
    ) -> Vec<Observation<'a>> {
        let rebooting = nodes.iter().filter(|view| PendingReboot::is_marked(&view.node.spec));
        let (ids, planned): (Vec<_>, Vec<_>) =
            rebooting.map(|view| (view.node.id, Subject::of_node(&view.node))).unzip();
        // A finding that is only a warning joins no message early, unless it follows from an error.
        let observe =
            |source, subject: &'a Subject, finding: &'a Finding, cause: Option<&'a Subject>| {
                let patience = if URGENT_CHECKS.contains(&finding.check) {
                    Patience::None
                } else if planned.contains(cause.unwrap_or(subject))
                    // While a node is drained for its reboot, it has no error that could be the cause.
                    || finding.cause.iter().any(|id| ids.contains(id))
                {
                    Patience::Planned
                } else {
                    Patience::Usual
                };
                let cause = cause.or(finding.is_error.then_some(subject)).map(Subject::name);
                Observation { source, subject: subject.name(), finding, patience, cause }
            };
        let mut observations = vec![];
        for problem in findings::problems(self.problems.iter().collect()) {
            let cause = problem.subjects.first().copied();
            let subjects = problem.subjects.into_iter();
            let effects = problem.consequences.into_iter();
            observations.extend(
                subjects.map(|subject| observe(Source::Store, subject, problem.finding, None)),
            );
            observations.extend(
                effects.map(|(subject, effect)| observe(Source::Store, subject, effect, cause)),
            );
        }
        for (source, found) in
            [(Source::Release, &self.releases[..]), (Source::Machine, of_machines)]
        {
            observations.extend(
                found.iter().map(|(subject, finding)| observe(source, subject, finding, None)),
            );
        }
        observations
    }
}
