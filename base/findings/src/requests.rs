//! Services whose visitors get errors. The nodes with a proxy decide which routes are failing.

use std::time::Duration;

use proto::convert::ServiceView;
use syntax::human;
use types::finding::{Check, Finding};
use types::route::{FailingRoute, RequestFailure};
use types::stack::STACK_LABEL;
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
    let found = views.iter().filter_map(|ServiceView { service, .. }| {
        // Without a deployment, a series of 4xx says more about the visitors than about the service.
        let counts = |route: &&FailingRoute| {
            route.service == service.id
                && (route.failure != RequestFailure::Refused
                    || recent_deployment(service, route, now).is_some())
        };
        let own = || failing.iter().filter(counts);
        let worst = own().max_by_key(|route| route.failed)?;
        let mut finding = of_route(service, worst)?;
        if let Some(suspect) = suspect(service, worst, views, now) {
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
    use RequestFailure::{MissingPasswords, NoTask, Overloaded, Unreachable};
    if matches!(failing.failure, MissingPasswords | NoTask | Overloaded | Unreachable) {
        return None;
    }
    let stack = service.spec.labels.get(STACK_LABEL);
    let related = views.iter().filter(|view| {
        let is_in_stack = stack.is_some() && view.service.spec.labels.get(STACK_LABEL) == stack;
        view.service.id == service.id || (is_in_stack && view.job.is_none())
    });
    if let Some(view) = related.clone().find(|view| view.running_tasks == 0) {
        let is_off = view.service.spec.mode.replicas() == Some(0);
        let state = if is_off { "is scaled to 0" } else { "has no running task" };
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
    let requests = format!("`swarmctl route logs {}`", route.host);
    let (cause, remedy) = match failing.failure {
        RequestFailure::Unknown => ("they end with a status from 500 on".to_owned(), logs),
        RequestFailure::Status(status) => (
            format!("the service answers with status {status}"),
            format!("{logs}, and the failing paths in {requests}"),
        ),
        RequestFailure::NoResponse => (
            format!(
                "the proxy answers 502, because no program listens on port {} in the running \
                 container, or it sends no valid response",
                route.port
            ),
            format!("{logs}, and check the port of the route"),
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
            format!("find the slow or frequent requests in {requests}"),
        ),
        RequestFailure::Timeout => (
            "the proxy answers 504, because the tasks do not respond in time".to_owned(),
            format!("{logs}, and the slow paths in {requests}"),
        ),
        RequestFailure::Abandoned => (
            "the tasks do not respond before their visitors give up".to_owned(),
            format!("{logs}, and the slow paths in {requests}"),
        ),
        RequestFailure::MissingPasswords => (
            "the proxy answers 503, because it lacks the passwords of the route".to_owned(),
            format!("create or repair the secret {}", route.auth.as_deref().unwrap_or("of auth")),
        ),
        RequestFailure::Refused => (
            "the route has worked before, but now only gets responses from 400 to 499".to_owned(),
            format!("see {requests}, and go back with `swarmctl service rollback {name}`"),
        ),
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
        };
        let views = [ServiceView {
            service,
            running_tasks: 1,
            desired_tasks: 1,
            completed_tasks: 0,
            job: None,
            crashes: 0,
        }];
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
            }
        };
        let error = RequestFailure::Status(500);
        for (failure, web_deployed_at, db, expected) in [
            (error, 0, view(2, "db", 1, 0), Some("with status 500")),
            (error, 0, view(2, "db", 0, 0), Some("500; db has no running task")),
            (error, 0, view(2, "db", 1, 880), Some("500; db was deployed 2 minutes ago")),
            (
                RequestFailure::Refused,
                880,
                view(2, "db", 1, 0),
                Some("web was deployed 2 minutes ago"),
            ),
            (RequestFailure::Refused, 0, view(2, "db", 1, 0), None),
        ] {
            let failing = FailingRoute {
                service: types::ServiceId::from_number(1),
                route: "a.test".to_owned(),
                period: Duration::from_secs(40),
                requests: 50,
                failed: 50,
                failure,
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
