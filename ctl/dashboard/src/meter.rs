//! Turns the counters of nodes into rates, and keeps their history since a page was opened.

use std::collections::HashMap;
use std::time::Duration;

use proto::containers::WatchStatisticsResponse;
use types::{NodeId, Timestamp};

/// Interval of the measurements of each node.
pub(crate) const PERIOD: Duration = Duration::from_secs(2);

/// A node without a measurement for this time is not counted.
const AGE_MAX: Duration = Duration::from_secs(7);

/// When the history has this many points, each pair of neighbors is merged into one.
const POINTS_MAX: usize = 300;

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Load {
    pub(crate) cpus: f64,
    /// Memory in use.
    pub(crate) bytes: f64,
    /// Routed requests per second; `errors` is the rate of those that failed.
    pub(crate) requests: f64,
    pub(crate) errors: f64,
}

impl Load {
    fn combine_with(self, other: Self, combine: fn(f64, f64) -> f64) -> Self {
        Self {
            cpus: combine(self.cpus, other.cpus),
            bytes: combine(self.bytes, other.bytes),
            requests: combine(self.requests, other.requests),
            errors: combine(self.errors, other.errors),
        }
    }
}

#[derive(Default)]
pub(crate) struct Meter {
    /// The last measurement of each node. The key `None` is the machine of the daemon.
    nodes: HashMap<Option<NodeId>, Reading>,
    /// The points of the charts. A point that covers several samples has their maximum.
    pub(crate) history: Vec<(Timestamp, Load)>,
    /// How often the history was halved. Each point covers two to the power of this many samples.
    halvings: u32,
    samples: u64,
    /// The last sample; `None` if no node has a recent measurement.
    pub(crate) latest: Option<Load>,
}

struct Reading {
    at: Timestamp,
    counters: WatchStatisticsResponse,
    /// By name of the container, or ID of the routed service. `None` until the second measurement.
    rates: Option<Vec<(String, Load)>>,
}

impl Meter {
    pub(crate) fn add(
        &mut self,
        node: Option<NodeId>,
        counters: WatchStatisticsResponse,
        at: Timestamp,
    ) {
        let rates = self
            .nodes
            .get(&node)
            .map(|old| rates(&old.counters, &counters, at.since(old.at).max(PERIOD)));
        self.nodes.insert(node, Reading { at, counters, rates });
    }

    pub(crate) fn of_node(&self, node: NodeId) -> Option<Load> {
        Some(sum(self.nodes.get(&Some(node))?.rates.as_ref()?.iter()))
    }

    /// Adds the sum of the selected containers and services to the history.
    pub(crate) fn sample(&mut self, selects: impl Fn(&str) -> bool, now: Timestamp) {
        self.nodes.retain(|_, node| now.since(node.at) < AGE_MAX);
        let mut rates = self.nodes.values().filter_map(|node| node.rates.as_ref()).peekable();
        self.latest =
            rates.peek().is_some().then(|| sum(rates.flatten().filter(|(key, _)| selects(key))));
        let Some(load) = self.latest else { return };
        let starts_point = self.samples.is_multiple_of(1 << self.halvings);
        match self.history.last_mut() {
            Some((_, peak)) if !starts_point => *peak = peak.combine_with(load, f64::max),
            _ => self.history.push((now, load)),
        }
        self.samples += 1;
        if self.history.len() == POINTS_MAX {
            self.history = self
                .history
                .chunks(2)
                .map(|pair| {
                    let (start, first) = pair[0];
                    let (_, second) = pair[1];
                    (start, first.combine_with(second, f64::max))
                })
                .collect();
            self.halvings += 1;
        }
    }
}

fn sum<'a>(rates: impl Iterator<Item = &'a (String, Load)>) -> Load {
    rates.fold(Load::default(), |sum, (_, load)| sum.combine_with(*load, |a, b| a + b))
}

fn rates(
    old: &WatchStatisticsResponse,
    new: &WatchStatisticsResponse,
    elapsed: Duration,
) -> Vec<(String, Load)> {
    let old_containers: HashMap<_, _> =
        old.containers.iter().map(|container| (&container.id, container)).collect();
    let containers = new.containers.iter().map(|new| {
        let old = old_containers.get(&new.id).unwrap_or(&new);
        let cpus = new.cpu_nanos.saturating_sub(old.cpu_nanos) as f64
            / new.time.saturating_sub(old.time).max(1) as f64;
        (
            new.name.trim_start_matches('/').to_owned(),
            Load { cpus, bytes: new.memory_bytes as f64, ..Load::default() },
        )
    });
    let services = new.requests.iter().map(|(id, new)| {
        let old = old.requests.get(id).unwrap_or(new);
        let rate = |new: u64, old| new.saturating_sub(old) as f64 / elapsed.as_secs_f64();
        (
            id.clone(),
            Load {
                requests: rate(new.total, old.total),
                errors: rate(new.errors, old.errors),
                ..Load::default()
            },
        )
    });
    containers.chain(services).collect()
}

#[cfg(test)]
mod tests {
    use proto::containers::{ContainerStatistics, RoutedRequests};

    use super::*;

    #[test]
    fn day_of_measurements_keeps_start_and_peak_in_few_points() {
        let mut meter = Meter::default();
        // Constant load: half a CPU, 10 requests and 1 error per second. Memory has a single peak.
        for second in (0..86_400).step_by(2) {
            let now = Timestamp::from_secs(second);
            let container = |name: &str| ContainerStatistics {
                id: name.into(),
                name: name.into(),
                time: now.0,
                cpu_nanos: now.0 / 2,
                memory_bytes: if second == 5000 { 1 } else { 0 },
                ..ContainerStatistics::default()
            };
            let requests =
                [("service".into(), RoutedRequests { total: 10 * second, errors: second })].into();
            meter.add(
                None,
                WatchStatisticsResponse {
                    containers: ["web", "db"].map(container).into(),
                    requests,
                },
                now,
            );
            meter.sample(|name| name != "db", now);
        }
        // The first rate needs two measurements, so the history starts at the second one.
        assert_eq!(
            meter.history[0],
            (Timestamp::from_secs(2), Load { cpus: 0.5, bytes: 0.0, requests: 10.0, errors: 1.0 })
        );
        assert!(
            meter.history.len() < POINTS_MAX
                && meter.history.iter().any(|(_, load)| load.bytes > 0.0)
        );
        // The last measurement is now older than `AGE_MAX`.
        meter.sample(|_| true, Timestamp::from_secs(90_000));
        assert_eq!(meter.latest, None);
    }
}
