//! Time until all nodes use a new task, and until no node uses a task on a failed node.

use std::net::{SocketAddr, TcpStream};
use std::panic::resume_unwind;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use harness::image::WEB_PORT;
use harness::{Lab, Namespace, Probe, Programs, eventually, wait_for};
use types::Timestamp;

use crate::client::{Client, RUNNING};
use crate::results::{Results, milliseconds};
use crate::{SwarmSize, swarm};

const NEW_ENDPOINT_RUNS: usize = 10;
const FAILED_NODE_RUNS: usize = 5;
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout of connections that are expected to succeed. The network has no latency.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(10);
/// A connection that takes longer than this counts as lost on its way to a failed node.
const LOSS_TIMEOUT: Duration = Duration::from_millis(100);
const RETRY_PAUSE: Duration = Duration::from_millis(1);
/// Pause between two connections that test for losses.
const LOSS_TEST_PAUSE: Duration = Duration::from_millis(10);
/// Duration without failed connections after which the network counts as recovered.
const STABLE_PERIOD: Duration = Duration::from_secs(3);

/// Measures the time from RUNNING, as reported by the node, until every node reaches the task.
pub(crate) fn new_endpoint(programs: &Programs, results: &mut Results) -> Result<()> {
    let lab = swarm(programs, SwarmSize { managers: 1, workers: 2 })?;
    let service = "new";
    deploy(&lab, service, "--replicas 0")?;
    let probes = wait_for_tasks(&lab, "clients")?;
    let address = virtual_address(&probes[0], service)?;
    let namespaces = namespaces(&probes)?;
    let mut control = Client::new(lab.node(0))?;
    let mut times = Vec::new();
    for _ in 0..NEW_ENDPOINT_RUNS {
        let reached_at = std::thread::scope(|scope| -> Result<Vec<Timestamp>> {
            let waits: Vec<_> = namespaces
                .iter()
                .map(|namespace| scope.spawn(|| first_connection(namespace, address)))
                .collect();
            lab.node(0).try_run(&format!("service scale -d {service}=1"))?;
            waits
                .into_iter()
                .map(|wait| wait.join().unwrap_or_else(|panic| resume_unwind(panic)))
                .collect()
        })?;
        let running_at = running_since(&mut control, service)?;
        let last = reached_at.iter().max().context("some nodes were asked")?;
        times.push(milliseconds(last.since(running_at)));
        lab.node(0).try_run(&format!("service scale -d {service}=0"))?;
        control.wait("the task to be gone", |client| {
            let mut statuses = client.tasks(service)?.into_iter().filter_map(|task| task.status);
            Ok(statuses.all(|status| status.state > RUNNING)) // All later states are final.
        })?;
        eventually("no more connections", || {
            Ok(namespaces.iter().all(|namespace| {
                let result = namespace.inside(|| Ok(can_connect(address, CONNECT_TIMEOUT)));
                result.is_ok_and(|is_connected| !is_connected)
            }))
        })?;
    }
    results.add("endpoint.usable_everywhere", "ms", times);
    Ok(())
}

/// Measures the time from a node failure to the last failed connection.
pub(crate) fn failed_node(programs: &Programs, results: &mut Results) -> Result<()> {
    let workers = 3;
    let lab = swarm(programs, SwarmSize { managers: 1, workers })?;
    let observer = 1; // The index of the node from which the connections start.
    let failing = lab.node(workers);
    deploy(&lab, "web", "--mode global")?;
    wait_for_tasks(&lab, "web")?;
    let mut recovery_times = Vec::new();
    let mut detection_times = Vec::new();
    for _ in 0..FAILED_NODE_RUNS {
        wait_for("gossip to include all nodes", || {
            let log = std::fs::read_to_string(lab.node(observer).dir().join("swarmd.log"))?;
            let mut lines = log.lines().filter(|line| line.contains("gossip membership changed"));
            let last = lines.next_back().unwrap_or_default().to_owned();
            // The line ends with the numbers of peers that are up and lost: 3 and 0 are expected.
            let all_up = last.contains("3") && last.ends_with('0');
            Ok(if all_up { Ok(()) } else { Err(last) })
        })?;
        let probes = wait_for_tasks(&lab, "clients")?;
        let observing_probe = probes.iter().find(|probe| probe.node == observer);
        let probe = observing_probe.context("every node has a client")?;
        let address = virtual_address(probe, "web")?;
        let namespace = Namespace::of_process(probe.pid)?;
        wait_until_stable(&namespace, address).context("before anything is cut")?;
        let mut control = Client::new(lab.node(0))?;
        let cut_at = Instant::now();
        failing.unplug()?;
        let (losses, detection_time) = std::thread::scope(|scope| {
            let connecting = scope.spawn(|| wait_until_stable(&namespace, address));
            let is_down =
                |client: &mut Client| Ok(client.ready_node_count()? == lab.nodes().len() - 1);
            let detected = control.wait("the managers to mark the node as down", is_down);
            let detection_time = detected.map(|()| cut_at.elapsed());
            (connecting.join().unwrap_or_else(|panic| resume_unwind(panic)), detection_time)
        });
        let last_loss =
            losses.context("after the cut")?.context("no connection to a silent node was lost")?;
        recovery_times.push(last_loss.duration_since(cut_at).as_secs_f64());
        detection_times.push(detection_time?.as_secs_f64());
        failing.plug()?;
        wait_for_tasks(&lab, "web")?;
    }
    results.add("silent_node.out_of_rotation", "s", recovery_times);
    results.add("silent_node.known_down", "s", detection_times);
    Ok(())
}

/// Creates a network, the global service `clients` from whose tasks to connect, and `name`.
fn deploy(lab: &Lab, name: &str, options: &str) -> Result<()> {
    let manager = lab.node(0);
    manager.try_run("network create -d overlay net")?;
    manager.try_run("service create -d --name clients --mode global --network net web:1")?;
    manager.try_run(&format!("service create -d --name {name} {options} --network net web:1"))?;
    Ok(())
}

/// Waits until a global service runs on all nodes, and returns a probe into each of its tasks.
fn wait_for_tasks(lab: &Lab, service: &str) -> Result<Vec<Probe>> {
    let manager = 0;
    Probe::of_service(lab, manager, service, lab.nodes().len())
}

fn namespaces(probes: &[Probe]) -> Result<Vec<Namespace>> {
    probes.iter().map(|probe| Namespace::of_process(probe.pid)).collect()
}

fn virtual_address(probe: &Probe, service: &str) -> Result<SocketAddr> {
    let found = wait_for("the service's address", || {
        let addresses = probe.addresses_of(service)?;
        Ok(addresses.first().copied().ok_or_else(String::new))
    })?;
    Ok(SocketAddr::new(found, WEB_PORT))
}

/// Time at which the service's task started, as reported by its node.
fn running_since(client: &mut Client, service: &str) -> Result<Timestamp> {
    let mut since = None;
    client.wait("the task to run", |client| {
        let mut statuses = client.tasks(service)?.into_iter().filter_map(|task| task.status);
        since = statuses.find(|status| status.state == RUNNING).map(|status| status.timestamp);
        Ok(since.is_some())
    })?;
    Ok(Timestamp(since.context("just found")?))
}

fn can_connect(address: SocketAddr, limit: Duration) -> bool {
    TcpStream::connect_timeout(&address, limit).is_ok()
}

/// Tries to connect until it succeeds, and returns the time of that success.
fn first_connection(namespace: &Namespace, address: SocketAddr) -> Result<Timestamp> {
    namespace.inside(|| {
        let start = Instant::now();
        while !can_connect(address, CONNECT_TIMEOUT) {
            if start.elapsed() > WAIT_TIMEOUT {
                bail!("no connection to {address}");
            }
            std::thread::sleep(RETRY_PAUSE);
        }
        Ok(Timestamp::now())
    })
}

/// Connects until no connection has failed for a while. Returns the time of the last failure.
fn wait_until_stable(namespace: &Namespace, address: SocketAddr) -> Result<Option<Instant>> {
    namespace.inside(|| {
        let start = Instant::now();
        let mut last_failure = None;
        while last_failure.unwrap_or(start).elapsed() < STABLE_PERIOD {
            let tried = Instant::now();
            if !can_connect(address, LOSS_TIMEOUT) {
                last_failure = Some(tried);
            }
            if start.elapsed() > WAIT_TIMEOUT {
                bail!("connections to {address} are still lost");
            }
            std::thread::sleep(LOSS_TEST_PAUSE);
        }
        Ok(last_failure)
    })
}
