//! Turns two readings of counters into a sample, and a sample into a line of the history.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use executor::ProxyStatistics;
use serde::{Deserialize, Serialize};
use types::usage::{Fill, MachineCounters, MachineUsage, SAMPLE_PERIOD, ServiceUsage, UsageSample};
use types::{ServiceId, TaskId, Timestamp};

/// A sample has at most this many services, which bounds the size of the history.
const SERVICES_MAX: usize = 200;

/// The counters of a node at one moment.
pub(super) struct Reading {
    pub(super) at: Instant,
    pub(super) machine: MachineCounters,
    pub(super) tasks: BTreeMap<TaskId, TaskCounters>,
    /// `None` if no proxy has answered.
    pub(super) routes: Option<RouteCounts>,
}

pub(super) struct TaskCounters {
    pub(super) service: ServiceId,
    pub(super) cpu: Duration,
    pub(super) memory_bytes: u64,
}

/// The requests and errors that a proxy has counted.
pub(super) type RouteCounts = BTreeMap<Counter, ServiceUsage>;

/// The counters of a proxy begin and end separately for each route and each side of a trial.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Counter {
    service: ServiceId,
    route: String,
    is_candidate: bool,
}

/// `None` if the proxy has failed to answer. Its next totals would otherwise all count as new.
pub(super) fn route_counts(proxy: ProxyStatistics) -> Option<RouteCounts> {
    let has_answered = proxy.is_up || !proxy.routes.is_empty();
    let counts = proxy.routes.into_iter().map(|route| {
        let [.., errors] = route.responses;
        let requests = route.responses.into_iter().fold(0, u64::saturating_add);
        let counter = Counter {
            service: route.service,
            route: route.route,
            is_candidate: route.is_candidate,
        };
        (counter, ServiceUsage { requests, errors, ..ServiceUsage::default() })
    });
    has_answered.then(|| counts.collect())
}

impl Reading {
    /// If the proxy has missed this reading, its next answer is compared with the `earlier` one.
    pub(super) fn or_routes_of(self, earlier: Self) -> Self {
        Self { routes: self.routes.or(earlier.routes), ..self }
    }
}

/// One minute of a node. It is stored as a JSON array, which needs a third of the space of an object.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Sample(
    /// The end of the period, in minutes since the epoch.
    u32,
    /// Its length in milliseconds.
    u64,
    /// The used and the total amounts of processors in thousandths, and of memory and disk in KiB.
    [[u64; 2]; 3],
    /// The milliseconds of processor time, KiB of memory, requests and errors of each service.
    Vec<(ServiceId, [u64; 4])>,
);

impl Sample {
    pub(super) fn between(earlier: &Reading, later: &Reading, now: Timestamp) -> Self {
        let nearest_minute =
            Duration::from_nanos(now.plus(SAMPLE_PERIOD / 2).0).as_secs() / SAMPLE_PERIOD.as_secs();
        let machine = later.machine.usage_since(&earlier.machine);
        let in_kib = |fill: Fill| [fill.used_bytes >> 10, fill.total_bytes >> 10];
        let mut services: Vec<_> = usage_of_services(earlier, later).into_iter().collect();
        services.retain(|(_, usage)| *usage != ServiceUsage::default());
        services.sort_by_key(|(_, usage)| {
            Reverse((usage.errors, usage.requests, usage.cpu_millis, usage.memory_bytes))
        });
        let numbers = services.into_iter().take(SERVICES_MAX).map(|(id, usage)| {
            (id, [usage.cpu_millis, usage.memory_bytes >> 10, usage.requests, usage.errors])
        });
        Self(
            nearest_minute.try_into().unwrap_or(u32::MAX),
            millis(later.at.saturating_duration_since(earlier.at)),
            [
                [machine.milli_cpus, machine.total_milli_cpus],
                in_kib(machine.memory),
                in_kib(machine.disk),
            ],
            numbers.collect(),
        )
    }

    /// Reads only the start of a stored sample.
    pub(super) fn time_of_line(line: &[u8]) -> Option<Timestamp> {
        let digits = line.strip_prefix(b"[")?.split(|byte| *byte == b',').next()?;
        let minute: u32 = str::from_utf8(digits).ok()?.parse().ok()?;
        Some(Timestamp(0).plus(SAMPLE_PERIOD * minute))
    }

    /// The sample with the sum of these services, or of all if the set is empty.
    pub(super) fn of_services(&self, selected: &BTreeSet<ServiceId>) -> UsageSample {
        let Self(minute, elapsed_millis, [[milli_cpus, total_milli_cpus], memory, disk], services) =
            self;
        let bytes = |kib: u64| kib.saturating_mul(1024);
        let fill =
            |[used, total]: [u64; 2]| Fill { used_bytes: bytes(used), total_bytes: bytes(total) };
        let own = services.iter().filter(|(id, _)| selected.is_empty() || selected.contains(id));
        let usages = own.map(|&(_, [cpu_millis, kib, requests, errors])| ServiceUsage {
            cpu_millis,
            memory_bytes: bytes(kib),
            requests,
            errors,
        });
        UsageSample {
            time: Timestamp(0).plus(SAMPLE_PERIOD * *minute),
            elapsed: Duration::from_millis(*elapsed_millis),
            machine: MachineUsage {
                milli_cpus: *milli_cpus,
                total_milli_cpus: *total_milli_cpus,
                memory: fill(*memory),
                disk: fill(*disk),
            },
            services: usages.fold(ServiceUsage::default(), ServiceUsage::plus),
        }
    }
}

fn usage_of_services(earlier: &Reading, later: &Reading) -> BTreeMap<ServiceId, ServiceUsage> {
    let mut sums = BTreeMap::<_, ServiceUsage>::new();
    let mut add = |service, usage| {
        let sum = sums.entry(service).or_default();
        *sum = sum.plus(usage);
    };
    for (id, task) in &later.tasks {
        let cpu_before = earlier.tasks.get(id).map_or(Duration::ZERO, |before| before.cpu);
        let cpu_millis = millis(task.cpu.saturating_sub(cpu_before));
        let memory_bytes = task.memory_bytes;
        add(task.service, ServiceUsage { cpu_millis, memory_bytes, ..ServiceUsage::default() });
    }
    if let (Some(earlier_routes), Some(routes)) = (&earlier.routes, &later.routes) {
        for (counter, after) in routes {
            // A counter that has fallen has begun again at zero, with a new proxy.
            let before = earlier_routes.get(counter).filter(|old| old.requests <= after.requests);
            let before = before.copied().unwrap_or_default();
            let requests = after.requests - before.requests;
            let errors = after.errors.saturating_sub(before.errors);
            add(counter.service, ServiceUsage { requests, errors, ..ServiceUsage::default() });
        }
    }
    sums
}

fn millis(duration: Duration) -> u64 {
    duration.as_millis().try_into().unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tasks are numbers with their seconds of processor time. All belong to service 1.
    fn reading(tasks: &[(u128, u64)], requests: Option<u64>) -> Reading {
        let service = ServiceId::from_number(1);
        let task = |&(number, secs): &(u128, u64)| {
            let cpu = Duration::from_secs(secs);
            (TaskId::from_number(number), TaskCounters { service, cpu, memory_bytes: 1024 })
        };
        let routes = requests.map(|requests| {
            let counter = Counter { service, route: "a".to_owned(), is_candidate: false };
            [(counter, ServiceUsage { requests, ..ServiceUsage::default() })].into()
        });
        let tasks = tasks.iter().map(task).collect();
        Reading { at: Instant::now(), machine: MachineCounters::default(), tasks, routes }
    }

    #[test]
    fn new_and_restarted_counters_cause_no_peaks() {
        let missed = reading(&[], None).or_routes_of(reading(&[], Some(900)));
        // Expected are the milliseconds of processor time, the memory, and the requests.
        for (case, earlier, later, expected) in [
            (
                "steady",
                reading(&[(1, 5)], Some(10)),
                reading(&[(1, 7)], Some(30)),
                (2000, 1024, 20),
            ),
            ("replaced task", reading(&[(1, 50)], None), reading(&[(2, 1)], None), (1000, 1024, 0)),
            ("new proxy", reading(&[], Some(900)), reading(&[], Some(4)), (0, 0, 4)),
            ("new daemon", reading(&[], None), reading(&[], Some(900)), (0, 0, 0)),
            ("missed answer", missed, reading(&[], Some(910)), (0, 0, 10)),
        ] {
            let sample = Sample::between(&earlier, &later, Timestamp::from_secs(119));
            let UsageSample { time, services: usage, .. } = sample.of_services(&BTreeSet::new());
            assert_eq!((usage.cpu_millis, usage.memory_bytes, usage.requests), expected, "{case}");
            assert_eq!(time, Timestamp::from_secs(120));
            let other = sample.of_services(&[ServiceId::from_number(2)].into());
            assert_eq!(other.services, ServiceUsage::default(), "{case}");
        }
    }

    #[test]
    fn sample_has_a_limited_number_of_services() {
        let mut later = reading(&(1..1000).map(|number| (number, 1)).collect::<Vec<_>>(), None);
        for (number, task) in (1..).zip(later.tasks.values_mut()) {
            task.service = ServiceId::from_number(number);
        }
        let Sample(.., services) = Sample::between(&reading(&[], None), &later, Timestamp(0));
        assert_eq!(services.len(), SERVICES_MAX);
    }
}
