//! The part of a session that concerns the node's HTTP proxy: receives its TLS keys, and reports
//! its request counts. The leader needs them for autoscaling, and to compare the error rates of the
//! old (stable) and the new (candidate) version in a canary deployment.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use executor::{Contents, NodeNetworks, ProxyStatistics};
use proto::dispatcher::{self as wire, agent_message};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use types::certificate::RouteKeys;
use types::endpoint_table::EndpointTable;
use types::route::{RequestCounts, RequestReport};
use types::{SecretBytes, ServiceId, Timestamp};

type Totals = BTreeMap<ServiceId, RequestCounts>;

const REPORT_PERIOD: Duration = Duration::from_secs(1);

/// Applies changes to `keys`. Many changes take several messages; the last one updates the proxy.
pub(crate) fn receive_keys(
    keys: &mut RouteKeys,
    changes: wire::RouteKeys,
    contents: &Contents,
    networks: &dyn NodeNetworks,
) {
    for (host, sealed) in changes.certificates {
        // An empty value removes the host.
        if sealed.is_empty() {
            keys.certificates.remove(&host);
            continue;
        }
        match contents.open_route_key(&host, &sealed) {
            Ok(plain) => {
                keys.certificates.insert(host, SecretBytes::new(plain.to_vec()));
            }
            Err(error) => tracing::error!(host, %error, "failed to decrypt a route's file"),
        }
    }
    if !changes.has_more {
        // The proxy needs the thumbprint of the ACME account's key to answer challenges.
        keys.thumbprint = changes.thumbprint;
        networks.set_route_keys(keys.clone());
    }
}

/// Reports request counts for the services that the leader has marked in `table` with
/// `counted_since`. While there is no such service, it does not query the proxy.
pub(crate) async fn report_requests(
    mut table: watch::Receiver<Arc<EndpointTable>>,
    networks: Arc<dyn NodeNetworks>,
    outgoing: mpsc::Sender<wire::AgentMessage>,
) -> Infallible {
    while table.wait_for(|table| !counted_services(table).is_empty()).await.is_ok() {
        let mut start = Instant::now();
        let mut before = totals(networks.proxy_statistics().await);
        loop {
            let services = counted_services(&table.borrow());
            if services.is_empty() {
                break;
            }
            // Reports early when the counted services change, as at a new step of a canary
            // deployment, so that no report mixes the requests of two steps.
            let changed = table.wait_for(|table| counted_services(table) != services);
            drop(tokio::time::timeout(REPORT_PERIOD, changed).await);
            let after = totals(networks.proxy_statistics().await);
            if let (Some(before), Some(after)) = (&before, &after) {
                let report = |(service, counted_since)| {
                    let counts = increase(service, before, after);
                    RequestReport { service, counted_since, elapsed: start.elapsed(), counts }
                };
                let encoded = services.into_iter().map(report).map(|report| (&report).into());
                let reports = wire::RequestReports { reports: encoded.collect() };
                // A full queue drops the report; the session detects the stuck stream.
                drop(outgoing.try_send(wire::AgentMessage {
                    message: Some(agent_message::Message::Requests(reports)),
                }));
            }
            start = Instant::now();
            before = after;
        }
    }
    // The table's sender is gone, so the agent is stopping and drops this future.
    std::future::pending().await
}

/// Subtracts each counter of `service` in `before` from the same one in `after`.
fn increase(service: ServiceId, before: &Totals, after: &Totals) -> RequestCounts {
    let counts_in = |totals: &Totals| totals.get(&service).copied().unwrap_or_default();
    counts_in(after).zip(counts_in(before), u64::saturating_sub)
}

/// The services whose requests are counted, with the start of the count. Empty without a proxy.
fn counted_services(table: &EndpointTable) -> Vec<(ServiceId, Timestamp)> {
    if table.settings.as_ref().is_none_or(|settings| settings.proxy.is_none()) {
        return vec![];
    }
    let services = table.services.values();
    services.filter_map(|service| Some((service.service, service.routing.counted_since?))).collect()
}

/// The requests of each service since the start of the proxy. `None` if the proxy has failed to
/// answer: with zeros as a baseline, its next totals would all count as new requests.
fn totals(statistics: Option<ProxyStatistics>) -> Option<Totals> {
    let mut totals = Totals::new();
    // A proxy that lacks one of its ports is not up, but its routes show that it has answered.
    let statistics = statistics.filter(|proxy| proxy.is_up || !proxy.routes.is_empty())?;
    for route in statistics.routes {
        let sum = totals.entry(route.service).or_default();
        let (all, errors) = if route.is_candidate {
            (&mut sum.candidate, &mut sum.candidate_errors)
        } else {
            (&mut sum.stable, &mut sum.stable_errors)
        };
        *all = route.responses.into_iter().fold(*all, u64::saturating_add);
        let [.., responses_5xx] = route.responses;
        *errors = errors.saturating_add(responses_5xx).saturating_add(route.other_errors);
    }
    Some(totals)
}
