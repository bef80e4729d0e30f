//! Turns the counters of nodes into rates, and keeps their history since a page was opened.
//! A *measurement* has the counters of one node, and a *sample* the sum of all nodes' rates.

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
    pub(crate) memory_bytes: f64,
    pub(crate) requests_per_second: f64,
    pub(crate) errors_per_second: f64,
}

impl Load {
    fn combine_with(self, other: Self, combine: fn(f64, f64) -> f64) -> Self {
        Self {
            cpus: combine(self.cpus, other.cpus),
            memory_bytes: combine(self.memory_bytes, other.memory_bytes),
            requests_per_second: combine(self.requests_per_second, other.requests_per_second),
            errors_per_second: combine(self.errors_per_second, other.errors_per_second),
        }
    }
}

#[derive(Default)]
pub(crate) struct Meter {
    /// The last measurement of each node. `None` is the daemon's machine, which may be in no swarm.
    nodes: HashMap<Option<NodeId>, Measurement>,
    /// The points of the charts. A point that covers several samples has their maximum.
    pub(crate) history: Vec<(Timestamp, Load)>,
    /// How often the history was halved. Each point covers two to the power of this many samples.
    halvings: u32,
    sample_count: u64,
    /// The last sample; `None` if no node has a recent measurement.
    pub(crate) latest: Option<Load>,
}

struct Measurement {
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
        // Delayed measurements can arrive together, although they were taken `PERIOD` apart.
        let elapsed = |old: &Measurement| at.since(old.at).max(PERIOD);
        let rates = self.nodes.get(&node).map(|old| rates(&old.counters, &counters, elapsed(old)));
        self.nodes.insert(node, Measurement { at, counters, rates });
    }

    pub(crate) fn of_node(&self, node: NodeId) -> Option<Load> {
        let rates = self.nodes.get(&Some(node))?.rates.as_ref()?;
        Some(sum(rates.iter()))
    }

    /// Adds the sum of the selected containers and services to the history.
    pub(crate) fn sample(&mut self, selects: impl Fn(&str) -> bool, now: Timestamp) {
        self.nodes.retain(|_, last| now.since(last.at) < AGE_MAX);
        let rates: Vec<_> = self.nodes.values().filter_map(|last| last.rates.as_ref()).collect();
        let selected = rates.iter().copied().flatten().filter(|(key, _)| selects(key));
        self.latest = (!rates.is_empty()).then(|| sum(selected));
        let Some(load) = self.latest else { return };
        let starts_point = self.sample_count.is_multiple_of(1 << self.halvings);
        match self.history.last_mut() {
            Some((_, peak)) if !starts_point => *peak = peak.combine_with(load, f64::max),
            _ => self.history.push((now, load)),
        }
        self.sample_count += 1;
        if self.history.len() == POINTS_MAX {
            let merged = self.history.chunks(2).map(|pair| {
                let (start, first) = pair[0];
                let (_, second) = pair[1];
                (start, first.combine_with(second, f64::max))
            });
            self.history = merged.collect();
            self.halvings += 1;
        }
    }
}

fn sum<'a>(rates: impl Iterator<Item = &'a (String, Load)>) -> Load {
    rates.fold(Load::default(), |total, (_, load)| total.combine_with(*load, std::ops::Add::add))
}

/// A container or service that is only in `new` is compared with itself, and so has the rate 0.
fn rates(
    old: &WatchStatisticsResponse,
    new: &WatchStatisticsResponse,
    elapsed: Duration,
) -> Vec<(String, Load)> {
    let old_containers: HashMap<_, _> =
        old.containers.iter().map(|container| (&container.id, container)).collect();
    let containers = new.containers.iter().map(|after| {
        let before = old_containers.get(&after.id).unwrap_or(&after);
        let nonzero_nanos = after.time.saturating_sub(before.time).max(1);
        let cpus = after.cpu_nanos.saturating_sub(before.cpu_nanos) as f64 / nonzero_nanos as f64;
        let load = Load { cpus, memory_bytes: after.memory_bytes as f64, ..Load::default() };
        (after.name.trim_start_matches('/').to_owned(), load)
    });
    let per_second = |increase: u64| increase as f64 / elapsed.as_secs_f64();
    let services = new.requests.iter().map(|(id, after)| {
        let before = old.requests.get(id).unwrap_or(after);
        let requests_per_second = per_second(after.total.saturating_sub(before.total));
        let errors_per_second = per_second(after.errors.saturating_sub(before.errors));
        (id.clone(), Load { requests_per_second, errors_per_second, ..Load::default() })
    });
    containers.chain(services).collect()
}

#[cfg(test)]
mod tests {
    use proto::containers::{ContainerStatistics, RoutedRequests};

    use super::*;

    #[test]
    fn day_of_measurements_keeps_start_and_peak_in_few_points_and_expires() {
        let mut meter = Meter::default();
        // Constant load: half a CPU, 10 requests and 1 error per second. Memory has a single peak.
        let peak_second = 5000;
        for second in (0..86_400).step_by(2) {
            let now = Timestamp::from_secs(second);
            let container = |name: &str| ContainerStatistics {
                id: name.into(),
                name: name.into(),
                time: now.0,
                cpu_nanos: now.0 / 2,
                memory_bytes: u64::from(second == peak_second),
                ..ContainerStatistics::default()
            };
            let requests =
                [("service".into(), RoutedRequests { total: 10 * second, errors: second })].into();
            let containers = ["web", "db"].map(container).into();
            meter.add(None, WatchStatisticsResponse { containers, requests }, now);
            meter.sample(|name| name != "db", now);
        }
        // The first rate needs two measurements, so the history starts at the second one.
        let load = Load {
            cpus: 0.5,
            memory_bytes: 0.0,
            requests_per_second: 10.0,
            errors_per_second: 1.0,
        };
        assert_eq!(meter.history[0], (Timestamp::from_secs(2), load));
        assert!(meter.history.len() < POINTS_MAX);
        assert!(meter.history.iter().any(|(_, point)| point.memory_bytes > 0.0));
        // The last measurement is now older than `AGE_MAX`.
        meter.sample(|_| true, Timestamp::from_secs(90_000));
        assert_eq!(meter.latest, None);
    }
}
