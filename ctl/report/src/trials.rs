//! Counts the requests to both versions of each canary or blue-green update that has routes.
//!
//! Proxies report totals. The differences between the readings of each proxy are summed, within the
//! present step of the update and for at most [`COMPARED_TIME`].

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use proto::containers::{RoutedRequests, WatchStatisticsResponse};
use types::{NodeId, ServiceId, Timestamp};

use crate::Snapshot;
use crate::services::Traffic;

/// The versions are compared by the requests of this time.
pub const COMPARED_TIME: Duration = Duration::from_mins(5);

#[derive(Default)]
pub struct TrialCounters(HashMap<ServiceId, Step>);

#[derive(Default)]
struct Step {
    reached_at: Timestamp,
    counted_since: Timestamp,
    /// The last reading of each proxy. `None` is the machine of the daemon.
    last: HashMap<Option<NodeId>, RoutedRequests>,
    recent: VecDeque<(Timestamp, [Traffic; 2])>,
}

impl TrialCounters {
    /// Counts the present steps of this swarm from now on, and forgets all others.
    pub fn follow(&mut self, swarm: &Snapshot, now: Timestamp) {
        let steps = swarm.services.iter().map(|view| &view.service).filter_map(|service| {
            let trial = service.open_trial().filter(|_| service.spec.has_routes())?;
            Some((service.id, trial.reached_at))
        });
        self.follow_steps(steps, now);
    }

    fn follow_steps(
        &mut self,
        steps: impl IntoIterator<Item = (ServiceId, Timestamp)>,
        now: Timestamp,
    ) {
        let mut earlier = std::mem::take(&mut self.0);
        for (service, reached_at) in steps {
            let mut step = earlier
                .remove(&service)
                .filter(|step| step.reached_at == reached_at)
                .unwrap_or_else(|| Step { reached_at, counted_since: now, ..Step::default() });
            step.recent.retain(|(at, _)| now.since(*at) < COMPARED_TIME);
            self.0.insert(service, step);
        }
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn add(&mut self, node: Option<NodeId>, reading: &WatchStatisticsResponse, at: Timestamp) {
        for (service, step) in &mut self.0 {
            if let Some(after) = reading.requests.get(service.as_str())
                && let Some(before) = step.last.insert(node, *after)
            {
                step.recent.push_back((at, Traffic::between(&before, after)));
            }
        }
    }

    /// The traffic of the stable tasks and of the candidates.
    #[must_use]
    pub fn traffic(&self, service: ServiceId) -> [Traffic; 2] {
        let recent = self.0.get(&service).into_iter().flat_map(|step| &step.recent);
        Traffic::sum(recent.map(|(_, traffic)| *traffic))
    }

    /// The time that [`Self::traffic`] covers; `None` if the service is not counted.
    #[must_use]
    pub fn period(&self, service: ServiceId, now: Timestamp) -> Option<Duration> {
        Some(now.since(self.0.get(&service)?.counted_since).min(COMPARED_TIME))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_recent_requests_of_the_present_step_count() {
        let service = ServiceId::from_number(1);
        let mut counters = TrialCounters::default();
        for (case, second, step, total, expected) in [
            ("first reading", 0, 1, 100, 0),
            ("difference", 2, 1, 110, 10),
            ("restarted proxy", 4, 1, 0, 10),
            ("after the restart", 6, 1, 5, 15),
            ("five minutes later", 303, 1, 6, 6),
            ("next step", 305, 2, 50, 0),
        ] {
            let now = Timestamp::from_secs(second);
            let mut reading = WatchStatisticsResponse::default();
            reading.requests.entry(service.to_string()).or_default().total = total;
            counters.follow_steps([(service, Timestamp(step))], now);
            counters.add(None, &reading, now);
            assert_eq!(counters.traffic(service)[0].requests, expected, "{case}");
        }
    }
}
