//! Services whose visitors get errors. The nodes with a proxy decide which routes are failing.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::convert::ServiceView;
use syntax::human;
use types::finding::{Check, Finding};
use types::route::{FailingRoute, RequestFailure};
use types::stack::STACK_LABEL;
use types::task::RestartCondition;
use types::{Service, Timestamp};

use crate::{NamedFinding, Subject};

/// A deployment can have caused the failures that begin within this time.
const DEPLOYMENT_AGE_MAX: Duration = Duration::from_mins(10);

/// One finding for each service, about its route with most failures.
pub(crate) fn findings(
    failing: &[FailingRoute],
    views: &[ServiceView],
    now: Timestamp,
) -> Vec<NamedFinding> {
    let started = views.iter().filter(|view| !view.service.is_turned_off);
    let found = started.filter_map(|ServiceView { service, .. }| {
        let counts = |route: &&FailingRoute| route.service == service.id && route.relay().is_none();
        let own = || failing.iter().filter(counts);
        let worst = own().max_by_key(|route| route.failed)?;
        let mut finding = of_route(service, worst)?;
        if let Some(task) = failing_replica(service, worst) {
            finding.problem += &format!("; nearly all of them went to {task}");
            finding.remedy = replace(service, task);
        } else if let Some(suspect) = suspect(service, worst, views, now) {
            finding.problem += &format!("; {suspect}");
        }
        if let others @ 1.. = own().count() - 1 {
            finding.problem +=
                &format!("; it also fails on {}", human::count(others, "other route"));
        }
        Some((Subject::of_service(service), finding))
    });
    found.collect()
}

/// One warning for each host and load balancer whose forwarding headers the proxies ignore.
pub(crate) fn of_relays(
    reports: &[FailingRoute],
    views: &[ServiceView],
    trusted: &[String],
) -> Vec<NamedFinding> {
    let mut is_admitted_by_host = BTreeMap::<_, bool>::new();
    for report in reports {
        if let Some(relay) = report.relay()
            && let Some(view) = views.iter().find(|view| view.service.id == report.service)
            && let Some(route) =
                view.service.spec.routes().into_iter().find(|route| route.name() == report.route)
        {
            let is_admitted = route.allow.iter().any(|network| network.contains(&relay));
            *is_admitted_by_host.entry((route.host, relay)).or_default() |= is_admitted;
        }
    }
    let found = is_admitted_by_host.into_iter().map(|((host, relay), is_admitted)| {
        let effect = if is_admitted {
            "`allow` admits every visitor who comes through it"
        } else {
            "the addresses of its visitors and their use of HTTPS are ignored"
        };
        let problem = format!("{relay} forwards requests, but is not a trusted proxy, so {effect}");
        // The option replaces the list.
        let list = [trusted, &[relay.to_string()]].concat().join(",");
        let remedy = format!(
            "if it is your load balancer, run `swarmctl update --route-trusted-proxy {list}`"
        );
        (Subject::Host(host), Finding::warning(Check::Routes, problem, remedy))
    });
    found.collect()
}

/// The task of a report. A node has chosen this text, which becomes part of a command.
fn failing_replica<'a>(service: &Service, failing: &'a FailingRoute) -> Option<&'a str> {
    let task = failing.task.as_deref()?;
    let place = task.strip_prefix(&service.spec.name)?.strip_prefix('.')?;
    let is_name = !place.is_empty() && place.bytes().all(|byte| byte.is_ascii_alphanumeric());
    // A new task would not help if the network or the node is at fault.
    (is_name && failing.failure != RequestFailure::Unreachable).then_some(task)
}

/// The remedy for one failing replica.
fn replace(service: &Service, task: &str) -> String {
    let policy = &service.spec.task.restart_policy;
    let command = match (policy.condition, policy.max_attempts) {
        (RestartCondition::Any, 0) => format!("swarmctl stop {task}"),
        // After `stop`, the program could exit with 0, and would not be replaced.
        (RestartCondition::OnFailure, 0) => format!("swarmctl kill {task}"),
        _ => format!("swarmctl service update --force {}", service.spec.name),
    };
    format!(
        "replace it with `{command}`, and look for the cause in `swarmctl service logs --tail 20 {task}`"
    )
}

/// The age of the service's last deployment, unless that was long before the failures.
fn recent_deployment(
    service: &Service,
    failing: &FailingRoute,
    now: Timestamp,
) -> Option<Duration> {
    let age = now.since(service.deployment.as_ref()?.created_at);
    (age <= failing.period.saturating_add(DEPLOYMENT_AGE_MAX)).then_some(age)
}

/// A fact about the service or its stack that may explain why its program fails requests.
fn suspect(
    service: &Service,
    failing: &FailingRoute,
    views: &[ServiceView],
    now: Timestamp,
) -> Option<String> {
    use RequestFailure::{ExpectsTls, MissingPasswords, NoTask, Overloaded, Unreachable};
    if matches!(failing.failure, ExpectsTls | MissingPasswords | NoTask | Overloaded | Unreachable)
    {
        return None;
    }
    let stack = service.spec.labels.get(STACK_LABEL);
    let related = views.iter().filter(|view| {
        let is_in_stack = stack.is_some() && view.service.spec.labels.get(STACK_LABEL) == stack;
        view.service.id == service.id || (is_in_stack && view.job.is_none())
    });
    if let Some(view) = related.clone().find(|view| view.running_tasks == 0) {
        let state = match view.service.spec.mode.replicas() {
            _ if view.service.is_turned_off => "is stopped",
            Some(0) => "is scaled to 0",
            _ => "has no running task",
        };
        return Some(format!("{} {state}", view.service.spec.name));
    }
    let deployments = related.filter_map(|ServiceView { service, .. }| {
        Some((recent_deployment(service, failing, now)?, &service.spec.name))
    });
    let (age, name) = deployments.min()?;
    Some(format!("{name} was deployed {} ago", human::duration(age).to_lowercase()))
}

fn of_route(service: &Service, failing: &FailingRoute) -> Option<Finding> {
    let name = &service.spec.name;
    let route = service.spec.routes().into_iter().find(|route| route.name() == failing.route)?;
    let logs = format!("see `swarmctl service logs --tail 20 {name}`");
    let host = if route.host.starts_with('*') { format!("'{}'", route.host) } else { route.host };
    let requests = |filter| format!("`swarmctl route logs {filter}{host}`");
    let (cause, remedy) = match failing.failure {
        RequestFailure::Unknown => ("they end with a status from 500 on".to_owned(), logs),
        RequestFailure::Status(status) => (
            format!("the service answers with status {status}"),
            format!("{logs}, and the failing paths in {}", requests("--failed ")),
        ),
        RequestFailure::NoResponse => (
            format!(
                "the proxy answers 502, because no program listens on port {} in the running \
                 container, or it sends no valid response",
                route.port
            ),
            format!("{logs}, and check the port of the route"),
        ),
        RequestFailure::ExpectsTls => (
            format!(
                "the proxy answers 502, because the program expects TLS on port {}",
                route.port
            ),
            "add protocol=https to the route".to_owned(),
        ),
        RequestFailure::Unreachable => (
            "the proxy answers 502, because it cannot reach the tasks".to_owned(),
            "run `swarmctl doctor`, which finds lost nodes and blocked ports".to_owned(),
        ),
        RequestFailure::NoTask if service.spec.mode.replicas() == Some(0) => (
            "the proxy answers 503, because the service is scaled to 0".to_owned(),
            format!("run `swarmctl service scale {name}=1`, or remove the route"),
        ),
        RequestFailure::NoTask => (
            format!(
                "the proxy answers 503, because no task runs and listens on port {}",
                route.port
            ),
            format!("see `swarmctl service ps {name}`"),
        ),
        RequestFailure::Overloaded => (
            "the proxy answers 503, because it has too many open requests".to_owned(),
            format!("find the slow or frequent requests in {}", requests("")),
        ),
        RequestFailure::Timeout => (
            "the proxy answers 504, because the tasks do not respond in time".to_owned(),
            format!("{logs}, and the slow paths in {}", requests("--slow ")),
        ),
        RequestFailure::Abandoned => (
            "the tasks do not respond before their visitors give up".to_owned(),
            format!("{logs}, and the slow paths in {}", requests("--slow ")),
        ),
        RequestFailure::MissingPasswords => (
            "the proxy answers 503, because it lacks the passwords of the route".to_owned(),
            format!("create or repair the secret {}", route.auth.as_deref().unwrap_or("of auth")),
        ),
        RequestFailure::UntrustedRelay(_) => return None,
    };
    let FailingRoute { failed, requests, period, .. } = failing;
    let period = human::duration(*period).to_lowercase();
    let problem = format!(
        "{failed} of {requests} requests to {} have failed in {period}: {cause}",
        failing.route
    );
    Some(Finding::error(Check::Requests, problem, remedy))
}

#[cfg(test)]
mod tests {
    use types::deployment::Deployment;

    use super::*;

    fn running(service: Service) -> ServiceView {
        ServiceView {
            service,
            running_tasks: 1,
            desired_tasks: 1,
            completed_tasks: 0,
            job: None,
            crashes: 0,
            needs_managers: None,
            awaits_masking: false,
        }
    }

    fn report(route: &str, failure: RequestFailure, task: Option<&str>) -> FailingRoute {
        FailingRoute {
            service: types::ServiceId::from_number(1),
            route: route.to_owned(),
            period: Duration::from_secs(40),
            requests: 50,
            failed: 20,
            failure,
            task: task.map(str::to_owned),
        }
    }

    #[test]
    fn remedy_replaces_the_only_failing_replica() {
        for (task, condition, start) in [
            ("web.2", RestartCondition::Any, "replace it with `swarmctl stop web.2`"),
            ("web.2", RestartCondition::OnFailure, "replace it with `swarmctl kill web.2`"),
            ("web.2", RestartCondition::None, "replace it with `swarmctl service update"),
            ("db.1", RestartCondition::Any, "see `swarmctl service logs --tail 20 web`"),
            ("web.2 db.1", RestartCondition::Any, "see `swarmctl service logs --tail 20 web`"),
        ] {
            let mut service = types::testing::service(1);
            service.spec.set_routes(&["a.test".parse().unwrap()]);
            std::sync::Arc::make_mut(&mut service.spec.task).restart_policy.condition = condition;
            let failing = [report("a.test", RequestFailure::Status(500), Some(task))];
            let (_, finding) = findings(&failing, &[running(service)], Timestamp(0)).remove(0);
            assert_eq!(finding.problem.ends_with(task), task == "web.2", "{}", finding.problem);
            assert!(finding.remedy.starts_with(start), "{}", finding.remedy);
        }
    }

    #[test]
    fn load_balancer_is_one_warning_whose_remedy_keeps_the_trusted_ones() {
        let mut service = types::testing::service(1);
        let routes = ["a.test", "a.test/admin,allow=10.0.0.0/8"];
        service.spec.set_routes(&routes.map(|text| text.parse().unwrap()));
        let views = [running(service)];
        let relay = RequestFailure::UntrustedRelay([10, 0, 0, 9].into());
        let reports = ["a.test", "a.test/admin"].map(|route| report(route, relay, None));
        assert_eq!(findings(&reports, &views, Timestamp(0)), []);
        let trusted = ["10.1.0.0/16".to_owned()];
        let [(_, finding)] = of_relays(&reports, &views, &trusted).try_into().unwrap();
        assert!(!finding.is_error && finding.problem.contains("`allow` admits every visitor"));
        assert!(finding.remedy.ends_with("--route-trusted-proxy 10.1.0.0/16,10.0.0.9`"));
    }

    #[test]
    fn service_has_one_finding_with_the_cause_at_its_worst_route() {
        let mut service = types::testing::service(1);
        service.spec.set_routes(&["a.test", "b.test,port=81"].map(|text| text.parse().unwrap()));
        let route = |name: &str, failed, failure| FailingRoute {
            service: types::ServiceId::from_number(1),
            route: name.to_owned(),
            period: Duration::from_secs(40),
            requests: 50,
            failed,
            failure,
            task: None,
        };
        let views = [running(service)];
        for (failure, expected) in [
            (RequestFailure::Status(500), "the service answers with status 500"),
            (RequestFailure::NoResponse, "502, because no program listens on port 81"),
            (RequestFailure::NoTask, "503, because no task runs"),
            (RequestFailure::Timeout, "504"),
            (RequestFailure::Abandoned, "visitors give up"),
        ] {
            let failing =
                [route("a.test", 10, RequestFailure::Unknown), route("b.test", 40, failure)];
            let [(subject, finding)] = findings(&failing, &views, Timestamp(0)).try_into().unwrap();
            let problem = finding.problem;
            assert!(subject.is_service("web") && finding.is_error);
            assert!(problem.starts_with("40 of 50 requests to b.test have failed in 40 seconds: "));
            assert!(problem.contains(expected) && problem.ends_with("1 other route"), "{problem}");
        }
        assert_eq!(findings(&[], &views, Timestamp(0)), []);
    }

    #[test]
    fn state_of_the_stack_explains_failures() {
        let view = |number, name: &str, running_tasks, deployed_at| {
            let mut service = types::testing::service(number);
            service.spec.name = name.to_owned();
            service.spec.labels.insert(STACK_LABEL.to_owned(), "shop".to_owned());
            service.spec.set_routes(&["a.test".parse().unwrap()]);
            let created_at = Timestamp::from_secs(deployed_at);
            service.deployment = Some(Deployment { created_at, ..Deployment::default() });
            let job = None;
            ServiceView {
                service,
                running_tasks,
                desired_tasks: 1,
                completed_tasks: 0,
                job,
                crashes: 0,
                needs_managers: None,
                awaits_masking: false,
            }
        };
        let error = RequestFailure::Status(500);
        for (failure, web_deployed_at, db, expected) in [
            (error, 0, view(2, "db", 1, 0), Some("with status 500")),
            (error, 0, view(2, "db", 0, 0), Some("500; db has no running task")),
            (error, 0, view(2, "db", 1, 880), Some("500; db was deployed 2 minutes ago")),
            (error, 880, view(2, "db", 1, 0), Some("web was deployed 2 minutes ago")),
            (RequestFailure::UntrustedRelay([10, 0, 0, 9].into()), 880, view(2, "db", 1, 0), None),
        ] {
            let failing = FailingRoute {
                service: types::ServiceId::from_number(1),
                route: "a.test".to_owned(),
                period: Duration::from_secs(40),
                requests: 50,
                failed: 50,
                failure,
                task: None,
            };
            let views = [view(1, "web", 1, web_deployed_at), db];
            let found = findings(&[failing], &views, Timestamp::from_secs(1000)).pop();
            let problem = found.map(|(_, finding)| finding.problem);
            let is_expected = |(problem, end): (&String, &str)| problem.ends_with(end);
            assert_eq!(problem.is_some(), expected.is_some(), "{problem:?}");
            assert!(problem.as_ref().zip(expected).is_none_or(is_expected), "{problem:?}");
        }
    }
}
