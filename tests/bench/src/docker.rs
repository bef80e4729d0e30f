//! Docker's API: cheap calls, large lists, and clients that wait for their services.

pub(crate) mod connection;

use std::time::{Duration, Instant};

use anyhow::Result;
use harness::{Node, Programs};
use serde_json::json;

use crate::client::{Client, spec_with_replicas};
use crate::memory::{SETTLING_TIME, daemon_mib};
use crate::results::{Results, measure_ms, measure_seconds};
use crate::{SwarmSize, swarm};
use connection::Connection;

const RATE_RUNS: usize = 5;
const DURATION_RUNS: usize = 21;
const PINGS_PER_RUN: u32 = 20_000;
const LISTED_SERVICES: u32 = 1000;
const LARGE_SERVICE_TASKS: u64 = 20_000;
const SMALL_SERVICE_TASKS: u64 = 3;
/// The number of clients that wait for a service. Each polls `POLLS` times, once per `POLL_PERIOD`.
const POLLING_CLIENTS: u32 = 200;
const POLL_PERIOD: Duration = Duration::from_millis(200);
const POLLS: u32 = 50;

pub(crate) fn measure_api(programs: &Programs, results: &mut Results) -> Result<()> {
    let lab = swarm(programs, SwarmSize { managers: 1, workers: 0 })?;
    let node = lab.node(0);
    measure_pings_and_memory(node, results)?;
    measure_services(node, results)?;
    measure_polling_clients(node, results)?;
    measure_task_list(node, results)
}

/// Runs `work` [`DURATION_RUNS`] times, and returns the duration of each run in milliseconds.
pub(crate) fn durations_ms<T>(mut work: impl FnMut() -> Result<T>) -> Result<Vec<f64>> {
    (0..DURATION_RUNS).map(|_| measure_ms(&mut work)).collect()
}

/// Repetitions per second.
fn rate(count: u32, work: impl FnMut(u32) -> Result<()>) -> Result<f64> {
    Ok(f64::from(count) / measure_seconds(|| (0..count).try_for_each(work))?)
}

/// Measures the rate of pings, and the memory that the daemon keeps after the first use of the API.
fn measure_pings_and_memory(node: &Node, results: &mut Results) -> Result<()> {
    std::thread::sleep(SETTLING_TIME);
    let before = daemon_mib(node)?;
    let mut connection = Connection::new(node)?;
    let runs = (0..RATE_RUNS).map(|_| rate(PINGS_PER_RUN, |_| connection.get("/_ping").map(drop)));
    results.add("docker.ping", "requests/s", runs.collect::<Result<_>>()?);
    for list in ["/info", "/nodes", "/networks", "/containers/json", "/images/json"] {
        connection.get(list)?;
    }
    drop(connection);
    std::thread::sleep(SETTLING_TIME);
    results.add("docker.idle_memory", "MiB", vec![daemon_mib(node)? - before]);
    Ok(())
}

fn pending_service(name: &str, replicas: u64) -> String {
    let placement = json!({"Constraints": ["node.labels.missing==true"]});
    let task = json!({"ContainerSpec": {"Image": "web:1"}, "Placement": placement});
    let mode = json!({"Replicated": {"Replicas": replicas}});
    json!({"Name": name, "Mode": mode, "TaskTemplate": task}).to_string()
}

/// Compares the rate at which Docker's API and gRPC create services, then times the list of all.
fn measure_services(node: &Node, results: &mut Results) -> Result<()> {
    let mut http = Connection::new(node)?;
    let mut grpc = Client::new(node)?;
    let mut http_rates = vec![];
    let mut grpc_rates = vec![];
    // Each API creates half of the services. They have no tasks, so only the store does work.
    let services_per_run = LISTED_SERVICES / 2 / RATE_RUNS as u32;
    let replicas = 0;
    for run in 0..RATE_RUNS {
        let create_with_grpc =
            |number: u32| grpc.create(spec_with_replicas(&format!("g{run}x{number}"), replicas));
        grpc_rates.push(rate(services_per_run, create_with_grpc)?);
        let create_with_http = |number: u32| {
            let body = pending_service(&format!("h{run}x{number}"), replicas);
            http.call("POST /services/create", &body).map(drop)
        };
        http_rates.push(rate(services_per_run, create_with_http)?);
    }
    results.add("docker.create", "services/s", http_rates);
    results.add("grpc.create", "services/s", grpc_rates);
    results.add_ratio("docker.create", "grpc.create");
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
fn measure_polling_clients(node: &Node, results: &mut Results) -> Result<()> {
    let mut clients = vec![];
    for number in 0..POLLING_CLIENTS {
        let name = format!("w{number}");
        let mut connection = Connection::new(node)?;
        connection.call("POST /services/create", &pending_service(&name, 1))?;
        let paths = [format!("/services/{name}"), tasks_path(&name), "/nodes".to_owned()];
        clients.push((connection, paths));
    }
    let start = Instant::now();
    let before = node.cpu_time()?;
    for turn in 0..POLLS * POLLING_CLIENTS {
        let (connection, paths) = &mut clients[(turn % POLLING_CLIENTS) as usize];
        paths.iter().try_for_each(|path| connection.get(path).map(drop))?;
        let due_after = POLL_PERIOD * turn / POLLING_CLIENTS;
        std::thread::sleep(due_after.saturating_sub(start.elapsed()));
    }
    let used = node.cpu_time()?.saturating_sub(before);
    // Relative to the planned time, so that a daemon that falls behind does not look better.
    let percent = 100.0 * used.div_duration_f64(POLL_PERIOD * POLLS);
    results.add(&format!("docker.waiting{POLLING_CLIENTS}"), "percent_of_a_core", vec![percent]);
    Ok(())
}

/// Times the list of the tasks of a small service while a large one exists.
fn measure_task_list(node: &Node, results: &mut Results) -> Result<()> {
    let mut http = Connection::new(node)?;
    http.call("POST /services/create", &pending_service("many", LARGE_SERVICE_TASKS))?;
    http.call("POST /services/create", &pending_service("few", SMALL_SERVICE_TASKS))?;
    Client::new(node)?.wait("the tasks", |client| {
        std::thread::sleep(SETTLING_TIME); // Listing so many tasks is expensive, so poll rarely.
        if client.tasks("few")?.len() as u64 != SMALL_SERVICE_TASKS {
            return Ok(false);
        }
        let task_ids = node.ctl(&["service", "ps", "-q", "many"])?;
        Ok(task_ids.lines().count() as u64 == LARGE_SERVICE_TASKS)
    })?;
    std::thread::sleep(SETTLING_TIME);
    let few = tasks_path("few");
    let mut fresh_connection = Connection::new(node)?; // The first one has been idle for long.
    results.add("docker.tasks_of_service", "ms", durations_ms(|| fresh_connection.get(&few))?);
    Ok(())
}
