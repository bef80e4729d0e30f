//! Docker's API: cheap calls, large lists, and clients that wait for their services.

pub(crate) mod connection;

use std::time::{Duration, Instant};

use anyhow::Result;

use harness::{Node, Programs};
use serde_json::json;

use crate::client::{Client, spec};
use crate::memory::daemon_mib;
use crate::results::Results;
use crate::swarm;
use connection::Connection;

const RUNS: usize = 5;
const ROUNDS: usize = 21;
const PINGS: u32 = 20_000;
const SERVICES: u32 = 1000;
const TASKS: u64 = 20_000;
const TASKS_OF_SERVICE: u64 = 3;
/// The number of clients that wait for a service. Each polls `POLLS` times, once per `POLL_PERIOD`.
const POLLING_CLIENTS: u32 = 200;
const POLL_PERIOD: Duration = Duration::from_millis(200);
const POLLS: u32 = 50;

/// Waiting time until the daemon is idle.
const SETTLE: Duration = Duration::from_secs(3);

pub(crate) fn api(programs: &Programs, results: &mut Results) -> Result<()> {
    let lab = swarm(programs, 1, 0)?;
    let node = lab.node(0);
    pings_and_memory(node, results)?;
    services(node, results)?;
    polling_clients(node, results)?;
    tasks(node, results)
}

/// The duration of each round in milliseconds.
pub(crate) fn times<T>(mut work: impl FnMut() -> Result<T>) -> Result<Vec<f64>> {
    let round = |_| {
        let start = Instant::now();
        work()?;
        Ok(start.elapsed().as_secs_f64() * 1000.0)
    };
    (0..ROUNDS).map(round).collect()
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
    let runs = (0..RUNS).map(|_| rate(PINGS, |_| connection.get("/_ping").map(drop)));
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
    let mut ours = vec![];
    let mut floor = vec![];
    let count = SERVICES / 2 / RUNS as u32;
    for run in 0..RUNS {
        floor.push(rate(count, |n| grpc.create(spec(&format!("g{run}x{n}"), 0)))?);
        ours.push(rate(count, |n| {
            let body = pending_service(&format!("h{run}x{n}"), 0);
            http.call("POST /services/create", &body).map(drop)
        })?);
    }
    results.add("docker.create", "services/s", ours);
    results.add("grpc.create", "services/s", floor);
    results.ratio("docker.create", "grpc.create");
    results.add("docker.services1000", "ms", times(|| http.get("/services"))?);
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

fn tasks(node: &Node, results: &mut Results) -> Result<()> {
    let mut http = Connection::new(node)?;
    http.call("POST /services/create", &pending_service("many", TASKS))?;
    http.call("POST /services/create", &pending_service("few", TASKS_OF_SERVICE))?;
    Client::new(node)?.wait("the tasks", |client| {
        std::thread::sleep(SETTLE);
        Ok(client.tasks("few")?.len() as u64 == TASKS_OF_SERVICE
            && node.ctl(&["service", "ps", "-q", "many"])?.lines().count() as u64 == TASKS)
    })?;
    std::thread::sleep(SETTLE);
    let mut http = Connection::new(node)?;
    let few = tasks_path("few");
    results.add("docker.tasks_of_service", "ms", times(|| http.get(&few))?);
    Ok(())
}
