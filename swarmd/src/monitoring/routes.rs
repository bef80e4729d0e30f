//! Metrics of routes, which lead HTTP requests for a host name and path to a service: those of the
//! proxy that serves them on this node, and of their certificates.

use types::Timestamp;
use types::route::{RouteStatus, Tls};
use worker::RouteStatistics;

use super::family::{Family, Group, Kind, Samples, counter, gauge};
use super::scrape::Scrape;

pub(super) static GROUP: Group = Group {
    title: "Routes",
    about: "On nodes with a proxy; certificates only on the leader.",
    families: FAMILIES,
};

const FAMILIES: &[Family] = &[
    gauge("swarm_proxy_up", "1 if the proxy serves its ports", &[], |scrape, out| {
        out.set_some(scrape.proxy.as_ref().map(|proxy| proxy.is_up));
    }),
    gauge("swarm_proxy_connections", "Open connections of clients", &[], |scrape, out| {
        out.set_some(scrape.proxy.as_ref().map(|proxy| proxy.connections));
    }),
    counter(
        "swarm_route_requests",
        "Requests by status class, such as `5xx`",
        &["route", "side", "status"],
        |scrape, out| {
            for (route, side) in statistics_by_side(scrape) {
                for (class, count) in (1..).zip(route.responses) {
                    out.add([&route.route, side, &format!("{class}xx")], count);
                }
            }
        },
    ),
    Family {
        name: "swarm_route_duration_seconds",
        help: "Histogram of the time until responses begin",
        kind: Kind::Histogram,
        labels: &["route", "side"],
        read: |scrape, out| {
            for (route, side) in statistics_by_side(scrape) {
                out.add_histogram(&[&route.route, side], route.seconds, &route.durations);
            }
        },
    },
    gauge(
        "swarm_route_certificate_expiry_timestamp_seconds",
        "Expiry of the certificate; 0 without one",
        &["host"],
        |scrape, out| add_per_host(scrape, out, |status| status.not_after),
    ),
    gauge(
        "swarm_route_certificate_renewal_timestamp_seconds",
        "Start of the last sixth of its lifetime",
        &["host"],
        |scrape, out| add_per_host(scrape, out, RouteStatus::late_at),
    ),
];

/// The statistics of each route, with the label `side`: `candidate` for the new tasks of a canary
/// or blue-green deployment, otherwise `stable`.
fn statistics_by_side(scrape: &Scrape) -> impl Iterator<Item = (&RouteStatistics, &str)> {
    let routes = scrape.proxy.iter().flat_map(|proxy| &proxy.routes);
    routes.map(|route| (route, if route.is_candidate { "candidate" } else { "stable" }))
}

/// Adds a time of the certificate of each host with TLS. Only the leader reports them.
fn add_per_host(scrape: &Scrape, out: &mut Samples<'_>, time: fn(&RouteStatus) -> Timestamp) {
    let Some(leader) = scrape.leader() else { return };
    let mut statuses = manager::control_api::route_list(&leader.state).routes;
    // The list is ordered by host, and the routes of a host share its certificate.
    statuses.dedup_by(|next, previous| next.route.host == previous.route.host);
    for status in statuses.iter().filter(|status| status.route.tls != Tls::Off) {
        out.add([&status.route.host], time(status));
    }
}
