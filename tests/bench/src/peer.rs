//! Repeats the benchmarks of swarmd with Docker's engine from Debian unstable, under the same names
//! and units. Slow ones run only once; `--rounds` repeats them. The program of each task is `web`.

mod swarm;

use std::net::IpAddr;
use std::time::Instant;

use anyhow::{Context, Result};
use harness::{Namespace, Node, Programs, Signal};
use serde_json::Value;

use self::swarm::{call, get, list, run_service, running_tasks, spec_with_replicas, wait};
use crate::SwarmSize;
use crate::docker::connection::Connection;
use crate::failures::{FAILURE_KINDS, WRITE_TIMEOUT};
use crate::results::Results;
use crate::writes::SERVICES;

/// Runs of the measurements that take less than a second.
const RUNS: usize = 6;

pub(crate) fn tasks(programs: &Programs, results: &mut Results) -> Result<()> {
    let lab = swarm::create(programs, SwarmSize { managers: 1, workers: 0 })?;
    start_and_remove(lab.node(0), &spec_with_replicas("s", 100), "tasks100", results)
}

pub(crate) fn overlay_tasks(programs: &Programs, results: &mut Results) -> Result<()> {
    let lab = swarm::create(programs, SwarmSize { managers: 1, workers: 0 })?;
    let spec = swarm::on_overlay(lab.node(0), spec_with_replicas("s", 100))?;
    start_and_remove(lab.node(0), &spec, "overlay_tasks100", results)
}

/// Measures the start and the removal of a service, which must be named `s` and have 100 tasks.
fn start_and_remove(node: &Node, spec: &Value, name: &str, results: &mut Results) -> Result<()> {
    let cpu_before = node.cpu_time()?;
    let start_time = seconds(|| run_service(node, spec))?;
    let ms_per_task = node.cpu_time()?.saturating_sub(cpu_before).as_secs_f64() * 1000.0 / 100.0;
    let removal_time = seconds(|| {
        call(node, "DELETE /services/s", &Value::Null)?;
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
        let victim = *node.pids_of("web")?.first().context("each node runs one")?;
        let before = running_tasks(manager)?;
        let is_new = |task: &Value| before.iter().all(|old| old["ID"] != task["ID"]);
        let time = seconds(|| {
            node.signal(victim, Signal::KILL)?;
            wait("the replacement", || Ok(running_tasks(manager)?.iter().any(is_new)))
        })?;
        times.push(time * 1000.0);
    }
    results.add_peer("heal.kill_to_running", "ms", times);
    Ok(())
}

pub(crate) fn failover(programs: &Programs, results: &mut Results) -> Result<()> {
    for (kind, silent) in FAILURE_KINDS {
        let mut lab = swarm::create(programs, SwarmSize { managers: 3, workers: 0 })?;
        call(lab.node(1), "POST /services/create", &spec_with_replicas("before", 0))?;
        let is_leader = |node: &Node| {
            let inspected = get(node, &format!("/nodes/{}", node.name()));
            inspected.is_ok_and(|object| object["ManagerStatus"]["Leader"] == true)
        };
        let leader = lab.nodes().iter().position(is_leader).context("no leader")?;
        if silent {
            lab.node(leader).unplug()?;
        }
        let mut tries = 0;
        let time = seconds(|| {
            lab.node_mut(leader).power_off();
            wait("a write", || {
                tries += 1;
                let spec = spec_with_replicas(&format!("after{tries}"), 0);
                swarm::try_create(lab.node((leader + 1) % 3), &spec, WRITE_TIMEOUT)
            })
        })?;
        results.add_peer(&format!("failover.{kind}"), "s", vec![time]);
    }
    Ok(())
}

pub(crate) fn nodefail(programs: &Programs, results: &mut Results) -> Result<()> {
    for (kind, silent) in FAILURE_KINDS {
        let mut lab = swarm::create(programs, SwarmSize { managers: 1, workers: 2 })?;
        run_service(lab.node(0), &spec_with_replicas("f", 12))?;
        let victim = get(lab.node(2), "/info")?["Swarm"]["NodeID"].take();
        if silent {
            lab.node(2).unplug()?;
        }
        let start = Instant::now();
        lab.node_mut(2).power_off();
        wait("the node to be down", || {
            Ok(get(lab.node(0), &format!("/nodes/{}", lab.node(2).name()))?["Status"]["State"]
                == "down")
        })?;
        if silent {
            let time = start.elapsed().as_secs_f64();
            results.add_peer("silent_node.known_down", "s", vec![time]);
        }
        wait("the replacements", || {
            let tasks = running_tasks(lab.node(0))?;
            Ok(tasks.iter().filter(|task| task["NodeID"] != victim).count() >= 12)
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
        times.push(seconds(|| {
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
        let time = seconds(|| create_services(lab.node(0), clients))?;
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
    create_services(lab.node(0), 8)?;
    let mut connection = Connection::new(lab.node(0))?;
    let times = (0..RUNS).map(|_| Ok(seconds(|| connection.get("/services").map(drop))? * 1000.0));
    results.add_peer("docker.services1000", "ms", times.collect::<Result<_>>()?);
    Ok(())
}

pub(crate) fn memory(programs: &Programs, results: &mut Results) -> Result<()> {
    let lab = swarm::create(programs, SwarmSize { managers: 1, workers: 0 })?;
    let node = lab.node(0);
    let mut measure = |name| {
        crate::memory::measure(node, name, |name, unit, runs| results.add_peer(name, unit, runs))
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
    Ok(())
}

/// The network namespace of the only container of a node, and its address on the overlay network.
fn task_network(node: &Node) -> Result<(Namespace, IpAddr)> {
    let containers = list(node, "/containers/json")?;
    let container = containers.first().context("each node runs a task")?;
    let address = container["NetworkSettings"]["Networks"]["net"]["IPAddress"].as_str();
    let init = node.pid().context("the node is on")?;
    let pid = *node.pids_of("web")?.first().context("the task runs")?;
    let namespace = Namespace::open(format!("/proc/{init}/root/proc/{pid}/ns/net"))?;
    Ok((namespace, address.context("a task has an address")?.parse()?))
}

fn seconds(work: impl FnOnce() -> Result<()>) -> Result<f64> {
    let start = Instant::now();
    work()?;
    Ok(start.elapsed().as_secs_f64())
}
