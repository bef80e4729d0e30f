//! Docker's API: cheap calls, large lists, and clients that wait for their services.

pub(crate) mod connection;

use std::time::{Duration, Instant};

use anyhow::Result;
use harness::{Node, Programs};
use serde_json::json;

use crate::client::{Client, spec_with_replicas};
use crate::memory::daemon_mib;
use crate::results::Results;
use crate::{SwarmSize, swarm};
use connection::Connection;

/// Repetitions of the measurement of a rate, and of that of a duration.
const RATE_RUNS: usize = 5;
const DURATION_RUNS: usize = 21;
const PINGS: u32 = 20_000;
const SERVICES: u32 = 1000;
const MANY_TASKS: u64 = 20_000;
const FEW_TASKS: u64 = 3;
/// The number of clients that wait for a service. Each polls `POLLS` times, once per `POLL_PERIOD`.
const POLLING_CLIENTS: u32 = 200;
const POLL_PERIOD: Duration = Duration::from_millis(200);
const POLLS: u32 = 50;

/// Waiting time until the daemon is idle.
const SETTLE: Duration = Duration::from_secs(3);

pub(crate) fn api(programs: &Programs, results: &mut Results) -> Result<()> {
    let lab = swarm(programs, SwarmSize { managers: 1, workers: 0 })?;
    let node = lab.node(0);
    pings_and_memory(node, results)?;
    services(node, results)?;
    polling_clients(node, results)?;
    tasks(node, results)
}

/// Repeats `work`, and returns the duration of each run in milliseconds.
pub(crate) fn durations_ms<T>(mut work: impl FnMut() -> Result<T>) -> Result<Vec<f64>> {
    let run = |_| {
        let start = Instant::now();
        work()?;
        Ok(start.elapsed().as_secs_f64() * 1000.0)
    };
    (0..DURATION_RUNS).map(run).collect()
}

/// Repetitions per second.
fn rate(count: u32, work: impl FnMut(u32) -> Result<()>) -> Result<f64> {
    let start = Instant::now();
    (0..count).try_for_each(work)?;
    Ok(f64::from(count) / start.elapsed().as_secs_f64())
}

/// Measures the rate of pings, and the memory that the daemon keeps after the first use of the API.
fn pings_and_memory(node: &Node, results: &mut Results) -> Result<()> {
    std::thread::sleep(SETTLE);
    let before = daemon_mib(node)?;
    let mut connection = Connection::new(node)?;
    let runs = (0..RATE_RUNS).map(|_| rate(PINGS, |_| connection.get("/_ping").map(drop)));
    results.add("docker.ping", "requests/s", runs.collect::<Result<_>>()?);
    for list in ["/info", "/nodes", "/networks", "/containers/json", "/images/json"] {
        connection.get(list)?;
    }
    drop(connection);
    std::thread::sleep(SETTLE);
    results.add("docker.idle_memory", "MiB", vec![daemon_mib(node)? - before]);
    Ok(())
}

/// A service whose tasks stay pending.
fn pending_service(name: &str, replicas: u64) -> String {
    let placement = json!({"Constraints": ["node.labels.missing==true"]});
    let task = json!({"ContainerSpec": {"Image": "web:1"}, "Placement": placement});
    let mode = json!({"Replicated": {"Replicas": replicas}});
    json!({"Name": name, "Mode": mode, "TaskTemplate": task}).to_string()
}

/// Compares the rate at which Docker's API and gRPC create services, then times the list of all.
fn services(node: &Node, results: &mut Results) -> Result<()> {
    let mut http = Connection::new(node)?;
    let mut grpc = Client::new(node)?;
    let mut http_rates = vec![];
    let mut grpc_rates = vec![];
    let count = SERVICES / 2 / RATE_RUNS as u32; // Each API creates half of them.
    for run in 0..RATE_RUNS {
        grpc_rates
            .push(rate(count, |n| grpc.create(spec_with_replicas(&format!("g{run}x{n}"), 0)))?);
        http_rates.push(rate(count, |n| {
            let body = pending_service(&format!("h{run}x{n}"), 0);
            http.call("POST /services/create", &body).map(drop)
        })?);
    }
    results.add("docker.create", "services/s", http_rates);
    results.add("grpc.create", "services/s", grpc_rates);
    results.ratio("docker.create", "grpc.create");
    results.add("docker.services1000", "ms", durations_ms(|| http.get("/services"))?);
    Ok(())
}

/// The request of the CLI for the current tasks of a service.
fn tasks_path(service: &str) -> String {
    let filters = json!({"service": {service: true}, "_up-to-date": {"true": true}});
    format!("/tasks?filters={}", filters.to_string().replace('"', "%22"))
}

/// Measures the processor time for the requests that `docker service create` repeats while it
/// waits. One thread replays them, because real CLI processes would saturate the processors.
fn polling_clients(node: &Node, results: &mut Results) -> Result<()> {
    let mut clients = vec![];
    for number in 0..POLLING_CLIENTS {
        let name = format!("w{number}");
        let mut connection = Connection::new(node)?;
        connection.call("POST /services/create", &pending_service(&name, 1))?;
        let calls = [format!("/services/{name}"), tasks_path(&name), "/nodes".to_owned()];
        clients.push((connection, calls));
    }
    let start = Instant::now();
    let before = node.cpu_time()?;
    for turn in 0..POLLS * POLLING_CLIENTS {
        let (connection, calls) = &mut clients[(turn % POLLING_CLIENTS) as usize];
        calls.iter().try_for_each(|call| connection.get(call).map(drop))?;
        std::thread::sleep((POLL_PERIOD * turn / POLLING_CLIENTS).saturating_sub(start.elapsed()));
    }
    // Relative to the planned time, so that a daemon that falls behind does not look better.
    let used = node.cpu_time()?.saturating_sub(before);
    let percent = 100.0 * used.div_duration_f64(POLL_PERIOD * POLLS);
    results.add("docker.waiting200", "percent_of_a_core", vec![percent]);
    Ok(())
}

/// Times the list of the tasks of a small service while a large one exists.
fn tasks(node: &Node, results: &mut Results) -> Result<()> {
    let mut http = Connection::new(node)?;
    http.call("POST /services/create", &pending_service("many", MANY_TASKS))?;
    http.call("POST /services/create", &pending_service("few", FEW_TASKS))?;
    Client::new(node)?.wait("the tasks", |client| {
        std::thread::sleep(SETTLE);
        Ok(client.tasks("few")?.len() as u64 == FEW_TASKS
            && node.ctl(&["service", "ps", "-q", "many"])?.lines().count() as u64 == MANY_TASKS)
    })?;
    std::thread::sleep(SETTLE);
    let mut http = Connection::new(node)?;
    let few = tasks_path("few");
    results.add("docker.tasks_of_service", "ms", durations_ms(|| http.get(&few))?);
    Ok(())
}
