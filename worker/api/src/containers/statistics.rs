//! Resource usage of containers, for users.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use background::blocking;
use executor::NodeNetworks as _;
use network_services::AccessLog;
use runtime::{ContainerStatistics, Limits};
use tokio::sync::Mutex;
use tokio::time::Instant;
use types::task_key::has_container;
use types::usage::{MachineCounters, UsageSample};
use types::{ServiceId, Task, Timestamp};

use super::{Containers, container_id};
use crate::{Error, ErrorKind};

/// Minimum time between two measurements for one client.
const INTERVAL_MIN: Duration = Duration::from_millis(100);
const NANO_CPUS_PER_CPU: u64 = 1_000_000_000;

/// The latest measurement. All clients share it, so that many of them cost no more than one.
#[derive(Default)]
pub(super) struct LatestMeasurement(Mutex<Option<Measurement>>);

#[derive(Clone)]
struct Measurement {
    started: Instant,
    time: Timestamp,
    /// CPUs and memory of this machine.
    machine: Limits,
    containers: Arc<Vec<RunningContainer>>,
    statistics: Arc<BTreeMap<String, ContainerStatistics>>,
}

/// A running container, under the names that users know.
#[derive(Clone, Debug)]
struct RunningContainer {
    /// The container's ID in the runtime.
    id: String,
    /// The ID in Docker's API.
    docker_id: String,
    docker_name: String,
    /// The name of its task, such as `web.1`.
    task_name: String,
    service: String,
    /// Whether it belongs to no service.
    is_local: bool,
}

/// The containers that a client measures.
#[derive(Clone, Debug)]
pub struct StatisticsQuery {
    /// IDs, names or services; empty for all running containers.
    pub keys: Vec<String>,
    /// Time between two measurements.
    pub interval: Duration,
    /// Whether local containers are hidden from the client.
    pub tasks_only: bool,
}

impl StatisticsQuery {
    /// The time between two measurements that applies: `interval`, raised to a minimum.
    pub fn effective_interval(&self) -> Duration {
        self.interval.max(INTERVAL_MIN)
    }
}

/// The counters of a container since its start. `id` and `name` are those of Docker's API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Usage {
    pub id: String,
    pub name: String,
    pub time: Timestamp,
    pub counters: ContainerStatistics,
    /// Its limits, or the resources of its machine where these are lower. CPUs are in billionths.
    pub nano_cpus: u64,
    pub memory_limit_bytes: u64,
    /// Number of CPUs of its machine.
    pub machine_cpus: u64,
}

/// Numbers of the HTTP requests to a service. `errors` are those with a 5xx response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RequestCounts {
    pub total: u64,
    pub errors: u64,
    /// Sum of the times until the headers of the responses, in microseconds.
    pub micros: u64,
}

impl Containers {
    /// A new reader of the requests that the proxy of this node has answered.
    pub fn access_log(&self) -> Result<AccessLog, Error> {
        let log = self.parts.as_ref().and_then(|parts| parts.networks.access_log());
        log.ok_or_else(|| ErrorKind::NotFound.error("this node has no proxy".to_owned()))
    }

    /// The requests through the proxy of this node. They are counted per service and not per
    /// container, so the result is empty if the query selects containers. Each service has the
    /// counts of its stable tasks, and those of its candidates.
    pub async fn routed_requests(
        &self,
        query: &StatisticsQuery,
    ) -> BTreeMap<ServiceId, [RequestCounts; 2]> {
        let mut sums = BTreeMap::<_, [RequestCounts; 2]>::new();
        if query.keys.is_empty()
            && let Some(parts) = &self.parts
            && let Some(proxy) = parts.networks.proxy_statistics().await
        {
            for route in proxy.routes {
                let sides = sums.entry(route.service).or_default();
                let counts = &mut sides[usize::from(route.is_candidate)];
                counts.micros = counts.micros.saturating_add((route.seconds * 1e6) as u64);
                counts.total += route.responses.iter().sum::<u64>();
                // Responses are counted by their class, from 1xx to 5xx.
                let [.., server_errors] = route.responses;
                counts.errors += server_errors;
            }
        }
        sums
    }

    /// The counters of the whole machine; `None` if the query selects containers, or if the machine
    /// cannot be measured.
    pub async fn measure_machine(&self, query: &StatisticsQuery) -> Option<MachineCounters> {
        let executor = self.parts.as_ref().filter(|_| query.keys.is_empty())?.executor.clone();
        blocking(move || executor.measure_machine()).await
    }

    /// The usage of the machine in each minute since this time, with the sum of these services, or
    /// of all if the set is empty.
    pub async fn usage_history(
        &self,
        since: Timestamp,
        services: BTreeSet<ServiceId>,
    ) -> Vec<UsageSample> {
        let Some(parts) = &self.parts else { return vec![] };
        let executor = parts.executor.clone();
        blocking(move || executor.usage_history().read(since, Timestamp::now(), &services)).await
    }

    /// The first measurement of a client. Each of its keys must select a running container.
    pub async fn measure_first(&self, query: &StatisticsQuery) -> Result<Vec<Usage>, Error> {
        let keys = &query.keys;
        let tasks_only = query.tasks_only;
        // An older measurement could lack a container or a network that the client has just added.
        let first = self.recent_measurement(Duration::ZERO).await?.visible(tasks_only);
        let unmatched_key = keys.iter().find(|key| select(&first.containers, key).is_empty());
        let Some(key) = unmatched_key else { return Ok(first.selected(keys)) };
        if !tasks_only && matches!(self.find(key).await, Ok(Some(_))) {
            return Err(ErrorKind::Conflict.error(format!("container {key} is not running")));
        }
        Err(Error::no_container(key))
    }

    /// A further measurement, without the containers that have ended.
    pub async fn measure(&self, query: &StatisticsQuery) -> Result<Vec<Usage>, Error> {
        // With half of the interval, a client never receives the same measurement twice.
        let latest = self.recent_measurement(query.effective_interval() / 2).await?;
        Ok(latest.visible(query.tasks_only).selected(&query.keys))
    }

    async fn all_running(&self) -> Vec<RunningContainer> {
        let containers = self.containers().await.into_iter();
        let named = |task: Task| RunningContainer {
            id: task.id.as_str().to_owned(),
            docker_id: container_id(task.id),
            docker_name: task.container_name(),
            task_name: task.name(),
            is_local: task.is_local(),
            service: task.service_name,
        };
        containers.filter(has_container).map(named).collect()
    }

    /// Returns the latest measurement if it began less than `age_max` before this call, and otherwise
    /// measures again. Clients that wait for the lock together thus share the next measurement.
    async fn recent_measurement(&self, age_max: Duration) -> Result<Measurement, Error> {
        let requested = Instant::now();
        let mut latest = self.latest_measurement.0.lock().await;
        let is_current = |measurement: &&Measurement| measurement.started + age_max > requested;
        if let Some(current) = latest.as_ref().filter(is_current) {
            return Ok(current.clone());
        }
        let started = Instant::now();
        let time = Timestamp::now();
        let runtime = self.runtime()?.clone();
        let statistics = blocking(move || runtime.statistics()).await?;
        let new = Measurement {
            started,
            time,
            machine: machine_limits(),
            containers: Arc::new(self.all_running().await),
            statistics: Arc::new(statistics),
        };
        *latest = Some(new.clone());
        Ok(new)
    }
}

/// Selects the container with this ID or name, that of the task with this name, those of this
/// service, or those with this ID prefix. The first rule that matches any container applies.
fn select<'a>(containers: &'a [RunningContainer], key: &str) -> Vec<&'a RunningContainer> {
    let rules: [&dyn Fn(&RunningContainer) -> bool; 4] = [
        &|container| {
            container.id == key || container.docker_id == key || container.docker_name == key
        },
        &|container| container.task_name.eq_ignore_ascii_case(key),
        &|container| container.service.eq_ignore_ascii_case(key),
        &|container| {
            !key.is_empty()
                && (container.id.starts_with(key) || container.docker_id.starts_with(key))
        },
    ];
    let matching = |is_match: &&dyn Fn(&RunningContainer) -> bool| -> Vec<&'a RunningContainer> {
        containers.iter().filter(|container| is_match(container)).collect()
    };
    rules.iter().map(matching).find(|found| !found.is_empty()).unwrap_or_default()
}

fn machine_limits() -> Limits {
    let memory = rustix::system::sysinfo();
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    Limits {
        nano_cpus: Some(processors as u64 * NANO_CPUS_PER_CPU),
        memory_bytes: Some(memory.totalram * u64::from(memory.mem_unit)),
    }
}

impl Measurement {
    /// Removes the local containers if the client may only see tasks.
    fn visible(mut self, tasks_only: bool) -> Self {
        if tasks_only && self.containers.iter().any(|container| container.is_local) {
            let tasks = self.containers.iter().filter(|container| !container.is_local);
            self.containers = Arc::new(tasks.cloned().collect());
        }
        self
    }

    /// The statistics of the selected containers, or of all.
    fn selected(&self, keys: &[String]) -> Vec<Usage> {
        let selected: BTreeSet<&str> = keys
            .iter()
            .flat_map(|key| select(&self.containers, key))
            .map(|container| container.id.as_str())
            .collect();
        let is_selected = |container: &&RunningContainer| {
            keys.is_empty() || selected.contains(container.id.as_str())
        };
        let containers = self.containers.iter().filter(is_selected);
        containers.filter_map(|running| self.usage(running)).collect()
    }

    /// The statistics of a container, if it still runs.
    fn usage(&self, container: &RunningContainer) -> Option<Usage> {
        let counters = self.statistics.get(&container.id)?;
        let limits = counters.limits;
        let lower_limit = |own: Option<u64>, machine: Option<u64>| {
            own.into_iter().chain(machine).min().unwrap_or_default()
        };
        Some(Usage {
            id: container.docker_id.clone(),
            name: container.docker_name.clone(),
            time: self.time,
            counters: counters.clone(),
            nano_cpus: lower_limit(limits.nano_cpus, self.machine.nano_cpus),
            memory_limit_bytes: lower_limit(limits.memory_bytes, self.machine.memory_bytes),
            machine_cpus: self.machine.nano_cpus.unwrap_or_default() / NANO_CPUS_PER_CPU,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selected_containers_have_the_limits_of_the_machine() {
        let container = |id: &str, service: &str| RunningContainer {
            id: id.to_owned(),
            docker_id: format!("{id}{id}{id}"),
            docker_name: format!("{service}.{id}"),
            task_name: format!("{service}.{id}"),
            service: service.to_owned(),
            is_local: service == "db",
        };
        let memory = |memory_bytes| ContainerStatistics {
            limits: Limits { nano_cpus: None, memory_bytes },
            ..ContainerStatistics::default()
        };
        let statistics = [("1", None), ("2", Some(5)), ("3", Some(50))]
            .map(|(id, limit)| (id.to_owned(), memory(limit)));
        let measurement = Measurement {
            started: Instant::now(),
            time: Timestamp::from_secs(1),
            machine: Limits { nano_cpus: Some(2), memory_bytes: Some(10) },
            // The last one has just exited, so it has no statistics.
            containers: Arc::new(vec![
                container("1", "web"),
                container("2", "web"),
                container("3", "db"),
                container("4", "db"),
            ]),
            statistics: Arc::new(statistics.into()),
        };
        // Expected are names and memory limits, which the 10 bytes of the machine cap.
        for (keys, expected) in [
            (&[][..], &[("web.1", 10), ("web.2", 5), ("db.3", 10)][..]),
            (&["web", "web.1"], &[("web.1", 10), ("web.2", 5)]),
            (&["3"], &[("db.3", 10)]),
            // A prefix of the Docker ID "222".
            (&["22"], &[("web.2", 5)]),
            (&["db.4"], &[]),
        ] {
            let keys: Vec<String> = keys.iter().map(ToString::to_string).collect();
            let usages = measurement.selected(&keys);
            let found: Vec<_> = usages
                .iter()
                .map(|usage| (usage.name.as_str(), usage.memory_limit_bytes))
                .collect();
            assert_eq!(found, expected, "{keys:?}");
            assert!(usages.iter().all(|usage| usage.nano_cpus == 2));
        }
        let tasks_only = true;
        let visible = measurement.visible(tasks_only).selected(&[]);
        let names = visible.iter().map(|usage| usage.name.as_str());
        assert_eq!(names.collect::<Vec<_>>(), ["web.1", "web.2"]);
    }
}
