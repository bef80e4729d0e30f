//! Resource usage of containers, for users.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use background::blocking;
use proto::containers::{self as wire, WatchStatisticsRequest, WatchStatisticsResponse};
use runtime::{ContainerStatistics, Limits};
use tokio::sync::Mutex;
use tokio::time::{Instant, MissedTickBehavior, interval};
use tonic::Status;
use types::Timestamp;

use super::lookup::NodeContainer;
use super::{ContainersService, Responses, respond, status};

/// Minimum time between two responses.
const INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The latest measurement. All clients share it, so that many of them cost no more than one.
#[derive(Default)]
pub(super) struct Measurements(Mutex<Option<Measurement>>);

#[derive(Clone)]
struct Measurement {
    started: Instant,
    time: Timestamp,
    /// CPUs and memory of this machine.
    machine: Limits,
    containers: Arc<Vec<Running>>,
    statistics: Arc<BTreeMap<String, ContainerStatistics>>,
}

/// A running container, under the names that users know.
#[derive(Clone, Debug)]
struct Running {
    /// The name of the runtime for it.
    id: String,
    /// ID and name in Docker.
    docker_id: String,
    docker_name: String,
    name: String,
    service: String,
    /// Whether it belongs to no task.
    is_local: bool,
}

impl ContainersService {
    /// With `tasks_only`, the client learns nothing about other containers.
    pub(super) async fn measure(
        &self,
        request: WatchStatisticsRequest,
        tasks_only: bool,
    ) -> Result<Responses<WatchStatisticsResponse>, Status> {
        let WatchStatisticsRequest {
            containers: keys,
            interval: nanos,
        } = request;
        let period = Duration::from_nanos(nanos).max(INTERVAL_MIN);
        let (service, is_single) = (self.clone(), nanos == 0);
        let missing = |measurement: &Measurement| {
            let mut keys = keys.iter();
            keys.find(|key| select(&measurement.containers, key).is_empty())
        };
        let mut first = service.latest(period).await?.limited(tasks_only);
        if missing(&first).is_some() {
            // The container can have started since the measurement of another client.
            first = service.latest(Duration::ZERO).await?.limited(tasks_only);
        }
        if let Some(key) = missing(&first) {
            let exists = !tasks_only && matches!(self.find(key).await, Ok(Some(_)));
            return Err(match exists {
                true => Status::failed_precondition(format!("container {key} is not running")),
                false => Status::not_found(format!("No such container: {key}")),
            });
        }
        Ok(respond(&self.connections, |responses| async move {
            if is_single {
                return Ok(Some(first.response(&keys)));
            }
            let mut ticks = interval(period);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            loop {
                ticks.tick().await;
                let latest = service.latest(period).await?.limited(tasks_only);
                // Without a client, this task ends.
                let _ = responses.send(Ok(latest.response(&keys))).await;
            }
        }))
    }

    /// The running containers of this node.
    async fn running(&self) -> Vec<Running> {
        let containers = self.containers().await.into_iter();
        let named = |it: NodeContainer| Running {
            id: it.id().to_owned(),
            docker_id: it.docker_id(),
            docker_name: it.docker_name(),
            name: it.task.name(),
            is_local: it.task.is_local(),
            service: it.task.service_name,
        };
        containers
            .filter(NodeContainer::is_running)
            .map(named)
            .collect()
    }

    /// The latest measurement, or a new one for a client with this time between its responses. Each of
    /// its responses is a different one.
    async fn latest(&self, period: Duration) -> Result<Measurement, Status> {
        let mut latest = self.measurements.0.lock().await;
        let is_current = |it: &&Measurement| it.started.elapsed() < period / 2;
        if let Some(current) = latest.as_ref().filter(is_current) {
            return Ok(current.clone());
        }
        let (started, time) = (Instant::now(), Timestamp::now());
        let runtime = self.runtime()?.clone();
        let statistics = blocking(move || runtime.statistics()).await;
        let statistics = statistics.map_err(|error| status(&error))?;
        let new = Measurement {
            started,
            time,
            machine: machine(),
            containers: Arc::new(self.running().await),
            statistics: Arc::new(statistics),
        };
        *latest = Some(new.clone());
        Ok(new)
    }
}

/// Selects the container with this ID or name, those of this service, or those with this ID prefix.
fn select<'a>(containers: &'a [Running], key: &str) -> Vec<&'a Running> {
    let matches: [&dyn Fn(&Running) -> bool; 4] = [
        &|it| it.id == key || it.docker_id == key || it.docker_name == key,
        &|it| it.name.eq_ignore_ascii_case(key),
        &|it| it.service.eq_ignore_ascii_case(key),
        &|it| !key.is_empty() && (it.id.starts_with(key) || it.docker_id.starts_with(key)),
    ];
    let found = |is_match: &&dyn Fn(&Running) -> bool| -> Vec<&'a Running> {
        containers.iter().filter(|it| is_match(it)).collect()
    };
    let mut found = matches.iter().map(found);
    found.find(|found| !found.is_empty()).unwrap_or_default()
}

/// CPUs and memory of this machine.
fn machine() -> Limits {
    let memory = rustix::system::sysinfo();
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    Limits {
        nano_cpus: Some(processors as u64 * 1_000_000_000),
        memory_bytes: Some(memory.totalram * u64::from(memory.mem_unit)),
    }
}

impl Measurement {
    /// The measurement for a client that may only know tasks.
    fn limited(mut self, tasks_only: bool) -> Self {
        if tasks_only && self.containers.iter().any(|it| it.is_local) {
            let tasks = self.containers.iter().filter(|it| !it.is_local);
            self.containers = Arc::new(tasks.cloned().collect());
        }
        self
    }

    /// The statistics of the selected containers, or of all.
    fn response(&self, keys: &[String]) -> WatchStatisticsResponse {
        let selected = keys.iter().flat_map(|key| select(&self.containers, key));
        let selected: BTreeSet<&str> = selected.map(|it| it.id.as_str()).collect();
        let is_selected = |it: &&Running| keys.is_empty() || selected.contains(it.id.as_str());
        let containers = self.containers.iter().filter(is_selected);
        WatchStatisticsResponse {
            containers: containers.filter_map(|it| self.message(it)).collect(),
        }
    }

    /// The statistics of a container, if it still runs.
    fn message(&self, container: &Running) -> Option<wire::ContainerStatistics> {
        let ContainerStatistics {
            usage,
            limits,
            traffic,
        } = self.statistics.get(&container.id)?;
        let limit = |own: Option<u64>, machine: Option<u64>| {
            own.into_iter().chain(machine).min().unwrap_or_default()
        };
        Some(wire::ContainerStatistics {
            id: container.docker_id.clone(),
            name: container.docker_name.clone(),
            time: self.time.0,
            cpu_nanos: u64::try_from(usage.cpu.as_nanos()).unwrap_or(u64::MAX),
            nano_cpus: limit(limits.nano_cpus, self.machine.nano_cpus),
            memory_bytes: usage.memory_bytes,
            memory_limit_bytes: limit(limits.memory_bytes, self.machine.memory_bytes),
            received_bytes: traffic.received_bytes,
            sent_bytes: traffic.sent_bytes,
            read_bytes: usage.read_bytes,
            written_bytes: usage.written_bytes,
            processes: usage.processes,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selected_containers_have_the_limits_of_the_machine() {
        let container = |id: &str, service: &str| Running {
            id: id.to_owned(),
            docker_id: format!("{id}{id}{id}"),
            docker_name: format!("{service}.{id}"),
            name: format!("{service}.{id}"),
            service: service.to_owned(),
            is_local: service == "db",
        };
        let memory = |memory_bytes| ContainerStatistics {
            limits: Limits {
                nano_cpus: None,
                memory_bytes,
            },
            ..ContainerStatistics::default()
        };
        let statistics = [("1", None), ("2", Some(5)), ("3", Some(50))];
        let statistics = statistics.map(|(id, limit)| (id.to_owned(), memory(limit)));
        let measurement = Measurement {
            started: Instant::now(),
            time: Timestamp::from_secs(1),
            machine: Limits {
                nano_cpus: Some(2),
                memory_bytes: Some(10),
            },
            // The last one has just exited.
            containers: Arc::new(vec![
                container("1", "web"),
                container("2", "web"),
                container("3", "db"),
                container("4", "db"),
            ]),
            statistics: Arc::new(statistics.into()),
        };
        for (keys, expected) in [
            (&[][..], &[("web.1", 10), ("web.2", 5), ("db.3", 10)][..]),
            (&["web", "web.1"], &[("web.1", 10), ("web.2", 5)]),
            (&["3"], &[("db.3", 10)]),
            (&["22"], &[("web.2", 5)]),
            (&["db.4"], &[]),
        ] {
            let keys: Vec<String> = keys.iter().map(ToString::to_string).collect();
            let response = measurement.response(&keys);
            let found = response.containers.iter();
            let found: Vec<_> = found
                .map(|it| (it.name.as_str(), it.memory_limit_bytes))
                .collect();
            assert_eq!(found, expected, "{keys:?}");
            assert!(response.containers.iter().all(|it| it.nano_cpus == 2));
        }
        let limited = measurement.limited(true).response(&[]);
        let names = limited.containers.iter().map(|it| it.name.as_str());
        assert_eq!(names.collect::<Vec<_>>(), ["web.1", "web.2"]);
    }
}
