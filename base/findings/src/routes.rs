//! Problems of routes: their DNS records, certificates and proxies (the processes that serve them).

use syntax::human;
use types::Timestamp;
use types::finding::{Check, Finding};
use types::route::{RouteList, RouteStatus, Tls};

use crate::{NamedFinding, Subject};

const SECS_PER_DAY: u64 = 24 * 3600;

#[must_use]
pub fn findings(list: &RouteList, now: Timestamp) -> Vec<NamedFinding> {
    let mut findings = of_proxies(list);
    // The list is ordered by host.
    for host_routes in list.routes.chunk_by(|left, right| left.route.host == right.route.host) {
        // The routes of a host share its DNS records and certificate, so the first represents all.
        let status = &host_routes[0];
        let host = &status.route.host;
        if !status.dns_problem.is_empty() {
            let remedy = format!(
                "point its records to {}, or to a NAT or load balancer in front of them",
                addresses(list)
            );
            findings.push((
                Subject::Host(host.clone()),
                Finding::warning(Check::Dns, &status.dns_problem, remedy),
            ));
        }
        if let Some(finding) = check_certificate(status, now)
            && !shares_certificate(list, status)
        {
            findings.push((Subject::Host(host.clone()), finding));
        }
    }
    findings
}

/// Whether a host uses the certificate of its wildcard, whose problem is then only reported once.
fn shares_certificate(list: &RouteList, status: &RouteStatus) -> bool {
    let parent = status.route.host.split_once('.').filter(|(first, _)| *first != "*");
    let Some((_, parent)) = parent.filter(|_| status.route.tls.is_ordered()) else { return false };
    list.routes.iter().any(|other| {
        other.route.tls == Tls::Dns
            && other.route.host.strip_prefix("*.") == Some(parent)
            && other.not_after == status.not_after
            && other.certificate_problem == status.certificate_problem
    })
}

/// The problems of the proxies. If there is none, that is reported once, for the first host.
#[must_use]
pub fn of_proxies(list: &RouteList) -> Vec<NamedFinding> {
    let Some(first) = list.routes.first() else { return vec![] };
    if list.proxies.is_empty() {
        let remedy = "change it with `swarmctl update --route-constraint`, or the labels of a node";
        let finding = Finding::error(
            Check::Routes,
            "no route is served, because no node meets the constraint for proxies",
            remedy,
        );
        return vec![(Subject::Host(first.route.host.clone()), finding)];
    }
    let failing = list.proxies.iter().filter(|proxy| proxy.is_down || !proxy.problem.is_empty());
    let by_hostname = failing.map(|proxy| {
        let finding = if proxy.is_down {
            let remedy = "remove its address from DNS until it returns";
            Finding::warning(Check::Routes, "the node has a proxy, but is down", remedy)
        } else {
            let remedy = "repair this on the node, or use `swarmctl update --route-ports` or \
                          --route-constraint";
            Finding::error(
                Check::Routes,
                format!("the proxy cannot serve: {}", proxy.problem),
                remedy,
            )
        };
        (Subject::Node(proxy.hostname.clone()), finding)
    });
    by_hostname.collect()
}

/// Reports a certificate in the last sixth of its lifetime (`late_at`) as a warning, and an expired
/// one or a failed first order as an error.
fn check_certificate(status: &RouteStatus, now: Timestamp) -> Option<Finding> {
    let has_certificate = status.not_after.is_set();
    let is_late = has_certificate && status.late_at() <= now;
    let has_failed = !has_certificate && !status.certificate_problem.is_empty();
    let remedy = match &status.route.tls {
        Tls::Secret(name) => format!("store a new one with `swarmctl secret update {name} FILE`"),
        Tls::Dns => format!(
            "check the credentials of the DNS provider and its zone, then run `swarmctl route \
             retry '{}'`",
            status.route.host
        ),
        Tls::Auto | Tls::Off => format!(
            "let the authority reach port 80 at all addresses of the host, then run `swarmctl \
             route retry {}`",
            status.route.host
        ),
    };
    (is_late || has_failed).then(|| Finding {
        is_error: !has_certificate || status.not_after <= now,
        ..Finding::warning(Check::Certificate, certificate(status, now), remedy)
    })
}

/// The addresses and hostnames of the nodes with a proxy, separated by commas.
#[must_use]
pub fn addresses(list: &RouteList) -> String {
    let known = list
        .proxies
        .iter()
        .filter_map(|proxy| Some(format!("{} ({})", proxy.addr?, proxy.hostname)));
    known.collect::<Vec<_>>().join(", ")
}

/// Describes the state of a route's certificate. `not_after` is unset if it has none yet.
#[must_use]
pub fn certificate(status: &RouteStatus, now: Timestamp) -> String {
    if status.route.tls == Tls::Off {
        return "none".to_owned();
    }
    let time_until = |time: Timestamp| match time.since(now).as_secs() / SECS_PER_DAY {
        days @ 2.. => format!("{days} days"),
        _ => human::duration(time.since(now)).to_lowercase(),
    };
    let next_order_in = (status.next_order_at > now).then(|| time_until(status.next_order_at));
    let problem = &status.certificate_problem;
    let failure = (!problem.is_empty()).then(|| match &next_order_in {
        Some(period) => format!("failed: {problem}; next attempt in {period}"),
        None => format!("failed: {problem}"),
    });
    if !status.not_after.is_set() {
        return failure.unwrap_or_else(|| "ordering".to_owned());
    }
    let validity = match next_order_in {
        _ if status.not_after <= now => "expired".to_owned(),
        Some(period) if failure.is_none() => format!("valid, renewal in {period}"),
        Some(_) | None => format!("valid for {}", time_until(status.not_after)),
    };
    match failure {
        Some(failure) => format!("{validity}, renewal {failure}"),
        None => validity,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problem_of_a_wildcard_is_reported_once() {
        let failed = |(route, problem): (&str, &str)| RouteStatus {
            route: route.parse().unwrap(),
            service: String::new(),
            running_tasks: 0,
            desired_tasks: 0,
            not_before: Timestamp::default(),
            not_after: Timestamp::default(),
            next_order_at: Timestamp::default(),
            certificate_problem: problem.to_owned(),
            dns_problem: String::new(),
        };
        let routes = [("*.a.test,tls=dns", "zone"), ("b.a.test", "zone"), ("c.a.test", "port 80")];
        let list = RouteList {
            routes: routes.map(failed).into(),
            proxies: vec![],
            settings: types::route::ProxySettings::default(),
        };
        let shared = list.routes.iter().map(|status| shares_certificate(&list, status));
        assert_eq!(shared.collect::<Vec<_>>(), [false, true, false]);
    }

    #[test]
    fn certificate_is_a_problem_if_it_has_failed_or_is_in_its_last_sixth() {
        let day = |number: u64| Timestamp::from_secs(number * 24 * 3600);
        let no_finding = None;
        let warning = Some("warning");
        let error = Some("error");
        // Times are in days, and 0 is unset.
        for (expiry, next_order, problem, today, expected_level, expected_text) in [
            (0, 0, "", 1, no_finding, "ordering"),
            (0, 3, "why", 1, error, "failed: why; next attempt in 2 days"),
            (90, 60, "", 1, no_finding, "valid, renewal in 59 days"),
            (90, 0, "why", 74, no_finding, "valid for 16 days, renewal failed: why"),
            (90, 0, "", 75, warning, "valid for 15 days"),
            (90, 0, "", 90, error, "expired"),
        ] {
            let status = RouteStatus {
                route: "a.example".parse().unwrap(),
                service: String::new(),
                running_tasks: 1,
                desired_tasks: 1,
                not_before: day(0),
                not_after: day(expiry),
                next_order_at: day(next_order),
                certificate_problem: problem.to_owned(),
                dns_problem: String::new(),
            };
            assert_eq!(certificate(&status, day(today)), expected_text);
            let finding = check_certificate(&status, day(today));
            let level = |finding: &Finding| if finding.is_error { "error" } else { "warning" };
            assert_eq!(finding.as_ref().map(level), expected_level, "{expected_text}");
        }
    }
}
