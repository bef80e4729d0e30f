//! Services whose visitors get errors. The nodes with a proxy decide which routes are failing.

use proto::convert::ServiceView;
use syntax::human;
use types::Service;
use types::host_check::{Check, Finding};
use types::route::{FailingRoute, RequestFailure};

use crate::{NamedFinding, Subject};

/// One finding for each service, about its route with most failures.
pub(crate) fn findings(failing: &[FailingRoute], views: &[ServiceView]) -> Vec<NamedFinding> {
    let found = views.iter().filter_map(|ServiceView { service, .. }| {
        let own = || failing.iter().filter(|route| route.service == service.id);
        let mut finding = of_route(service, own().max_by_key(|route| route.failed)?)?;
        if let others @ 1.. = own().count() - 1 {
            finding.problem +=
                &format!("; it also fails on {}", human::count(others, "other route"));
        }
        Some((Subject::of_service(service), finding))
    });
    found.collect()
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
    use std::time::Duration;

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
            let [(subject, finding)] = findings(&failing, &views).try_into().unwrap();
            let problem = finding.problem;
            assert!(subject.is_service("web") && finding.is_error);
            assert!(problem.starts_with("40 of 50 requests to b.test have failed in 40 seconds: "));
            assert!(problem.contains(expected) && problem.ends_with("1 other route"), "{problem}");
        }
        assert_eq!(findings(&[], &views), []);
    }
}
