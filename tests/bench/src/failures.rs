//! Time to recover from the failure of the leader or of a worker, and time for a node to join.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use harness::{Lab, Programs};
use types::network::MANAGER_PORT_DEFAULT;

use crate::client::{Client, is_running, spec_with_replicas};
use crate::results::Results;
use crate::{SwarmSize, swarm};

/// Runs for each kind of failure. Each one needs a new swarm.
const RUNS: usize = 3;
const JOIN_RUNS: usize = 6;
/// The number of nodes in each swarm in which one fails.
pub(crate) const NODES: usize = 3;
pub(crate) const FAILING_WORKER: usize = 2;
/// Replicas of the service whose tasks a failing worker loses.
pub(crate) const REPLICAS: u64 = 12;
pub(crate) const WRITE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Failure {
    Killed,
    /// The node is unplugged first, so the others see no closed connection and need a timeout.
    Silent,
}

pub(crate) const FAILURE_KINDS: [(&str, Failure); 2] =
    [("killed", Failure::Killed), ("silent", Failure::Silent)];

/// Powers a node off, and returns the time from which its recovery counts.
pub(crate) fn fail_node(lab: &mut Lab, index: usize, failure: Failure) -> Result<Instant> {
    if failure == Failure::Silent {
        lab.node(index).unplug()?;
    }
    let failed_at = Instant::now();
    lab.node_mut(index).power_off();
    Ok(failed_at)
}

/// Measures the time from a failure of the leader until a follower accepts a write.
pub(crate) fn leader(programs: &Programs, results: &mut Results) -> Result<()> {
    for (kind, failure) in FAILURE_KINDS {
        let mut times = Vec::new();
        for _ in 0..RUNS {
            let mut lab = swarm(programs, SwarmSize { managers: NODES, workers: 0 })?;
            wait_ready(&lab, NODES)?;
            let leader = leader_of(&lab)?;
            let mut client = Client::new(lab.node((leader + 1) % NODES))?;
            client.create(spec_with_replicas("before", 0))?;
            let start = fail_node(&mut lab, leader, failure)?;
            let mut attempts = 0;
            client.wait("a write", |client| {
                attempts += 1;
                let spec = spec_with_replicas(&format!("after{attempts}"), 0);
                Ok(client.create_within(spec, WRITE_TIMEOUT).is_ok())
            })?;
            times.push(start.elapsed().as_secs_f64());
        }
        results.add(&format!("failover.{kind}"), "s", times);
    }
    Ok(())
}

/// Measures the time from a failure of a worker until all tasks run on the other nodes.
pub(crate) fn worker(programs: &Programs, results: &mut Results) -> Result<()> {
    for (kind, failure) in FAILURE_KINDS {
        let mut times = Vec::new();
        for _ in 0..RUNS {
            let mut lab = swarm(programs, SwarmSize { managers: 1, workers: 2 })?;
            wait_ready(&lab, NODES)?;
            let mut client = Client::new(lab.node(0))?;
            let service = "f";
            client.create(spec_with_replicas(service, REPLICAS))?;
            client.wait_running(service, REPLICAS)?;
            let failed_id = client.node_id(lab.node(FAILING_WORKER).name())?;
            let start = fail_node(&mut lab, FAILING_WORKER, failure)?;
            client.wait("the replacements", |client| {
                let running = client.tasks(service)?.into_iter().filter(is_running);
                Ok(running.filter(|task| task.node_id != failed_id).count() as u64 >= REPLICAS)
            })?;
            times.push(start.elapsed().as_secs_f64());
        }
        results.add(&format!("nodefail.{kind}"), "s", times);
    }
    Ok(())
}

/// Measures the time from `swarmctl join` until the manager lists the worker as ready.
pub(crate) fn join(programs: &Programs, results: &mut Results) -> Result<()> {
    let mut lab = swarm(programs, SwarmSize { managers: 1, workers: 0 })?;
    wait_ready(&lab, 1)?;
    let token = lab.node(0).ctl(&["join-token", "-q", "worker"])?;
    let remote = format!("{}:{MANAGER_PORT_DEFAULT}", lab.node(0).address());
    let mut times = Vec::new();
    for run in 0..JOIN_RUNS {
        let index = lab.add_node()?;
        lab.node(index).start_daemon()?;
        let mut client = Client::new(lab.node(0))?;
        let start = Instant::now();
        let address = lab.node(index).address().to_string();
        let args = ["join", "--token", token.trim(), "--advertise-addr", &address, &remote];
        lab.node(index).ctl(&args)?;
        // The manager, the workers of earlier runs, and the new worker.
        client.wait("the node to be ready", |client| Ok(client.ready_node_count()? == run + 2))?;
        times.push(start.elapsed().as_secs_f64());
    }
    results.add("join.worker_ready", "s", times);
    Ok(())
}

fn wait_ready(lab: &Lab, count: usize) -> Result<()> {
    let mut client = Client::new(lab.node(0))?;
    client.wait("the nodes to be ready", |client| Ok(client.ready_node_count()? == count))
}

pub(crate) fn leader_of(lab: &Lab) -> Result<usize> {
    let list = ["node", "ls", "--format", "{{.Hostname}} {{.ManagerStatus}}"];
    let nodes = lab.node(0).ctl(&list)?;
    let name = nodes.lines().find_map(|line| line.strip_suffix(" Leader"));
    let position = lab.nodes().iter().position(|node| Some(node.name()) == name);
    position.with_context(|| format!("no leader in {nodes:?}"))
}
