//! Counts the requests to both versions of each canary or blue-green update that has routes.

use std::collections::HashMap;
use std::time::Duration;

use ctl_client::output::human;
use dashboard::Backend;
use futures::TryStreamExt as _;
use proto::containers::RoutedRequests;
use report::Snapshot;
use report::services::Traffic;
use types::{NodeId, Service, ServiceId, Timestamp};

/// A proxy that does not respond in this time is not counted.
const TIMEOUT: Duration = Duration::from_secs(2);
const PROXIES_MAX: usize = 25;

#[derive(Default)]
pub(super) struct Counters(HashMap<ServiceId, Step>);

/// The readings during one step of an update.
struct Step {
    reached_at: Timestamp,
    counted_since: Timestamp,
    /// The first and the last reading of each proxy.
    readings: HashMap<NodeId, [RoutedRequests; 2]>,
}

impl Counters {
    /// Reads the counters of all proxies. Returns whether any service is counted.
    pub(super) async fn read(&mut self, backend: &dyn Backend, swarm: &Snapshot) -> bool {
        let mut earlier = std::mem::take(&mut self.0);
        for service in swarm.services.iter().map(|view| &view.service) {
            let Some(trial) = service.open_trial().filter(|_| service.spec.has_routes()) else {
                continue;
            };
            let step =
                earlier.remove(&service.id).filter(|step| step.reached_at == trial.reached_at);
            let new_step = || Step {
                reached_at: trial.reached_at,
                counted_since: Timestamp::now(),
                readings: HashMap::new(),
            };
            self.0.insert(service.id, step.unwrap_or_else(new_step));
        }
        if self.0.is_empty() {
            return false;
        }
        let proxies = swarm.nodes.values().filter(|view| view.has_proxy && view.is_ready());
        let requests = proxies.take(PROXIES_MAX).map(async |view| {
            let reading = async {
                backend.statistics(Some(view.node.id), Duration::ZERO).await?.try_next().await
            };
            Some((view.node.id, tokio::time::timeout(TIMEOUT, reading).await.ok()?.ok()??))
        });
        for (node, response) in futures::future::join_all(requests).await.into_iter().flatten() {
            for (service, step) in &mut self.0 {
                if let Some(&counts) = response.requests.get(service.as_str()) {
                    step.readings.entry(node).or_insert([counts; 2])[1] = counts;
                }
            }
        }
        true
    }

    /// A line for each version; none if the service is not counted.
    pub(super) fn describe(&self, service: &Service, now: Timestamp) -> Vec<String> {
        let Some(step) = self.0.get(&service.id) else { return vec![] };
        let time = human::go_duration(Duration::from_secs(now.since(step.counted_since).as_secs()));
        let parts = step.readings.values().map(|[first, last]| Traffic::between(first, last));
        let lines =
            ["stable:   ", "candidate:"].iter().zip(Traffic::sum(parts)).map(|(name, side)| {
                let requests = human::count(side.requests, "request");
                format!(
                    "  {name} {requests} in {time}, errors: {}, mean latency: {}",
                    side.error_text(),
                    side.mean_latency()
                )
            });
        lines.collect()
    }
}
