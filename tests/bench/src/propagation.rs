//! Time until all nodes use a new task, and until no node uses a task on a failed node.

use std::net::{SocketAddr, TcpStream};
use std::panic::resume_unwind;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use harness::image::WEB_PORT;
use harness::{Lab, Namespace, Probe, Programs, wait_for};
use types::Timestamp;

use crate::client::{Client, RUNNING};
use crate::results::Results;
use crate::{SwarmSize, swarm};

const NEW_ENDPOINT_RUNS: usize = 10;
const DEAD_NODE_RUNS: usize = 5;

const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Timeout of connections that are expected to succeed. The network has no latency.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(10);
/// A connection that takes longer than this counts as lost on its way to a failed node.
const LOSS_TIMEOUT: Duration = Duration::from_millis(100);

const PAUSE: Duration = Duration::from_millis(10);

/// Duration without failed connections after which the network counts as recovered.
const STABLE_PERIOD: Duration = Duration::from_secs(3);

/// Measures the time from RUNNING, as reported by the node, until every node reaches the task.
pub(crate) fn new_endpoint(programs: &Programs, results: &mut Results) -> Result<()> {
    let lab = swarm(programs, SwarmSize { managers: 1, workers: 2 })?;
    deploy(&lab, "new", "--replicas 0")?;
    let clients = wait_for_tasks(&lab, "clients")?;
    let address = virtual_address(&clients[0], "new")?;
    let namespaces = namespaces(&clients)?;
    let mut control = Client::new(lab.node(0))?;
    let mut times = Vec::new();
    for _ in 0..NEW_ENDPOINT_RUNS {
        let usable: Result<Vec<Timestamp>> = std::thread::scope(|scope| {
            let waits: Vec<_> = namespaces
                .iter()
                .map(|namespace| scope.spawn(|| first_connection(namespace, address)))
                .collect();
            lab.node(0).ctl(&["service", "scale", "-d", "new=1"])?;
            waits
                .into_iter()
                .map(|wait| wait.join().unwrap_or_else(|panic| resume_unwind(panic)))
                .collect()
        });
        let usable = usable?;
        let running = running_since(&mut control, "new")?;
        let last = usable.iter().max().context("some nodes were asked")?;
        times.push(last.since(running).as_secs_f64() * 1000.0);
        lab.node(0).ctl(&["service", "scale", "-d", "new=0"])?;
        control.wait("the task to be gone", |client| {
            Ok(client
                .tasks("new")?
                .iter()
                .all(|task| task.status.as_ref().is_none_or(|status| status.state > RUNNING)))
        })?;
        wait_for("no more connections", || {
            let gone = namespaces.iter().all(|namespace| {
                let connected = namespace.inside(|| Ok(can_connect(address, CONNECT_TIMEOUT)));
                connected.is_ok_and(|connected| !connected)
            });
            Ok(if gone { Ok(()) } else { Err(String::new()) })
        })?;
    }
    results.add("endpoint.usable_everywhere", "ms", times);
    Ok(())
}

/// Measures the time from a node failure to the last failed connection.
pub(crate) fn dead_node(programs: &Programs, results: &mut Results) -> Result<()> {
    let lab = swarm(programs, SwarmSize { managers: 1, workers: 3 })?;
    let failing = lab.node(3);
    deploy(&lab, "web", "--mode global")?;
    wait_for_tasks(&lab, "web")?;
    let mut times = Vec::new();
    let mut detection_times = Vec::new();
    for _ in 0..DEAD_NODE_RUNS {
        wait_for("gossip to include all nodes", || {
            let log = std::fs::read_to_string(lab.node(1).dir().join("swarmd.log"))?;
            let mut lines = log.lines().filter(|line| line.contains("gossip membership changed"));
            let last = lines.next_back().unwrap_or_default().to_owned();
            // The line ends with the numbers of peers that are up and lost: 3 and 0 are expected.
            let all_up = last.contains("3") && last.ends_with('0');
            Ok(if all_up { Ok(()) } else { Err(last) })
        })?;
        let clients = wait_for_tasks(&lab, "clients")?;
        let client =
            clients.iter().find(|probe| probe.node == 1).context("every node has a client")?;
        let address = virtual_address(client, "web")?;
        let namespace = Namespace::of_process(client.pid)?;
        wait_until_stable(&namespace, address).context("before anything is cut")?;
        let mut control = Client::new(lab.node(0))?;
        let cut = Instant::now();
        failing.unplug()?;
        let (lost, down) = std::thread::scope(|scope| {
            let lost = scope.spawn(|| wait_until_stable(&namespace, address));
            let down = control
                .wait("the managers to mark the node as down", |client| {
                    Ok(client.nodes_ready()? == 3)
                })
                .map(|()| cut.elapsed());
            (lost.join().unwrap_or_else(|panic| resume_unwind(panic)), down)
        });
        let lost =
            lost.context("after the cut")?.context("no connection to a silent node was lost")?;
        times.push(lost.duration_since(cut).as_secs_f64());
        detection_times.push(down?.as_secs_f64());
        failing.plug()?;
        wait_for_tasks(&lab, "web")?;
    }
    results.add("silent_node.out_of_rotation", "s", times);
    results.add("silent_node.known_down", "s", detection_times);
    Ok(())
}

/// Creates a network, the global service `clients` from whose tasks to connect, and `name`.
fn deploy(lab: &Lab, name: &str, options: &str) -> Result<()> {
    for command in [
        "network create -d overlay net".to_owned(),
        "service create -d --name clients --mode global --network net web:1".to_owned(),
        format!("service create -d --name {name} {options} --network net web:1"),
    ] {
        let words: Vec<&str> = command.split_whitespace().collect();
        lab.node(0).ctl(&words)?;
    }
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
        let tasks = client.tasks(service)?;
        let statuses = tasks.into_iter().filter_map(|task| task.status);
        let mut running = statuses.filter(|status| status.state == RUNNING);
        since = running.next().map(|status| status.timestamp);
        Ok(since.is_some())
    })?;
    let since = since.context("just found")?;
    Ok(Timestamp::default().plus(Duration::from_nanos(since)))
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
            std::thread::sleep(Duration::from_millis(1));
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
            std::thread::sleep(PAUSE);
        }
        Ok(last_failure)
    })
}
