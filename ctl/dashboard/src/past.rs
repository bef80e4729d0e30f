//! The charts of the past: sums the samples that the nodes have recorded, one for each minute.

use std::collections::BTreeMap;
use std::ops::Add;
use std::time::Duration;

use types::usage::{HISTORY_PERIOD, SAMPLE_PERIOD, UsageSample};
use types::{NodeId, Timestamp};

use crate::meter::Load;

/// Time between two reads of a node's new samples.
pub(crate) const READ_PERIOD: Duration = Duration::from_secs(20);
/// A node has taken the sample of a minute at most this long after it.
const SAMPLE_DELAY_MAX: Duration = Duration::from_secs(3);
/// A chart has at most this many points.
const POINTS_MAX: u64 = 288;

/// The time that a chart of the past covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Period {
    /// Its text in addresses, such as `6h`.
    pub(crate) name: &'static str,
    pub(crate) title: &'static str,
    pub(crate) length: Duration,
}

pub(crate) const PERIODS: [Period; 4] = [
    Period { name: "1h", title: "1 hour", length: Duration::from_hours(1) },
    Period { name: "6h", title: "6 hours", length: Duration::from_hours(6) },
    Period { name: "24h", title: "24 hours", length: Duration::from_hours(24) },
    Period { name: "48h", title: "48 hours", length: HISTORY_PERIOD },
];

impl Period {
    fn start(self, now: Timestamp) -> Timestamp {
        Timestamp(now.0.saturating_sub(Timestamp(0).plus(self.length).0))
    }

    /// The edges of a chart. They are full minutes, so that the page does not change every second.
    pub(crate) fn bounds(self, now: Timestamp) -> [Timestamp; 2] {
        let end = Timestamp(now.0 - now.0 % Timestamp(0).plus(SAMPLE_PERIOD).0);
        [self.start(end), end]
    }

    /// The time between two points.
    pub(crate) fn step(self) -> Duration {
        let samples = self.length.as_secs() / SAMPLE_PERIOD.as_secs();
        Duration::from_secs(samples.div_ceil(POINTS_MAX) * SAMPLE_PERIOD.as_secs())
    }
}

/// The subject whose processors and memory the charts of a page show.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Subject {
    Machine,
    Services,
}

/// The samples that one page has read.
pub(crate) struct Past {
    pub(crate) period: Period,
    nodes: BTreeMap<Option<NodeId>, NodeSamples>,
    /// The sums of all nodes, oldest first. A point that covers several minutes has their maximum.
    pub(crate) points: Vec<(Timestamp, Load)>,
}

#[derive(Default)]
struct NodeSamples {
    read_at: Timestamp,
    loads: BTreeMap<Timestamp, Load>,
}

impl Past {
    pub(crate) fn new(period: Period) -> Self {
        Self { period, nodes: BTreeMap::new(), points: vec![] }
    }

    /// Whether any node has answered.
    pub(crate) fn is_read(&self) -> bool {
        !self.nodes.is_empty()
    }

    /// The time from which the samples of a node are still needed.
    pub(crate) fn needed_since(&self, node: Option<NodeId>, now: Timestamp) -> Timestamp {
        let newest = self.nodes.get(&node).and_then(|samples| samples.loads.last_key_value());
        self.period.start(now).max(newest.map_or(Timestamp(0), |(time, _)| *time))
    }

    /// Adds the answer of a node to a request that was sent at `read_at`.
    pub(crate) fn add(
        &mut self,
        node: Option<NodeId>,
        subject: Subject,
        samples: &[UsageSample],
        read_at: Timestamp,
    ) {
        let own = self.nodes.entry(node).or_default();
        own.read_at = read_at;
        own.loads.extend(samples.iter().map(|sample| (sample.time, load(sample, subject))));
        let start = self.period.start(read_at);
        own.loads.retain(|time, _| *time >= start && !time.is_ahead_of(read_at));
        self.sum(read_at);
    }

    pub(crate) fn forget(&mut self, node: Option<NodeId>) {
        if let Some(samples) = self.nodes.remove(&node) {
            self.sum(samples.read_at);
        }
    }

    fn sum(&mut self, now: Timestamp) {
        // A minute that only some nodes have sent yet would look like a drop. Nodes that have
        // stopped answering are not awaited.
        let read_times = self.nodes.values().map(|samples| samples.read_at);
        let complete_until = read_times.filter(|at| now.since(*at) < 2 * SAMPLE_PERIOD).min();
        let is_complete =
            |time: Timestamp| complete_until.is_none_or(|end| time.plus(SAMPLE_DELAY_MAX) <= end);
        let mut minutes = BTreeMap::<Timestamp, Load>::new();
        for (time, load) in self.nodes.values().flat_map(|samples| &samples.loads) {
            if is_complete(*time) {
                let sum = minutes.entry(*time).or_default();
                *sum = sum.combine_with(*load, Add::add);
            }
        }
        let step_nanos = Timestamp(0).plus(self.period.step()).0;
        self.points.clear();
        for (time, load) in minutes {
            let start = Timestamp(time.0 - time.0 % step_nanos);
            match self.points.last_mut() {
                Some((at, peak)) if *at == start => *peak = peak.combine_with(load, f64::max),
                _ => self.points.push((start, load)),
            }
        }
    }
}

fn load(sample: &UsageSample, subject: Subject) -> Load {
    let per_second = |count: u64| count as f64 / sample.elapsed.as_secs_f64().max(1.0);
    let of_services = Load {
        cpus: per_second(sample.services.cpu_millis) / 1000.0,
        memory_bytes: sample.services.memory_bytes as f64,
        disk_bytes: 0.0,
        requests_per_second: per_second(sample.services.requests),
        errors_per_second: per_second(sample.services.errors),
    };
    match subject {
        Subject::Machine => of_services.with_machine(&sample.machine),
        Subject::Services => of_services,
    }
}

#[cfg(test)]
mod tests {
    use types::usage::ServiceUsage;

    use super::*;

    /// A sample with this many requests per second.
    fn sample(minute: u64, rate: u64) -> UsageSample {
        UsageSample {
            time: Timestamp::from_secs(60 * minute),
            elapsed: SAMPLE_PERIOD,
            services: ServiceUsage { requests: 60 * rate, ..ServiceUsage::default() },
            ..UsageSample::default()
        }
    }

    fn rates(past: &Past) -> Vec<f64> {
        past.points.iter().map(|(_, load)| load.requests_per_second).collect()
    }

    #[test]
    fn newest_minute_waits_for_all_nodes_that_answer() {
        let [first, second] = [1, 2].map(|number| Some(NodeId::from_number(number)));
        let mut past = Past::new(PERIODS[0]);
        for (case, node, minute, secs, expected) in [
            ("one node", first, 1, 70, vec![5.0]),
            ("both nodes", second, 1, 75, vec![10.0]),
            ("one node is ahead", first, 2, 130, vec![10.0]),
            ("the other follows", second, 2, 135, vec![10.0, 10.0]),
            ("the other is lost", first, 5, 310, vec![10.0, 10.0, 5.0]),
        ] {
            past.add(node, Subject::Services, &[sample(minute, 5)], Timestamp::from_secs(secs));
            assert_eq!(rates(&past), expected, "{case}");
        }
        let now = Timestamp::from_secs(330);
        assert_eq!(past.needed_since(first, now), Timestamp::from_secs(300));
    }

    #[test]
    fn two_days_keep_their_peak_in_few_points() {
        let mut past = Past::new(PERIODS[3]);
        let rate = |minute| if minute == 2003 { 90 } else { 1 };
        // The last samples are from a clock that was ahead.
        let samples: Vec<_> = (0..5000).map(|minute| sample(minute, rate(minute))).collect();
        past.add(None, Subject::Services, &samples, Timestamp::from_secs(4000 * 60));
        assert_eq!(past.points.len() as u64, POINTS_MAX);
        let peak = past.points.iter().find(|(_, load)| load.requests_per_second > 1.0).unwrap();
        assert_eq!(peak.0, Timestamp::from_secs(2000 * 60));
    }
}
