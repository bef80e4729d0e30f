//! Asks the proxies for the counters of canary and blue-green updates.

use std::time::Duration;

use ctl_client::output::human;
use dashboard::Backend;
use futures::TryStreamExt as _;
use report::Snapshot;
use report::trials::TrialCounters;
use types::{Service, Timestamp};

/// A proxy that does not respond in this time is not counted.
const TIMEOUT: Duration = Duration::from_secs(2);
const PROXIES_MAX: usize = 25;

#[derive(Default)]
pub(super) struct Counters(TrialCounters);

impl Counters {
    /// Reads the counters of all proxies. Returns whether any service is counted.
    pub(super) async fn read(&mut self, backend: &dyn Backend, swarm: &Snapshot) -> bool {
        if swarm.is_confined {
            return false;
        }
        self.0.follow(swarm, Timestamp::now());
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
            self.0.add(Some(node), &response, Timestamp::now());
        }
        true
    }

    /// A line for each version; none if the service is not counted.
    pub(super) fn describe(&self, service: &Service, now: Timestamp) -> Vec<String> {
        let Some(period) = self.0.period(service.id, now) else { return vec![] };
        let time = human::go_duration(Duration::from_secs(period.as_secs()));
        let lines = ["stable:   ", "candidate:"].iter().zip(self.0.traffic(service.id)).map(
            |(name, side)| {
                let requests = human::count(side.requests, "request");
                format!(
                    "  {name} {requests} in {time}, errors: {}, mean latency: {}",
                    side.error_text(),
                    side.mean_latency()
                )
            },
        );
        lines.collect()
    }
}
