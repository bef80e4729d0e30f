//! Turns the counters of nodes into rates, and keeps their history for each page with charts.
//! A *measurement* has the counters of one node, and a *sample* the sum of all nodes' rates.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use proto::containers::{RoutedRequests, WatchStatisticsResponse};
use report::trials::TrialCounters;
use report::{ServiceView, Snapshot};
use types::usage::{MachineCounters, MachineUsage};
use types::{NodeId, Timestamp};

use crate::address::{Page, Tab};

/// Interval of the measurements of each node.
pub(crate) const PERIOD: Duration = Duration::from_secs(2);

/// A node without a measurement for this time is not counted.
const AGE_MAX: Duration = Duration::from_secs(7);
/// The history of an object that is no longer measured is dropped after this time.
const HISTORY_AGE_MAX: Duration = Duration::from_mins(30);

/// When a history has this many points, each pair of neighbors is merged into one.
const POINTS_MAX: usize = 300;

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Load {
    pub(crate) cpus: f64,
    pub(crate) memory_bytes: f64,
    /// Only machines have a disk.
    pub(crate) disk_bytes: f64,
    pub(crate) requests_per_second: f64,
    pub(crate) errors_per_second: f64,
}

impl Load {
    /// Takes the processors, the memory and the disk from a whole machine.
    pub(crate) fn with_machine(self, machine: &MachineUsage) -> Self {
        Self {
            cpus: machine.milli_cpus as f64 / 1000.0,
            memory_bytes: machine.memory.used_bytes as f64,
            disk_bytes: machine.disk.used_bytes as f64,
            ..self
        }
    }

    pub(crate) fn combine_with(self, other: Self, combine: fn(f64, f64) -> f64) -> Self {
        Self {
            cpus: combine(self.cpus, other.cpus),
            memory_bytes: combine(self.memory_bytes, other.memory_bytes),
            disk_bytes: combine(self.disk_bytes, other.disk_bytes),
            requests_per_second: combine(self.requests_per_second, other.requests_per_second),
            errors_per_second: combine(self.errors_per_second, other.errors_per_second),
        }
    }
}

#[derive(Default)]
pub(crate) struct Meter {
    /// The last measurement of each node. `None` is the daemon's machine, which may be in no swarm.
    nodes: HashMap<Option<NodeId>, Measurement>,
    pub(crate) histories: HashMap<Page, History>,
    pub(crate) trials: TrialCounters,
    /// The error of each node that cannot be measured.
    pub(crate) problems: BTreeMap<Option<NodeId>, String>,
}

struct Measurement {
    at: Timestamp,
    counters: WatchStatisticsResponse,
    /// By the name of the container. `None` until the second measurement.
    rates: Option<Vec<(String, Load)>>,
    requests: Requests,
    machine: Option<MachineUsage>,
}

/// The last counts of a node's proxy. A measurement lacks them if the proxy has answered too late.
#[derive(Default)]
struct Requests {
    at: Timestamp,
    /// By the ID of the service, like `rates`.
    counts: BTreeMap<String, RoutedRequests>,
    rates: Vec<(String, Load)>,
}

impl Requests {
    fn followed_by(self, counts: BTreeMap<String, RoutedRequests>, at: Timestamp) -> Self {
        if counts.is_empty() && at.since(self.at) < AGE_MAX {
            return self;
        }
        // Delayed measurements can arrive together, although they were taken `PERIOD` apart.
        let elapsed = at.since(self.at).max(PERIOD);
        let per_second = |increase: u64| increase as f64 / elapsed.as_secs_f64();
        let rates = counts.iter().map(|(id, after)| {
            let before = self.counts.get(id).unwrap_or(after);
            let requests_per_second = per_second(after.total.saturating_sub(before.total));
            let errors_per_second = per_second(after.errors.saturating_sub(before.errors));
            (id.clone(), Load { requests_per_second, errors_per_second, ..Load::default() })
        });
        Self { at, rates: rates.collect(), counts }
    }
}

#[derive(Default)]
pub(crate) struct History {
    /// The points of the charts. A point that covers several samples has their maximum.
    pub(crate) points: Vec<(Timestamp, Load)>,
    /// How often the points were halved. Each covers two to the power of this many samples.
    halvings: u32,
    sample_count: u64,
    last_sample: (Timestamp, Load),
}

impl History {
    /// The last sample, unless it is outdated.
    pub(crate) fn latest(&self, now: Timestamp) -> Option<Load> {
        let (at, load) = self.last_sample;
        (now.since(at) < AGE_MAX).then_some(load)
    }

    fn add(&mut self, load: Load, now: Timestamp) {
        self.last_sample = (now, load);
        let starts_point = self.sample_count.is_multiple_of(1 << self.halvings);
        match self.points.last_mut() {
            Some((_, peak)) if !starts_point => *peak = peak.combine_with(load, f64::max),
            _ => self.points.push((now, load)),
        }
        self.sample_count += 1;
        if self.points.len() == POINTS_MAX {
            let merged = self.points.chunks(2).map(|pair| {
                let (start, first) = pair[0];
                let (_, second) = pair[1];
                (start, first.combine_with(second, f64::max))
            });
            self.points = merged.collect();
            self.halvings += 1;
        }
    }
}

impl Meter {
    pub(crate) fn add(
        &mut self,
        node: Option<NodeId>,
        mut counters: WatchStatisticsResponse,
        at: Timestamp,
    ) {
        self.problems.remove(&node);
        self.trials.add(node, &counters, at);
        let old = self.nodes.remove(&node);
        let rates = old.as_ref().map(|old| container_rates(&old.counters, &counters));
        let machine = old.as_ref().and_then(|old| machine_usage(&old.counters, &counters));
        let old_requests = old.map_or_else(Requests::default, |old| old.requests);
        let requests = old_requests.followed_by(std::mem::take(&mut counters.requests), at);
        self.nodes.insert(node, Measurement { at, counters, rates, requests, machine });
    }

    /// The present use of a whole machine, if it is known.
    pub(crate) fn machine(&self, node: Option<NodeId>) -> Option<MachineUsage> {
        self.nodes.get(&node)?.machine
    }

    /// Adds a sample to the history of each page that `is_measured` selects.
    pub(crate) fn sample(
        &mut self,
        swarm: &Snapshot,
        is_measured: impl Fn(&Page) -> bool,
        now: Timestamp,
    ) {
        self.nodes.retain(|_, last| now.since(last.at) < AGE_MAX);
        self.histories.retain(|_, history| now.since(history.last_sample.0) < HISTORY_AGE_MAX);
        self.trials.follow(swarm, now);
        // After the start, and after each interruption, a node has no rates for one period. Its
        // load is then unknown, and a sum without it would look like a drop.
        if !self.nodes.is_empty() && self.nodes.values().all(|last| last.rates.is_some()) {
            for (page, load) in self.sums(swarm).into_iter().filter(|(page, _)| is_measured(page)) {
                self.histories.entry(page).or_default().add(load, now);
            }
        }
    }

    /// The present load of each page with charts.
    fn sums(&self, swarm: &Snapshot) -> HashMap<Page, Load> {
        let pages_of = |view: &ServiceView| {
            let stack = view.stack().map(|name| Page::Stack(name.to_owned(), Tab::Tasks));
            stack.into_iter().chain([Page::Service(view.name().to_owned(), Tab::Tasks)])
        };
        let by_id: HashMap<_, _> =
            swarm.services.iter().map(|view| (view.service.id.as_str(), view)).collect();
        let by_task: HashMap<_, _> =
            swarm.tasks.iter().map(|task| (task.id.as_str(), task.service_id.as_str())).collect();
        // A service without a running task has the load 0.
        let mut sums: HashMap<_, _> =
            swarm.services.iter().flat_map(pages_of).map(|page| (page, Load::default())).collect();
        for (&node, last) in &self.nodes {
            let machine = node.map_or(Page::Overview, Page::Node);
            sums.entry(machine.clone()).or_default();
            for (key, load) in last.rates.iter().flatten().chain(&last.requests.rates) {
                // The name of a task's container ends with the ID of the task.
                let task_service = key.rsplit('.').next().and_then(|id| by_task.get(id)).copied();
                let service = by_id.get(task_service.unwrap_or(key));
                let is_here = node.is_none() || swarm.own_node.is_none() || node == swarm.own_node;
                let container =
                    (service.is_none() && is_here).then(|| Page::Container(key.clone()));
                let pages = service.into_iter().flat_map(|view| pages_of(view)).chain(container);
                for page in pages.chain([machine.clone()]) {
                    let sum = sums.entry(page).or_default();
                    *sum = sum.combine_with(*load, std::ops::Add::add);
                }
            }
            if let (Some(usage), Some(sum)) = (last.machine, sums.get_mut(&machine)) {
                *sum = sum.with_machine(&usage);
            }
        }
        sums
    }
}

fn machine_usage(
    old: &WatchStatisticsResponse,
    new: &WatchStatisticsResponse,
) -> Option<MachineUsage> {
    let [old, new] = [old, new].map(|response| MachineCounters::try_from(response.machine?).ok());
    Some(new?.usage_since(&old?))
}

/// A container that is only in `new` is compared with itself, and so has the rate 0.
fn container_rates(
    old: &WatchStatisticsResponse,
    new: &WatchStatisticsResponse,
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
    containers.collect()
}

#[cfg(test)]
mod tests {
    use proto::containers::ContainerStatistics;

    use super::*;

    #[test]
    fn steady_requests_never_drop_to_zero() {
        let mut meter = Meter::default();
        // The proxy is late twice in a minute. Once, nothing arrives for 10 seconds.
        for second in (0..120).step_by(2).filter(|second| !(70..80).contains(second)) {
            let now = Timestamp::from_secs(second);
            let mut response = WatchStatisticsResponse::default();
            if second % 30 != 28 {
                response.requests.entry("service".into()).or_default().total = 10 * second;
            }
            meter.sample(&Snapshot::default(), |_| true, now);
            meter.add(None, response, now);
        }
        let points = &meter.histories[&Page::Overview].points;
        let rates: Vec<_> = points.iter().map(|(_, load)| load.requests_per_second).collect();
        assert!(rates.len() > 40 && rates.iter().all(|rate| *rate == 10.0), "{rates:?}");
    }

    #[test]
    fn sample_waits_for_the_first_rates_of_every_node() {
        let mut meter = Meter::default();
        let other = Some(NodeId::from_number(1));
        for (second, node, is_sampled) in
            [(0, other, false), (1, None, false), (2, other, false), (3, None, true)]
        {
            let now = Timestamp::from_secs(second);
            meter.add(node, WatchStatisticsResponse::default(), now);
            meter.sample(&Snapshot::default(), |_| true, now);
            assert_eq!(!meter.histories.is_empty(), is_sampled, "{second}");
        }
    }

    #[test]
    fn machine_counts_also_what_runs_outside_of_containers() {
        let mut meter = Meter::default();
        let fill = |used_bytes| types::usage::Fill { used_bytes, total_bytes: 1000 };
        for second in [2, 4] {
            let now = Timestamp::from_secs(second);
            let counters = MachineCounters {
                cpus: 2,
                busy_ticks: 150 * second,
                total_ticks: 200 * second,
                memory: fill(600),
                disk: fill(900),
            };
            let response = WatchStatisticsResponse {
                containers: vec![ContainerStatistics { memory_bytes: 3, ..Default::default() }],
                machine: Some((&counters).into()),
                ..WatchStatisticsResponse::default()
            };
            meter.add(None, response, now);
            meter.sample(&Snapshot::default(), |_| true, now);
        }
        let expected =
            Load { cpus: 1.5, memory_bytes: 600.0, disk_bytes: 900.0, ..Load::default() };
        assert_eq!(meter.histories[&Page::Overview].points[0].1, expected);
    }

    #[test]
    fn day_of_measurements_keeps_start_and_peak_in_few_points_and_expires() {
        let mut meter = Meter::default();
        // Constant load: half a CPU for each container, 10 requests and 1 error per second. Memory
        // has a single peak.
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
            let counts =
                RoutedRequests { total: 10 * second, errors: second, ..RoutedRequests::default() };
            let containers = ["web", "db"].map(container).into();
            let requests = [("service".into(), counts)].into();
            meter.add(None, WatchStatisticsResponse { containers, requests, machine: None }, now);
            meter.sample(&Snapshot::default(), |page| *page == Page::Overview, now);
        }
        // The first rate needs two measurements, so the history starts at the second one.
        let load = Load {
            cpus: 1.0,
            memory_bytes: 0.0,
            disk_bytes: 0.0,
            requests_per_second: 10.0,
            errors_per_second: 1.0,
        };
        let history = &meter.histories[&Page::Overview];
        assert_eq!(history.points[0], (Timestamp::from_secs(2), load));
        assert!(history.points.len() < POINTS_MAX);
        assert!(history.points.iter().any(|(_, point)| point.memory_bytes > 0.0));
        let later = Timestamp::from_secs(90_000);
        assert_eq!(history.latest(later), None);
        meter.sample(&Snapshot::default(), |_| true, later);
        assert!(meter.histories.is_empty());
    }
}
