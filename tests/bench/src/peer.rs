//! Repeats the benchmarks of swarmd with the *peer*, Docker's engine from Debian unstable.
//!
//! Each public function measures the same as its counterpart in `MEASUREMENTS`, under the same
//! names and units. Slow ones run only once; `--rounds` repeats them. The program of each task is
//! `web`, by which name the benchmarks find its process.

pub(crate) mod swarm;

use std::net::IpAddr;

use anyhow::{Context, Result};
use harness::{Namespace, Node, Programs, Signal};
use serde_json::Value;

use self::swarm::{call, get, list, run_service, running_tasks, spec_with_replicas};
use crate::SwarmSize;
use crate::client::wait;
use crate::docker::connection::Connection;
use crate::failures::{
    FAILING_WORKER, FAILURE_KINDS, Failure, NODES, REPLICAS, WRITE_TIMEOUT, fail_node,
};
use crate::results::{Results, measure_ms, measure_seconds, milliseconds};
use crate::writes::SERVICES;

/// Runs of the measurements that take less than a second.
const RUNS: usize = 6;
/// The name of the service that [`start_and_remove`] expects, and its number of tasks.
const SERVICE: &str = "s";
const TASKS: usize = 100;

pub(crate) fn tasks(programs: &Programs, results: &mut Results) -> Result<()> {
    let lab = swarm::create(programs, SwarmSize { managers: 1, workers: 0 })?;
    start_and_remove(lab.node(0), &spec_with_replicas(SERVICE, TASKS), "tasks100", results)
}

pub(crate) fn overlay_tasks(programs: &Programs, results: &mut Results) -> Result<()> {
    let lab = swarm::create(programs, SwarmSize { managers: 1, workers: 0 })?;
    let spec = swarm::on_overlay(lab.node(0), spec_with_replicas(SERVICE, TASKS))?;
    start_and_remove(lab.node(0), &spec, "overlay_tasks100", results)
}

/// Measures the start and the removal of a service. `name` starts the names of the results.
fn start_and_remove(node: &Node, spec: &Value, name: &str, results: &mut Results) -> Result<()> {
    let cpu_before = node.cpu_time()?;
    let start_time = measure_seconds(|| run_service(node, spec))?;
    let ms_per_task = milliseconds(node.cpu_time()?.saturating_sub(cpu_before)) / TASKS as f64;
    let removal_time = measure_seconds(|| {
        call(node, &format!("DELETE /services/{SERVICE}"), &Value::Null)?;
        wait("the containers to be gone", || Ok(node.pids_of("web")?.is_empty()))
    })?;
    results.add_peer(&format!("{name}.created_to_running"), "s", vec![start_time]);
    results.add_peer(&format!("{name}.cpu_per_task"), "ms", vec![ms_per_task]);
    results.add_peer(&format!("{name}.removed"), "s", vec![removal_time]);
    Ok(())
}

pub(crate) fn heal(programs: &Programs, results: &mut Results) -> Result<()> {
    let lab = swarm::create(programs, SwarmSize { managers: 1, workers: 2 })?;
    let manager = lab.node(0);
    run_service(manager, &spec_with_replicas("h", 3))?;
    let mut times = vec![];
    for node in lab.nodes().iter().cycle().take(RUNS) {
        let task_pid = *node.pids_of("web")?.first().context("each node runs one")?;
        let before = running_tasks(manager)?;
        let is_new = |task: &Value| before.iter().all(|old| old["ID"] != task["ID"]);
        times.push(measure_ms(|| {
            node.signal(task_pid, Signal::KILL)?;
            wait("the replacement", || Ok(running_tasks(manager)?.iter().any(is_new)))
        })?);
    }
    results.add_peer("heal.kill_to_running", "ms", times);
    Ok(())
}

pub(crate) fn failover(programs: &Programs, results: &mut Results) -> Result<()> {
    for (kind, failure) in FAILURE_KINDS {
        let mut lab = swarm::create(programs, SwarmSize { managers: NODES, workers: 0 })?;
        // This write shows that the swarm works before the failure.
        call(lab.node(1), "POST /services/create", &spec_with_replicas("before", 0))?;
        let is_leader = |node: &Node| {
            let inspected = get(node, &format!("/nodes/{}", node.name()));
            inspected.is_ok_and(|object| object["ManagerStatus"]["Leader"] == true)
        };
        let leader = lab.nodes().iter().position(is_leader).context("no leader")?;
        let survivor = (leader + 1) % NODES;
        let mut tries = 0;
        let start = fail_node(&mut lab, leader, failure)?;
        wait("a write", || {
            tries += 1;
            let spec = spec_with_replicas(&format!("after{tries}"), 0);
            swarm::try_create(lab.node(survivor), &spec, WRITE_TIMEOUT)
        })?;
        results.add_peer(&format!("failover.{kind}"), "s", vec![start.elapsed().as_secs_f64()]);
    }
    Ok(())
}

pub(crate) fn nodefail(programs: &Programs, results: &mut Results) -> Result<()> {
    for (kind, failure) in FAILURE_KINDS {
        let mut lab = swarm::create(programs, SwarmSize { managers: 1, workers: 2 })?;
        run_service(lab.node(0), &spec_with_replicas("f", REPLICAS as usize))?;
        let failed_id = get(lab.node(FAILING_WORKER), "/info")?["Swarm"]["NodeID"].take();
        let start = fail_node(&mut lab, FAILING_WORKER, failure)?;
        wait("the node to be down", || {
            let path = format!("/nodes/{}", lab.node(FAILING_WORKER).name());
            Ok(get(lab.node(0), &path)?["Status"]["State"] == "down")
        })?;
        if failure == Failure::Silent {
            let time = start.elapsed().as_secs_f64();
            results.add_peer("silent_node.known_down", "s", vec![time]);
        }
        wait("the replacements", || {
            let tasks = running_tasks(lab.node(0))?;
            Ok(tasks.iter().filter(|task| task["NodeID"] != failed_id).count() as u64 >= REPLICAS)
        })?;
        let time = start.elapsed().as_secs_f64();
        results.add_peer(&format!("nodefail.{kind}"), "s", vec![time]);
    }
    Ok(())
}

pub(crate) fn join(programs: &Programs, results: &mut Results) -> Result<()> {
    let mut lab = swarm::create(programs, SwarmSize { managers: 1, workers: 0 })?;
    let mut times = vec![];
    for _ in 0..RUNS {
        let index = swarm::add_node(&mut lab)?;
        let request = swarm::join_request(lab.node(0), lab.node(index), "Worker")?;
        times.push(measure_seconds(|| {
            call(lab.node(index), "POST /swarm/join", &request)?;
            swarm::wait_ready(&lab)
        })?);
    }
    results.add_peer("join.worker_ready", "s", times);
    Ok(())
}

pub(crate) fn one_manager(programs: &Programs, results: &mut Results) -> Result<()> {
    writes(programs, 1, results)
}

pub(crate) fn three_managers(programs: &Programs, results: &mut Results) -> Result<()> {
    writes(programs, 3, results)
}

fn writes(programs: &Programs, managers: usize, results: &mut Results) -> Result<()> {
    for (clients, label) in [(1, "create_1_client"), (8, "create_8_clients")] {
        let lab = swarm::create(programs, SwarmSize { managers, workers: 0 })?;
        let time = measure_seconds(|| create_services(lab.node(0), clients))?;
        #[expect(clippy::cast_precision_loss, reason = "a thousand is exact")]
        let rate = SERVICES as f64 / time;
        results.add_peer(&format!("store{managers}.{label}"), "services/s", vec![rate]);
    }
    Ok(())
}

fn create_services(node: &Node, clients: usize) -> Result<()> {
    let create = |client: usize| {
        let mut connection = Connection::new(node)?;
        for number in (client..SERVICES).step_by(clients) {
            let spec = spec_with_replicas(&format!("s{number}"), 0);
            connection.call("POST /services/create", &spec.to_string())?;
        }
        Ok(())
    };
    std::thread::scope(|scope| {
        let spawn = |client| scope.spawn(move || create(client));
        let threads: Vec<_> = (0..clients).map(spawn).collect();
        threads.into_iter().try_for_each(|thread| thread.join().expect("a client does not panic"))
    })
}

pub(crate) fn service_list(programs: &Programs, results: &mut Results) -> Result<()> {
    let lab = swarm::create(programs, SwarmSize { managers: 1, workers: 0 })?;
    let clients = 8; // Several clients only shorten the preparation.
    create_services(lab.node(0), clients)?;
    let mut connection = Connection::new(lab.node(0))?;
    let times = (0..RUNS).map(|_| measure_ms(|| connection.get("/services")));
    results.add_peer("docker.services1000", "ms", times.collect::<Result<_>>()?);
    Ok(())
}

pub(crate) fn memory(programs: &Programs, results: &mut Results) -> Result<()> {
    let lab = swarm::create(programs, SwarmSize { managers: 1, workers: 0 })?;
    let node = lab.node(0);
    let mut measure = |case| {
        crate::memory::measure(node, case, |name, unit, runs| results.add_peer(name, unit, runs))
    };
    measure("idle_manager")?;
    run_service(node, &spec_with_replicas("m", 100))?;
    measure("tasks100")
}

pub(crate) fn idle(programs: &Programs, results: &mut Results) -> Result<()> {
    let lab = swarm::create(programs, SwarmSize { managers: 3, workers: 3 })?;
    results.add_peer("cpu.idle_swarm", "ms_per_s", vec![crate::idle::ms_per_second(&lab)?]);
    Ok(())
}

pub(crate) fn throughput(programs: &Programs, results: &mut Results) -> Result<()> {
    let lab = swarm::create(programs, SwarmSize { managers: 1, workers: 1 })?;
    run_service(lab.node(0), &swarm::on_overlay(lab.node(0), spec_with_replicas("t", 2))?)?;
    let (from, _) = task_network(lab.node(0))?;
    let (to, address) = task_network(lab.node(1))?;
    results.add_peer("overlay.tcp", "Gbit/s", crate::throughput::rates([&from, &to], address)?);
    let requests = crate::throughput::requests([&from, &to], address)?;
    results.add_peer("overlay.requests", "requests/s", requests.rates);
    results.add_peer("overlay.requests_p99", "ms", requests.p99_ms);
    Ok(())
}

/// The network namespace of the only container of a node, and its address on the network `net`.
fn task_network(node: &Node) -> Result<(Namespace, IpAddr)> {
    let containers = list(node, "/containers/json")?;
    let container = containers.first().context("each node runs a task")?;
    let address = container["NetworkSettings"]["Networks"]["net"]["IPAddress"].as_str();
    let init = node.pid().context("the node is on")?;
    let pid = *node.pids_of("web")?.first().context("the task runs")?;
    // The node has its own PID namespace, whose /proc is reached through its init process.
    let namespace = Namespace::open(format!("/proc/{init}/root/proc/{pid}/ns/net"))?;
    Ok((namespace, address.context("a task has an address")?.parse()?))
}
