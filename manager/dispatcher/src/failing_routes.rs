//! The routes whose requests fail, as the nodes with a proxy report them.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use proto::dispatcher as wire;
use store::State;
use tokio::time::Instant;
use types::NodeId;
use types::route::FailingRoute;

/// A node repeats its report every ten seconds, unless it is lost or no longer serves routes.
const REPORT_AGE_MAX: Duration = Duration::from_secs(25);

/// The last report of each node, with the time of its arrival.
#[derive(Debug, Default)]
pub(crate) struct FailingRoutes(Mutex<BTreeMap<NodeId, (Instant, Vec<FailingRoute>)>>);

impl FailingRoutes {
    /// Ignores nodes without a proxy, which must not be able to raise an alarm about a service.
    pub(crate) fn record(&self, state: &State, node: NodeId, message: wire::FailingRoutes) {
        if !state.node(node).is_some_and(|reporter| state.has_proxy(reporter)) {
            return;
        }
        // Invalid entries are skipped.
        let routes = message.into_routes().flatten().filter(|route| exists(state, route));
        // A route can have errors, and a load balancer that is not trusted.
        let known = routes.take(2 * state.routes().count());
        self.0.lock().insert(node, (Instant::now(), known.collect()));
    }

    /// The sums of all proxies at which a route fails.
    pub(crate) fn current(&self, state: &State) -> Vec<FailingRoute> {
        let mut reports = self.0.lock();
        reports.retain(|_, (received_at, _)| received_at.elapsed() < REPORT_AGE_MAX);
        let routes = reports.values().flat_map(|(_, routes)| routes);
        sums(routes.filter(|route| exists(state, route)))
    }
}

fn exists(state: &State, failing: &FailingRoute) -> bool {
    let routes = state.service(failing.service).map(|service| service.spec.routes());
    routes.iter().flatten().any(|route| route.name() == failing.route)
}

/// Adds up the reports about each route. The proxy with most failures gives the reason and the task.
fn sums<'a>(reports: impl Iterator<Item = &'a FailingRoute>) -> Vec<FailingRoute> {
    let mut by_route = BTreeMap::new();
    for report in reports {
        let add = |sum: &mut FailingRoute| {
            if report.failed > sum.failed {
                sum.failure = report.failure;
                sum.task.clone_from(&report.task);
            }
            sum.period = sum.period.max(report.period);
            sum.requests = sum.requests.saturating_add(report.requests);
            sum.failed = sum.failed.saturating_add(report.failed);
        };
        let entry = by_route.entry((report.service, &report.route, report.relay()));
        entry.and_modify(add).or_insert_with(|| report.clone());
    }
    by_route.into_values().collect()
}

#[cfg(test)]
mod tests {
    use store::{Action, Transaction};
    use types::network::NetworkSpec;
    use types::route::RequestFailure;
    use types::{Meta, Network, NetworkId, NodeRole, ServiceId, Timestamp, Version, testing};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn fresh_reports_of_proxies_about_existing_routes_are_added_up() {
        let mut web = testing::service(1);
        web.spec.set_routes(&["web.test,tls=off".parse().unwrap()]);
        let ingress = Network {
            id: NetworkId::from_number(1),
            meta: Meta::default(),
            spec: NetworkSpec { name: "ingress".into(), ingress: true, ..NetworkSpec::default() },
            subnets: vec![],
        };
        let objects = [testing::cluster().into(), ingress.into(), web.into()];
        let mut actions = Vec::from(objects.map(Action::Create));
        for (number, role) in
            [(1, NodeRole::Manager), (2, NodeRole::Manager), (3, NodeRole::Worker)]
        {
            actions.push(Action::Create(types::Node { role, ..testing::node(number) }.into()));
        }
        let mut state = State::default();
        state.apply(Version { index: 1 }, &Transaction { now: Timestamp(1), actions }).unwrap();
        let failing = |route: &str, failed| FailingRoute {
            service: ServiceId::from_number(1),
            route: route.to_owned(),
            period: Duration::from_mins(1),
            requests: failed,
            failed,
            failure: RequestFailure::NoTask,
            task: None,
        };
        let reports = FailingRoutes::default();
        for node in [1, 2, 3].map(NodeId::from_number) {
            let routes = ["invented.test", "web.test"].map(|name| failing(name, 10));
            reports.record(&state, node, routes[..].into());
        }
        assert_eq!(reports.current(&state), [failing("web.test", 20)]);
        reports.record(&state, NodeId::from_number(1), wire::FailingRoutes::default());
        assert_eq!(reports.current(&state), [failing("web.test", 10)]);

        // A load balancer is not added to the errors.
        let failure = RequestFailure::UntrustedRelay([10, 0, 0, 9].into());
        let relayed = FailingRoute { failure, ..failing("web.test", 7) };
        reports.record(&state, NodeId::from_number(1), std::slice::from_ref(&relayed).into());
        assert_eq!(reports.current(&state), [failing("web.test", 10), relayed]);
        tokio::time::advance(REPORT_AGE_MAX).await;
        assert_eq!(reports.current(&state), []);
    }
}
